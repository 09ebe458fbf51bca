//! Generates the code of `etcd-proto`, which a test compares with the committed files. protox parses the definitions, so
//! `protoc` is not needed.

use std::path::{Path, PathBuf};
use std::{fs, io};

const PROTO: &str = "../../kv/etcd-proto/proto";
const FILES: [&str; 9] = ["auth", "cluster", "election", "health", "kv", "lease", "lock", "maintenance", "watch"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed={PROTO}");
    let mut compiler = protox::Compiler::new([PROTO])?;
    compiler.include_imports(true).open_files(FILES.map(|name| format!("{name}.proto")))?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    fs::write(out.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;
    tonic_prost_build::configure()
        .build_transport(false)
        .codec_path("crate::codec::SmallBufferCodec")
        .bytes(".")
        .compile_fds(compiler.file_descriptor_set())?;
    Ok(use_native_async_traits(&out)?)
}

/// Replaces `async_trait` on the traits of the servers. It gives each method a bound on a lifetime, under which rustc cannot
/// cache its proofs of `Send`, so each implementation would prove that again for all types of the service.
fn use_native_async_traits(out: &Path) -> io::Result<()> {
    for entry in fs::read_dir(out)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "rs") {
            let code = fs::read_to_string(&path)?;
            fs::write(&path, code.replace("#[async_trait]", "#[trait_variant::make(Send)]"))?;
        }
    }
    Ok(())
}

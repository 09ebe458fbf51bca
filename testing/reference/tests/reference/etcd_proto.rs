//! Compares the committed code of `etcd-proto` with the code that the build script of this crate has generated.

use std::fs;

use reference::assert_current;

#[test]
fn reference_code_of_etcd_proto_is_current() {
    let files = Vec::from_iter(fs::read_dir(env!("OUT_DIR")).unwrap().map(Result::unwrap));
    assert!(files.len() > 1, "the build script writes the descriptors and a file for each package");
    for file in files {
        let path = format!("kv/etcd-proto/generated/{}", file.file_name().display());
        assert_current(&path, &fs::read(file.path()).unwrap());
    }
}

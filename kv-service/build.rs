//! Tells the program how it was built, and which CPU features RocksDB was compiled for. In a release build, it also has
//! the linker compress the line tables, which are most of the program's size. Backtraces read them as they are.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_release = variable("PROFILE") == "release" && variable("OPT_LEVEL") != "0";
    if is_release && variable("CARGO_CFG_TARGET_OS") == "linux" {
        println!("cargo::rustc-link-arg-bins=-Wl,-O2,--compress-debug-sections=zlib");
    }
    let cpu_features = required_cpu_features();
    let description = if is_release { describe_release(&cpu_features) } else { "development build".into() };
    println!("cargo::rustc-env=REQUIRED_CPU_FEATURES={cpu_features}");
    println!("cargo::rustc-env=BUILD_DESCRIPTION={description}");
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

fn has_rocksdb() -> bool {
    !variable("CARGO_FEATURE_ROCKSDB").is_empty()
}

/// Describes the build for `--version`, which the reports of `make compare` record.
fn describe_release(cpu_features: &str) -> String {
    let mut description = format!("release build: opt-level {}", variable("OPT_LEVEL"));
    let flags = variable("CARGO_ENCODED_RUSTFLAGS");
    if flags.starts_with("-Cprofile-use=") && !flags.contains('\x1f') {
        description += ", profile-guided";
    } else if !flags.is_empty() {
        description += ", custom RUSTFLAGS";
    }
    if has_rocksdb() {
        description += format!(", RocksDB {cpu_features}").trim_end();
    }
    description
}

/// Returns the features that the flags of the C++ compiler enable, under their names in `/proc/cpuinfo`.
fn required_cpu_features() -> String {
    let mut flags = Vec::new();
    for name in ["CXXFLAGS".to_owned(), format!("CXXFLAGS_{}", variable("TARGET").replace('-', "_"))] {
        println!("cargo::rerun-if-env-changed={name}");
        flags.extend(variable(&name).split_whitespace().map(str::to_owned));
    }
    let features = [("-msse4.2", "sse4_2"), ("-mpclmul", "pclmulqdq")].into_iter();
    let enabled = features.filter(|(flag, _)| has_rocksdb() && flags.iter().any(|given| given == flag));
    enabled.map(|(_, feature)| feature).collect::<Vec<_>>().join(" ")
}

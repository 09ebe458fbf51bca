//! Has the linker compress the line tables, which are most of the program's size (-O2: well). Backtraces read them as they are.
//! Also tells the program which CPU features RocksDB was compiled for.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").as_deref() == Ok("linux") {
        println!("cargo::rustc-link-arg-bins=-Wl,-O2,--compress-debug-sections=zlib");
    }
    println!("cargo::rerun-if-env-changed=CXX");
    println!("cargo::rustc-env=REQUIRED_CPU_FEATURES={}", required_cpu_features());
}

/// Returns the features that `scripts/cxx` enables on this machine, under their names in `/proc/cpuinfo`.
fn required_cpu_features() -> &'static str {
    const FEATURES: &str = "sse4_2 pclmulqdq";
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    let cpu = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let is_enabled = !variable("CARGO_FEATURE_ROCKSDB").is_empty()
        && variable("CXX").ends_with("scripts/cxx")
        && variable("TARGET").starts_with("x86_64-")
        && FEATURES.split(' ').all(|feature| cpu.split_whitespace().any(|word| word == feature));
    if is_enabled { FEATURES } else { "" }
}

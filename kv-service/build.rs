//! Has the linker compress the line tables, which are most of the program's size (-O2: well). Backtraces read them as they are.
//! Also tells the program how it was built, and which CPU features RocksDB was compiled for.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if variable("CARGO_CFG_TARGET_OS") == "linux" {
        println!("cargo::rustc-link-arg-bins=-Wl,-O2,--compress-debug-sections=zlib");
    }
    println!("cargo::rerun-if-env-changed=CXX");
    println!("cargo::rustc-env=REQUIRED_CPU_FEATURES={}", required_cpu_features());
    println!("cargo::rustc-env=BUILD_DESCRIPTION={}", description());
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

/// Returns whether the profile is `dist`. Cargo names a custom profile only in the path of the output.
fn is_dist() -> bool {
    variable("OUT_DIR").contains("/dist/build/")
}

fn uses_our_cxx() -> bool {
    !variable("CARGO_FEATURE_ROCKSDB").is_empty() && variable("CXX").ends_with("scripts/cxx")
}

/// Describes the build for `--version`, which the reports of `make compare` record.
fn description() -> String {
    let has_own_flags = !variable("CARGO_ENCODED_RUSTFLAGS").is_empty() || variable("OPT_LEVEL") != "3";
    if !is_dist() || !uses_our_cxx() || has_own_flags {
        return "development build".into();
    }
    format!("dist build: opt-level 3, RocksDB -O2 {}", required_cpu_features()).trim_end().into()
}

/// Returns the features that `scripts/cxx` enables, under their names in `/proc/cpuinfo`.
fn required_cpu_features() -> &'static str {
    const FEATURES: &str = "sse4_2 pclmulqdq";
    let cpu = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let has_features = FEATURES.split(' ').all(|feature| cpu.split_whitespace().any(|word| word == feature));
    let is_enabled = uses_our_cxx() && variable("TARGET").starts_with("x86_64-") && (is_dist() || has_features);
    if is_enabled { FEATURES } else { "" }
}

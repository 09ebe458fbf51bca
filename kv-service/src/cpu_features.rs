//! Refuses to run on a CPU that lacks instructions for which RocksDB was compiled.
//!
//! The check runs before `main`, because the static constructors of RocksDB do too, and may use these instructions.

use std::io::{self, Write};

/// The required features, under their names in `/proc/cpuinfo`. The build script finds them.
const REQUIRED: &str = env!("REQUIRED_CPU_FEATURES");

/// Constructors with a priority run before all others. The standard library has priority 99, and C++ begins at 101.
#[allow(unsafe_code, reason = "the check needs nothing that `main` sets up")]
#[unsafe(link_section = ".init_array.00100")]
#[used]
static CHECK_BEFORE_MAIN: extern "C" fn() = exit_if_unsupported;

extern "C" fn exit_if_unsupported() {
    if let Some(message) = check(REQUIRED, is_detected) {
        // The exit status reports the failure even if standard error is closed.
        let _ = writeln!(io::stderr(), "kv-service: {message}");
        // The shipped units do not restart a program with this status.
        std::process::exit(2);
    }
}

fn is_detected(feature: &str) -> bool {
    match feature {
        "sse4_2" => std::arch::is_x86_feature_detected!("sse4.2"),
        "pclmulqdq" => std::arch::is_x86_feature_detected!("pclmulqdq"),
        _ => false,
    }
}

/// Returns the error message if the CPU lacks any of the `required` features.
fn check(required: &str, has_feature: fn(&str) -> bool) -> Option<String> {
    let missing: Vec<&str> = required.split_whitespace().filter(|feature| !has_feature(feature)).collect();
    (!missing.is_empty()).then(|| {
        format!(
            "this CPU lacks {}, which this build needs; give a virtual machine the CPU model of its host (QEMU: -cpu \
             host), or build the program with an empty CXXFLAGS_x86_64_unknown_linux_gnu",
            missing.join(" and ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_names_exactly_the_missing_features() {
        let message = check("sse4_2 pclmulqdq", |feature| feature == "sse4_2").unwrap_or_default();
        assert!(message.starts_with("this CPU lacks pclmulqdq, which") && message.contains("-cpu host"), "{message}");
        assert_eq!(check("", |_| false), None);
        assert_eq!(check(REQUIRED, is_detected), None);
    }

    #[test]
    fn the_compiler_flags_enable_no_unchecked_features() {
        let words = include_str!("../../.cargo/config.toml").split([' ', '"', '\n']);
        assert_eq!(words.filter(|word| word.starts_with("-m")).collect::<Vec<_>>(), ["-msse4.2", "-mpclmul"]);
    }
}

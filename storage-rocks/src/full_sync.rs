//! Warns if RocksDB was compiled with syncs that are not durable.
//!
//! On Apple's systems, `fsync` leaves the data in the drive's cache, and only `F_FULLFSYNC` flushes that cache. RocksDB
//! uses it if `HAVE_FULLFSYNC` is defined, which `librocksdb-sys` does not do.

use std::io::{self, Write};

const WARNING: &str = "RocksDB was compiled without F_FULLFSYNC, so a power failure can lose acknowledged writes; \
                       build the program again with CXXFLAGS=-DHAVE_FULLFSYNC";

/// The variables from which RocksDB's build takes the flags for macOS.
const CXXFLAGS: [Option<&str>; 2] = [
    option_env!("CXXFLAGS"),
    if cfg!(target_arch = "aarch64") {
        option_env!("CXXFLAGS_aarch64_apple_darwin")
    } else {
        option_env!("CXXFLAGS_x86_64_apple_darwin")
    },
];

/// Logs the warning if it applies to this build. A program without a log gets the warning on standard error.
pub(crate) fn warn_unless_durable() {
    if is_durable(cfg!(target_vendor = "apple"), CXXFLAGS) {
        return;
    }
    if tracing::event_enabled!(tracing::Level::WARN) {
        tracing::warn!("{WARNING}");
    } else {
        let _ = writeln!(io::stderr(), "warning: {WARNING}");
    }
}

fn is_durable(is_apple: bool, variables: [Option<&str>; 2]) -> bool {
    let mut flags = variables.into_iter().flatten().flat_map(str::split_whitespace);
    !is_apple || flags.any(|flag| flag.split('=').next() == Some("-DHAVE_FULLFSYNC"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_on_macos_are_durable_only_with_the_flag() {
        assert!(is_durable(false, [None, None]));
        assert!(!is_durable(true, [None, None]));
        assert!(!is_durable(true, [Some("-O2"), Some("-UHAVE_FULLFSYNC")]));
        assert!(is_durable(true, [Some("-O2 -DHAVE_FULLFSYNC=1"), None]));
        assert!(is_durable(true, [Some("-O2"), Some("-DHAVE_FULLFSYNC")]));
    }
}

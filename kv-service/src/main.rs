//! The program `kv-service`; see [`kv_service::cli`].

use std::process::ExitCode;

/// The commit of this build: `QUORATE_BUILD_COMMIT` if it is set, or else the commit that git reports, or else empty.
/// Only this file is recompiled when the commit changes.
const COMMIT: &str = match option_env!("QUORATE_BUILD_COMMIT") {
    Some(commit) => commit,
    None => git_version::git_version!(args = ["--always", "--abbrev=12", "--exclude=*"], fallback = ""),
};

fn main() -> ExitCode {
    kv_service::cli::run_with_commit(COMMIT, std::env::args_os().collect())
}

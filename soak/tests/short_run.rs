//! Runs the tool for some seconds.

#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

#[test]
fn a_short_run_injects_faults_and_sums_up_what_its_clients_did() {
    let soak = Path::new(env!("CARGO_BIN_EXE_soak"));
    assert!(soak.with_file_name("kv-service").exists(), "build it first: cargo build --release --package kv-service");
    let out = TempDir::new().unwrap();
    let mut command = Command::new(soak);
    command.args(["--minutes", "0.05", "--engine", "raft", "--seed", "880", "--out"]).arg(out.path());
    let output = command.output().unwrap();
    let (summary, log) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{log}{summary}");
    assert!(summary.contains("1 clusters") && summary.contains("nothing found"), "{summary}");
    assert!(summary.contains("switch engine") && summary.contains("Rust client "), "{summary}");
}

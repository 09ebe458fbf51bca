//! Runs the tool for some seconds.

#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

/// Runs the first steps of a seed, asserts that nothing is found, and returns the summary.
fn run_briefly(engine: &str, seed: &str) -> String {
    let soak = Path::new(env!("CARGO_BIN_EXE_soak"));
    assert!(soak.with_file_name("kv-service").exists(), "build it first: cargo build --bin kv-service");
    let out = TempDir::new().unwrap();
    let mut command = Command::new(soak);
    command.args(["--minutes", "0.05", "--engine", engine, "--seed", seed, "--out"]).arg(out.path());
    let output = command.output().unwrap();
    let (summary, log) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{log}{summary}");
    assert!(summary.contains("1 clusters") && summary.contains("nothing found"), "{summary}");
    summary.into_owned()
}

#[test]
fn a_short_run_injects_faults_and_sums_up_what_its_clients_did() {
    let summary = run_briefly("raft", "880");
    assert!(summary.contains("switch engine") && summary.contains("Rust client "), "{summary}");
    assert!(summary.contains("etcd's API "), "{summary}");
}

#[test]
fn a_cluster_serves_while_a_node_with_a_damaged_table_file_returns() {
    let summary = run_briefly("paxos", "95");
    assert!(summary.contains("damaged table 1"), "{summary}");
}

#[test]
fn a_cluster_that_starts_with_quepaxa_switches_its_engine() {
    let summary = run_briefly("quepaxa", "880");
    assert!(summary.contains("switch engine"), "{summary}");
}

/// The tool fails if a request or a health check does.
#[test]
fn others_are_served_beside_idle_connections_slow_clients_and_garbage() {
    let files_max = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let (out, idle) = (TempDir::new().unwrap(), (files_max / 2).min(5000).to_string());
    let mut command = Command::new(env!("CARGO_BIN_EXE_soak"));
    command.args(["overload", "--phase-ms", "300", "--factor-max", "inf", "--idle", &idle, "--out"]).arg(out.path());
    let output = command.output().unwrap();
    let (table, log) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{log}{table}");
    for engine in ["raft", "paxos", "quepaxa"] {
        assert!(table.contains(&format!("{engine}: the overloaded")), "{table}");
    }
    assert_eq!(table.matches("in the flood, node").count(), 9, "{table}");
    assert_eq!(table.matches("beside hostile users, node").count(), 9, "{table}");
}

//! Runs the program. `make spec` checks its traces against the specifications.

#![allow(clippy::expect_used)]

use std::process::Command;

use serde_json::Value;

fn traces(arguments: &str) -> Vec<Value> {
    let output = Command::new(env!("CARGO_BIN_EXE_traces")).args(arguments.split(' ')).output().expect("a process");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8_lossy(&output.stdout).into_owned();
    lines.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect()
}

#[test]
fn a_shorter_trace_is_a_prefix_of_a_longer_trace() {
    for engine in ["raft", "paxos", "quepaxa"] {
        let [short, long] = [100, 200].map(|lines| traces(&format!("--engine {engine} --seed 3 --lines {lines}")));
        assert_eq!((short.len(), &short[100]["line"], &short[101]["failure"]), (102, &100.into(), &Value::Null));
        assert_eq!(short[..=100], long[..=100], "{engine}");
    }
}

#[test]
fn the_page_ends_at_the_last_line() {
    let page = format!("{}/trace.html", env!("CARGO_TARGET_TMPDIR"));
    assert!(traces(&format!("--engine raft --seed 3 --lines 200 --page {page}")).is_empty());
    assert!(std::fs::read_to_string(page).expect("a page").contains("the trace ends here"));
}

#[test]
fn only_a_run_with_an_option_has_lines_outside_the_protocol() {
    let has_kind = |flags: &str, kind: &str| {
        traces(&format!("--engine raft --seed 3 --lines 600{flags}")).iter().any(|line| line["kind"] == kind)
    };
    assert!(!has_kind("", "Effects"));
    assert!(has_kind(" --with direct-acks", "Acknowledgement"));
    assert!(has_kind(" --with local-reads", "Position"));
}

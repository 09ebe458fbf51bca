//! Runs the shortest measurement of the program `measure`.

#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
fn a_recorded_switch_has_a_row_for_each_direction() {
    let arguments = ["switch", "--seconds", "0", "--in-flight", "2"];
    let output = Command::new(env!("CARGO_BIN_EXE_measure")).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let table = String::from_utf8(output.stdout).unwrap();
    for words in ["| 1 | **raft → paxos** |", "| 2 | **paxos → raft** |", "applied once"] {
        assert!(table.contains(words), "{table}");
    }
}

//! Runs the shortest measurements of the program `measure`.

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

#[test]
#[cfg(target_os = "linux")]
fn every_floor_has_a_row_with_completed_operations() {
    let output = Command::new(env!("CARGO_BIN_EXE_measure")).args(["floors", "--millis", "1"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let table = String::from_utf8(output.stdout).unwrap();
    for (library, count) in [("| RocksDB |", 3), ("| quinn |", 4), ("| h2 |", 2), ("| hyper |", 1)] {
        let rows = table.lines().filter(|line| line.starts_with(library));
        let rates = rows.map(|row| row.split(" | ").nth(2).unwrap().replace(',', "").parse::<f64>().unwrap());
        assert_eq!(rates.filter(|rate| *rate > 0.0).count(), count, "{table}");
    }
}

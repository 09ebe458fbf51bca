//! Runs a minimal comparison: plan, clusters, load, a killed leader, results, report.

#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

/// The program that is measured, which another package builds: `cargo build` puts it beside this one.
fn program() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_compare"))
}

#[test]
fn a_whole_comparison_goes_on_after_a_failed_point_opens_an_exact_tail_and_resumes() {
    let kv_service = program().with_file_name("kv-service");
    assert!(
        kv_service.exists(),
        "{} is not there; build it first: cargo build --release --package kv-service",
        kv_service.display()
    );
    let directory = TempDir::new().unwrap();
    let out = directory.path().join("smoke");
    // Other tests run at the same time, so the machine is not quiet; here no figure matters.
    let run = || {
        let mut command = Command::new(program());
        command.args(["--busy-max", "1.0", "--rounds", "1", "--program"]).arg(&kv_service).arg("--plan");
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/smoke.toml")).arg("--out").arg(&out);
        let output = command.output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{said}");
        said
    };
    let said = run();
    assert!(said.contains("round 1 of 1") && said.contains("12 points, 3 failed"), "{said}");

    let results: Value = serde_json::from_slice(&std::fs::read(out.join("results.json")).unwrap()).unwrap();
    let experiment = &results["experiments"]["smoke"];
    assert!(experiment["conditions"]["cores"].as_u64() > Some(0));
    for point in experiment["rounds"][0].as_array().unwrap() {
        let figure = |name: &str| point["figures"][name].as_f64().unwrap();
        let holds = match point["case"].as_str().unwrap() {
            "broken" => point["error"].as_str().unwrap().contains("has ended"),
            // With `chosen-by-promises` off, both remaining nodes rewrite the tail.
            "tail" => figure("rewritten_entries") == if point["subject"] == "paxos" { 300.0 } else { 0.0 },
            "batches" => figure("syncs_per_put") > 0.0 && figure("bytes_per_put") > 256.0,
            _ => figure("operations") == 75.0 && figure("p50_us") > 500.0,
        };
        assert!(holds, "{point}");
    }
    assert!(!run().contains("round 1"), "measured rounds are not measured again");
}

#[test]
fn a_plan_with_an_option_that_no_engine_has_is_rejected() {
    let directory = TempDir::new().unwrap();
    let plan = directory.path().join("plan.toml");
    std::fs::write(&plan, include_str!("smoke.toml").replace("reconfiguration-window", "alpha")).unwrap();
    let mut command = Command::new(program());
    command.arg("--program").arg(program().with_file_name("kv-service")).arg("--plan").arg(plan);
    let output = command.arg("--out").arg(directory.path().join("out")).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("no engine of the plan has the option alpha"), "{said}");
}


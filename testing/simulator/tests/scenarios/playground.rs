//! The playground without a browser: the sources of the committed page, and the commands that its actions use.
//! `kv-service/tests/process/playground.rs` runs the page itself.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use simulator::playground::Playground;

use crate::diagram::{docs, events, simulator};

fn files_in(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_file()).collect()
}

/// Returns a script of the tour, continued by these commands.
fn continued(name: &str, commands: &str) -> String {
    fs::read_to_string(docs().join("tour").join(name)).unwrap() + commands
}

fn runs_of(script: &str) -> Vec<Value> {
    serde_json::from_str::<(Value, Vec<Value>)>(&Playground::built_in().record(script).unwrap()).unwrap().1
}

/// Returns how long the last request has taken to succeed.
fn last_latency_us(run: &Value) -> u64 {
    let request = events(run).filter(|event| event["kind"] == "request").last().unwrap();
    let response = events(run).find(|event| event["label"] == "ok" && event["request"] == request["request"]).unwrap();
    response["at_us"].as_u64().unwrap() - request["at_us"].as_u64().unwrap()
}

#[test]
fn the_committed_page_has_the_current_sources_and_scenarios() {
    let page = fs::read_to_string(docs().join("playground/index.html")).unwrap();
    let scenarios = files_in(&docs().join("tour"));
    let remedy = "run `make playground FLAGS=--keep-engines`, which needs no WebAssembly target";
    assert_eq!(page.matches("class=\"scenario\"").count(), scenarios.len(), "link each in docs/tour.md, and {remedy}");
    let mut drawing = files_in(&docs().join("../testing/simulator/src/diagram"));
    // The playground has its own versions of these two files.
    drawing.retain(|path| !path.ends_with("page.html") && !path.ends_with("page.js"));
    drawing.retain(|path| path.extension().is_some_and(|extension| extension != "rs"));
    for path in [scenarios, drawing, files_in(&docs().join("../testing/playground/page"))].concat() {
        assert!(page.contains(&fs::read_to_string(&path).unwrap()), "{} has changed; {remedy}", path.display());
    }
}

#[test]
fn the_playground_prints_the_transcript_of_the_command_line() {
    for name in ["hedging", "engine_switch"] {
        let script = continued(name, "");
        let (code, printed, _) = simulator(&script, &["script", "script"]);
        assert_eq!((code, printed), (0, Playground::built_in().transcript(&script).unwrap()));
    }
}

#[test]
fn only_quepaxa_serves_before_an_election_timeout() {
    let runs = runs_of(&continued("start", "crash leader\npropose follower b\nrun 2500\n"));
    let latencies_us: Vec<u64> = runs.iter().map(last_latency_us).collect();
    assert!(
        matches!(latencies_us[..], [raft, paxos, quepaxa] if raft.min(paxos) > 450_000 && quepaxa < 50_000),
        "{latencies_us:?}"
    );
}

#[test]
fn a_role_names_a_node_only_while_a_node_has_that_role() {
    let error_of =
        |commands: &str| Playground::built_in().record(&continued("start", commands)).unwrap_err().to_string();
    assert!(error_of("crash leader\ncrash leader\n").contains("there is no leader"));
    assert!(error_of(&"crash follower\n".repeat(4)).contains("no member is running"));
    assert!(error_of("crash boss\n").contains("use a node's number, leader or follower"));
}

#[test]
fn a_delay_slows_both_directions_until_the_links_are_healed() {
    let latencies_us = |commands: &str| -> Vec<u64> {
        let script = continued("start", &format!("delay 1 2 3 ms=10\n{commands}propose leader b\nrun 100\n"));
        runs_of(&script)[..2].iter().map(last_latency_us).collect()
    };
    assert_eq!((latencies_us(""), latencies_us("heal\n")), (vec![25_000; 2], vec![5_000; 2]));
}

#[test]
fn a_recording_says_when_each_step_ends_and_when_a_timer_expires() {
    let run = &runs_of("cluster link_ms=2\n(campaign 1)\n(run 30)\ncrash 1\nrun 2000 until=leader\n")[0];
    assert_eq!((run["step_ends_us"][0].as_u64(), run["step_ends_us"].as_array().unwrap().len()), (Some(30_000), 2));
    let timeout = events(run).find(|event| event["kind"] == "timer").unwrap();
    let timer = run["timers"].as_array().unwrap().iter().find(|timer| timer["node"] == timeout["node"]).unwrap();
    assert_eq!(timer["expires_us"], timeout["at_us"]);
}

#[test]
fn the_challenge_fails_only_once_a_write_is_lost() {
    let failures = |script: &str| -> Vec<Option<bool>> {
        runs_of(script).iter().map(|run| run["failure"].as_str().map(|text| text.contains(": agreement: "))).collect()
    };
    let alone = continued("lose_a_write", "isolate 1\npropose 1 a\nrun 100\n");
    assert_eq!(failures(&alone), [None; 3]);
    let lost = alone + "run 2000\npropose 3 b\nrun 100\n";
    assert_eq!(failures(&lost), [Some(true), Some(true), None]);
    assert_eq!(failures(&lost.replace("commits_alone=1", "")), [None; 3]);
}

//! Tests with valid and invalid plans.

#![allow(clippy::unwrap_used)]

use std::fs;

use super::*;

fn error_of(text: &str) -> String {
    toml::from_str::<Plan>(text).unwrap().check(Some(kv_service::engines::NAMES)).unwrap_err().to_string()
}

#[test]
fn every_plan_that_is_there_can_be_carried_out_and_begins_with_its_question() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("experiments");
    let paths: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(paths.len() >= 8, "{paths:?}");
    for path in paths {
        let plan = Plan::read(&path).unwrap();
        plan.check(plan.program.is_none().then_some(kv_service::engines::NAMES)).unwrap();
        assert!(plan.question.ends_with('?') && !plan.trials().is_empty(), "{}: {}", path.display(), plan.question);
    }
}

#[test]
fn a_wrong_plan_is_answered_with_what_to_write_instead() {
    let curve = "[[curve]]\nname = \"c\"\nrates_per_s = [10]\n";
    let rates = "[[curve]]\nname = \"c\"\n";
    let failover = "[[failover]]\nname = \"f\"\ntimes = 5\n";
    let kill = "[[failover]]\nname = \"f\"\nwhat = [\"kill\"]\n";
    let change = "[[change]]\nname = \"m\"\nrate_per_s = 9\n";
    let partition = "[[partition]]\nname = \"p\"\ntimes = 5\n";
    let repeated = "[[subject]]\nname = \"r\"\nengine = \"raft\"\n[[subject]]\nname = \"again\"\nsame_as = \"r\"\n";
    for (first, more, remedy) in [
        ("", "", "add a [[curve]]"),
        // Names.
        (curve, "networks = [\"moon\"]", "use loopback, relay, lan"),
        (curve, "mixes = [\"g\"]", "puts, reads, mixed, a"),
        (curve, curve, "a name of its own"),
        (curve, "[[subject]]\nname = \"x\"\nengine = \"zab\"", "raft or paxos"),
        (curve, "[[subject]]\nname = \"x\"\nengine = \"raft\"\nsame_as = \"y\"", "name a subject of the plan"),
        (failover, "what = [\"explode\"]", "kill, pause, cut"),
        (failover, "what = [\"chain\"]", "kill, pause, cut"),
        (change, "what = [\"nothing\"]", "transfer, membership, snapshot, catch-up"),
        // An A/A control is started as its original.
        (repeated, "engine = \"paxos\"\n[[curve]]\nname = \"c\"\nrates_per_s = [10]", "the same engine and flags"),
        (
            repeated,
            "engine = \"raft\"\nflags = [\"--x\"]\n[[curve]]\nname = \"c\"\nrates_per_s = [1]",
            "leave same_as out",
        ),
        // Networks and nodes.
        (curve, "nodes = [1]\nnetworks = [\"relay\"]", "on loopback"),
        (curve, "nodes = [2]\nnetworks = [\"slow-disk\"]", "more nodes"),
        (curve, "[[network]]\nname = \"n\"\nrelay = false\nloss = \"1%\"", "relay = true"),
        (curve, "[[network]]\nname = \"n\"\nloss = \"much\"", "losses as \"1%\""),
        (failover, "what = [\"cut\"]\nnetworks = [\"loopback\"]", "with a relay"),
        (failover, "what = [\"kill\"]\nnetworks = [\"loopback\"]\nopen_tails = [10]", "with a relay"),
        (failover, "what = [\"kill\"]\nnodes = [2]", "from 3"),
        (partition, "what = [\"bridge\"]", "from 5 to 5"),
        (change, "what = [\"snapshot\"]\nnetworks = [\"relay\"]", "on loopback"),
        // Lists.
        (curve, "nodes = []", "leave the list out"),
        (rates, "", "rates_per_s is empty"),
        (rates, "rates_per_s = [10, 20, 10]", "rates_per_s has 10 twice; write each value once"),
        (curve, "networks = [\"lan\", \"lan\"]", "networks has lan twice"),
        (curve, "sync = [true, true]", "sync has true twice"),
        (failover, "what = [\"kill\"]\nopen_tails = [0, 9, 9]", "open_tails has 9 twice"),
        // Bounds.
        ("rounds = 0\n", curve, "rounds from 1 to 1000"),
        ("watched_keys = 1001\n", curve, "watched_keys from 1 to 1000"),
        (curve, "nodes = [0]", "nodes from 1 to 9"),
        (curve, "seconds = 3601", "seconds from 1 to 3600"),
        (curve, "warmup_seconds = 3601", "warmup_seconds from 0 to 3600"),
        (curve, "value_bytes = [1048577]", "value_bytes from 0 to 1048576"),
        (rates, "rates_per_s = [0]", "rates_per_s from 1 to 1000000"),
        (kill, "", "times from 1 to 10000"),
        (kill, "times = 5\nopen_tails = [4097]", "open_tails from 0 to 4096"),
        (kill, "times = 5\nrate_per_s = 100000", "from 1 to 1000"),
        (kill, "times = 2", "each round at least one event"),
        (change, "what = [\"transfer\"]\npreload_thousands = 10001", "preload_thousands from 0 to 10000"),
    ] {
        let text = format!("{first}{more}\n");
        let error = error_of(&text);
        assert!(error.contains(remedy), "{text}: {error}");
    }
}

#[test]
fn a_file_that_is_no_plan_is_named() {
    let missing = Plan::read(Path::new("no/such/plan.toml")).unwrap_err().to_string();
    assert!(missing.contains("no/such/plan.toml") && missing.contains("benches/experiments"), "{missing}");
}

//! Random schedules with each protocol of the kit, and the reports of a protocol that is wrong.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::process::Command;

use engine_core::ProtocolEngine;
use engine_kit::{Ballot, Context, EngineInfo, Kit, LogIndex, NodeId, Rules, Value, Vote};
use simulator::diagram::Page;
use simulator::protocol::{General, Invariant, InvariantError};
use simulator::schedule::explain;
use simulator::{Case, run_case};

/// Runs the program, and returns its exit code and its output.
fn run(arguments: &str) -> (i32, String) {
    let folder = tempfile::tempdir().unwrap();
    let mut program = Command::new(env!("CARGO_BIN_EXE_kit-simulator"));
    let output = program.args(arguments.split(' ')).current_dir(&folder).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn assert_seeds_pass(flags: &str, event: &str) {
    for engine in ["plain", "mencius", "fast", "pigpaxos"] {
        let (code, output) = run(&format!("--engine {engine} --threads 1 {flags}"));
        assert!(code == 0 && output.contains(event), "{engine}: {output}");
    }
}

#[test]
fn each_protocol_survives_crashes_and_membership_changes() {
    assert_seeds_pass("--seeds 1..7", "membership changes committed");
}

#[test]
fn each_protocol_switches_with_raft() {
    assert_seeds_pass("--switch --seeds 1..3", "StopSigns applied");
}

fn assert_switching_seed_passes(engine: &str, seed: u64) {
    let (code, output) = run(&format!("--engine {engine} --switch --seed {seed}"));
    assert_eq!(code, 0, "{output}");
}

#[test]
fn a_coordinator_keeps_its_role_while_it_recovers_thousands_of_slots() {
    assert_switching_seed_passes("fast", 500_186);
}

#[test]
fn a_request_belongs_to_the_era_in_which_its_node_has_restarted() {
    assert_switching_seed_passes("fast", 500_433);
}

#[test]
fn one_step_may_elect_a_voter_and_commit_its_removal() {
    assert_switching_seed_passes("fast", 600_566);
}

#[test]
fn a_node_that_enters_an_era_by_a_snapshot_does_not_depose_the_coordinator() {
    assert_switching_seed_passes("fast", 601_286);
}

#[test]
fn a_restart_may_void_entries_in_an_era_that_begins_above_the_snapshot() {
    assert_switching_seed_passes("pigpaxos", 600_702);
}

#[test]
fn a_read_covers_a_committed_noop() {
    assert_switching_seed_passes("plain", 601_884);
}

#[test]
fn several_late_writes_after_a_snapshot_keep_its_base() {
    assert_switching_seed_passes("fast", 602_538);
}

#[test]
fn raft_without_early_appends_catches_up_over_ordered_links() {
    assert_switching_seed_passes("plain", 500_160);
}

#[test]
fn an_unknown_engine_is_rejected_with_the_list_of_engines() {
    let (code, output) = run("--engine zab");
    assert!(code == 2 && output.contains("one of: plain, mencius, fast, pigpaxos"), "{output}");
}

/// Decides each value once the proposer alone has stored it.
#[derive(Debug, Default)]
struct NoQuorum;

impl Rules for NoQuorum {
    type Message = Vote;
    type State = ();

    const INFO: EngineInfo = EngineInfo::new("alone");

    fn propose(&mut self, cx: &mut Context<Self>, value: Value) -> Option<LogIndex> {
        let vote = Vote { slot: cx.awaited().next(), ballot: Ballot::new(1, cx.me()), value };
        cx.accept(vote.clone());
        cx.send(cx.me(), vote.clone());
        Some(vote.slot)
    }

    fn receive(&mut self, cx: &mut Context<Self>, _: NodeId, vote: Vote) {
        cx.decide(vote.slot, vote.value);
    }

    fn recover(&mut self, _: &mut Context<Self>) {}
}

/// Fails once nine different nodes have sent a message, which no single message shows.
#[derive(Default)]
struct FewSenders(BTreeSet<NodeId>);

impl<M> Invariant<M> for FewSenders {
    fn on_send(&mut self, from: NodeId, _: &M) -> Result<(), InvariantError> {
        self.0.insert(from);
        if self.0.len() < 9 {
            Ok(())
        } else {
            Err(InvariantError { slot: Some(LogIndex(7)), details: "nine nodes send".to_owned() })
        }
    }
}

type Engine = ProtocolEngine<General<Kit<NoQuorum>, FewSenders>>;

#[test]
fn an_added_invariant_sees_the_messages_of_all_nodes() {
    let failure = run_case::<Engine>(&Case { nodes: Some(9), ..Case::of_seed(1) }).unwrap_err();
    assert_eq!((&*failure.what, failure.slot), ("invariant: nine nodes send", Some(LogIndex(7))));
}

#[test]
fn the_diagram_of_a_failure_marks_the_violated_slot() {
    assert!(Page::of_seed(1).engine::<Engine>().unwrap().html().unwrap().contains(r#""violated_slot":1,"#));
}

#[test]
fn a_decision_without_a_quorum_is_found_and_explained() {
    let text = explain::<Engine>(run_case::<Engine>(&Case::of_seed(1)).unwrap_err());
    for part in ["fails with 0 of its", "the history of slot 1:", ": 1@1.", "durability: 1 is committed"] {
        assert!(text.contains(part) && text.lines().count() < 30, "{text}");
    }
}

mod long {
    use super::assert_seeds_pass;

    #[test]
    #[ignore = "long"]
    fn each_protocol_passes_every_profile() {
        assert_seeds_pass("--seeds 7..33", "snapshots installed");
        assert_seeds_pass("--switch --seeds 3..9", "StopSigns applied");
    }
}

//! The simulation accepts correct state machines, finds each kind of bug, and repeats a seed exactly.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate::testing::{Coverage, simulate};
use quorate::{Context, InMemoryStateMachine, OnDisk, OnDiskStateMachine, Records, StoreError};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
enum Bug {
    #[default]
    None,
    StateUsesGlobalState,
    ReplyUsesGlobalState,
    SnapshotLacksAField,
    PanicsAtSeven,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Sums {
    bug: Bug,
    sums: HashMap<u64, u64>,
    #[serde(skip)]
    commands: u64,
}

impl InMemoryStateMachine for Sums {
    type Command = u64;
    type Reply = HashMap<u64, u64>;

    fn apply(&mut self, key: u64, context: Context) -> HashMap<u64, u64> {
        static GLOBAL: AtomicU64 = AtomicU64::new(0);
        assert!(self.bug != Bug::PanicsAtSeven || key != 7, "seven");
        self.commands += 1;
        *self.sums.entry(key).or_default() += match self.bug {
            Bug::StateUsesGlobalState => GLOBAL.fetch_add(1, Ordering::Relaxed),
            Bug::SnapshotLacksAField => self.commands,
            _ => context.log_time.millis + context.index.0,
        };
        if self.bug == Bug::ReplyUsesGlobalState {
            [(0, GLOBAL.fetch_add(1, Ordering::Relaxed))].into()
        } else {
            self.sums.clone()
        }
    }
}

#[derive(Clone)]
struct SumsOnDisk;

impl OnDiskStateMachine for SumsOnDisk {
    type Command = u64;
    type Reply = u64;

    fn apply(&self, key: u64, context: Context, records: &mut Records) -> Result<u64, StoreError> {
        let sum = records.get(key.to_be_bytes())?.unwrap_or(0) + context.index.0;
        records.put(key.to_be_bytes(), &sum).map(|()| sum)
    }
}

#[track_caller]
fn assert_covers_every_fault(coverage: Coverage) {
    let Coverage { commands, repeats, crashes, partitions, installed_snapshots, switches, .. } = coverage;
    assert!(commands > 2000, "{coverage:?}");
    assert!(
        [repeats, crashes, partitions, installed_snapshots, switches].iter().all(|count| *count >= 10),
        "{coverage:?}"
    );
}

#[test]
fn correct_state_machines_pass_and_a_seed_repeats() {
    let run = || simulate(Sums::default(), 0..30, |random| random % 10).unwrap();
    assert_covers_every_fault(run());
    assert_eq!(run(), run());
    assert_covers_every_fault(simulate(OnDisk(SumsOnDisk), 30..60, |random| random % 10).unwrap());
}

#[test]
fn each_bug_is_found_and_its_seed_finds_it_again() {
    for (bug, reason) in [
        (Bug::StateUsesGlobalState, "another state"),
        (Bug::ReplyUsesGlobalState, "another reply"),
        (Bug::SnapshotLacksAField, "another state"),
        (Bug::PanicsAtSeven, "panicked at entry"),
    ] {
        let run = |seeds| simulate(Sums { bug, ..Sums::default() }, seeds, |random| random % 10).unwrap_err();
        let failure = run(5..10);
        assert!(failure.reason.contains(reason), "{failure}");
        assert_eq!(run(failure.seed..failure.seed + 1), failure);
    }
}

//! The conformance suite accepts a correct state machine, and finds each kind of bug.

use std::collections::{BTreeSet, HashSet};
use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate::testing::{Difference, Violation, check};
use quorate::{BoxError, Context, InMemoryStateMachine, Snapshot};

#[derive(Clone, Copy, Default, PartialEq)]
enum Bug {
    #[default]
    None,
    ReplyUsesGlobalState,
    SnapshotInHashOrder,
    EmptySnapshot,
    SnapshotLacksTheCount,
    RestoreRejectsAnEmptySet,
    RestoreMerges,
    RestoreKeepsTheCache,
    ClonesShareTheCount,
}

/// A set of bytes. A command toggles a byte, and the reply has the number of commands and the largest byte.
#[derive(Clone, Default)]
struct Set {
    bug: Bug,
    bytes: BTreeSet<u8>,
    count: u8,
    /// Caches the largest byte.
    largest: Option<u8>,
    shared_count: Arc<AtomicU64>,
}

impl InMemoryStateMachine for Set {
    type Command = u8;
    type Reply = Vec<u8>;

    fn apply(&mut self, command: u8, _: Context) -> Vec<u8> {
        static GLOBAL: AtomicU64 = AtomicU64::new(0);
        if self.bug == Bug::ReplyUsesGlobalState {
            return GLOBAL.fetch_add(1, Ordering::Relaxed).to_le_bytes().into();
        }
        self.count += 1;
        self.shared_count.fetch_add(1, Ordering::Relaxed);
        if self.bytes.remove(&command) {
            self.largest = None;
        } else {
            self.bytes.insert(command);
        }
        self.largest = self.largest.map(|largest| largest.max(command)).or(self.bytes.last().copied());
        [self.count].into_iter().chain(self.largest).collect()
    }
}

impl Snapshot for Set {
    fn save(&self, to: &mut dyn Write) -> Result<(), BoxError> {
        let bytes = self.bytes.iter().copied();
        let snapshot: Vec<u8> = match self.bug {
            Bug::ClonesShareTheCount => self.shared_count.load(Ordering::Relaxed).to_le_bytes().into(),
            Bug::EmptySnapshot => Vec::new(),
            Bug::SnapshotInHashOrder => [self.count].into_iter().chain(bytes.collect::<HashSet<_>>()).collect(),
            Bug::SnapshotLacksTheCount => [0].into_iter().chain(bytes).collect(),
            _ => [self.count].into_iter().chain(bytes).collect(),
        };
        Ok(to.write_all(&snapshot)?)
    }

    fn restore(&mut self, from: &mut dyn Read) -> Result<(), BoxError> {
        let mut snapshot = Vec::new();
        from.read_to_end(&mut snapshot)?;
        let (count, bytes) = snapshot.split_first().ok_or("no count")?;
        if self.bug == Bug::RestoreRejectsAnEmptySet && bytes.is_empty() {
            return Err("no bytes".into());
        }
        if self.bug != Bug::RestoreMerges {
            self.bytes.clear();
        }
        if self.bug != Bug::RestoreKeepsTheCache {
            self.largest = None;
        }
        self.count = *count;
        self.bytes.extend(bytes);
        Ok(())
    }
}

fn check_with(bug: Bug) -> Result<(), Violation> {
    check(|| Set { bug, ..Set::default() }, b"acbcedafgh")
}

#[track_caller]
fn assert_finds(bug: Bug, is_expected: fn(&Violation) -> bool) {
    let violation = check_with(bug).unwrap_err();
    assert!(is_expected(&violation), "{violation}");
}

#[test]
fn a_correct_state_machine_passes() {
    check_with(Bug::None).unwrap();
}

#[test]
fn replies_and_snapshots_that_are_not_deterministic_are_found() {
    assert_finds(Bug::ReplyUsesGlobalState, |found| matches!(found, Violation::NotDeterministic(Difference::Reply(0))));
    assert_finds(Bug::SnapshotInHashOrder, |found| matches!(found, Violation::NotDeterministic(Difference::State(_))));
}

#[test]
fn a_snapshot_that_lacks_state_is_found() {
    assert_finds(Bug::EmptySnapshot, |found| matches!(found, Violation::StateNeverChanges));
    assert_finds(Bug::SnapshotLacksTheCount, |found| {
        matches!(found, Violation::RoundTrip { snapshot_at: 1, difference: Difference::Reply(1) })
    });
}

#[test]
fn a_clone_that_changes_with_its_original_is_found() {
    assert_finds(Bug::ClonesShareTheCount, |found| matches!(found, Violation::CloneSharesState(0)));
}

#[test]
fn a_restore_that_fails_is_found() {
    assert_finds(Bug::RestoreRejectsAnEmptySet, |found| {
        matches!(found, Violation::RestoreFailed { snapshot_at: 0, .. })
    });
}

#[test]
fn a_restore_that_keeps_earlier_state_is_found() {
    assert_finds(Bug::RestoreMerges, |found| {
        matches!(found, Violation::RestoreKeepsState { difference: Difference::State(_), .. })
    });
    assert_finds(Bug::RestoreKeepsTheCache, |found| {
        matches!(found, Violation::RestoreKeepsState { difference: Difference::Reply(_), .. })
    });
}

#[test]
fn a_check_without_commands_does_not_pass() {
    assert!(matches!(check(Set::default, &[]), Err(Violation::StateNeverChanges)));
}

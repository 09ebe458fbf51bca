//! New tables are built from copies in which some records are unreadable.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use consensus_api::{SeededRandom, StateMachine, StoreError, Table, TableRead, Visit};
use kv_machine::Expect;
use kv_machine::schema::{CHANGES, META, SESSIONS, VALUES};
use kv_machine::{Salvaged, salvage};
use memory::MemoryTables;

use crate::test_kv::{TestKv, append, tag};

const ALL: Range<u64> = 0..u64::MAX;

/// Tables in which the records with these numbers fail. A key that is no number counts as zero.
struct Damaged<'a>(&'a TestKv, Table, Range<u64>);

impl Damaged<'_> {
    fn check(&self, table: Table, key: &[u8]) -> Result<(), StoreError> {
        let number = key.try_into().ok().filter(|_| table != META).map_or(0, u64::from_be_bytes);
        if table == self.1 && self.2.contains(&number) {
            Err(StoreError::fatal(std::io::Error::other("damaged")))
        } else {
            Ok(())
        }
    }
}

impl TableRead for Damaged<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.check(table, key).and_then(|()| self.0.tables.get(table, key))
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        let mut outcome = self.check(table, start);
        self.0.tables.scan(table, start, end, &mut |key, value| {
            outcome = std::mem::replace(&mut outcome, Ok(())).and_then(|()| self.check(table, key));
            if outcome.is_ok() { visit(key, value) } else { ControlFlow::Break(()) }
        })?;
        outcome
    }
}

/// Runs the first steps of one sequence of puts and deletes, each of which is one change. Also returns the last revision
/// of each key.
fn replica(steps: u64, history_bytes: u64) -> (TestKv, BTreeMap<String, u64>) {
    let (mut kv, mut random, mut revisions) = (TestKv::with_memory((2000, 0)), SeededRandom::new(1), BTreeMap::new());
    kv.machine.bootstrap(crate::test_kv::voters([1])).unwrap();
    kv.machine.limit_change_log(history_bytes);
    for step in 1..=steps {
        let key = format!("k{}", random.below(300));
        match random.below(10) {
            0..4 if kv.item(&key).is_some() => kv.delete(&key),
            4 => kv.put(&key, &format!("{step:5000}")),
            _ => kv.put(&key, &step.to_string()),
        };
        revisions.insert(key, step);
    }
    kv.machine.write_tables().unwrap();
    (kv, revisions)
}

fn salvaged(copies: &[Damaged<'_>], log_continues: bool) -> Option<(Salvaged, TestKv)> {
    let (copies, target) = (Vec::from_iter(copies.iter().map(|copy| copy as &dyn TableRead)), MemoryTables::new());
    Some((salvage(&copies, |_| log_continues, &target).unwrap()?, TestKv::over(target)))
}

#[test]
fn one_copy_loses_only_keys_of_the_revisions_that_are_named() {
    for history_bytes in [20_000, 64 << 20] {
        let (kv, revisions) = replica(2000, history_bytes);
        let mut losses = 0;
        for start in (1..2000).step_by(97) {
            let (report, result) = salvaged(&[Damaged(&kv, CHANGES, start..start + 30)], false).unwrap();
            let differing = Vec::from_iter(revisions.iter().filter(|(key, _)| result.item(key) != kv.item(key)));
            assert_eq!(report.is_complete(), differing.is_empty(), "{report:?}");
            let is_named = |revision| report.lost_revisions.iter().any(|lost| lost.contains(revision));
            assert!(differing.iter().all(|(_, revision)| is_named(revision)), "{differing:?} {report:?}");
            assert!(revisions.values().filter(|revision| is_named(revision)).count() < 100, "{report:?}");
            losses += usize::from(!report.is_complete());
        }
        assert!((3..18).contains(&losses), "damage to old history costs nothing: {losses}");
    }
}

#[test]
fn copies_with_different_damage_and_history_complete_each_other() {
    let [(mut long, _), (short, _), (behind, _)] =
        [replica(2000, 64 << 20), replica(2000, 20_000), replica(1500, 20_000)];
    let copies =
        [Damaged(&long, CHANGES, 300..1800), Damaged(&short, CHANGES, 1900..2001), Damaged(&behind, VALUES, ALL)];
    let (report, mut result) = salvaged(&copies, false).unwrap();
    assert!(report.is_complete(), "{report:?}");
    assert_eq!(result.digest(), long.digest());
    assert_eq!(result.put("next", "v"), long.put("next", "v"));
    let result = result.restart();
    assert!((0..300).map(|key| format!("k{key}")).all(|key| result.item(&key) == long.item(&key)));
}

#[test]
fn an_older_complete_copy_is_preferred_only_if_the_log_continues_it() {
    let [(new, _), (old, _)] = [replica(2000, 20_000), replica(1500, 20_000)];
    let copies = [Damaged(&new, CHANGES, 1800..1900), Damaged(&old, CHANGES, 0..0)];
    let outcome =
        |log_continues| salvaged(&copies, log_continues).map(|(it, _)| (it.position.index.0, it.is_complete()));
    assert_eq!([outcome(true), outcome(false)], [Some((1500, true)), Some((2000, false))]);
}

#[test]
fn lost_values_and_sessions_are_named_and_lost_users_end_the_salvage() {
    let (kv, revisions) = replica(500, 20_000);
    let (report, result) = salvaged(&[Damaged(&kv, VALUES, ALL)], false).unwrap();
    for key in revisions.keys() {
        let is_long = kv.value(key).is_some_and(|value| value.len() == 5000);
        assert_eq!(report.lost_keys.contains(&key.clone().into()), is_long);
        assert_eq!(result.item(key), kv.item(key).filter(|_| !is_long));
    }
    assert!(salvaged(&[Damaged(&kv, SESSIONS, ALL)], false).unwrap().0.lacks_sessions);
    assert!(salvaged(&[Damaged(&kv, META, ALL)], false).is_none());
}

#[test]
fn the_log_is_applied_once_although_its_sessions_are_lost() {
    let (mut kv, _) = replica(10, 64 << 20);
    kv.open(1, 60_000);
    kv.machine.write_tables().unwrap();
    let (report, mut result) = salvaged(&[Damaged(&kv, SESSIONS, ALL)], true).unwrap();
    assert!(report.lacks_sessions);
    result.machine.assume_lost_sessions();
    result.sessions = kv.sessions.clone();
    for (number, suffix) in [(7, "a"), (7, "a"), (8, "b")] {
        result.request(tag(1, number, 7), append("late", suffix, Expect::Any));
    }
    assert_eq!(result.value("late"), Some("ab".into()));
}

//! Blocks of changes: the space that they take, and how often a value is written.

use std::collections::BTreeSet;

use consensus_api::{StateMachine, TableBatch, Tables};
use kv_machine::{Command, Expect, KeyRange, ScanLimits, schema};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::test_kv::{TestKv, data, entries, put};

const VALUE_BYTES: usize = 200;
const HISTORY_BYTES: usize = 20_000;

fn with_short_history() -> TestKv {
    let mut kv = TestKv::with_memory((64 << 10, 0));
    kv.machine.limit_change_log(HISTORY_BYTES as u64);
    kv
}

fn put_all(kv: &mut TestKv, keys: impl Iterator<Item = usize>, letter: &str) {
    keys.for_each(|key| drop(kv.put(&key.to_string(), &letter.repeat(VALUE_BYTES))));
    kv.machine.write_tables().unwrap();
}

fn purge(kv: &mut TestKv) {
    kv.reader().request_purge();
    kv.machine.write_tables().unwrap();
}

#[test]
fn values_that_are_never_replaced_stay_in_their_blocks() {
    let mut kv = with_short_history();
    put_all(&mut kv, 0..1000, "a");
    let before = kv.records(schema::CHANGES);
    put_all(&mut kv, 1000..2000, "a");
    let after = kv.records(schema::CHANGES);
    assert!(before.len() < 1000 / 30 && after.starts_with(&before), "{} blocks", before.len());
    assert!(kv.stored_items() > 1800 && kv.records(schema::REMAINING).is_empty());
}

#[test]
fn replaced_values_take_at_most_as_much_space_as_the_current_values() {
    let mut kv = with_short_history();
    put_all(&mut kv, 0..3000, "a");
    let current_bytes = kv.blocks_bytes();
    for step in [2, 3, 5, 7, 2, 11, 3] {
        put_all(&mut kv, (0..3000).step_by(step), "b");
        assert!(kv.blocks_bytes() < 2 * current_bytes, "{} bytes after step {step}", kv.blocks_bytes());
    }
    purge(&mut kv);
    assert!(kv.blocks_bytes() < current_bytes * 102 / 100 && kv.records(schema::REMAINING).is_empty());
}

#[test]
fn dropped_values_stay_within_their_budget_and_few_values_are_written_again() {
    const KEYS: u64 = 3000;
    let (mut kv, mut random) = (with_short_history(), 1_u64);
    put_all(&mut kv, 0..KEYS as usize, "a");
    let current_bytes = kv.blocks_bytes();
    let (mut blocks, mut written_bytes) = (BTreeSet::from_iter(kv.records(schema::CHANGES)), 0);
    for _ in 0..100 {
        let keys = std::iter::repeat_with(|| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            ((random >> 33) % KEYS) as usize
        });
        put_all(&mut kv, keys.take(150), "b");
        let before = std::mem::replace(&mut blocks, BTreeSet::from_iter(kv.records(schema::CHANGES)));
        written_bytes += blocks.difference(&before).map(|(_, block)| block.len()).sum::<usize>();
        // Besides the current values, the history remains, and the values that wait to be dropped together.
        let remaining_bytes = current_bytes + 3 * HISTORY_BYTES;
        assert!(kv.blocks_bytes() <= remaining_bytes * 3 / 2 + HISTORY_BYTES, "{} bytes", kv.blocks_bytes());
    }
    // The puts are five times the current values.
    assert!(written_bytes < 5 * current_bytes * 7 / 4, "{written_bytes} bytes for {current_bytes}");
}

#[test]
fn no_block_is_rewritten_while_the_dropped_values_are_within_their_budget() {
    let mut kv = with_short_history();
    put_all(&mut kv, 0..3000, "a");
    let before = kv.records(schema::CHANGES);
    put_all(&mut kv, (0..1000).filter(|key| key % 8 != 0), "b");
    assert!(kv.records(schema::CHANGES).starts_with(&before) && kv.marks().len() > 15);
    assert!(kv.records(schema::REMAINING).len() <= 5, "the marks of neighbouring blocks share a record");
}

#[test]
fn with_little_disk_space_only_a_purge_rewrites_blocks_and_only_up_to_its_limit() {
    let mut kv = with_short_history();
    put_all(&mut kv, 0..12_000, "a");
    let full_bytes = kv.blocks_bytes();
    kv.reader().set_space_low(true);
    (0..12_000).filter(|key| key % 4 != 0).for_each(|key| drop(kv.delete(&key.to_string())));
    kv.reader().limit_purge(0);
    purge(&mut kv);
    assert!(kv.blocks_bytes() > full_bytes * 99 / 100 && !kv.reader().was_purge_complete());
    // The marks of the blocks survive a restart.
    let mut kv = kv.restart();
    kv.reader().limit_purge(1);
    purge(&mut kv);
    assert!((full_bytes / 2..full_bytes * 3 / 4).contains(&kv.blocks_bytes()) && !kv.reader().was_purge_complete());
    kv.reader().limit_purge(kv.reader().purge_bytes());
    purge(&mut kv);
    assert!(kv.blocks_bytes() < full_bytes * 26 / 100 && kv.reader().was_purge_complete());
    assert_eq!((kv.value("4"), kv.value("5")), (Some(data(&"a".repeat(VALUE_BYTES))), None));
}

#[test]
fn reads_find_their_values_in_the_blocks_of_a_snapshot_before_the_state_is_reloaded() {
    for (own_bytes, other_bytes) in [(0, 64 << 10), (64 << 10, 0)] {
        let (mut kv, mut other) = (TestKv::with_memory((own_bytes, 0)), TestKv::with_memory((other_bytes, 0)));
        put_all(&mut kv, 0..10, "a");
        put_all(&mut other, 0..10, "a");
        let mut batch = TableBatch::default();
        for (key, _) in kv.records(schema::CHANGES) {
            batch.delete(schema::CHANGES, key);
        }
        for (key, block) in other.records(schema::CHANGES) {
            batch.put(schema::CHANGES, key, block);
        }
        kv.tables.write(batch).unwrap();
        let scan = |kv: &TestKv| kv.reader().scan(&KeyRange::default(), ScanLimits::default()).unwrap().items;
        assert_eq!(scan(&kv), scan(&other));
        assert_eq!(kv.value("3"), Some(data(&"a".repeat(VALUE_BYTES))));
    }
}

#[test]
fn a_defragmentation_removes_dropped_values_even_without_a_compaction() {
    let mut kv = with_short_history();
    kv.put("key", "secret");
    put_all(&mut kv, 0..20, "a");
    kv.delete("key");
    put_all(&mut kv, 20..1000, "a");
    let has_secret = |kv: &TestKv| {
        kv.records(schema::CHANGES).iter().any(|(_, block)| block.windows(6).any(|bytes| bytes == b"secret"))
    };
    let before = has_secret(&kv);
    kv.reader().request_purge_of_compacted();
    kv.machine.write_tables().unwrap();
    assert_eq!((before, has_secret(&kv)), (true, false));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// Recovery compares all items with their number and hash in the progress record, so it finds a dropped item that
    /// returns from a block.
    #[test]
    fn blocks_that_lose_their_changes_one_by_one_survive_power_failures(
        commands in vec((0..60_u8, prop_oneof![Just(0_usize), 1..50_usize, 300..1500_usize, 4090..4100_usize]), 1..500),
        failures in vec((1..150_usize, 0..20_usize, any::<bool>()), 0..6),
        history_bytes in 0..30_000_u64,
        unwritten_bytes in 0..30_000_usize,
    ) {
        let command = |(key, bytes): &(u8, usize)| match bytes {
            0 => Command::Delete { key: data(&key.to_string()), expect: Expect::Any },
            _ => put(&key.to_string(), &"v".repeat(*bytes), Expect::Any),
        };
        let log = entries(&commands.iter().map(command).collect::<Vec<_>>());
        let (mut steady, mut kv) = (TestKv::new(), TestKv::with_memory((unwritten_bytes, 0)));
        steady.machine.apply(&log).unwrap();
        for (applied, kept, is_space_low) in failures.into_iter().chain([(log.len(), usize::MAX, false)]) {
            kv.machine.limit_change_log(history_bytes);
            kv.reader().set_space_low(is_space_low);
            for entry in log[kv.applied_index().0 as usize..].iter().take(applied) {
                kv.machine.apply(std::slice::from_ref(entry)).unwrap();
            }
            if kept == usize::MAX {
                kv.machine.flush().unwrap();
            }
            kv.tables.crash(kept);
            kv = kv.restart();
        }
        for key in (0..60).map(|key| key.to_string()) {
            prop_assert_eq!(kv.item(&key), steady.item(&key));
        }
    }
}

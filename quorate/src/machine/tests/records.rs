//! The records of a state machine on disk behave like an ordered map.

use std::collections::BTreeMap;

use consensus_api::{SeededRandom, StoreError, Tables};

use super::*;

#[derive(Clone)]
struct Map;

type Listing = Vec<(Vec<u8>, u64)>;

impl OnDiskStateMachine for Map {
    /// Sets or deletes a key, and lists up to three records with the prefix "1", from this key on.
    type Command = (String, Option<u64>);
    type Reply = Listing;

    fn apply(&self, (key, value): Self::Command, _: Context, records: &mut Records) -> Result<Listing, StoreError> {
        match value {
            Some(value) => records.put(&key, &value)?,
            None => assert_eq!(records.get::<u64>(&key)?.is_some(), records.delete(&key)?),
        }
        records.list("1", key, 3)
    }
}

#[test]
fn a_command_sees_the_stored_records_and_the_changes_of_its_batch() {
    let (mut random, mut model) = (SeededRandom::new(1), BTreeMap::new());
    let mut node = try_open(OnDisk(Map), &Arc::default()).unwrap();
    for batch in 0..100 {
        let command = |_| (random.below(25).to_string(), Some(random.below(4)).filter(|value| *value > 1));
        let commands: Vec<_> = (0..8).map(command).collect();
        let payloads =
            commands.iter().enumerate().map(|(at, command)| payload(&keyed(&format!("{batch} {at}"), command)));
        let (entries, mut replies) = (node.entries(payloads), Vec::new());
        while replies.len() < entries.len() {
            replies.extend(node.adapter.apply(&entries[replies.len()..]).unwrap());
        }
        for ((key, value), reply) in commands.into_iter().zip(replies) {
            model.remove(key.as_bytes());
            model.extend(value.map(|value| (key.clone().into_bytes(), value)));
            let listed = model.range(key.into_bytes()..).filter(|(key, _)| key.starts_with(b"1")).take(3);
            let expected = encoding::encode(&Vec::from_iter(listed.map(|(key, value)| (key.clone(), *value)))).unwrap();
            assert_eq!(Outcome::decode(reply), Outcome::Executed(Some(expected.into())));
        }
    }
}

#[test]
fn the_hash_depends_only_on_the_records_and_survives_a_power_failure_with_them() {
    let tables: [Arc<MemoryTables>; 2] = Default::default();
    let [mut one, mut other] = tables.each_ref().map(|tables| try_open(OnDisk(Map), tables).unwrap());
    for (key, value) in [("1a", Some(9)), ("1b", Some(0)), ("1a", Some(1)), ("1c", Some(3)), ("1c", None)] {
        one.run((key.into(), value));
    }
    other.run(("1a".into(), Some(1)));
    assert_ne!(one.tick(1).0, other.tick(1).0);
    other.run(("1b".into(), Some(0)));
    assert_eq!(one.tick(2), other.tick(2));

    tables[0].flush().unwrap();
    let persisted = one.adapter.applied().unwrap();
    one.run(("1a".into(), None));
    assert_eq!(one.adapter.persisted().unwrap(), persisted.position.index);
    tables[0].crash(0);
    let mut restarted = try_open(OnDisk(Map), &tables[0]).unwrap();
    assert_eq!(restarted.adapter.applied().unwrap(), persisted);
    assert_eq!(restarted.run(("0".into(), None)), [(b"1a".to_vec(), 1), (b"1b".to_vec(), 0)]);
    let error = try_open(Register::<1>::default(), &tables[0]).err().unwrap();
    assert!(matches!(error, MachineError::OtherKind { kind: "on disk" }), "{error}");
}

/// Stores each command under the key "k", with a type that depends on the version.
#[derive(Clone)]
struct Typed<const VERSION: u32>;

impl<const V: u32> OnDiskStateMachine for Typed<V> {
    type Command = u64;
    type Reply = ();

    const VERSION: u32 = V;

    fn apply(&self, number: u64, _: Context, records: &mut Records) -> Result<(), StoreError> {
        if V == 1 { records.put("k", &number) } else { records.put("k", &(number, "new field".to_owned())) }
    }
}

#[test]
fn records_that_different_builds_have_written_are_not_compared_but_later_records_are() {
    let tables: [Arc<MemoryTables>; 2] = Default::default();
    let mut old = try_open(OnDisk(Typed::<1>), &tables[0]).unwrap();
    let mut early = try_open(OnDisk(Typed::<2>), &tables[1]).unwrap();
    old.run(5);
    early.run(5);
    drop(old);
    let mut late = try_open(OnDisk(Typed::<2>), &tables[0]).unwrap();
    assert_eq!((late.tick(1).1, early.tick(1).1), (Some(LogIndex::ZERO), None));
    for (second, numbers) in [(2, [6, 6]), (3, [7, 8])] {
        let mut numbers = numbers.into_iter();
        let [one, other] = [&mut late, &mut early].map(|node| {
            node.submit(&Envelope {
                version: 2,
                ttl_ms: 60_000,
                ..keyed(&second.to_string(), &numbers.next().unwrap())
            });
            node.tick(second)
        });
        assert_eq!((one.0 == other.0, one.1, other.1), (second == 2, None, None));
    }
}

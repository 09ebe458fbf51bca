//! Compares a store with a plain map over random writes, trims, resets, restarts and crashes.

use std::collections::BTreeMap;

use bytes::Bytes;
use consensus_api::{BallotIndex, LogId, LogIndex, LogStore, SeededRandom, SharedEntry, Write};

use super::noop_runs::noops;
use super::{LogStoreFactory, UNLIMITED_BYTES, WrittenPart, entry, put, range, read_all};

const STEPS: u64 = 80;
const INDEXES: u64 = 40;

/// The expected content of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Model {
    base: LogId,
    hard_state: Option<Bytes>,
    entries: BTreeMap<LogIndex, SharedEntry>,
    slot_states: BTreeMap<LogIndex, Bytes>,
}

impl Model {
    fn write(&mut self, write: &Write) {
        if write.hard_state.is_some() {
            self.hard_state.clone_from(&write.hard_state);
        }
        if let Some(from) = write.remove_from {
            self.entries.split_off(&from);
            self.slot_states.split_off(&from);
        }
        self.entries.extend(write.entries.iter().map(|entry| (entry.index, entry.clone())));
        for (index, state) in &write.slot_states {
            match state {
                Some(state) => self.slot_states.insert(*index, state.clone()),
                None => self.slot_states.remove(index),
            };
        }
    }

    fn of<S: LogStore>(store: &S) -> Model {
        let log = store.recover(UNLIMITED_BYTES).expect("recovers");
        let entries: BTreeMap<_, _> = log.tail.into_iter().map(|entry| (entry.index, entry)).collect();
        let mut ballots = BallotIndex::default();
        entries.values().for_each(|entry| ballots.set(entry.index, entry.ballot));
        assert_eq!(log.ballots, ballots, "the ballots are those of the entries");
        let middle = range(store.base().index.0 + INDEXES / 4, store.base().index.0 + INDEXES / 2);
        let read = store.read(middle.clone(), UNLIMITED_BYTES).expect("reads");
        assert!(read.iter().eq(entries.range(middle).map(|(_, entry)| entry)), "a read returns its range");
        assert!(read_all(store).iter().eq(entries.values()), "reading and recovery return the same entries");
        Model { base: store.base(), hard_state: log.hard_state, entries, slot_states: log.slot_states }
    }
}

/// Returns a random write above the base, sometimes with a run of no-ops, a removal, a hard state or slot states.
fn random_write(random: &mut SeededRandom, id: u64, base: LogIndex) -> Write {
    let puts = random.below(6);
    let index = |random: &mut SeededRandom| base.0 + 1 + random.below(INDEXES);
    let mut entries: Vec<SharedEntry> =
        (0..puts).map(|_| entry(index(random), 1 + random.below(4), "a random entry")).collect();
    if random.below(2) == 0 {
        let first = index(random);
        entries.extend(noops(first..=first + random.below(INDEXES / 2), 1 + random.below(2)));
    }
    let removes = random.below(4) == 0;
    let promises = random.below(3) == 0;
    let mut slot_states = BTreeMap::new();
    for entry in &entries {
        if let choice @ 0..=1 = random.below(4) {
            slot_states.insert(entry.index, (choice == 0).then(|| Bytes::from(id.to_string())));
        }
    }
    Write {
        slot_states,
        remove_from: removes.then(|| LogIndex(index(random))),
        hard_state: promises.then(|| Bytes::from(id.to_string())),
        ..put(id, entries)
    }
}

/// Checks that the store matches a map after each of 80 random writes, trims, resets, restarts and crashes. `seed`
/// determines the steps.
pub fn agrees_with_a_plain_map<F: LogStoreFactory>(factory: &mut F, seed: u64) {
    let mut random = SeededRandom::new(seed);
    let mut model = Model::default();
    let mut store = factory.open().expect("opens");
    for step in 1..=STEPS {
        let group: Vec<Write> =
            (0..=random.below(3)).map(|id| random_write(&mut random, 10 * step + id, model.base.index)).collect();
        let mut after = model.clone();
        group.iter().for_each(|write| after.write(write));
        let base = LogId {
            index: LogIndex(model.base.index.0 + random.below(8)),
            ballot: entry(1, 1 + random.below(4), "").ballot,
        };
        match random.below(16) {
            0 => {
                factory.close(store);
                store = factory.open().expect("opens again");
            }
            1 => {
                factory.crash(store);
                store = factory.open().expect("opens after a crash");
            }
            choice @ 2..=4 => {
                let reached = WrittenPart::ALL[usize::try_from(choice - 2).expect("small")];
                factory.crash_during(store, &group, reached);
                store = factory.open().expect("opens after a crash");
            }
            5 => {
                factory.crash_during(store, &group, WrittenPart::Everything);
                store = factory.open().expect("opens after a crash");
                let found = Model::of(&store);
                assert!(found == model || found == after, "seed {seed}, step {step}: the write was not atomic");
                model = found;
            }
            6 if base.index > model.base.index => {
                store.trim(base).expect("trims");
                model.base = base;
                model.entries = model.entries.split_off(&base.index.next());
                model.slot_states = model.slot_states.split_off(&base.index.next());
            }
            7 if base.index > model.base.index => {
                store.reset_to(base).expect("resets");
                model.base = base;
                model.entries.clear();
                model.slot_states.clear();
            }
            _ => {
                store.write(&group).expect("writes");
                model = after;
            }
        }
        assert_eq!(Model::of(&store), model, "seed {seed}, step {step}");
    }
}

//! Conformance tests for a [`LogStore`]. [`run_all`] runs each test on a blank disk.
//!
//! ```text
//!   LogStoreFactory ── open ──▶ store ── close, crash, crash_during ──▶ disk ── open again ──▶ …
//! ```

pub mod crashes;
pub mod model_test;
pub mod noop_runs;
pub mod slot_states;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{
    Ballot, BallotRange, Data, EngineName, Entry, Epoch, LogId, LogIndex, LogStore, LogTime, Member, Membership,
    NodeId, Payload, RecoveredLog, RequestId, Serial, SharedEntry, StoreError, StoreId, Write, WriteId,
};

/// A size limit above anything that a test writes.
const UNLIMITED_BYTES: usize = 1 << 20;

/// How much of a write reached the disk before the power failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WrittenPart {
    /// No byte of the write reached the disk.
    Nothing,
    /// The first half of the write's bytes reached the disk.
    FirstHalf,
    /// All bytes reached the disk, but the second half is corrupt.
    Garbled,
    /// The whole write reached the disk, although `write` did not return.
    Everything,
}

impl WrittenPart {
    /// All variants, from the least to the most complete write.
    pub const ALL: [WrittenPart; 4] =
        [WrittenPart::Nothing, WrittenPart::FirstHalf, WrittenPart::Garbled, WrittenPart::Everything];
}

/// A disk, blank at first, on which a store can be opened repeatedly.
pub trait LogStoreFactory {
    /// The log store under test.
    type Store: LogStore;

    /// Opens the store on this disk.
    ///
    /// # Errors
    /// The store's error if it cannot be opened, which fails the test.
    fn open(&mut self) -> Result<Self::Store, StoreError>;

    /// Shuts the store down cleanly.
    fn close(&mut self, store: Self::Store) {
        drop(store);
    }

    /// Simulates a power loss without writes in flight.
    fn crash(&mut self, store: Self::Store);

    /// Simulates a power loss while the store performs `writes` in one call. `reached` says how much of that call
    /// reaches the disk.
    fn crash_during(&mut self, store: Self::Store, writes: &[Write], reached: WrittenPart);
}

/// Runs every log store test, each on a new disk from `blank`.
///
/// # Panics
/// If the store fails a test.
pub fn run_all<F: LogStoreFactory>(mut blank: impl FnMut() -> F) {
    let tests: [fn(&mut F); 24] = [
        a_blank_store_is_empty,
        content_survives_a_restart,
        the_last_hard_state_wins,
        entries_may_come_in_any_order_and_leave_holes,
        an_entry_can_be_replaced_by_one_of_any_ballot,
        entries_are_removed_before_new_ones_are_written,
        writes_take_effect_in_order,
        a_read_is_limited_in_bytes_but_returns_at_least_one_entry,
        recovery_returns_recent_entries_and_all_memberships,
        recovery_omits_removed_and_replaced_memberships,
        the_commit_index_is_stored_with_writes,
        trimming_moves_the_base,
        a_log_can_be_trimmed_past_its_end,
        reset_keeps_the_hard_state,
        write_ids_restart_with_the_node,
        noop_runs::each_no_op_of_a_run_is_read_by_itself,
        noop_runs::a_part_of_a_run_can_be_replaced_removed_or_trimmed,
        slot_states::the_last_slot_state_wins,
        slot_states::slot_states_are_removed_with_their_entries,
        slot_states::recovery_omits_committed_slot_states,
        slot_states::slot_states_are_atomic_with_their_entries,
        crashes::completed_writes_survive_a_crash,
        crashes::a_write_is_atomic,
        crashes::torn_writes_are_discarded,
    ];
    for test in tests {
        test(&mut blank());
    }
    for seed in 1..=3 {
        model_test::agrees_with_a_plain_map(&mut blank(), seed);
    }
}

/// Returns a command entry with `text` as its data, under this round of node 7.
pub fn entry(index: u64, round: u64, text: &'static str) -> SharedEntry {
    let id = RequestId { origin: NodeId(1), boot: 1, sequence: index };
    with_payload(index, round, Payload::Command { id, data: Data::from(text) })
}

fn with_payload(index: u64, round: u64, payload: Payload) -> SharedEntry {
    let ballot = Ballot::new(round, NodeId(7));
    Arc::new(Entry { index: LogIndex(index), ballot, log_time: LogTime { millis: 10 * index }, payload })
}

/// Returns a write with this id that stores the entries and changes nothing else.
pub fn put(id: u64, entries: impl IntoIterator<Item = SharedEntry>) -> Write {
    Write { id: WriteId(id), entries: entries.into_iter().collect(), ..Write::default() }
}

fn position(index: u64, round: u64) -> LogId {
    LogId { index: LogIndex(index), ballot: Ballot::new(round, NodeId(7)) }
}

fn range(first: u64, last: u64) -> RangeInclusive<LogIndex> {
    LogIndex(first)..=LogIndex(last)
}

fn read_all<S: LogStore>(store: &S) -> Vec<SharedEntry> {
    store.read(range(0, u64::MAX), UNLIMITED_BYTES).expect("reads")
}

fn indexes(entries: &[SharedEntry]) -> Vec<u64> {
    entries.iter().map(|entry| entry.index.0).collect()
}

fn recovered<S: LogStore>(store: &S) -> RecoveredLog {
    store.recover(UNLIMITED_BYTES).expect("recovers")
}

fn reopen<F: LogStoreFactory>(factory: &mut F, store: F::Store) -> F::Store {
    factory.close(store);
    factory.open().expect("opens again")
}

/// Checks that a blank store has no hard state and no entries, and that its base and commit index are zero.
pub fn a_blank_store_is_empty<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    let log = recovered(&store);
    assert_eq!((log.hard_state, log.commit), (None, LogIndex::ZERO));
    assert_eq!((log.ballots.first(), log.tail.len(), log.memberships.len()), (None, 0, 0));
    assert_eq!(store.base(), LogId::default());
    assert_eq!(read_all(&store), []);
}

/// Checks that every kind of entry, and the hard state, are read back unchanged after a restart.
pub fn content_survives_a_restart<F: LogStoreFactory>(factory: &mut F) {
    let id = RequestId { origin: NodeId(3), boot: 9, sequence: u64::MAX };
    let member = Member { address: "[::1]:7001".into(), store: StoreId(u128::MAX), priority: 0 };
    let membership = Arc::new(Membership::of_voters([(NodeId(1), member)]));
    let serial = Serial { number: 5, pending_from: 3, after: LogIndex(2) };
    let entries = vec![
        with_payload(1, 1, Payload::Noop),
        with_payload(2, 1, Payload::Command { id, data: Data::from(vec![0; 70_000]) }),
        with_payload(3, 1, Payload::Command { id, data: Data::default() }),
        with_payload(4, 2, Payload::Membership { id, membership: membership.clone() }),
        with_payload(5, 2, Payload::Tick),
        with_payload(6, 2, Payload::StopSign { id, engine: EngineName::new("next"), membership, position: 2 }),
        with_payload(7, 2, Payload::Hedged { id, data: Data::from(vec![1; 70_000]), serial }),
        with_payload(8, 2, Payload::Leader(Epoch { ballot: Ballot::new(3, NodeId(1)), boot: 4 })),
    ];
    let store = factory.open().expect("opens");
    let hard_state = Some(Bytes::from_static(b"promised"));
    store.write(&[Write { hard_state: hard_state.clone(), ..put(1, entries.clone()) }]).expect("writes");
    assert_eq!(read_all(&store), entries);

    let store = reopen(factory, store);
    assert_eq!(read_all(&store), entries);
    assert_eq!(recovered(&store).tail, entries);
    assert_eq!(recovered(&store).hard_state, hard_state);
}

/// Checks that the last hard state written is recovered, even if it is empty. A write without a hard state must keep
/// the current hard state.
pub fn the_last_hard_state_wins<F: LogStoreFactory>(factory: &mut F) {
    let says = |id, text: &'static str| Write { hard_state: Some(Bytes::from_static(text.as_bytes())), ..put(id, []) };
    let store = factory.open().expect("opens");
    store.write(&[says(1, "first"), says(2, "second")]).expect("writes");
    store.write(&[put(3, [entry(1, 1, "x")])]).expect("writes");
    assert_eq!(recovered(&store).hard_state.as_deref(), Some(&b"second"[..]));
    store.write(&[says(4, "")]).expect("writes");
    let store = reopen(factory, store);
    assert_eq!(recovered(&store).hard_state.as_deref(), Some(&b""[..]), "an empty hard state differs from none");
}

/// Checks that entries can be written out of order and with holes, and that reads and recovery skip the holes.
pub fn entries_may_come_in_any_order_and_leave_holes<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    store.write(&[put(1, [entry(9, 2, "i"), entry(4, 2, "d"), entry(8, 2, "h")])]).expect("writes");
    store.write(&[put(2, [entry(1, 1, "a")])]).expect("writes");
    assert_eq!(indexes(&read_all(&store)), [1, 4, 8, 9]);
    assert_eq!(indexes(&store.read(range(2, 8), UNLIMITED_BYTES).expect("reads")), [4, 8]);
    assert_eq!(indexes(&store.read(range(5, 7), UNLIMITED_BYTES).expect("reads")), [0; 0]);

    let store = reopen(factory, store);
    let runs: Vec<BallotRange> = recovered(&store).ballots.iter_from(LogIndex::ZERO).collect();
    let run = |first, last, round| BallotRange {
        first: LogIndex(first),
        last: LogIndex(last),
        ballot: Ballot::new(round, NodeId(7)),
    };
    assert_eq!(runs, [run(1, 1, 1), run(4, 4, 2), run(8, 9, 2)]);
}

/// Checks that an entry replaces the entry at its index, whether its ballot is higher or lower.
pub fn an_entry_can_be_replaced_by_one_of_any_ballot<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    for (id, round) in [(1, 2), (2, 3), (3, 2), (4, 1)] {
        store.write(&[put(id, [entry(5, round, "rewritten")])]).expect("writes");
        assert_eq!(read_all(&store), [entry(5, round, "rewritten")]);
    }
    let store = reopen(factory, store);
    assert_eq!(recovered(&store).ballots.get(LogIndex(5)), Some(Ballot::new(1, NodeId(7))));
    assert_eq!(read_all(&store), [entry(5, 1, "rewritten")]);
}

/// Checks that a write that both removes and adds entries performs the removal first.
pub fn entries_are_removed_before_new_ones_are_written<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    store.write(&[put(1, (1..=6).map(|index| entry(index, 1, "old")))]).expect("writes");
    let cut = Write { remove_from: Some(LogIndex(4)), ..put(2, [entry(2, 2, "new"), entry(5, 2, "new")]) };
    store.write(&[cut]).expect("writes");
    let expected = [entry(1, 1, "old"), entry(2, 2, "new"), entry(3, 1, "old"), entry(5, 2, "new")];
    assert_eq!(read_all(&store), expected);
    let store = reopen(factory, store);
    assert_eq!(read_all(&store), expected);
    assert_eq!(recovered(&store).tail, expected);
}

/// Checks that the writes of one call take effect in order, and that a call without writes succeeds.
pub fn writes_take_effect_in_order<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    let first = put(1, (1..=5).map(|index| entry(index, 1, "first")));
    let second = Write { remove_from: Some(LogIndex(3)), ..put(2, [entry(3, 2, "second")]) };
    let third = put(3, [entry(3, 1, "third"), entry(4, 1, "third")]);
    store.write(&[first, second, third]).expect("writes");
    store.write(&[]).expect("writes nothing");
    let expected = [entry(1, 1, "first"), entry(2, 1, "first"), entry(3, 1, "third"), entry(4, 1, "third")];
    assert_eq!(read_all(&store), expected);
    let store = reopen(factory, store);
    assert_eq!(read_all(&store), expected);
}

/// Checks that a read stops at its byte limit, but returns the first entry of its range even if that entry exceeds the
/// limit.
pub fn a_read_is_limited_in_bytes_but_returns_at_least_one_entry<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    store.write(&[put(1, (1..=9).map(|index| entry(index, 1, "twelve bytes")))]).expect("writes");
    let each = entry(1, 1, "twelve bytes").size_bytes();
    let read = |first, last, bytes_max| indexes(&store.read(range(first, last), bytes_max).expect("reads"));
    assert_eq!(read(2, 8, 3 * each), [2, 3, 4]);
    assert_eq!(read(2, 8, 4 * each - 1), [2, 3, 4]);
    assert_eq!(read(2, 3, 9 * each), [2, 3]);
    assert_eq!(read(2, 8, 0), [2]);
    assert_eq!(read(10, 20, 0), [0; 0]);
    assert_eq!(read(8, 2, UNLIMITED_BYTES), [0; 0], "the range is empty");
}

/// Checks that recovery returns the newest entries within its byte limit, and all entries that name members or a
/// leader regardless of that limit.
pub fn recovery_returns_recent_entries_and_all_memberships<F: LogStoreFactory>(factory: &mut F) {
    let id = RequestId { origin: NodeId(1), boot: 1, sequence: 1 };
    let members = |node| {
        let member = Member { address: "host:1".into(), store: StoreId(5), priority: 0 };
        Arc::new(Membership::of_voters([(NodeId(node), member)]))
    };
    let store = factory.open().expect("opens");
    let mut entries: Vec<SharedEntry> = (1..=9).map(|index| entry(index, 1, "filler")).collect();
    entries[1] = with_payload(2, 1, Payload::Membership { id, membership: members(1) });
    entries[4] = with_payload(
        5,
        1,
        Payload::StopSign { id, engine: EngineName::new("next"), membership: members(2), position: 1 },
    );
    let epoch = Epoch { ballot: Ballot::new(2, NodeId(1)), boot: 4 };
    entries[2] = with_payload(3, 1, Payload::Leader(epoch));
    store.write(&[put(1, entries)]).expect("writes");

    let store = reopen(factory, store);
    let each = entry(1, 1, "filler").size_bytes();
    let log = store.recover(2 * each).expect("recovers");
    assert_eq!(indexes(&log.tail), [8, 9]);
    assert_eq!(log.memberships, [(LogIndex(2), members(1))]);
    assert_eq!(log.stop_signs, [(LogIndex(5), (members(2), 1))]);
    assert_eq!(log.leaders, [(LogIndex(3), epoch)]);
    assert_eq!(indexes(&store.recover(0).expect("recovers").tail), [9]);
}

/// Checks that recovery omits membership entries that were removed, replaced or trimmed.
pub fn recovery_omits_removed_and_replaced_memberships<F: LogStoreFactory>(factory: &mut F) {
    let members = |version| Arc::new(Membership { version, ..Membership::default() });
    let naming = |index, round, version| {
        let id = RequestId { origin: NodeId(1), boot: 1, sequence: index };
        with_payload(index, round, Payload::Membership { id, membership: members(version) })
    };
    let named = |log: RecoveredLog| -> Vec<(u64, u64)> {
        log.memberships.iter().map(|(index, members)| (index.0, members.version)).collect()
    };
    let store = factory.open().expect("opens");
    let filler = [1, 3, 4, 6].map(|index| entry(index, 1, "filler"));
    store.write(&[put(1, filler), put(2, [naming(2, 1, 1), naming(5, 1, 2), naming(7, 1, 3)])]).expect("writes");
    let store = reopen(factory, store);
    assert_eq!(named(recovered(&store)), [(2, 1), (5, 2), (7, 3)]);
    store.write(&[Write { remove_from: Some(LogIndex(6)), ..put(3, [naming(6, 2, 3)]) }]).expect("writes");
    let store = reopen(factory, store);
    assert_eq!(named(recovered(&store)), [(2, 1), (5, 2), (6, 3)]);
    store.write(&[put(4, [entry(5, 3, "another value")])]).expect("writes");
    store.trim(LogId { index: LogIndex(2), ballot: Ballot::new(1, NodeId(1)) }).expect("trims");
    let store = reopen(factory, store);
    assert_eq!(named(recovered(&store)), [(6, 3)]);
}

/// Checks that the last commit index written survives a restart, and that a write without a commit index keeps it.
pub fn the_commit_index_is_stored_with_writes<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    let knows = |id, commit| Write { commit: Some(LogIndex(commit)), ..put(id, [entry(id, 1, "x")]) };
    store.write(&[knows(1, 0), knows(2, 1)]).expect("writes");
    store.write(&[put(3, [entry(3, 1, "x")])]).expect("writes");
    let store = reopen(factory, store);
    assert_eq!(recovered(&store).commit, LogIndex(1));
    store.write(&[knows(4, 3)]).expect("writes");
    let store = reopen(factory, store);
    assert_eq!(recovered(&store).commit, LogIndex(3));
}

/// Checks that trimming durably removes the entries up to the new base, and that the base never moves back.
pub fn trimming_moves_the_base<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    store.write(&[put(1, (1..=6).map(|index| entry(index, 1, "x")))]).expect("writes");
    store.trim(position(2, 1)).expect("trims");
    store.trim(position(4, 1)).expect("trims");
    store.trim(position(3, 1)).expect("does nothing");
    assert_eq!(store.base(), position(4, 1));
    assert_eq!(indexes(&read_all(&store)), [5, 6]);

    let store = reopen(factory, store);
    assert_eq!(store.base(), position(4, 1));
    let log = recovered(&store);
    assert_eq!((indexes(&log.tail), log.ballots.first()), (vec![5, 6], Some(LogIndex(5))));
    store.write(&[put(1, [entry(7, 1, "x")])]).expect("writes");
    assert_eq!(indexes(&read_all(&store)), [5, 6, 7]);
}

/// Checks that the base can move past the last entry. After a power loss the tables may be ahead of the log, which then
/// continues at the tables' index.
pub fn a_log_can_be_trimmed_past_its_end<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    store.write(&[put(1, [entry(1, 1, "x"), entry(2, 1, "x"), entry(9, 2, "above")])]).expect("writes");
    store.trim(position(5, 2)).expect("trims");
    assert_eq!(indexes(&read_all(&store)), [9], "entries above the base must stay");
    store.trim(position(20, 2)).expect("trims");
    store.write(&[put(2, [entry(21, 3, "anew")])]).expect("writes");
    let store = reopen(factory, store);
    assert_eq!(store.base(), position(20, 2));
    assert_eq!(recovered(&store).tail, [entry(21, 3, "anew")]);
}

/// Checks that a reset removes all entries and sets the base, but keeps the hard state.
pub fn reset_keeps_the_hard_state<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    let hard_state = Some(Bytes::from_static(b"promised"));
    let old = (1..=9).map(|index| entry(index, 1, "old"));
    store.write(&[Write { hard_state: hard_state.clone(), ..put(1, old) }]).expect("writes");
    store.reset_to(position(5, 3)).expect("resets");
    assert_eq!(store.base(), position(5, 3));
    assert_eq!(read_all(&store), []);
    store.write(&[put(2, [entry(6, 3, "new")])]).expect("writes");

    let store = reopen(factory, store);
    let log = recovered(&store);
    assert_eq!(store.base(), position(5, 3));
    assert_eq!(log.hard_state, hard_state);
    assert_eq!(log.tail, [entry(6, 3, "new")]);
    assert_eq!(log.ballots.last(), Some(LogIndex(6)));
}

/// Checks that a store accepts write ids that it has seen before, because an engine starts at 1 after each restart.
pub fn write_ids_restart_with_the_node<F: LogStoreFactory>(factory: &mut F) {
    let mut expected = BTreeMap::new();
    for boot in 1..=3 {
        let store = factory.open().expect("opens");
        for id in 1..=3 {
            let entry = entry(10 * boot + id, boot, "x");
            expected.insert(entry.index, entry.clone());
            store.write(&[put(id, [entry])]).expect("writes");
        }
        assert_eq!(read_all(&store), expected.values().cloned().collect::<Vec<_>>());
        factory.close(store);
    }
}

//! Tests of slot states.

use bytes::Bytes;
use consensus_api::{LogIndex, LogStore, Write};

use super::{LogStoreFactory, WrittenPart, entry, position, put, recovered, reopen};

/// Returns a write that stores an entry at each of these indexes, and stores or removes its slot state.
fn with_states(id: u64, states: &[(u64, Option<&'static str>)]) -> Write {
    let slot_states = states.iter().map(|(index, state)| (LogIndex(*index), state.map(Bytes::from))).collect();
    Write { slot_states, ..put(id, states.iter().map(|(index, _)| entry(*index, 1, "x"))) }
}

/// Returns the recovered slot states, each as `index=state`.
fn states<S: LogStore>(store: &S) -> Vec<String> {
    recovered(store).slot_states.iter().map(|(index, state)| format!("{}={}", index.0, state.escape_ascii())).collect()
}

/// Checks that the last slot state written at an index survives a restart, even if it is empty, and that a new entry at
/// the index does not affect it.
pub fn the_last_slot_state_wins<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    let first = with_states(1, &[(1, Some("a")), (2, Some("b")), (3, Some("c")), (4, Some("d"))]);
    store.write(&[first, with_states(2, &[(1, Some("")), (2, None), (5, None)])]).expect("writes");
    assert_eq!(states(&store), ["1=", "3=c", "4=d"]);

    let store = reopen(factory, store);
    store.write(&[put(1, [entry(3, 2, "another value")])]).expect("writes");
    store.write(&[Write { slot_states: [(LogIndex(4), None)].into(), ..put(2, []) }]).expect("writes");
    let store = reopen(factory, store);
    assert_eq!(states(&store), ["1=", "3=c"]);
}

/// Checks that a removal, a trim and a reset also remove slot states, including the slot states of an earlier run.
pub fn slot_states_are_removed_with_their_entries<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    store.write(&[with_states(1, &[1, 2, 3, 4, 5].map(|index| (index, Some("old"))))]).expect("writes");
    let store = reopen(factory, store);
    let removal = Write { remove_from: Some(LogIndex(4)), ..with_states(2, &[(5, Some("new"))]) };
    store.write(&[with_states(1, &[(6, Some("old"))]), removal]).expect("writes");
    store.trim(position(2, 1)).expect("trims");
    assert_eq!(states(&store), ["3=old", "5=new"]);

    let store = reopen(factory, store);
    assert_eq!(states(&store), ["3=old", "5=new"]);
    // The base moves back, which would reveal a slot state that the trim has only hidden.
    store.reset_to(position(1, 1)).expect("resets");
    let store = reopen(factory, store);
    assert_eq!(states(&store), [""; 0]);
}

/// Checks that recovery omits the slot states up to the commit index that it returns.
pub fn recovery_omits_committed_slot_states<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    store.write(&[with_states(1, &[(1, Some("a")), (2, Some("b")), (3, Some("c"))])]).expect("writes");
    store.write(&[Write { commit: Some(LogIndex(2)), ..put(2, [entry(4, 1, "x")]) }]).expect("writes");
    let store = reopen(factory, store);
    assert_eq!(states(&store), ["3=c"]);
}

/// Checks that slot states survive a power loss, and that a torn write changes its entries and slot states together.
pub fn slot_states_are_atomic_with_their_entries<F: LogStoreFactory>(factory: &mut F) {
    for reached in WrittenPart::ALL {
        let store = factory.open().expect("opens");
        let old = with_states(1, &[(1, Some("old")), (2, Some("old"))]);
        store.write(&[Write { remove_from: Some(LogIndex(1)), ..old }]).expect("writes");
        let in_flight = [with_states(2, &[(1, None), (2, Some("new"))]), with_states(3, &[(3, Some("new"))])];
        factory.crash_during(store, &in_flight, reached);

        let store = factory.open().expect("opens after a crash");
        let is_written = reached == WrittenPart::Everything && recovered(&store).tail.len() == 3;
        assert_eq!(states(&store), if is_written { ["2=new", "3=new"] } else { ["1=old", "2=old"] }, "{reached:?}");
        factory.close(store);
    }
}

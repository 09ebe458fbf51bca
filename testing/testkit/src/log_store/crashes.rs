//! Tests with power losses.

use bytes::Bytes;
use consensus_api::{LogIndex, LogStore, Write};

use super::{LogStoreFactory, WrittenPart, entry, position, put, read_all, recovered};

fn promise(id: u64, text: &'static str) -> Write {
    Write { hard_state: Some(Bytes::from_static(text.as_bytes())), ..put(id, []) }
}

/// Checks that writes, trims and resets that have returned survive a power loss.
pub fn completed_writes_survive_a_crash<F: LogStoreFactory>(factory: &mut F) {
    let store = factory.open().expect("opens");
    let promise = Write { commit: Some(LogIndex(2)), ..promise(1, "promised") };
    store.write(&[promise, put(2, (1..=6).map(|index| entry(index, 1, "x")))]).expect("writes");
    store.write(&[Write { remove_from: Some(LogIndex(5)), ..put(3, []) }]).expect("writes");
    store.trim(position(2, 1)).expect("trims");
    factory.crash(store);

    let store = factory.open().expect("opens after a crash");
    let log = recovered(&store);
    assert_eq!(store.base(), position(2, 1));
    assert_eq!(log.hard_state.as_deref(), Some(&b"promised"[..]));
    assert_eq!(log.commit, LogIndex(2));
    assert_eq!(log.tail, [entry(3, 1, "x"), entry(4, 1, "x")]);
    store.reset_to(position(8, 2)).expect("resets");
    factory.crash(store);

    let store = factory.open().expect("opens after a crash");
    assert_eq!(store.base(), position(8, 2));
    assert_eq!(read_all(&store), []);
    assert_eq!(recovered(&store).hard_state.as_deref(), Some(&b"promised"[..]));
}

/// Checks that a power loss during a call with several writes leaves either all of those writes or none.
pub fn a_write_is_atomic<F: LogStoreFactory>(factory: &mut F) {
    for (boot, reached) in (1..).zip(WrittenPart::ALL) {
        let store = factory.open().expect("opens");
        let old = (1..=40).map(|index| entry(index, boot, "some bytes that are old"));
        store.write(&[promise(1, "old"), put(2, old.clone())]).expect("writes");
        let new = (31..=60).map(|index| entry(index, boot + 9, "some bytes that are new"));
        let in_flight =
            [promise(3, "new"), Write { remove_from: Some(LogIndex(21)), ..put(4, []) }, put(5, new.clone())];
        factory.crash_during(store, &in_flight, reached);

        let store = factory.open().expect("opens after a crash");
        let before = (Some(Bytes::from_static(b"old")), old.collect::<Vec<_>>());
        let after = (Some(Bytes::from_static(b"new")), before.1[..20].iter().cloned().chain(new).collect());
        let found = (recovered(&store).hard_state, read_all(&store));
        let whole = found == before || (reached == WrittenPart::Everything && found == after);
        assert!(whole, "{reached:?} of a write left {:?} and {} entries", found.0, found.1.len());
        store.write(&[Write { remove_from: Some(LogIndex(1)), ..put(6, []) }]).expect("writes");
        factory.close(store);
    }
}

/// Checks that a store opens after repeated partial or corrupt writes, and discards only those writes.
pub fn torn_writes_are_discarded<F: LogStoreFactory>(factory: &mut F) {
    let mut expected = Vec::new();
    for boot in 1..=6 {
        let store = factory.open().expect("opens after a torn write");
        assert_eq!(read_all(&store), expected, "after {} torn writes", boot - 1);
        expected.push(entry(boot, 1, "kept"));
        store.write(&[put(1, expected.last().cloned())]).expect("writes");
        let reached = if boot % 2 == 0 { WrittenPart::FirstHalf } else { WrittenPart::Garbled };
        factory.crash_during(store, &[put(2, [entry(boot + 1, 1, "lost"), entry(100, 1, "lost")])], reached);
    }
}

//! Ephemeral keys, which a session owns.

use consensus_api::StateMachine;
use consensus_api::restore::NUMBERS_SKIPPED;
use kv_machine::{
    Change, Changes, Command, Expect, Item, KeyRange, Operation, Reply, Request, SESSION_KEYS_MAX, ScanLimits,
    SessionLimit, Txn,
};

use crate::test_kv::{TestKv, append, data, id, item, open, put, tag, unconditional};

fn ephemeral(key: &str, value: &str) -> Command {
    Command::PutEphemeral { key: data(key), value: data(value), expect: Expect::Any }
}

/// Sessions 1 and 2 are open, with a time to live of one second.
fn kv() -> TestKv {
    let mut kv = TestKv::new();
    kv.open(1, 1_000);
    kv.open(2, 1_000);
    kv
}

fn end(kv: &mut TestKv, session: u128) -> Reply {
    kv.run(Command::CloseSession { session: id(session) })
}

fn removed(key: &str, revision: u64) -> Change {
    Change { revision, key: data(key), item: None }
}

fn changes(kv: &TestKv, from_revision: u64) -> Vec<Change> {
    match kv.reader().changes(&KeyRange::prefix(""), from_revision, ScanLimits::default()).unwrap() {
        Changes::Page { changes, .. } => changes,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_ephemeral_key_names_its_session() {
    let mut kv = kv();
    let reply = kv.request(tag(1, 1, 0), ephemeral("lock", "mine"));
    assert_eq!(reply, Reply::Written { version: 1, revision: 1 });
    let expected = Item { session: Some(id(1)), ..item("mine", 1, 1, 1) };
    assert_eq!(kv.restart().item("lock"), Some(expected));
}

#[test]
fn an_expired_session_deletes_its_keys_at_one_revision() {
    let mut kv = kv();
    kv.put("stays", "");
    for (number, key) in [(1, "b"), (2, "a"), (3, "c")] {
        kv.request(tag(1, number, 0), ephemeral(key, "x"));
    }
    let mut kv = kv.restart();
    kv.request(tag(1, 4, 0), Command::Delete { key: data("c"), expect: Expect::Any });
    kv.tick(kv.now() + 1_001);
    assert_eq!(kv.machine.revision(), 6);
    assert_eq!(changes(&kv, 6), [removed("a", 6), removed("b", 6)]);
    assert_eq!((kv.item("a"), kv.item("b"), kv.value("stays")), (None, None, Some(data(""))));
    assert_eq!(kv.session_records(), 0);
}

#[test]
fn a_closed_session_deletes_its_keys() {
    let mut kv = kv();
    kv.request(tag(1, 1, 0), ephemeral("a", "x"));
    assert_eq!(end(&mut kv, 1), Reply::SessionClosed { existed: true, revision: 2 });
    assert_eq!((kv.item("a"), kv.machine.revision()), (None, 2));
}

#[test]
fn sessions_that_expire_at_one_entry_end_in_the_order_of_their_deadlines() {
    let mut kv = kv();
    kv.request(tag(2, 1, 0), ephemeral("of 2", "x"));
    kv.request(tag(1, 1, 0), ephemeral("of 1", "x"));
    kv.tick(kv.now() + 5_000);
    assert_eq!(changes(&kv, 3), [removed("of 2", 3), removed("of 1", 4)]);
}

#[test]
fn ending_a_session_without_keys_creates_no_revision() {
    let mut kv = kv();
    kv.tick(kv.now() + 5_000);
    assert_eq!(kv.machine.revision(), 0);
}

#[test]
fn an_ordinary_write_makes_an_ephemeral_key_permanent() {
    let mut kv = kv();
    for key in ["put", "appended", "in a txn"] {
        kv.run_batch(vec![Request { session: Some(tag(1, key.len() as u64, 0)), command: ephemeral(key, "x") }]);
    }
    // Even if the session itself writes it.
    kv.request(tag(1, 20, 0), put("put", "y", Expect::Any));
    kv.run(append("appended", "y", Expect::Any));
    kv.run(unconditional(vec![Operation::put("in a txn", "y")]));
    end(&mut kv, 1);
    for key in ["put", "appended", "in a txn"] {
        assert_eq!(kv.item(key).unwrap().session, None, "{key}");
    }
}

#[test]
fn the_last_ephemeral_write_decides_which_session_owns_a_key() {
    let mut kv = kv();
    kv.request(tag(1, 1, 0), ephemeral("lock", "of 1"));
    kv.request(tag(2, 1, 0), ephemeral("lock", "of 2"));
    end(&mut kv, 1);
    assert_eq!(kv.value("lock"), Some(data("of 2")));
    end(&mut kv, 2);
    assert_eq!(kv.item("lock"), None);
}

#[test]
fn a_recreated_key_does_not_belong_to_the_old_session() {
    let mut kv = kv();
    kv.request(tag(1, 1, 0), ephemeral("lock", "of 1"));
    kv.delete("lock");
    kv.put("lock", "plain");
    end(&mut kv, 1);
    assert_eq!(kv.value("lock"), Some(data("plain")));
}

#[test]
fn an_ephemeral_write_without_a_session_rejects_its_whole_transaction() {
    let mut kv = kv();
    assert_eq!(kv.run(ephemeral("a", "x")), Reply::SessionNeeded);
    let both = || unconditional(vec![Operation::put("b", "x"), Operation::put_ephemeral("a", "x")]);
    assert_eq!(kv.run(both()), Reply::SessionNeeded);
    assert_eq!((kv.item("a"), kv.item("b"), kv.machine.revision()), (None, None, 0));
    assert!(matches!(kv.request(tag(1, 1, 0), both()), Reply::Txn { revision: 1, .. }));
    assert_eq!(kv.item("a").unwrap().session, Some(id(1)));
}

#[test]
fn a_session_owns_a_bounded_number_of_keys() {
    let mut kv = kv();
    let many = |from: usize, to: usize| {
        let then = (from..to).map(|number| Operation::put_ephemeral(format!("{number:05}"), "x")).collect();
        Command::Txn(Txn { then, ..Txn::default() })
    };
    let step = 128;
    let requests = (0..SESSION_KEYS_MAX / step).map(|part| Request {
        session: Some(tag(1, part as u64 + 1, 0)),
        command: many(part * step, (part + 1) * step),
    });
    kv.run_batch(requests.collect());
    let mut kv = kv.restart();
    let revision = kv.machine.revision();
    let full = Reply::SessionFull { limit: SessionLimit::Keys { max: SESSION_KEYS_MAX as u64 } };
    assert_eq!(kv.request(tag(1, 100, 0), ephemeral("one more", "x")), full);
    assert_eq!(kv.request(tag(1, 101, 0), many(SESSION_KEYS_MAX - 1, SESSION_KEYS_MAX + 1)), full);
    assert_eq!(kv.machine.revision(), revision);
    assert!(
        matches!(kv.request(tag(1, 102, 0), ephemeral("00007", "y")), Reply::Written { .. }),
        "the session owns this key already"
    );
    kv.delete("00000");
    assert!(matches!(kv.request(tag(1, 100, 0), ephemeral("one more", "x")), Reply::Written { .. }));
    end(&mut kv, 1);
    assert_eq!(kv.reader().scan(&KeyRange::prefix(""), Default::default()).unwrap().items, []);
}

#[test]
fn expired_sessions_reject_requests_even_before_they_are_removed() {
    let mut kv = TestKv::new();
    let sessions = 5_000;
    for first in (0..sessions).step_by(1_000) {
        kv.run_batch((first..first + 1_000).map(|session| open(session, 1_000).into()).collect());
    }
    kv.at(kv.now() + 1_001);
    let last = sessions - 1;
    assert_eq!(kv.request(tag(last, 1, 0), put("k", "v", Expect::Any)), Reply::SessionExpired);
    assert_eq!(kv.keep_alive(last), Reply::SessionExpired);
    assert_eq!((kv.machine.tick_interval(), kv.value("k")), (None, None));
    assert_eq!(kv.session_records(), 0);
}

#[test]
fn a_restore_ends_all_sessions_and_deletes_their_keys() {
    let mut kv = kv();
    kv.put("stays", "x");
    kv.request(tag(1, 1, 0), ephemeral("a", "x"));
    kv.request(tag(2, 1, 0), ephemeral("b", "x"));
    let mut kv = kv.restore();
    assert_eq!((kv.item("a"), kv.item("b"), kv.value("stays")), (None, None, Some(data("x"))));
    let last = NUMBERS_SKIPPED + 3;
    assert_eq!((kv.machine.tick_interval(), kv.machine.revision()), (None, last + 2));
    assert_eq!(changes(&kv, last + 1), [removed("a", last + 1), removed("b", last + 2)]);
    assert_eq!(kv.keep_alive(1), Reply::SessionExpired);
    assert_eq!(kv.request(tag(2, 1, 0), put("b", "x", Expect::Any)), Reply::SessionExpired);
}

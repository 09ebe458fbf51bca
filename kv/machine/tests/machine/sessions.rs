//! Exactly-once execution in sessions.

use std::time::Duration;

use consensus_api::{Data, Entry, LogIndex, LogTime, Payload, Record, StateMachine};
use kv_machine::{
    BATCH_RESULT_BYTES_MAX, Batch, Command, Expect, KvLimits, Operation, OperationResult, Quantity, Replies, Reply,
    Request, SESSION_REPLIES_MAX, SESSION_REPLY_BYTES_MAX, SESSIONS_MAX, SESSIONS_PER_CLIENT_MAX, SessionLimit,
    SessionTag,
};

use crate::snapshots::transfer_snapshot;
use crate::test_kv::{TestKv, append, data, entry, id, open, open_from, put, tag, unconditional};

/// Appends to `log`, as request `number` of session 1.
fn append_once(kv: &mut TestKv, number: u64) -> Reply {
    kv.request(tag(1, number, 0), append("log", &format!("{number},"), Expect::Any))
}

#[test]
fn a_duplicate_request_gets_the_first_reply() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    let first = append_once(&mut kv, 1);
    append_once(&mut kv, 2);
    assert_eq!(append_once(&mut kv, 1), first);
    assert_eq!((first, kv.value("log")), (Reply::Written { version: 1, revision: 1 }, Some(data("1,2,"))));
    let mut kv = kv.restart();
    assert_eq!(append_once(&mut kv, 1), Reply::Written { version: 1, revision: 1 });
    assert_eq!(kv.value("log"), Some(data("1,2,")));
}

#[test]
fn a_duplicate_in_the_same_batch_gets_the_first_reply() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    let request = || Request { session: Some(tag(1, 1, 0)), command: append("log", "x", Expect::Any) };
    let replies = kv.run_batch(vec![request(), request()]);
    assert_eq!(replies, vec![Reply::Written { version: 1, revision: 1 }; 2]);
    assert_eq!(kv.value("log"), Some(data("x")));
}

#[test]
fn requests_may_arrive_in_any_order() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    for number in [5, 200, 1, 64, 63, 2] {
        assert!(matches!(append_once(&mut kv, number), Reply::Written { .. }));
    }
    for number in [1, 2, 5, 63, 64, 200] {
        append_once(&mut kv, number);
    }
    assert_eq!(kv.value("log"), Some(data("5,200,1,64,63,2,")));
}

#[test]
fn every_kind_of_reply_is_repeated() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    kv.put("k", "a");
    let mismatch = kv.request(tag(1, 1, 0), put("k", "b", Expect::Version(7)));
    let read = kv.request(tag(1, 2, 0), unconditional(vec![Operation::get("k")]));
    let large = "x".repeat(KvLimits::APPLIED.value_bytes_max + 1);
    let too_large = kv.request(tag(1, 3, 0), put("k", &large, Expect::Any));
    let malformed = kv.request(tag(1, 4, 0), put("", "b", Expect::Any));
    assert!(matches!((&mismatch, &too_large), (Reply::Mismatch { .. }, Reply::TooLarge { .. })));
    kv.put("k", "another");
    let mut kv = kv.restart();
    for (number, first) in [(1, mismatch), (2, read), (3, too_large), (4, malformed)] {
        assert_eq!(kv.request(tag(1, number, 0), put("k", "c", Expect::Any)), first);
    }
    assert_eq!(kv.value("k"), Some(data("another")));
}

#[test]
fn an_acknowledged_request_is_never_executed_again() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    (1..=3).for_each(|number| drop(append_once(&mut kv, number)));
    kv.request(tag(1, 70, 3), append("log", "70,", Expect::Any));
    let mut kv = kv.restart();
    // An older `acked_below` does not bring anything back.
    for (number, acked_below) in [(1, 0), (2, 1), (0, 0)] {
        assert_eq!(kv.request(tag(1, number, acked_below), put("log", "", Expect::Any)), Reply::Forgotten);
    }
    assert_eq!(append_once(&mut kv, 3), Reply::Written { version: 3, revision: 3 });
    assert_eq!(kv.value("log"), Some(data("1,2,3,70,")));
}

#[test]
fn a_request_that_acknowledges_itself_is_not_executed() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    assert_eq!(kv.request(tag(1, 5, 6), put("k", "v", Expect::Any)), Reply::Forgotten);
    assert_eq!(kv.value("k"), None);
}

#[test]
fn a_request_without_an_open_session_is_not_executed() {
    let mut kv = TestKv::new();
    assert_eq!(append_once(&mut kv, 1), Reply::SessionExpired);
    assert_eq!((kv.value("log"), kv.machine.revision()), (None, 0));
}

#[test]
fn request_numbers_are_separate_for_each_session() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    kv.open(2, 60_000);
    kv.request(tag(1, 1, 0), append("log", "a", Expect::Any));
    kv.request(tag(2, 1, 0), append("log", "b", Expect::Any));
    assert_eq!(kv.value("log"), Some(data("ab")));
}

#[test]
fn a_time_to_live_is_clamped_to_its_bounds() {
    let mut kv = TestKv::new();
    let day_ms = 24 * 3_600_000;
    for (requested_ms, ttl_ms) in [(0, 60_000), (1, 1_000), (5_000, 5_000), (u64::MAX, day_ms)] {
        let opened = kv.open(1, requested_ms);
        assert!(matches!(opened, Reply::SessionOpened { ttl_ms: found, .. } if found == ttl_ms), "{opened:?}");
    }
}

#[test]
fn every_request_renews_its_session() {
    let mut kv = TestKv::new();
    kv.open(1, 1_000);
    append_once(&mut kv, 1);
    // A new request, a duplicate and a keep-alive all renew the session. The deadline itself is still in time.
    kv.at(kv.now() + 1_000);
    assert!(matches!(append_once(&mut kv, 2), Reply::Written { .. }));
    kv.at(kv.now() + 1_000);
    assert!(matches!(append_once(&mut kv, 1), Reply::Written { .. }));
    kv.at(kv.now() + 1_000);
    assert!(matches!(kv.keep_alive(1), Reply::KeptAlive { ttl_ms: 1_000, .. }));
    kv.at(kv.now() + 1_000);
    assert!(matches!(append_once(&mut kv, 3), Reply::Written { .. }));
    kv.at(kv.now() + 1_001);
    assert_eq!(append_once(&mut kv, 4), Reply::SessionExpired);
    assert_eq!(kv.value("log"), Some(data("1,2,3,")));
}

#[test]
fn an_expired_session_never_executes_a_retry() {
    let mut kv = TestKv::new();
    kv.open(1, 1_000);
    append_once(&mut kv, 1);
    kv.tick(kv.now() + 1_001);
    let mut kv = kv.restart();
    assert_eq!(append_once(&mut kv, 1), Reply::SessionExpired);
    assert_eq!(kv.keep_alive(1), Reply::SessionExpired);
    assert_eq!(append_once(&mut kv, 2), Reply::SessionExpired);
    assert_eq!(kv.value("log"), Some(data("1,")));
}

#[test]
fn a_run_of_no_ops_has_the_same_effect_as_separate_entries() {
    // The sessions need three entries to expire.
    for (count, has_expired) in [(2, true), (3, true), (100, true), (100, false)] {
        let [mut whole, mut one_by_one] = [TestKv::new(), TestKv::new()].map(|mut kv| {
            for client in 0..3 {
                kv.run_batch(vec![open_from(client, 1, 1_000).into(); Batch::REQUESTS_MAX]);
            }
            kv
        });
        let (first, millis) = (whole.applied_index().0 + 1, whole.now() + if has_expired { 1_001 } else { 1 });
        let noop = Entry { log_time: LogTime { millis }, ..Entry::clone(&entry(first, Payload::Noop)) };
        let run = Record::noops(noop, LogIndex(first + count - 1));
        whole.machine.apply_noops(run.clone()).unwrap();
        run.into_entries().for_each(|entry| drop(one_by_one.machine.apply(&[entry]).unwrap()));
        assert_eq!(whole.machine.applied().unwrap(), one_by_one.machine.applied().unwrap());
        assert_eq!(whole.digest(), one_by_one.digest());
        assert_eq!(whole.session_records() == 0, has_expired && count >= 3);
    }
}

#[test]
fn an_ended_session_never_executes_a_retry_however_many_sessions_follow() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    append_once(&mut kv, 1);
    kv.run(Command::CloseSession { session: id(1) });
    let ended = kv.sessions[&id(1)];
    // More than any list of ended sessions could hold, and all with the same random half of the id.
    for _ in 0..17 {
        kv.run_batch(vec![open(1, 1_000).into(); Batch::REQUESTS_MAX]);
        kv.tick(kv.now() + 1_001);
    }
    assert_eq!(kv.session_records(), 0);
    kv.open(1, 60_000);
    kv.sessions.insert(id(1), ended);
    assert_eq!(append_once(&mut kv, 1), Reply::SessionExpired);
    assert_eq!(kv.keep_alive(1), Reply::SessionExpired);
    assert_eq!(kv.value("log"), Some(data("1,")));
}

#[test]
fn a_keep_alive_opens_no_session() {
    let mut kv = TestKv::new();
    assert_eq!(kv.keep_alive(1), Reply::SessionExpired);
    assert_eq!(kv.session_records(), 0);
}

#[test]
fn a_client_that_takes_over_a_session_gets_numbers_that_were_never_used() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    let mut used = 0;
    for _ in 0..5 {
        let Reply::KeptAlive { next_number, .. } = kv.keep_alive(1) else { panic!("the session is not open") };
        assert!(next_number > used, "{next_number} after {used}");
        append_once(&mut kv, next_number);
        // The client's next request is still on its way.
        used = next_number + 1;
    }
    append_once(&mut kv, u64::MAX / 2);
    let next = kv.keep_alive(1);
    assert!(matches!(next, Reply::KeptAlive { next_number, .. } if next_number > u64::MAX / 2), "{next:?}");
}

#[test]
fn closing_ends_a_session_once() {
    let mut kv = TestKv::new();
    kv.open(1, 1_000);
    let close = || Command::CloseSession { session: id(1) };
    assert_eq!(kv.run(close()), Reply::SessionClosed { existed: true, revision: 0 });
    assert_eq!(kv.run(close()), Reply::SessionClosed { existed: false, revision: 0 });
    assert_eq!(append_once(&mut kv, 1), Reply::SessionExpired);
}

#[test]
fn ticks_are_needed_only_while_a_session_is_open() {
    let mut kv = TestKv::new();
    assert_eq!(kv.machine.tick_interval(), None);
    kv.open(1, 60_000);
    assert_eq!(kv.machine.tick_interval(), Some(Duration::from_secs(2)));
    kv.open(2, 1_000);
    let mut kv = kv.restart();
    assert_eq!(kv.machine.tick_interval(), Some(Duration::from_millis(125)));
    kv.tick(kv.now() + 1_001);
    assert_eq!(kv.machine.tick_interval(), Some(Duration::from_secs(2)));
    kv.run(Command::CloseSession { session: id(1) });
    assert_eq!(kv.machine.tick_interval(), None);
}

#[test]
fn the_number_of_open_sessions_is_bounded_for_each_client_and_in_total() {
    let mut kv = TestKv::new();
    let rejected = |kv: &mut TestKv, client, limit| {
        assert_eq!(kv.run(open_from(client, 0, 60_000)), Reply::SessionFull { limit });
    };
    for client in 1..=(SESSIONS_MAX / SESSIONS_PER_CLIENT_MAX) as u32 {
        for _ in 0..SESSIONS_PER_CLIENT_MAX / Batch::REQUESTS_MAX {
            kv.run_batch(vec![open_from(client, client.into(), 60_000).into(); Batch::REQUESTS_MAX]);
        }
        if client == 1 {
            kv = kv.restart();
            rejected(&mut kv, 1, SessionLimit::SessionsOfClient { max: SESSIONS_PER_CLIENT_MAX as u64 });
        }
    }
    rejected(&mut kv, 9, SessionLimit::Sessions { max: SESSIONS_MAX as u64 });
    kv.run(Command::CloseSession { session: id(2) });
    rejected(&mut kv, 1, SessionLimit::SessionsOfClient { max: SESSIONS_PER_CLIENT_MAX as u64 });
    assert!(matches!(kv.run(open_from(9, 9, 60_000)), Reply::SessionOpened { .. }));
}

#[test]
fn the_open_sessions_are_listed_page_by_page() {
    let mut kv = TestKv::new();
    for (client, session) in [(1, 7), (2, 5), (1, 6)] {
        kv.run(open_from(client, session, 60_000));
    }
    kv.request(tag(5, 1, 0), Command::PutEphemeral { key: data("k"), value: data("v"), expect: Expect::Any });
    kv.run(Command::CloseSession { session: id(7) });
    kv.tick(kv.now() + 1_500);
    let all = kv.reader().open_sessions(None, 10);
    assert!(!all.more);
    let [first, second] = &all.sessions[..] else { panic!("{all:?}") };
    assert_eq!((first.session, second.session), (kv.sessions[&id(5)], kv.sessions[&id(6)]));
    assert_eq!((first.client.to_string(), first.keys, first.ttl_ms), ("0.0.0.2".to_owned(), 1, 60_000));
    assert!((1_500..1_600).contains(&first.idle_ms), "{first:?}");
    let page = kv.reader().open_sessions(None, 1);
    assert_eq!((&page.sessions[..], page.more), (&all.sessions[..1], true));
    let page = kv.reader().open_sessions(Some(first.session), 1);
    assert_eq!((&page.sessions[..], page.more), (&all.sessions[1..], false));
}

#[test]
fn a_full_window_rejects_requests_until_replies_are_acknowledged() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    let request = |number, acked_below| Request {
        session: Some(tag(1, number, acked_below)),
        command: append("log", "x", Expect::Any),
    };
    let window = SESSION_REPLIES_MAX as u64;
    kv.run_batch((1..=window).map(|number| request(number, 0)).collect());
    let mut kv = kv.restart();
    assert_eq!(kv.run_batch(vec![request(window + 1, 1)]), [Reply::SessionFull { limit: SessionLimit::Replies }]);
    assert_eq!(
        kv.run_batch(vec![request(7, 0)]),
        [Reply::Written { version: 7, revision: 7 }],
        "a duplicate needs no space"
    );
    let taken = kv.run_batch(vec![request(window + 1, 2)]);
    assert_eq!(taken, [Reply::Written { version: window + 1, revision: window + 1 }]);
}

#[test]
fn the_first_missing_request_is_executed_in_a_full_window() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    let request = |number, acked_below| Request {
        session: Some(tag(1, number, acked_below)),
        command: append("log", "x", Expect::Any),
    };
    let window = SESSION_REPLIES_MAX as u64;
    // Requests 1 and 2 are lost.
    kv.run_batch((3..window + 3).map(|number| request(number, 1)).collect());
    assert_eq!(
        kv.run_batch(vec![request(window + 3, 1), request(2, 1)]),
        vec![Reply::SessionFull { limit: SessionLimit::Replies }; 2]
    );
    assert_eq!(kv.run_batch(vec![request(1, 1)]), [Reply::Written { version: window + 1, revision: window + 1 }]);
    let mut kv = kv.restart();
    assert_eq!(kv.run_batch(vec![request(2, 2)]), [Reply::Written { version: window + 2, revision: window + 2 }]);
    let taken = kv.run_batch(vec![request(window + 3, window + 3)]);
    assert_eq!(taken, [Reply::Written { version: window + 3, revision: window + 3 }], "all replies are acknowledged");
}

#[test]
fn renewing_a_session_acknowledges_replies() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    let empty = kv.session_records();
    (1..=300).for_each(|number| drop(append_once(&mut kv, number)));
    let acknowledge = |kv: &mut TestKv, acked_below| {
        let reply = kv.run(Command::KeepAlive { session: id(1), ttl_ms: Some(60_000), acked_below });
        assert!(matches!(reply, Reply::KeptAlive { .. }), "{reply:?}");
    };
    acknowledge(&mut kv, 301);
    assert_eq!(kv.session_records(), empty);
    let mut kv = kv.restart();
    assert_eq!(append_once(&mut kv, 300), Reply::Forgotten);
    acknowledge(&mut kv, 1);
    assert_eq!(append_once(&mut kv, 300), Reply::Forgotten, "an older value does not bring anything back");
    assert_eq!(append_once(&mut kv, 301), Reply::Written { version: 301, revision: 301 });
}

#[test]
fn requests_with_large_replies_are_rejected_before_the_session_is_too_large() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    let longest = "x".repeat(KvLimits::APPLIED.value_bytes_max);
    kv.put("large", &longest);
    let read = || unconditional(vec![Operation::get("large"), Operation::append("n", "x")]);
    let fit = (SESSION_REPLY_BYTES_MAX / (longest.len() + 1024)) as u64;
    for number in 1..=fit {
        assert!(matches!(kv.request(tag(1, number, 0), read()), Reply::Txn { .. }));
    }
    assert_eq!(kv.request(tag(1, fit + 1, 0), read()), Reply::SessionFull { limit: SessionLimit::Replies });
    assert_eq!(kv.item("n").unwrap().version, fit);
    assert!(matches!(append_once(&mut kv, fit + 2), Reply::Written { .. }), "a small reply fits");
    assert!(
        matches!(kv.request(tag(1, fit + 1, 2), read()), Reply::Txn { .. }),
        "the same number, after an acknowledgement"
    );
}

#[test]
fn the_replies_to_a_batch_are_bounded_including_duplicates() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    let longest = "x".repeat(KvLimits::APPLIED.value_bytes_max);
    kv.put("large", &longest);
    let read = || unconditional(vec![Operation::get("large")]);
    let fit = BATCH_RESULT_BYTES_MAX / (longest.len() + 1024);
    let replies = kv.run_batch((0..=fit).map(|_| read().into()).collect());
    assert!(replies[..fit].iter().all(|reply| matches!(reply, Reply::Txn { .. })));
    assert!(matches!(replies[fit], Reply::TooLarge { what: Quantity::ResultBytes, .. }));
    kv.request(tag(1, 1, 0), read());
    let copies = kv.run_batch(vec![Request { session: Some(tag(1, 1, 0)), command: read() }; fit + 1]);
    assert!(copies[..fit].iter().all(|reply| matches!(reply, Reply::Txn { .. })));
    assert_eq!(copies[fit], Reply::SessionFull { limit: SessionLimit::Entry }, "a retry gets it");
}

#[test]
fn a_batch_with_too_many_requests_or_none_is_malformed() {
    let mut kv = TestKv::new();
    let requests = vec![Request::from(put("k", "v", Expect::Any)); Batch::REQUESTS_MAX + 1];
    assert_eq!(kv.run_batch(requests), [Reply::Malformed]);
    assert_eq!(kv.run_batch(Vec::new()), [Reply::Malformed]);
    assert_eq!(kv.value("k"), None);
}

#[test]
fn sessions_are_part_of_the_digest_and_of_snapshots() {
    let mut source = TestKv::new();
    source.open(1, 60_000);
    (1..100).for_each(|number| drop(append_once(&mut source, number)));
    source.open(2, 1_000);
    source.run(Command::CloseSession { session: id(2) });
    let mut other = TestKv::new();
    let (from, to) = (source.snapshots(), other.snapshots());
    let manifest = transfer_snapshot(&from, &to);
    consensus_api::SnapshotStore::install(&to, manifest.id).unwrap();
    other.machine.reload().unwrap();
    other.sessions = source.sessions.clone();
    assert_eq!(other.digest(), source.digest());
    for kv in [&mut source, &mut other] {
        assert_eq!(append_once(kv, 42), Reply::Written { version: 42, revision: 42 });
        assert_eq!(kv.keep_alive(2), Reply::SessionExpired);
        assert_eq!(append_once(kv, 100), Reply::Written { version: 100, revision: 100 });
    }
    assert_eq!(other.digest(), source.digest());
    assert_eq!(other.machine.tick_interval(), source.machine.tick_interval());
}

#[test]
fn acknowledged_replies_are_deleted_from_the_table() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    let empty = kv.session_records();
    (1..=300).for_each(|number| drop(append_once(&mut kv, number)));
    assert_eq!(kv.session_records(), empty + 5, "pages of 64");
    kv.request(tag(1, 301, 301), put("log", "", Expect::Any));
    assert_eq!(kv.session_records(), empty + 1);
    kv.run(Command::CloseSession { session: id(1) });
    assert_eq!(kv.session_records(), 0);
}

#[test]
fn a_slice_writes_each_reply_page_once() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    let requests =
        (1..=500).map(|number| Request { session: Some(tag(1, number, 0)), command: put("k", "v", Expect::Any) });
    kv.run_batch(requests.collect());
    // The head and eight pages, in one batch.
    assert_eq!(kv.session_records(), 1 + 8);
    assert_eq!(kv.tables.unflushed(), 2);
}

#[test]
fn a_duplicate_transaction_returns_the_original_results() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    let read = || unconditional(vec![Operation::get("k")]);
    kv.put("k", "then");
    let first = kv.request(tag(1, 1, 0), read());
    kv.put("k", "now");
    let Reply::Txn { results, .. } = kv.restart().request(tag(1, 1, 0), read()) else { panic!("no transaction") };
    assert!(
        matches!(&results[0], OperationResult::Got { item: Some(found) } if found.item.value == Data::from("then"))
    );
    assert!(matches!(first, Reply::Txn { .. }));
}

#[test]
fn a_session_tag_round_trips_through_its_encoding() {
    let tag = SessionTag { session: id(7), number: u64::MAX, acked_below: 1 };
    let batch = Batch { requests: vec![Request { session: Some(tag), command: put("k", "v", Expect::Any) }] };
    assert_eq!(Batch::decode(&batch.encode().unwrap()).unwrap(), batch);
    let mut kv = TestKv::new();
    kv.open(7, 0);
    let replies = Replies { replies: kv.run_batch(batch.requests) };
    assert_eq!(Replies::decode(&replies.encode().unwrap()).unwrap(), replies);
    kv.restart();
}

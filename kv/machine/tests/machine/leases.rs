//! The leases of etcd's API.

use std::time::Duration;

use consensus_api::{Ballot, LogTime, NodeId, StateMachine};
use kv_machine::mvcc::{self, EventQuery, LEASE_TTL_S_MAX, LeaseCommand, LeaseId, Op, Outcome, Put, Rejection, Txn};
use kv_machine::{Command, Expect, KeyRange, LEASE_KEYS_MAX, Reply};

use crate::test_kv::{TestKv, append, data, put, tag};

fn on_lease(command: LeaseCommand) -> Command {
    Command::Mvcc(Box::new(mvcc::Command::Lease(command)))
}

fn grant(id: i64, ttl_s: u64) -> Command {
    on_lease(LeaseCommand::Grant { lease: LeaseId(id), ttl_s })
}

fn renew(id: i64) -> Command {
    on_lease(LeaseCommand::Renew { lease: LeaseId(id) })
}

fn revoke(id: i64) -> Command {
    on_lease(LeaseCommand::Revoke { lease: LeaseId(id) })
}

fn expire(round: u64, millis: u64) -> Command {
    on_lease(LeaseCommand::Expire { leader: Ballot::new(round, NodeId(1)), due_before: LogTime { millis } })
}

fn attach(id: i64, keys: impl IntoIterator<Item = impl ToString>) -> Command {
    let put = Put { value: Some("v".into()), lease: Some(LeaseId(id)), ..Put::default() };
    let then = keys.into_iter().map(|key| Op::Put(Put { key: data(&key.to_string()), ..put.clone() })).collect();
    Command::Mvcc(Box::new(mvcc::Command::Op(Op::Txn(Txn { then, ..Txn::default() }))))
}

fn run(kv: &mut TestKv, command: Command) -> Result<Outcome, Rejection> {
    let Reply::Mvcc(reply) = kv.run(command) else { panic!("the command was not executed") };
    reply.map(|reply| reply.outcome)
}

/// Executes the commands at this log time, and returns the leases that exist afterwards.
fn run_at(kv: &mut TestKv, millis: u64, commands: impl IntoIterator<Item = Command>) -> Vec<i64> {
    kv.at(millis);
    for command in commands {
        run(kv, command).unwrap();
    }
    kv.reader().leases().into_iter().map(|lease| lease.0).collect()
}

/// Leases 1 and -2, for 10 and 20 seconds from time 0 on, under the leader of round 5.
fn two_leases() -> TestKv {
    let mut kv = TestKv::new();
    run_at(&mut kv, 0, [expire(5, 0), grant(1, 10), grant(-2, 20), attach(1, ["c", "a", "b"]), attach(-2, ["z"])]);
    kv
}

#[test]
fn a_grant_needs_an_unused_id_and_clamps_the_time_to_live() {
    let mut kv = TestKv::new();
    assert_eq!(run(&mut kv, grant(1, u64::MAX)), Ok(Outcome::Lease { ttl_s: LEASE_TTL_S_MAX }));
    assert_eq!(kv.machine.tick_interval(), Some(Duration::from_secs(2)));
    assert_eq!(run(&mut kv, grant(1, 5)), Err(Rejection::LeaseExists));
    run(&mut kv, revoke(1)).unwrap();
    assert_eq!((kv.machine.tick_interval(), kv.session_records()), (None, 0));
    for command in [renew(1), revoke(1), attach(1, ["k"]), grant(0, 5)] {
        assert_eq!(run(&mut kv, command), Err(Rejection::LeaseNotFound));
    }
    assert_eq!(run(&mut kv, grant(1, 0)), Ok(Outcome::Lease { ttl_s: 2 }));
    assert_eq!((kv.machine.revision(), kv.machine.tick_interval()), (1, Some(Duration::from_millis(250))));
}

#[test]
fn a_revoke_deletes_the_keys_in_order_at_one_revision() {
    let mut kv = two_leases();
    let from_revision = kv.machine.revision() + 1;
    let reply = mvcc::Reply { revision: from_revision, outcome: Outcome::Done };
    assert_eq!(kv.run(revoke(1)), Reply::Mvcc(Box::new(Ok(reply))));
    let query = EventQuery {
        keys: KeyRange::default(),
        from_revision,
        changes_passed: 0,
        with_previous: false,
        events_max: 9,
        bytes_max: 9999,
    };
    let changes = kv.reader().events(&query).unwrap().unwrap().events.into_iter().map(|event| event.change);
    let changes: Vec<_> = changes.map(|change| (change.revision, change.key, change.item)).collect();
    assert_eq!(changes, ["a", "b", "c"].map(|key| (from_revision, data(key), None)));
}

#[test]
fn a_lease_expires_only_at_an_expire_command_after_its_deadline() {
    let mut kv = two_leases();
    kv.tick(10_001);
    assert!(kv.item("a").is_some());
    assert_eq!(run_at(&mut kv, 11_000, [renew(1), expire(5, u64::MAX)]), [-2, 1]);
    assert_eq!(run_at(&mut kv, 21_000, [expire(5, 21_000)]), [1]);
    assert!(run_at(&mut kv, 21_001, [expire(5, 21_001)]).is_empty());
    assert_eq!(kv.reader().key_count(), 0);
}

/// The order decides the revisions of the deletions, so builds that disagree on it would diverge.
#[test]
fn leases_with_equal_deadlines_expire_in_the_order_of_their_unsigned_ids() {
    let (mut kv, ids) = (TestKv::new(), [-1, 2, i64::MIN, 1]);
    run_at(&mut kv, 0, [expire(1, 0)]);
    run_at(&mut kv, 0, ids.into_iter().flat_map(|id| [grant(id, 10), attach(id, [id])]));
    let from_revision = kv.machine.revision() + 1;
    run_at(&mut kv, 10_001, [expire(1, 10_001)]);
    let query = EventQuery {
        keys: KeyRange::default(),
        from_revision,
        changes_passed: 0,
        with_previous: false,
        events_max: 9,
        bytes_max: 9999,
    };
    let events = kv.reader().events(&query).unwrap().unwrap().events;
    let deleted: Vec<_> = events.into_iter().map(|event| event.change.key).collect();
    assert_eq!(deleted, [1, 2, i64::MIN, -1].map(|id| data(&id.to_string())));
}

#[test]
fn any_change_of_ballot_restarts_the_time_to_live() {
    for round in [4, 6] {
        let mut kv = two_leases();
        assert_eq!(run_at(&mut kv, 9_000, [expire(round, 9_000)]), [-2, 1]);
        assert_eq!(kv.reader().lease(LeaseId(1), false).unwrap().remaining_ms, 10_000);
        assert_eq!(run_at(&mut kv, 19_000, [expire(round, 19_000)]), [-2, 1]);
        assert_eq!(run_at(&mut kv, 19_001, [expire(round, 19_001)]), [-2]);
    }
}

/// An engine that keeps its commands may decide the `Expire` of a deposed leader after that of its successor.
#[test]
fn a_late_expire_of_a_deposed_leader_ends_no_lease_early() {
    let mut kv = two_leases();
    assert_eq!(run_at(&mut kv, 11_000, [expire(6, 11_000)]), [-2, 1]);
    assert_eq!(run_at(&mut kv, 12_000, [expire(5, 10_500)]), [-2, 1]);
    assert_eq!(run_at(&mut kv, 20_000, [expire(6, 20_000)]), [-2, 1]);
    assert_eq!(run_at(&mut kv, 20_001, [expire(6, 20_001)]), [-2]);
}

#[test]
fn a_lease_expires_after_twice_its_time_to_live_while_the_leader_keeps_changing() {
    let mut kv = two_leases();
    for second in 1..=20 {
        assert_eq!(run_at(&mut kv, 1000 * second, [expire(5 + second, 1000 * second)]), [-2, 1]);
    }
    let lease = kv.reader().lease(LeaseId(1), false).unwrap();
    assert_eq!(lease.remaining_ms, 0);
    assert_eq!(run_at(&mut kv, 20_001, [expire(30, 20_001)]), [-2]);
    assert_eq!(run_at(&mut kv, 39_000, [renew(-2)]), [-2]);
    assert_eq!(run_at(&mut kv, 79_000, [expire(31, 79_000)]), [-2]);
    assert!(run_at(&mut kv, 79_001, [expire(32, 79_001)]).is_empty());
}

#[test]
fn a_late_expire_command_removes_only_leases_that_were_due_when_it_was_proposed() {
    assert_eq!(run_at(&mut two_leases(), 30_000, [expire(5, 10_001)]), [-2]);
}

#[test]
fn lease_state_does_not_depend_on_when_the_tables_are_written() {
    let (mut restarted, mut lazy) = (TestKv::new(), TestKv::with_memory((usize::MAX, usize::MAX)));
    let start = [grant(1, 3), attach(1, ["a"]), grant(2, 2), expire(1, 0), attach(2, ["a", "b"]), renew(1)];
    for (second, command) in (0..).zip(start.into_iter().chain([expire(1, 6_000), grant(2, 9)])) {
        run_at(&mut restarted, 1000 * second, [command.clone()]);
        run_at(&mut lazy, 1000 * second, [command]);
        restarted = restarted.restart();
        let state = |kv: &TestKv| [1, 2].map(|id| kv.reader().lease(LeaseId(id), true));
        assert_eq!(state(&restarted), state(&lazy), "{second}");
    }
    assert_eq!(restarted.digest(), lazy.digest());
}

#[test]
fn a_restored_cluster_has_no_leases() {
    let mut kv = two_leases();
    kv.put("kept", "v");
    let reader = kv.restore().reader();
    assert_eq!((reader.leases(), reader.key_count()), (vec![], 1));
}

#[test]
fn the_last_write_decides_whether_a_lease_or_a_session_owns_a_key() {
    let mut kv = two_leases();
    kv.open(7, 0);
    kv.put("a", "v");
    kv.run(append("b", "v", Expect::Any));
    kv.request(tag(7, 1, 0), Command::PutEphemeral { key: "c".into(), value: "v".into(), expect: Expect::Any });
    kv.delete("z");
    run_at(&mut kv, 0, [revoke(1), attach(-2, ["c"])]);
    kv.tick(1_000_000);
    assert_eq!((kv.item("c").unwrap().version, kv.reader().key_count()), (3, 3));
    assert_eq!(kv.reader().lease(LeaseId(-2), true).unwrap().keys, [data("c")]);
}

#[test]
fn a_lease_is_not_a_session() {
    let (mut kv, session) = (two_leases(), LeaseId(1).as_owner());
    assert_eq!(kv.keep_alive(session.0), Reply::SessionExpired);
    assert_eq!(kv.request(tag(session.0, 1, 0), put("k", "v", Expect::Any)), Reply::SessionExpired);
    assert!(matches!(kv.run(Command::CloseSession { session }), Reply::SessionClosed { existed: false, .. }));
    assert_eq!((kv.reader().key_count(), kv.reader().open_sessions(None, 9).sessions), (4, vec![]));
}

#[test]
fn a_full_lease_expires_atomically_and_defers_other_leases_to_the_next_entry() {
    let mut kv = TestKv::with_memory((usize::MAX, usize::MAX));
    run_at(&mut kv, 0, [expire(1, 0), grant(1, 2), grant(2, 3)]);
    run_at(&mut kv, 0, (0..LEASE_KEYS_MAX).step_by(16).map(|first| attach(1, first..first + 16)));
    assert_eq!(run(&mut kv, attach(1, ["more"])), Err(Rejection::LeaseFull { keys: LEASE_KEYS_MAX as u64 }));
    run_at(&mut kv, 9_000, [attach(1, [0])]);
    let revision = kv.machine.revision();
    assert!(kv.run_batch(vec![expire(1, 9_000).into(), revoke(2).into()])[1].is_retryable());
    assert_eq!((kv.reader().key_count(), kv.machine.revision()), (0, revision + 1));
    assert!(run_at(&mut kv, 9_000, [revoke(2)]).is_empty());
}

#[test]
fn the_copies_of_keys_that_a_lease_keeps_count_as_index_memory() {
    let (mut kv, keys) = (TestKv::new(), || (0..100).map(|number| format!("{number:1000}")));
    keys().for_each(|key| drop(kv.put(&key, "v")));
    let unleased_bytes = kv.reader().index_bytes();
    run_at(&mut kv, 1, [grant(1, 60), attach(1, keys())]);
    let mut kv = kv.restart();
    assert!(kv.reader().index_bytes() > unleased_bytes + 100 * 1000);
    keys().for_each(|key| drop(kv.put(&key, "v")));
    assert!(kv.reader().index_bytes() < unleased_bytes + 100 * 300);
}

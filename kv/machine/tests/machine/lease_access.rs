//! The permission to use a lease, which is checked when a command is applied.

use consensus_api::{Ballot, LogTime};
use kv_machine::mvcc::{Command, LEASE_CHECK_WORK_BYTES, LeaseCommand, LeaseId, Op, Put, Rejection, Txn};
use kv_machine::{AuthChange, Batch, Grant, Reply, User, UserRole};

use crate::test_kv::{TestKv, data, payload};

const LEASE: LeaseId = LeaseId(7);
const GRANT: Command = Command::Lease(LeaseCommand::Grant { lease: LEASE, ttl_s: 10 });
const RENEW: Command = Command::Lease(LeaseCommand::Renew { lease: LEASE });
const REVOKE: Command = Command::Lease(LeaseCommand::Revoke { lease: LEASE });
const ADA: u32 = 1;
const BOB: u32 = 2;
const ROOT: u32 = 3;

fn put(key: &str) -> Op {
    Op::Put(Put { key: data(key), value: Some(data("v")), lease: Some(LEASE), ..Put::default() })
}

fn change(kv: &mut TestKv, change: AuthChange) {
    let entry = kv.reader().auth().encode_change(&change).unwrap();
    assert_eq!(kv.apply_next(payload(entry)), "");
}

fn run(kv: &mut TestKv, command: Command) -> Result<(), Rejection> {
    let batch = Batch { requests: vec![kv_machine::Command::from(command).into()] };
    let entry = kv.reader().auth().encode_batch(&batch).unwrap();
    let Reply::Mvcc(reply) = kv.run_bytes(entry) else { panic!("the command was not executed") };
    (*reply).map(drop)
}

/// Ada may write `a/`, Bob `b/`, and Root all keys. Ada has granted the lease.
fn with_lease_of_ada() -> TestKv {
    let mut kv = TestKv::new();
    for (name, id, prefix) in [("ada", ADA, "a/"), ("bob", BOB, "b/"), ("root", ROOT, "")] {
        let user = User { id, grants: vec![Grant::on_prefix(UserRole::Write, data(prefix))], ..User::default() };
        change(&mut kv, AuthChange::PutUser { name: name.into(), user });
    }
    change(&mut kv, AuthChange::SetEnabled(true));
    run(&mut kv, GRANT.for_user(ADA)).unwrap();
    kv
}

#[test]
fn another_user_cannot_use_an_empty_lease_even_after_a_restart() {
    let mut kv = with_lease_of_ada().restart();
    let untaken = Op::Txn(Txn { otherwise: vec![put("b/x")], ..Txn::default() });
    for command in [Command::Op(put("b/x")), Command::Op(untaken), RENEW, REVOKE] {
        assert_eq!(run(&mut kv, command.for_user(BOB)), Err(Rejection::LeaseDenied));
    }
    for command in [Command::Op(put("a/x")), RENEW, REVOKE] {
        assert_eq!(run(&mut kv, command.for_user(ADA)), Ok(()));
    }
    assert_eq!(run(&mut kv, RENEW.for_user(BOB)), Err(Rejection::LeaseNotFound));
}

#[test]
fn a_revocation_does_not_delete_a_foreign_key_that_was_attached_while_it_was_in_flight() {
    let mut kv = with_lease_of_ada();
    let revoke = REVOKE.for_user(ADA);
    run(&mut kv, Command::Op(put("b/x")).for_user(ROOT)).unwrap();
    assert_eq!((run(&mut kv, revoke), kv.value("b/x")), (Err(Rejection::LeaseDenied), Some(data("v"))));
    assert_eq!((run(&mut kv, REVOKE.for_user(ROOT)), kv.value("b/x")), (Ok(()), None));
}

#[test]
fn every_user_may_use_a_lease_while_authentication_is_disabled() {
    let mut kv = with_lease_of_ada();
    change(&mut kv, AuthChange::SetEnabled(false));
    assert_eq!(run(&mut kv, REVOKE.for_user(BOB)), Ok(()));
}

#[test]
fn removing_a_user_ends_only_its_leases_and_deletes_their_keys() {
    let mut kv = with_lease_of_ada();
    run(&mut kv, Command::Op(put("a/x")).for_user(ADA)).unwrap();
    run(&mut kv, Command::Lease(LeaseCommand::Grant { lease: LeaseId(8), ttl_s: 10 }).for_user(BOB)).unwrap();
    change(&mut kv, AuthChange::RemoveUser { name: "ada".into() });
    assert_eq!((kv.reader().leases(), kv.value("a/x")), (vec![LeaseId(8)], None));
}

#[test]
fn the_leases_that_a_removal_cannot_end_at_once_stay_expired_after_a_restart() {
    let (mut kv, last) = (with_lease_of_ada(), LeaseId(5099));
    for first in (100..5100).step_by(1000) {
        let grant = |id| Command::Lease(LeaseCommand::Grant { lease: LeaseId(id), ttl_s: 600 }).for_user(ADA);
        let requests = (first..first + 1000).map(|id| kv_machine::Command::from(grant(id)).into()).collect();
        let entry = kv.reader().auth().encode_batch(&Batch { requests }).unwrap();
        kv.apply_next(payload(entry));
    }
    change(&mut kv, AuthChange::RemoveUser { name: "ada".into() });
    let mut kv = kv.restart();
    assert_eq!(kv.reader().leases().last(), Some(&last));
    assert_eq!(run(&mut kv, Command::Lease(LeaseCommand::Renew { lease: last })), Err(Rejection::LeaseNotFound));
    kv.tick(1);
    let expire = LeaseCommand::Expire { leader: Ballot::ZERO, due_before: LogTime { millis: 1 } };
    run(&mut kv, Command::Lease(expire)).unwrap();
    assert!(kv.reader().leases().is_empty());
}

#[test]
fn the_estimate_of_the_work_of_a_command_includes_the_check_of_its_lease() {
    let estimate = |command: Command| kv_machine::Command::from(command).written_bytes_max();
    for command in [Command::Op(put("a/x")), RENEW] {
        assert_eq!(estimate(command.clone().for_user(ADA)), estimate(command) + LEASE_CHECK_WORK_BYTES);
    }
}

//! Users in the replicated state.

use bytes::Bytes;
use consensus_api::{SnapshotStore, StateMachine};
use kv_machine::{AUTH_CHANGED_REPLY, AuthChange, Batch, Command, Expect, Reply, User, schema, strip_cluster_state};

use crate::snapshots::transfer_snapshot;
use crate::test_kv::{TestKv, payload};

fn change(kv: &mut TestKv, change: AuthChange) {
    let entry = kv.reader().auth().encode_change(&change).unwrap();
    assert_eq!(kv.apply_next(payload(entry)), "");
}

fn add_user() -> AuthChange {
    AuthChange::PutUser { name: "ada".into(), user: User::default() }
}

fn allowed_put(kv: &TestKv) -> Bytes {
    let put = Command::Put { key: "k".into(), value: "v".into(), expect: Expect::Any };
    kv.reader().auth().encode_batch(&Batch { requests: vec![put.into()] }).unwrap()
}

#[test]
fn an_entry_authorized_against_another_version_of_the_users_is_void() {
    let mut kv = TestKv::new();
    let before_enabling = allowed_put(&kv);
    change(&mut kv, AuthChange::SetEnabled(true));
    let (put, disable) = (allowed_put(&kv), kv.reader().auth().encode_change(&AuthChange::SetEnabled(false)).unwrap());
    change(&mut kv, add_user());
    for old in [before_enabling, put, disable] {
        assert_eq!(kv.apply_next(payload(old)), AUTH_CHANGED_REPLY);
    }
    assert!(kv.reader().auth().is_enabled);
    assert_eq!(kv.run_bytes(allowed_put(&kv)), Reply::Written { version: 1, revision: 1 });
}

#[test]
fn users_are_durable_immediately_and_survive_a_snapshot_and_a_restore() {
    let mut kv = TestKv::with_memory((1 << 20, 1 << 20));
    change(&mut kv, add_user());
    assert_eq!(kv.machine.persisted().unwrap(), kv.applied_index());
    let users = kv.reader().auth();
    let mut kv = kv.restart();
    assert_eq!(kv.reader().auth(), users);

    let mut other = TestKv::new();
    let to = other.snapshots();
    to.install(transfer_snapshot(&kv.snapshots(), &to).id).unwrap();
    other.machine.reload().unwrap();
    assert_eq!((other.reader().auth(), other.digest()), (users.clone(), kv.digest()));

    strip_cluster_state(other.tables.clone()).unwrap();
    assert_eq!(other.restart().reader().auth(), users);
}

#[test]
fn the_digest_covers_the_users() {
    let mut kv = TestKv::new();
    change(&mut kv, add_user());
    let (before, mut batch) = (kv.digest(), consensus_api::TableBatch::default());
    batch.delete(schema::META, schema::AUTH_KEY);
    consensus_api::Tables::write(&*kv.tables, batch).unwrap();
    assert_ne!(kv.digest(), before);
}

#[test]
fn a_named_role_survives_a_restart_and_stays_with_its_user_until_either_is_removed() {
    let grant = kv_machine::Grant::on_prefix(kv_machine::UserRole::Read, "a/");
    let put_role = || AuthChange::PutRole { name: "app".into(), grants: vec![grant.clone()] };
    let grant_count = |kv: &TestKv| {
        let state = kv.reader().auth();
        state.grants_of(&state.users["ada"]).count()
    };
    for removal in [AuthChange::RemoveRole { name: "app".into() }, AuthChange::RemoveUser { name: "ada".into() }] {
        let mut kv = TestKv::new();
        change(&mut kv, put_role());
        let roles = ["app".to_owned()].into();
        change(&mut kv, AuthChange::PutUserWithRoles { name: "ada".into(), user: User::default(), roles });
        change(&mut kv, add_user());
        let mut kv = kv.restart();
        assert_eq!(grant_count(&kv), 1);
        for next in [removal, put_role(), add_user()] {
            change(&mut kv, next);
        }
        assert_eq!(grant_count(&kv), 0);
    }
}

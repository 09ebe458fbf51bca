//! The sessions of a user who is removed or loses a role.

use kv_api::{Grant, KeyRange, Operation, Scope, UserRole};
use kv_machine::{AuthChange, Batch, Command, Expect, Reply, SessionOwner, User};

use crate::test_kv::{TestKv, data, open, payload, tag, unconditional};

fn change(kv: &mut TestKv, change: &AuthChange) {
    let entry = kv.reader().auth().encode_change(change).unwrap();
    assert_eq!(kv.apply_next(payload(entry)), "");
}

/// Returns a machine with the user `ada`, whose id is 1.
fn kv_with_user() -> TestKv {
    let mut kv = TestKv::new();
    change(&mut kv, &AuthChange::PutUser { name: "ada".into(), user: User { id: 1, ..User::default() } });
    kv
}

fn remove_user(kv: &mut TestKv) {
    change(kv, &AuthChange::RemoveUser { name: "ada".into() });
}

/// Returns the name under which a test refers to the latest session of the user with this id.
fn session_of(user: u32) -> u128 {
    SessionOwner::User(user).nonce(0).into()
}

#[test]
fn removing_a_user_ends_only_its_sessions_and_deletes_their_keys() {
    let mut kv = kv_with_user();
    for (user, key) in [(1, "of ada"), (2, "of another")] {
        kv.open(session_of(user), 60_000);
        let put = Command::PutEphemeral { key: data(key), value: data("v"), expect: Expect::Any };
        kv.request(tag(session_of(user), 1, 0), put);
    }
    remove_user(&mut kv);
    assert_eq!((kv.value("of ada"), kv.value("of another")), (None, Some(data("v"))));
    assert_eq!(kv.keep_alive(session_of(1)), Reply::SessionExpired);
    assert!(matches!(kv.keep_alive(session_of(2)), Reply::KeptAlive { .. }));
}

#[test]
fn the_sessions_that_the_removal_cannot_end_at_once_stay_expired_after_a_restart() {
    let mut kv = kv_with_user();
    for _ in 0..3 {
        kv.run_batch(vec![open(session_of(1), 60_000).into(); Batch::REQUESTS_MAX]);
    }
    remove_user(&mut kv);
    let mut kv = kv.restart();
    assert_eq!(kv.reader().try_session_count(), Some(2 * Batch::REQUESTS_MAX));
    assert_eq!(kv.keep_alive(session_of(1)), Reply::SessionExpired);
    kv.tick(kv.now());
    assert_eq!(kv.reader().try_session_count(), Some(0));
}

fn let_read(kv: &mut TestKv, prefixes: &[&str]) {
    let grants = prefixes.iter().map(|prefix| Grant::on_prefix(UserRole::Read, data(prefix))).collect();
    change(kv, &AuthChange::PutUser { name: "ada".into(), user: User { id: 1, grants, ..User::default() } });
}

#[test]
fn a_stored_reply_with_data_is_not_repeated_after_its_user_has_lost_a_read_role() {
    let mut kv = kv_with_user();
    let_read(&mut kv, &["a/"]);
    kv.put("a/s", "secret");
    kv.open(session_of(1), 60_000);
    let request = |kv: &mut TestKv| kv.request(tag(session_of(1), 1, 0), unconditional(vec![Operation::get("a/s")]));
    let first = request(&mut kv);
    assert!(first.result_bytes() > 0);
    let_read(&mut kv, &["a/", "z/"]);
    assert_eq!(request(&mut kv), first);
    let mut kv = kv.restart();
    let_read(&mut kv, &["z/"]);
    assert_eq!(request(&mut kv), Reply::Forgotten);
    assert_eq!(request(&mut kv.restart()), Reply::Forgotten);
}

#[test]
fn a_stored_reply_with_data_is_not_repeated_after_a_named_role_has_lost_a_read_right() {
    let put_role = |prefix: &str| AuthChange::PutRole {
        name: "app".into(),
        grants: vec![Grant::on_prefix(UserRole::Read, data(prefix))],
    };
    for restriction in [put_role("z/"), AuthChange::RemoveRole { name: "app".into() }] {
        let mut kv = kv_with_user();
        change(&mut kv, &put_role("a/"));
        let (user, roles) = (User { id: 1, ..User::default() }, ["app".to_owned()].into());
        change(&mut kv, &AuthChange::PutUserWithRoles { name: "ada".into(), user, roles });
        kv.put("a/s", "secret");
        kv.open(session_of(1), 60_000);
        let get = |kv: &mut TestKv| kv.request(tag(session_of(1), 1, 0), unconditional(vec![Operation::get("a/s")]));
        let first = get(&mut kv);
        change(&mut kv, &put_role("a"));
        assert!(first.result_bytes() > 0 && get(&mut kv) == first);
        change(&mut kv, &restriction);
        assert_eq!(get(&mut kv), Reply::Forgotten);
    }
}

#[test]
fn a_stored_reply_is_kept_exactly_while_the_new_ranges_together_cover_the_old_ranges() {
    let let_read = |kv: &mut TestKv, ranges: &[(&'static str, &'static str)]| {
        let scopes = ranges.iter().map(|(start, end)| Scope::range(KeyRange::between(*start, *end)));
        let grants = scopes.map(|scope| Grant { role: UserRole::Read, scope }).collect();
        change(kv, &AuthChange::PutUser { name: "ada".into(), user: User { id: 1, grants, ..User::default() } });
    };
    let mut kv = kv_with_user();
    let_read(&mut kv, &[("a", "f")]);
    kv.put("c", "secret");
    kv.open(session_of(1), 60_000);
    let get = |kv: &mut TestKv| kv.request(tag(session_of(1), 1, 0), unconditional(vec![Operation::get("c")]));
    let first = get(&mut kv);
    let_read(&mut kv, &[("c", "f"), ("a", "c")]);
    assert!(first.result_bytes() > 0 && get(&mut kv) == first);
    let_read(&mut kv, &[("c\0", "f"), ("a", "c")]);
    assert_eq!(get(&mut kv), Reply::Forgotten);
}

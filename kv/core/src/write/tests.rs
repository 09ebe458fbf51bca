//! Tests the checks and the routes of requests.

#![allow(clippy::unwrap_used)]

use consensus_api::Data;
use kv_api::mvcc::{self, LeaseCommand, LeaseId, Op};
use kv_api::{
    BATCH_RESULT_BYTES_MAX, BATCH_WRITTEN_BYTES_MAX, Batch, Expect, Operation, Replies, SessionTag,
    TXN_RESULT_BYTES_MAX, Txn,
};
use kv_machine::AuthChange;

use super::*;
use crate::Service;
use crate::error::NoSpace;
use crate::space::Space;
use crate::testing::{FakeLog, anonymous};

const TIMEOUT: Duration = Duration::from_secs(1);

fn put(key: &'static str, value_bytes: usize) -> Command {
    Command::Put { key: key.into(), value: vec![0; value_bytes].into(), expect: Expect::Any }
}

fn append(key: &'static str, suffix: &'static str) -> Command {
    Command::Append { key: key.into(), suffix: suffix.into(), expect: Expect::Any }
}

fn mvcc_put(key: &'static str, value: Option<&'static str>) -> Op {
    Op::Put(mvcc::Put { key: key.into(), value: value.map(Data::from), ..Default::default() })
}

/// Returns a service in which the key `old` has a value of three bytes.
async fn with_old_key(log: &Arc<FakeLog>) -> Arc<Service> {
    let service = log.service();
    service.write().execute(&anonymous(), put("old", 3).into(), TIMEOUT).await.unwrap();
    service
}

async fn check_of(service: &Service, command: Command) -> Result<(), Error> {
    match command {
        Command::Mvcc(command) => service.write().check_mvcc(*command).await.map(drop),
        command => service.write().check(&anonymous(), command.into()).await.map(drop),
    }
}

#[tokio::test]
async fn each_limit_rejects_only_what_would_exceed_it() {
    let limits = [
        (Space { quota_bytes: Some(1), ..Space::default() }, NoSpace::Quota { mb: 0 }),
        (Space { index_bytes_max: Some(0), ..Space::default() }, NoSpace::Index { mb: 0 }),
        (Space { is_disk_full: true, ..Space::default() }, NoSpace::Disk { mb: 0 }),
    ];
    let op = |op| Command::from(mvcc::Command::Op(op));
    let in_else = |put| op(Op::Txn(mvcc::Txn { otherwise: vec![put], ..Default::default() }));
    let grant = mvcc::Command::Lease(LeaseCommand::Grant { lease: LeaseId(1), ttl_s: 5 });
    // Each array says whether a command passes with a full quota, a full index and a full disk.
    let (new_key, longer, not_longer, nothing) = ([false; 3], [false, true, false], [true, true, false], [true; 3]);
    let service = with_old_key(&FakeLog::alone()).await;
    for (command, passes) in [
        (put("new", 0), new_key),
        (put("old", 4), longer),
        (put("old", 3), not_longer),
        (append("new", ""), new_key),
        (append("old", "x"), longer),
        (append("old", ""), not_longer),
        (Command::Txn(Txn::new().then(Operation::put("old", "")).otherwise(Operation::put("new", ""))), new_key),
        (Command::Txn(Txn::new().then(Operation::put("old", "")).then(Operation::get("new"))), not_longer),
        (op(mvcc_put("new", Some(""))), new_key),
        (in_else(mvcc_put("old", Some("four"))), longer),
        (in_else(mvcc_put("old", Some("one"))), not_longer),
        (op(mvcc_put("old", None)), not_longer),
        (grant.into(), longer),
        (Command::Delete { key: "old".into(), expect: Expect::Any }, nothing),
        (Command::open_session(1000), nothing),
    ] {
        for ((space, error), passes) in limits.into_iter().zip(passes) {
            service.space.latest.send_replace(space);
            let expected = if passes { Ok(()) } else { Err(error.into()) };
            assert_eq!(check_of(&service, command.clone()).await, expected, "{command:?}");
        }
    }
}

#[tokio::test]
async fn a_write_that_would_cross_the_quota_is_rejected_and_the_quota_counts_as_reached_until_a_delete() {
    let service = with_old_key(&FakeLog::alone()).await;
    let quota_bytes = service.space.usage().items_bytes + 100;
    service.space.latest.send_modify(|space| space.quota_bytes = Some(quota_bytes));
    let (no_space, value) = (NoSpace::Quota { mb: 0 }, "v".repeat(30));
    let one = |key: &'static str| Operation::put(key, value.clone());
    assert_eq!(service.status().check_space(), Ok(()));
    // A new key counts with its own length and 64 bytes.
    for (command, fits) in [
        (put("new", 33), true),
        (put("new", 34), false),
        (put("old", 103), true),
        (put("old", 104), false),
        (Command::Txn(Txn::new().then(one("a")).otherwise(one("b"))), true),
        (Command::Txn(Txn::new().then(one("a")).then(one("b"))), false),
    ] {
        let expected = if fits { Ok(()) } else { Err(no_space.into()) };
        assert_eq!(check_of(&service, command.clone()).await, expected, "{command:?}");
    }
    assert_eq!(service.status().check_space(), Err(no_space));
    service.write().execute(&anonymous(), put("old", 2).into(), TIMEOUT).await.unwrap();
    assert_eq!(service.status().check_space(), Ok(()));
}

#[tokio::test]
async fn an_alarm_rejects_the_writes_of_every_api() {
    use mvcc::AlarmKind::{Corrupt, NoSpace as Full};

    let lease = |command| Command::from(mvcc::Command::Lease(command));
    for kind in [Full, Corrupt] {
        let service = with_old_key(&FakeLog::alone()).await;
        let set = |is_raised| mvcc::Command::SetAlarm { alarm: mvcc::MemberAlarm { kind, member: 0 }, is_raised };
        service.write().propose_own_mvcc(set(true)).await.unwrap();
        // Each command comes with the mildest alarm that rejects it.
        for (command, rejected_from) in [
            (put("old", 1), Some(Full)),
            (mvcc::Command::Op(mvcc_put("old", None)).into(), Some(Full)),
            (lease(LeaseCommand::Grant { lease: LeaseId(1), ttl_s: 5 }), Some(Full)),
            (Command::Delete { key: "old".into(), expect: Expect::Any }, Some(Corrupt)),
            (Command::Txn(Txn::new().otherwise(Operation::delete("old"))), Some(Corrupt)),
            (lease(LeaseCommand::Revoke { lease: LeaseId(1) }), Some(Corrupt)),
            (mvcc::Command::Compact { revision: 1 }.into(), Some(Corrupt)),
            (lease(LeaseCommand::Renew { lease: LeaseId(1) }), None),
            (has_version(1), None),
            (Command::open_session(1000), None),
            (set(false).into(), None),
        ] {
            let is_rejected = rejected_from.is_some_and(|mildest| kind >= mildest);
            let expected = if is_rejected { Err(NoSpace::Raised(kind).into()) } else { Ok(()) };
            assert_eq!(check_of(&service, command.clone()).await, expected, "{kind:?}, {command:?}");
        }
    }
}

#[tokio::test]
async fn a_duplicate_passes_a_limit_its_first_copy_has_reached() {
    let service = with_old_key(&FakeLog::alone()).await;
    let execute = async |request| service.write().execute(&anonymous(), request, TIMEOUT).await;
    let Ok(Reply::SessionOpened { session, .. }) = execute(Command::open_session(60_000).into()).await else {
        panic!()
    };
    let request =
        |number| Request { session: Some(SessionTag { session, number, acked_below: 1 }), command: append("old", "x") };
    let first = execute(request(1)).await.unwrap();
    service.space.latest.send_modify(|space| space.quota_bytes = Some(1));
    assert_eq!(execute(request(1)).await, Ok(first));
    assert_eq!(execute(request(2)).await, Err(NoSpace::Quota { mb: 0 }.into()));
}

#[tokio::test]
async fn a_limit_does_not_tell_a_denied_client_whether_a_key_exists() {
    let log = FakeLog::alone();
    let service = with_old_key(&log).await;
    log.change_users(&AuthChange::SetEnabled(true));
    service.space.latest.send_modify(|space| space.quota_bytes = Some(1));
    for key in ["old", "new"] {
        assert_eq!(
            service.write().execute(&anonymous(), put(key, 0).into(), TIMEOUT).await,
            Err(AuthError::Anonymous.into())
        );
    }
}

async fn open_session(service: &Service) -> kv_api::SessionId {
    match service.write().execute(&anonymous(), Command::open_session(60_000).into(), TIMEOUT).await {
        Ok(Reply::SessionOpened { session, .. }) => session,
        other => panic!("{other:?}"),
    }
}

/// Returns a read-only transaction that succeeds if the key `old` has this version.
fn has_version(version: u64) -> Command {
    Command::Txn(Txn::new().when(kv_api::Compare::version("old", version)).then(Operation::get("old")))
}

#[tokio::test]
async fn a_read_only_transaction_is_linearizable_without_an_entry() {
    let log = FakeLog::alone();
    let service = with_old_key(&log).await;
    log.unapplied.lock().push(put("old", 1).encode().unwrap());
    let reply = service.write().execute(&anonymous(), has_version(2).into(), TIMEOUT).await;
    assert!(matches!(reply, Ok(Reply::Txn { succeeded: true, revision: 2, .. })), "{reply:?}");
    assert_eq!(log.batches.lock().len(), 1, "only the first put was proposed");
}

#[tokio::test]
async fn a_read_only_transaction_is_linearizable_if_the_leader_replies_to_its_keep_alive() {
    let log = FakeLog::alone();
    let service = with_old_key(&log).await;
    let session = open_session(&service).await;
    log.unapplied.lock().push(put("old", 1).encode().unwrap());
    let reply = Replies { replies: vec![Reply::KeptAlive { ttl_ms: 60_000, next_number: 1 }] }.encode().unwrap();
    *log.early_reply.lock() = Some(consensus_api::Applied { index: consensus_api::LogIndex(9), reply });
    let request = Request { session: Some(SessionTag { session, number: 1, acked_below: 1 }), command: has_version(2) };
    let reply = service.write().execute(&anonymous(), request, TIMEOUT).await;
    assert!(matches!(reply, Ok(Reply::Txn { succeeded: true, revision: 2, .. })), "{reply:?}");
    assert!(log.early_reply.lock().is_none());
}

#[tokio::test]
async fn a_read_only_transaction_needs_its_session_but_leaves_no_reply_there() {
    let log = FakeLog::alone();
    let service = with_old_key(&log).await;
    let session = open_session(&service).await;
    let tag = |number| SessionTag { session, number, acked_below: 1 };
    let (principal, mut requests) = (anonymous(), Vec::new());
    for (number, command) in [(1, put("old", 1)), (2, has_version(2)), (3, put("new", 1))] {
        let request = Request { session: Some(tag(number)), command };
        requests.push(service.write().check(&principal, request).await.unwrap());
    }
    let replies = service.write().execute_all(&principal, requests, TIMEOUT).await;
    assert_eq!(replies[0], Ok(Reply::Written { version: 2, revision: 2 }));
    assert!(matches!(replies[1], Ok(Reply::Txn { succeeded: true, .. })), "{replies:?}");
    assert_eq!(replies[2], Ok(Reply::Written { version: 1, revision: 3 }));
    assert_eq!([1, 2, 3].map(|number| log.kv.has_reply(tag(number))), [true, false, true]);

    log.apply_command(Command::CloseSession { session }.encode().unwrap());
    let late = Request { session: Some(tag(4)), command: has_version(2) };
    assert_eq!(service.write().execute(&principal, late, TIMEOUT).await, Ok(Reply::SessionExpired));
}

#[tokio::test]
async fn a_duplicate_passes_a_limit_at_a_node_that_has_not_applied_its_first_copy() {
    let log = FakeLog::alone();
    let service = with_old_key(&log).await;
    let session = open_session(&service).await;
    let request = |number, command| Request { session: Some(SessionTag { session, number, acked_below: 1 }), command };
    log.unapplied.lock().push(Batch { requests: vec![request(1, put("first", 1))] }.encode().unwrap());
    service.fill_disk();
    let delete = Command::Delete { key: "old".into(), expect: Expect::Any };
    let (principal, mut requests) = (anonymous(), Vec::new());
    for (number, command) in [(1, put("first", 1)), (2, put("second", 1)), (3, delete)] {
        requests.push(service.write().check(&principal, request(number, command)).await.unwrap());
    }
    let expected: Vec<Result<Reply, Error>> = vec![
        Ok(Reply::Written { version: 1, revision: 2 }),
        Err(NoSpace::Disk { mb: 0 }.into()),
        Ok(Reply::Deleted { deleted: true, revision: 3 }),
    ];
    assert_eq!(service.write().execute_all(&principal, requests, TIMEOUT).await, expected);
}

/// Executes the commands as the requests of one client, and returns the number of requests in each entry.
async fn batches(commands: impl IntoIterator<Item = Command>) -> Vec<usize> {
    let (log, mut requests) = (FakeLog::alone(), Vec::new());
    let service = log.service();
    for command in commands {
        requests.push(service.write().check(&anonymous(), command.into()).await.unwrap());
    }
    assert!(service.write().execute_all(&anonymous(), requests, 60 * TIMEOUT).await.iter().all(Result::is_ok));
    log.batches.lock().clone()
}

async fn batch_sizes(command: Command, count: usize) -> Vec<usize> {
    batches(vec![command; count]).await
}

#[tokio::test]
async fn a_batch_has_limits_but_takes_any_single_request() {
    let sizes = batch_sizes(put("k", 400 << 10), 30).await;
    assert_eq!(sizes.iter().max(), Some(&2), "{sizes:?}");
    assert_eq!(batch_sizes(put("k", 1 << 20), 2).await, [1, 1]);
    assert_eq!(batch_sizes(put("k", 1), 1500).await, [1024, 476]);
}

#[tokio::test]
async fn a_batch_has_no_more_reads_than_its_replies_may_return() {
    let fit = BATCH_RESULT_BYTES_MAX / TXN_RESULT_BYTES_MAX;
    let scan = Operation::Scan { start: "".into(), end: None, limit: 1 };
    let scan = Command::Txn(Txn::new().then(scan).then(Operation::put("k", "v")));
    let commands = vec![scan; fit + 1].into_iter().chain([put("k", 1)]);
    assert_eq!(batches(commands).await, [fit, 2]);
}

#[tokio::test]
async fn a_batch_has_no_more_appends_than_one_entry_may_write() {
    let fit = BATCH_WRITTEN_BYTES_MAX / (kv_api::KvLimits::APPLIED.value_bytes_max + 1);
    assert_eq!(batch_sizes(append("k", "x"), fit + 1).await, [fit, 1]);
}

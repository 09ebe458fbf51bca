//! The reference model of the store, and the fast path.

use kv_machine::mvcc::{LeaseCommand, LeaseId, Op, Outcome, Put, Range, Rejection};
use kv_machine::{AUTH_CHANGED_REPLY, AuthChange, AuthState, Batch, Command, Replies, Reply, ScanItem};

use super::*;

const LEASE: LeaseId = LeaseId(1);

/// The checks of a log that node 1 applies.
struct Log {
    checks: Checks,
    last: LogIndex,
    now_ms: u64,
}

impl Log {
    fn new() -> Log {
        let mut checks = checks(PAXOS);
        checks.enable_store_model();
        Log { checks, last: LogIndex::ZERO, now_ms: 0 }
    }

    /// Grants a lease for 2 s, and attaches the key `k` to it at revision 2.
    fn with_leased_key() -> Log {
        let mut log = Log::new();
        log.lease(LeaseCommand::Grant { lease: LEASE, ttl_s: 2 }, 1, Outcome::Lease { ttl_s: 2 }).unwrap();
        log.execute(put(Some(LEASE)), 2, Outcome::Put { previous: None }).unwrap();
        log
    }

    /// Enables authentication, which gives the users version 1.
    fn with_authentication() -> Log {
        let mut log = Log::new();
        log.apply(AuthState::default().encode_change(&AuthChange::SetEnabled(true)).unwrap(), Bytes::new()).unwrap();
        log
    }

    fn apply(&mut self, data: Bytes, reply: Bytes) -> Result<Vec<StoreNews>, Violation> {
        self.last = self.last.next();
        let payload = Payload::Command { id: id(self.last.0), data: Data(data) };
        let log_time = LogTime { millis: self.now_ms };
        let entry = Arc::new(Entry { index: self.last, ballot: Ballot::new(1, ONE), log_time, payload });
        self.checks.executed(ONE, &[entry], &[reply])
    }

    fn execute(
        &mut self,
        command: mvcc::Command,
        revision: u64,
        outcome: Outcome,
    ) -> Result<Vec<StoreNews>, Violation> {
        self.apply(Command::from(command).encode().unwrap(), reply(revision, outcome))
    }

    fn lease(&mut self, command: LeaseCommand, revision: u64, outcome: Outcome) -> Result<Vec<StoreNews>, Violation> {
        self.execute(mvcc::Command::Lease(command), revision, outcome)
    }

    fn expire(&mut self, now_ms: u64, renewed_before_ms: u64) -> Result<Vec<StoreNews>, Violation> {
        self.now_ms = now_ms;
        self.apply(expiry_of(LEASE.as_owner(), renewed_before_ms), Bytes::new())
    }

    fn read(&self, revision: i64, found: Result<Vec<ScanItem>, Rejection>) -> Result<(), Violation> {
        let outcome = |items: Vec<ScanItem>| Outcome::Range { count: items.len() as u64, items, more: false };
        let found = found.map(|items| mvcc::Reply { revision: 3, outcome: outcome(items) });
        self.checks.read_history((ONE, self.last), &Range { revision, ..Range::new(KeyRange::key("k")) }, &found)
    }
}

fn put(lease: Option<LeaseId>) -> mvcc::Command {
    mvcc::Command::Op(Op::Put(Put { key: "k".into(), value: Some("v".into()), lease, ..Put::default() }))
}

fn reply(revision: u64, outcome: Outcome) -> Bytes {
    Replies { replies: vec![Reply::Mvcc(Box::new(Ok(mvcc::Reply { revision, outcome })))] }.encode().unwrap()
}

fn leased_items() -> Vec<ScanItem> {
    let session = Some(LEASE.as_owner());
    let item = Item { value: "v".into(), version: 1, create_revision: 2, mod_revision: 2, session };
    vec![ScanItem { key: "k".into(), item }]
}

#[test]
fn a_reply_that_differs_from_the_model_is_detected() {
    let written = || Outcome::Put { previous: None };
    assert_eq!(Log::new().execute(put(None), 2, written()), Ok(vec![StoreNews::MvccOperation]));
    assert!(breaks(&Log::new().execute(put(None), 1, written()), "store"), "the revision is wrong");
    assert!(breaks(&Log::new().execute(put(Some(LEASE)), 2, written()), "store"), "the lease does not exist");
}

#[test]
fn a_key_that_outlives_its_revoked_lease_is_detected() {
    let mut log = Log::with_leased_key();
    let news = log.lease(LeaseCommand::Revoke { lease: LEASE }, 3, Outcome::Done);
    assert_eq!(news, Ok(vec![StoreNews::LeaseRevoked(LEASE, 1)]));
    let empty = StoreState { revision: 3, ..StoreState::default() };
    assert_eq!(log.checks.compare_store(TWO, log.last, &empty), Ok(()));
    let with_key = StoreState { items: leased_items().into(), ..empty };
    assert!(breaks(&log.checks.compare_store(TWO, log.last, &with_key), "store"));
}

#[test]
fn an_expiry_ends_a_lease_that_is_overdue_and_was_not_renewed_meanwhile() {
    assert_eq!(Log::with_leased_key().expire(2_000, 1), Ok(Vec::new()));
    assert_eq!(Log::with_leased_key().expire(2_001, 0), Ok(Vec::new()));
    let mut log = Log::with_leased_key();
    assert_eq!(log.expire(2_001, 1), Ok(vec![StoreNews::LeaseExpired(LEASE, 1)]));
    let with_lease = StoreState { revision: 3, leases: vec![LEASE], ..StoreState::default() };
    assert!(breaks(&log.checks.compare_store(TWO, log.last, &with_lease), "store"), "the lease does not expire");
}

#[test]
fn a_historical_read_must_return_the_items_of_its_revision() {
    let mut log = Log::with_leased_key();
    log.lease(LeaseCommand::Revoke { lease: LEASE }, 3, Outcome::Done).unwrap();
    assert_eq!(log.read(2, Ok(leased_items())), Ok(()));
    assert_eq!(log.read(2, Err(Rejection::Compacted { first_revision: 3 })), Ok(()));
    assert!(breaks(&log.read(2, Ok(Vec::new())), "store"));
    assert!(breaks(&log.read(2, Err(Rejection::Compacted { first_revision: 2 })), "store"));
    assert!(breaks(&log.read(2, Err(Rejection::FutureRevision)), "store"));
    log.execute(mvcc::Command::Compact { revision: 3 }, 3, Outcome::Done).unwrap();
    assert!(breaks(&log.read(2, Ok(leased_items())), "store"), "the revision is compacted");
}

#[test]
fn exactly_the_entries_of_outdated_users_are_void() {
    let apply = |version, is_enabled, reply: &Bytes| {
        let users = AuthState { version, is_enabled, ..AuthState::default() };
        let batch = Batch { requests: vec![Command::from(put(None)).into()] };
        Log::with_authentication().apply(users.encode_batch(&batch).unwrap(), reply.clone())
    };
    let (void, written) = (Bytes::from_static(AUTH_CHANGED_REPLY), reply(2, Outcome::Put { previous: None }));
    assert_eq!(apply(1, true, &written), Ok(vec![StoreNews::MvccOperation]));
    assert_eq!(apply(0, true, &void), Ok(vec![StoreNews::Outdated(0)]));
    assert!(breaks(&apply(1, true, &void), "store"));
    assert!(breaks(&apply(0, true, &written), "store"));
    assert!(breaks(&apply(0, false, &written), "store"), "the batch has no version");
}

#[test]
fn a_return_to_older_users_is_detected_unless_the_disk_was_wiped() {
    let mut log = Log::with_authentication();
    let users = Arc::new(AuthState { version: 1, is_enabled: true, ..AuthState::default() });
    assert_eq!(log.checks.compare_store(ONE, log.last, &StoreState { users, ..StoreState::default() }), Ok(()));
    assert!(breaks(&log.checks.compare_store(ONE, LogIndex::ZERO, &StoreState::default()), "store"));
    log.checks.wiped(ONE);
    assert_eq!(log.checks.compare_store(ONE, LogIndex::ZERO, &StoreState::default()), Ok(()));
}

#[test]
fn a_table_access_on_the_fast_path_is_detected() {
    assert_eq!(checks(RAFT).applied_on_fast_path(ONE, LogIndex(1), 0), Ok(()));
    assert!(breaks(&checks(RAFT).applied_on_fast_path(ONE, LogIndex(1), 1), "fast path"));
}

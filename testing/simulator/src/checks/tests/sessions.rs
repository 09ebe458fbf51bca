//! Sessions.

use kv_machine::{Batch, Command, Expect, Quantity, Replies, Reply, Request, SessionId, SessionLimit, SessionTag};

use super::*;

const SESSION: SessionId = SessionId(7);

fn opening() -> Request {
    Command::open_session(1_000).into()
}

fn opened() -> Reply {
    Reply::SessionOpened { session: SESSION, ttl_ms: 1_000 }
}

fn keep_alive(acked_below: u64) -> Request {
    Command::KeepAlive { session: SESSION, ttl_ms: None, acked_below }.into()
}

fn kept_alive() -> Reply {
    Reply::KeptAlive { ttl_ms: 1_000, next_number: 1 }
}

fn append(number: u64, acked_below: u64) -> Request {
    let command = Command::Append { key: "k".into(), suffix: "x".into(), expect: Expect::Any };
    Request { session: Some(SessionTag { session: SESSION, number, acked_below }), command }
}

fn written(version: u64) -> Reply {
    Reply::Written { version, revision: version }
}

struct Applied {
    checks: Checks,
    last: u64,
}

impl Applied {
    /// Opens the session at 10 s.
    fn new() -> Applied {
        let mut applied = Applied { checks: checks(PAXOS), last: 0 };
        let news = applied.applies(10_000, opening(), opened());
        assert_eq!(news.unwrap(), [SessionNews::Opened(SESSION)]);
        applied
    }

    fn replies(
        &mut self,
        (node, index): (NodeId, u64),
        millis: u64,
        request: Request,
        reply: Reply,
    ) -> Result<Vec<SessionNews>, Violation> {
        let data = Batch { requests: vec![request] }.encode().unwrap();
        self.replies_to((node, index), millis, data, Replies { replies: vec![reply] }.encode().unwrap())
    }

    fn replies_to(
        &mut self,
        (node, index): (NodeId, u64),
        millis: u64,
        data: Bytes,
        reply: Bytes,
    ) -> Result<Vec<SessionNews>, Violation> {
        let payload = Payload::Command { id: id(index), data: Data(data) };
        let (index, ballot, log_time) = (LogIndex(index), Ballot::new(1, ONE), LogTime { millis });
        let entry = Arc::new(Entry { index, ballot, log_time, payload });
        self.checks.replied(node, &[entry], &[reply])
    }

    fn applies(&mut self, millis: u64, request: Request, reply: Reply) -> Result<Vec<SessionNews>, Violation> {
        self.last += 1;
        self.replies((ONE, self.last), millis, request, reply)
    }

    #[track_caller]
    fn finds(&mut self, millis: u64, request: Request, reply: Reply, what: &str) {
        let found = self.applies(millis, request, reply).expect_err("a violation").to_string();
        assert!(found.starts_with("sessions: ") && found.contains(what), "{found}");
    }
}

#[test]
fn a_duplicate_must_get_the_first_reply() {
    let mut applied = Applied::new();
    assert_eq!(applied.applies(10_000, append(1, 1), written(1)), Ok(vec![]));
    let again = SessionNews::Responded { session: SESSION, number: 1 };
    assert_eq!(applied.applies(10_000, append(1, 1), written(1)), Ok(vec![again]));
    applied.finds(10_000, append(1, 1), written(2), "but its first reply was");
}

#[test]
fn different_replies_of_two_nodes_are_detected() {
    let mut applied = Applied::new();
    applied.applies(10_000, append(1, 1), written(1)).unwrap();
    assert_eq!(applied.replies((TWO, 2), 10_000, append(1, 1), written(1)), Ok(vec![]));
    finds(applied.replies((THREE, 2), 10_000, append(1, 1), Reply::SessionExpired), "sessions");
}

#[test]
fn only_acknowledged_requests_are_forgotten() {
    let mut applied = Applied::new();
    applied.applies(10_000, append(1, 1), written(1)).unwrap();
    applied.applies(10_000, append(3, 2), written(2)).unwrap();
    let forgotten = SessionNews::Forgotten { session: SESSION, number: 1 };
    assert_eq!(applied.applies(10_000, append(1, 1), Reply::Forgotten), Ok(vec![forgotten]));
    applied.finds(10_000, append(1, 1), written(3), "which was acknowledged");
    applied.finds(10_000, append(2, 1), Reply::Forgotten, "has forgotten request 2");
}

#[test]
fn a_session_ends_exactly_at_its_expiry() {
    let mut applied = Applied::new();
    assert_eq!(applied.applies(11_000, append(1, 1), written(1)), Ok(vec![]));
    applied.finds(13_001, append(2, 1), Reply::SessionExpired, "too early");
    applied.last += 1;
    applied.replies_to((ONE, applied.last), 13_001, expiry_of(SESSION, 12_000), Bytes::new()).unwrap();
    let expired = SessionNews::Expired(SESSION);
    assert_eq!(applied.applies(13_001, append(1, 1), Reply::SessionExpired), Ok(vec![expired]));
    assert_eq!(applied.applies(13_001, keep_alive(1), Reply::SessionExpired), Ok(vec![]));
    applied.finds(13_001, append(1, 1), written(1), "which has expired or was closed");
    applied.finds(13_001, keep_alive(1), kept_alive(), "which is not open");
    applied.finds(13_001, opening(), opened(), "a second time");
}

#[test]
fn executing_a_request_without_an_open_session_is_detected() {
    let mut applied = Applied { checks: checks(PAXOS), last: 0 };
    applied.finds(10_000, append(1, 1), written(1), "which is not open");
}

#[test]
fn a_keep_alive_acknowledges_requests_too() {
    let mut applied = Applied::new();
    applied.applies(10_000, append(1, 1), written(1)).unwrap();
    applied.applies(10_000, keep_alive(2), kept_alive()).unwrap();
    let forgotten = SessionNews::Forgotten { session: SESSION, number: 1 };
    assert_eq!(applied.applies(10_000, append(1, 1), Reply::Forgotten), Ok(vec![forgotten]));
    applied.finds(10_000, append(1, 1), written(1), "which was acknowledged");
}

#[test]
fn a_rejected_close_keeps_the_session_open() {
    let mut applied = Applied::new();
    let close = || Request::from(Command::CloseSession { session: SESSION });
    applied.applies(10_000, close(), Reply::SessionFull { limit: SessionLimit::Entry }).unwrap();
    assert_eq!(applied.applies(10_000, append(1, 1), written(1)), Ok(vec![]));
    applied.applies(10_000, close(), Reply::SessionClosed { existed: true, revision: 1 }).unwrap();
    applied.finds(10_000, append(2, 1), written(2), "which has expired or was closed");
}

#[test]
fn a_request_rejected_for_the_batch_size_has_no_reply_yet() {
    let mut applied = Applied::new();
    let snapshot_space_full = |what| Reply::TooLarge { what, found: 2, limit: 1 };
    applied.applies(10_000, append(1, 1), snapshot_space_full(Quantity::BatchBytes)).unwrap();
    assert_eq!(applied.applies(10_000, append(1, 1), snapshot_space_full(Quantity::ValueBytes)), Ok(vec![]));
    applied.finds(10_000, append(1, 1), written(1), "but its first reply was");
}

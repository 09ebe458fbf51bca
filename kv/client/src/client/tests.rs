//! Tests of the request tracker: what is sent, with which number, and which outcome is reported.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use consensus_api::Data;
use kv_api::{Command, Expect, Reply, SessionId, SessionLimit, SessionTag};
use runtime::time::Instant;

use super::error::ClientError;
use super::request_tracker::{Outcome, RequestKind, RequestTracker, Waiter};
use super::session::ACK_DELAY;
use crate::protocol::ErrorCode;
use crate::wire::{FRAME_BYTES_MAX, Failure, Request, Response, SESSION_NUMBERS_MAX, append_frame};

const TIMEOUT: Duration = Duration::from_secs(10);
const TTL: Duration = Duration::from_secs(60);
const WINDOW: usize = 100;

/// A caller that may cancel its request.
#[derive(Clone, Debug)]
struct Caller {
    name: u32,
    cancelled: Arc<Mutex<BTreeSet<u32>>>,
}

impl Waiter for Caller {
    fn is_cancelled(&self) -> bool {
        self.cancelled.lock().unwrap().contains(&self.name)
    }
}

/// A tracker with a clock and callers.
struct Harness {
    tracker: RequestTracker<Caller>,
    now: Instant,
    cancelled: Arc<Mutex<BTreeSet<u32>>>,
    /// The number of sessions that the cluster has opened.
    sessions: u128,
}

impl Harness {
    fn new() -> Harness {
        Harness { tracker: RequestTracker::new(TTL, 7), now: Instant::now(), cancelled: Arc::default(), sessions: 0 }
    }

    /// Creates a harness with an open session.
    fn open() -> Harness {
        let mut harness = Harness::new();
        harness.write(0);
        harness.open_on(1);
        let (id, _) = harness.frame(1).remove(0);
        harness.respond(1, id, written());
        assert_eq!(harness.outcomes().len(), 1);
        harness
    }

    /// Creates a harness with an open session that owns an ephemeral key.
    fn with_ephemeral_key() -> Harness {
        let mut harness = Harness::open();
        harness.submit(0, Command::PutEphemeral { key: "lock".into(), value: "mine".into(), expect: Expect::Any });
        let (id, _) = harness.frame(1).remove(0);
        harness.respond(1, id, written());
        assert_eq!(harness.outcome(), Ok(written()));
        harness
    }

    fn write(&mut self, name: u32) {
        self.submit(name, Command::Append { key: "k".into(), suffix: "s".into(), expect: Expect::Any });
    }

    fn submit(&mut self, name: u32, command: Command) {
        let caller = Caller { name, cancelled: self.cancelled.clone() };
        self.tracker.submit(RequestKind::Write(command), Some(caller), Some(self.now + TIMEOUT));
    }

    /// Answers the next request on this link, which opens or renews the session.
    fn open_on(&mut self, link: u64) {
        let (id, request) = self.frame(link).remove(0);
        self.grant(link, id, &request);
    }

    fn grant(&mut self, link: u64, id: u64, request: &Request) {
        let ttl_ms = TTL.as_millis() as u64;
        let reply = match command_of(request) {
            Command::OpenSession { ttl_ms, .. } => {
                self.sessions += 1;
                Reply::SessionOpened { session: SessionId(self.sessions), ttl_ms: *ttl_ms }
            }
            Command::KeepAlive { .. } => Reply::KeptAlive { ttl_ms, next_number: 1 },
            other => panic!("no opening: {other:?}"),
        };
        self.respond(link, id, Response::Reply(reply));
    }

    fn frame(&mut self, link: u64) -> Vec<(u64, Request)> {
        let requests = self.tracker.next_frame(link, WINDOW, self.now).requests;
        requests.into_iter().map(|numbered| (numbered.id, numbered.request)).collect()
    }

    fn respond(&mut self, link: u64, id: u64, response: Response) {
        self.tracker.on_response(link, id, response, self.now);
    }

    fn advance(&mut self, time: Duration) {
        self.now += time;
        self.tracker.tick(self.now);
    }

    fn outcomes(&mut self) -> Vec<(u32, Outcome)> {
        self.tracker.take_outcomes().into_iter().map(|(caller, outcome)| (caller.name, outcome)).collect()
    }

    /// Returns the outcome of the only request.
    fn outcome(&mut self) -> Outcome {
        let mut outcomes = self.outcomes();
        assert_eq!(outcomes.len(), 1, "{outcomes:?}");
        outcomes.remove(0).1
    }
}

fn written() -> Response {
    Response::Reply(Reply::Written { version: 1, revision: 1 })
}

fn expired() -> Response {
    Response::Reply(Reply::SessionExpired)
}

fn rejected(code: ErrorCode) -> Response {
    Response::Failed(Failure { code, message: format!("{code:?}") })
}

fn command_of(request: &Request) -> &Command {
    match request {
        Request::Write(request) => &request.command,
        other => panic!("no write: {other:?}"),
    }
}

fn tag_of(request: &Request) -> SessionTag {
    match request {
        Request::Write(kv_api::Request { session: Some(tag), .. }) => *tag,
        other => panic!("no write in a session: {other:?}"),
    }
}

#[test]
fn a_session_is_opened_before_the_first_write_and_only_once() {
    let mut harness = Harness::new();
    harness.write(1);
    harness.write(2);
    let opening = harness.frame(1);
    assert_eq!(opening.len(), 1);
    assert!(harness.frame(1).is_empty(), "no write is sent before the session is open");
    harness.grant(1, opening[0].0, &opening[0].1);
    let numbers: Vec<u64> = harness.frame(1).iter().map(|(_, request)| tag_of(request).number).collect();
    assert_eq!(numbers, [1, 2]);
}

#[test]
fn a_retry_after_a_lost_link_keeps_its_number() {
    let mut harness = Harness::open();
    harness.write(1);
    let first = tag_of(&harness.frame(1)[0].1);
    harness.tracker.on_link_lost(1, "gone");
    let (id, again) = harness.frame(2).remove(0);
    assert_eq!(tag_of(&again), first);
    harness.respond(2, id, written());
    assert_eq!(harness.outcome(), Ok(written()));
}

#[test]
fn completed_and_abandoned_numbers_are_acknowledged() {
    let mut harness = Harness::open();
    for name in 1..=3 {
        harness.write(name);
    }
    let sent = harness.frame(1);
    assert!(sent.iter().all(|(_, request)| tag_of(request).acked_below == 2), "number 1 opened the session");
    harness.respond(1, sent[1].0, written());
    harness.advance(TIMEOUT);
    assert_eq!(harness.outcomes().len(), 3);
    harness.write(4);
    let tag = tag_of(&harness.frame(1)[0].1);
    assert_eq!((tag.number, tag.acked_below), (5, 5));
}

#[test]
fn a_response_is_ignored_if_its_request_is_not_in_flight_on_that_link() {
    let mut harness = Harness::open();
    harness.write(1);
    let id = harness.frame(1)[0].0;
    harness.tracker.on_link_lost(1, "gone");
    harness.frame(2);
    harness.respond(1, id, rejected(ErrorCode::BadInput));
    harness.respond(2, 999, written());
    assert!(harness.outcomes().is_empty());
    harness.respond(2, id, written());
    assert_eq!(harness.outcome(), Ok(written()));
}

/// Checks which outcome is reported for each sequence of events that a write can see before its deadline.
#[test]
fn a_timed_out_write_is_not_applied_only_if_no_copy_can_have_been_applied() {
    type Scenario = fn(&mut Harness);
    let not_applied: [(&str, Scenario); 3] = [
        ("never sent", |_| ()),
        ("rejected", |harness| {
            let id = harness.frame(1)[0].0;
            harness.respond(1, id, rejected(ErrorCode::NoLeader));
        }),
        ("rejected twice", |harness| {
            for _ in 0..2 {
                let id = harness.frame(1)[0].0;
                harness.respond(1, id, rejected(ErrorCode::TooBusy));
                harness.advance(Duration::from_secs(1));
            }
        }),
    ];
    let unknown_reason: [(&str, Scenario); 5] = [
        ("in flight", |harness| drop(harness.frame(1))),
        ("link lost", |harness| {
            harness.frame(1);
            harness.tracker.on_link_lost(1, "gone");
        }),
        ("unknown", |harness| {
            let id = harness.frame(1)[0].0;
            harness.respond(1, id, rejected(ErrorCode::UnknownOutcome));
        }),
        ("unknown, then rejected", |harness| {
            let id = harness.frame(1)[0].0;
            harness.respond(1, id, rejected(ErrorCode::UnknownOutcome));
            harness.advance(Duration::from_secs(1));
            harness.frame(1);
            harness.respond(1, id, rejected(ErrorCode::NoLeader));
        }),
        ("rejected, then in flight", |harness| {
            let id = harness.frame(1)[0].0;
            harness.respond(1, id, rejected(ErrorCode::NoLeader));
            harness.advance(Duration::from_secs(1));
            harness.frame(1);
        }),
    ];
    for (name, scenario) in not_applied {
        let mut harness = Harness::open();
        harness.write(1);
        scenario(&mut harness);
        harness.advance(TIMEOUT);
        assert!(matches!(harness.outcome(), Err(ClientError::NotApplied { .. })), "{name}");
    }
    for (name, scenario) in unknown_reason {
        let mut harness = Harness::open();
        harness.write(1);
        scenario(&mut harness);
        harness.advance(TIMEOUT);
        assert!(matches!(harness.outcome(), Err(ClientError::Unknown { .. })), "{name}");
    }
}

#[test]
fn a_permanent_rejection_is_final_unless_an_earlier_copy_may_have_been_applied() {
    let mut harness = Harness::open();
    harness.write(1);
    let id = harness.frame(1)[0].0;
    harness.respond(1, id, rejected(ErrorCode::TooLarge));
    assert!(matches!(harness.outcome(), Err(ClientError::TooLarge { .. })));
    harness.write(2);
    harness.frame(1);
    harness.tracker.on_link_lost(1, "gone");
    let id = harness.frame(2)[0].0;
    harness.respond(2, id, rejected(ErrorCode::TooLarge));
    assert!(matches!(harness.outcome(), Err(ClientError::Unknown { .. })));
}

#[test]
fn a_write_that_never_reached_its_session_goes_on_in_a_new_one_if_no_key_was_lost() {
    let mut harness = Harness::open();
    harness.write(1);
    harness.write(2);
    let sent = harness.frame(1);
    for (id, _) in &sent {
        harness.respond(1, *id, expired());
    }
    assert!(harness.outcomes().is_empty());
    harness.open_on(1);
    for ((id, request), (_, before)) in harness.frame(1).into_iter().zip(sent) {
        assert!(tag_of(&request).session > tag_of(&before).session);
        harness.respond(1, id, written());
    }
    assert_eq!(harness.outcomes(), [(1, Ok(written())), (2, Ok(written()))]);
}

#[test]
fn a_write_without_a_response_is_never_repeated_in_another_session() {
    let mut harness = Harness::open();
    harness.write(1);
    let first = tag_of(&harness.frame(1)[0].1);
    harness.tracker.on_link_lost(1, "gone");
    harness.tracker.on_suspend(2 * TTL);
    harness.advance(Duration::ZERO);
    assert_eq!(harness.tracker.open_session(), None);
    let (id, again) = harness.frame(2).remove(0);
    assert_eq!((tag_of(&again).session, tag_of(&again).number), (first.session, first.number));
    harness.respond(2, id, expired());
    assert!(matches!(harness.outcome(), Err(ClientError::Unknown { .. })));
    assert!(harness.frame(2).is_empty());
}

#[test]
fn the_first_write_after_a_freeze_reports_lost_ephemeral_keys_once() {
    let mut harness = Harness::with_ephemeral_key();
    harness.tracker.on_suspend(2 * TTL);
    harness.advance(Duration::ZERO);
    // The cluster may not have ended it yet.
    let (_, request) = harness.frame(1).remove(0);
    assert_eq!(command_of(&request), &Command::CloseSession { session: SessionId(1) });
    harness.write(1);
    assert_eq!(harness.outcome(), Err(ClientError::SessionExpired));
    harness.write(2);
    harness.open_on(1);
    let (id, _) = harness.frame(1).remove(0);
    harness.respond(1, id, written());
    assert_eq!(harness.outcome(), Ok(written()));
}

#[test]
fn all_writes_that_counted_on_a_lost_ephemeral_key_fail() {
    let mut harness = Harness::with_ephemeral_key();
    harness.write(1);
    harness.write(2);
    let sent = harness.frame(1);
    harness.write(3);
    harness.respond(1, sent[0].0, expired());
    harness.respond(1, sent[1].0, expired());
    let mut outcomes = harness.outcomes();
    outcomes.sort_by_key(|(name, _)| *name);
    assert_eq!(outcomes, [1, 2, 3].map(|name| (name, Err(ClientError::SessionExpired))));
    harness.write(4);
    harness.open_on(1);
    assert_eq!(harness.frame(1).len(), 1, "the client goes on");
}

#[test]
fn an_ephemeral_write_in_a_session_that_was_given_up_is_no_success() {
    let mut harness = Harness::open();
    harness.submit(1, Command::PutEphemeral { key: "lock".into(), value: "mine".into(), expect: Expect::Any });
    harness.frame(1);
    harness.tracker.on_link_lost(1, "gone");
    harness.tracker.on_suspend(2 * TTL);
    harness.advance(Duration::ZERO);
    // The cluster applies the write, and then closes the session.
    let sent = harness.frame(2);
    assert!(matches!(command_of(&sent[0].1), Command::PutEphemeral { .. }));
    assert!(matches!(command_of(&sent[1].1), Command::CloseSession { .. }));
    harness.respond(2, sent[0].0, written());
    assert!(matches!(harness.outcome(), Err(ClientError::Unknown { .. })));
}

#[test]
fn the_session_is_refreshed_long_before_it_ends() {
    let mut harness = Harness::open();
    harness.advance(ACK_DELAY);
    harness.open_on(1);
    for _ in 0..2 {
        harness.advance(TTL / 3 - Duration::from_millis(1));
        assert!(harness.frame(1).is_empty());
        harness.advance(Duration::from_millis(1));
        harness.open_on(1);
    }
}

#[test]
fn an_idle_session_acknowledges_its_last_reply_once() {
    let mut harness = Harness::open();
    harness.write(1);
    let id = harness.frame(1)[0].0;
    harness.advance(ACK_DELAY);
    assert!(harness.frame(1).is_empty(), "the session is not idle");
    harness.respond(1, id, written());
    harness.advance(ACK_DELAY - Duration::from_millis(1));
    assert!(harness.frame(1).is_empty());
    harness.advance(Duration::from_millis(1));
    let (id, request) = harness.frame(1).remove(0);
    assert!(matches!(command_of(&request), Command::KeepAlive { acked_below: 3, .. }), "{request:?}");
    harness.grant(1, id, &request);
    harness.advance(TTL / 3 - Duration::from_millis(1));
    assert!(harness.frame(1).is_empty(), "already acknowledged");
}

#[test]
fn an_acknowledgement_can_be_postponed_but_not_beyond_the_renewal() {
    for (postponed_by, sent_after) in [(ACK_DELAY / 2, ACK_DELAY), (2 * ACK_DELAY, 2 * ACK_DELAY), (TTL, TTL / 3)] {
        let mut harness = Harness::open();
        harness.write(1);
        let id = harness.frame(1)[0].0;
        harness.respond(1, id, written());
        harness.tracker.postpone_ack(harness.now + postponed_by);
        harness.advance(sent_after - Duration::from_millis(1));
        assert!(harness.tracker.is_empty(), "{postponed_by:?}");
        harness.advance(Duration::from_millis(1));
        assert!(matches!(command_of(&harness.frame(1)[0].1), Command::KeepAlive { .. }), "{postponed_by:?}");
    }
}

#[test]
fn a_session_that_may_have_expired_is_replaced() {
    let mut harness = Harness::open();
    let old = harness.tracker.open_session();
    harness.tracker.on_suspend(TTL / 2);
    // A node's clock may run 1 % faster.
    harness.advance(TTL * 100 / 101 - TTL / 2 - Duration::from_millis(1));
    assert_eq!(harness.tracker.open_session(), old, "it may still be open");
    harness.write(2);
    harness.advance(Duration::from_millis(1));
    assert_eq!(harness.tracker.open_session(), None, "suspended time counts");
    let (_, request) = harness.frame(2).remove(0);
    assert!(matches!(command_of(&request), Command::OpenSession { .. }), "{request:?}");
}

#[test]
fn numbers_stay_within_the_replies_that_the_cluster_keeps() {
    let mut harness = Harness::open();
    let count = SESSION_NUMBERS_MAX as u32 + 1000;
    for name in 1..=count {
        harness.write(name);
    }
    let now = harness.now;
    let mut sent = Vec::new();
    while let requests = harness.tracker.next_frame(1, 100_000, now).requests
        && !requests.is_empty()
    {
        sent.extend(requests.into_iter().map(|numbered| (numbered.id, numbered.request)));
    }
    assert_eq!(sent.len() as u64, SESSION_NUMBERS_MAX);
    let lowest = tag_of(&sent[0].1).number;
    for (id, _) in &sent[1..] {
        harness.respond(1, *id, written());
    }
    assert!(harness.frame(1).is_empty() && !harness.tracker.is_ready(), "the lowest number is unanswered");
    // Its retry may be sent; further writes follow once it is answered.
    harness.respond(1, sent[0].0, rejected(ErrorCode::UnknownOutcome));
    harness.advance(Duration::from_millis(100));
    let (id, request) = harness.frame(1).remove(0);
    assert_eq!(tag_of(&request).number, lowest);
    harness.respond(1, id, written());
    assert!(harness.tracker.is_ready());
    let next = tag_of(&harness.frame(1)[0].1);
    assert_eq!((next.number, next.acked_below), (lowest + SESSION_NUMBERS_MAX, lowest + SESSION_NUMBERS_MAX));
}

#[test]
fn timed_out_requests_leave_nothing_in_the_queues() {
    let mut harness = Harness::open();
    for round in 0..50 {
        for name in 0..100 {
            harness.write(round * 100 + name);
        }
        harness.advance(TIMEOUT);
        assert_eq!(harness.outcomes().len(), 100);
    }
    assert!(harness.tracker.queued() < 300, "{}", harness.tracker.queued());
}

#[test]
fn a_request_cancelled_before_it_is_sent_uses_no_number() {
    let mut harness = Harness::open();
    harness.write(1);
    harness.cancelled.lock().unwrap().insert(1);
    harness.write(2);
    let sent = harness.frame(1);
    assert_eq!(sent.len(), 1);
    assert_eq!(tag_of(&sent[0].1).number, 2);
}

#[test]
fn a_request_cancelled_after_it_was_sent_is_acknowledged_and_not_retried() {
    let mut harness = Harness::open();
    harness.write(1);
    let cancelled_id = harness.frame(1)[0].0;
    harness.cancelled.lock().unwrap().insert(1);
    harness.respond(1, cancelled_id, rejected(ErrorCode::TooBusy));
    harness.advance(ACK_DELAY / 2);
    assert!(harness.frame(1).is_empty(), "a cancelled request is not sent again");
    harness.write(2);
    let tag = tag_of(&harness.frame(1)[0].1);
    assert_eq!((tag.number, tag.acked_below), (3, 3));
}

#[test]
fn a_link_carries_no_more_requests_than_the_nodes_window() {
    let mut harness = Harness::open();
    for name in 0..5 {
        harness.write(name);
    }
    let now = harness.now;
    let sent = harness.tracker.next_frame(1, 2, now).requests;
    assert_eq!(sent.len(), 2);
    assert!(harness.tracker.next_frame(1, 2, now).requests.is_empty());
    harness.respond(1, sent[0].id, written());
    assert_eq!(harness.tracker.next_frame(1, 2, now).requests.len(), 1);
    assert_eq!(harness.tracker.in_flight(1), 2);
}

#[test]
fn large_requests_are_split_over_frames() {
    let mut harness = Harness::open();
    let large = Data::from(vec![0; FRAME_BYTES_MAX / 2]);
    for name in 0..3 {
        let command = Command::Put { key: Data::from("k"), value: large.clone(), expect: Expect::Any };
        let caller = Caller { name, cancelled: harness.cancelled.clone() };
        harness.tracker.submit(RequestKind::Write(command), Some(caller), Some(harness.now + TIMEOUT));
    }
    for _ in 0..3 {
        let requests = harness.tracker.next_frame(1, WINDOW, harness.now);
        assert_eq!(requests.requests.len(), 1);
        append_frame(&requests, &mut Vec::new()).unwrap();
    }
}

#[test]
fn if_no_session_can_be_opened_the_waiting_writes_fail() {
    let mut harness = Harness::new();
    harness.write(1);
    let id = harness.frame(1)[0].0;
    harness.respond(1, id, rejected(ErrorCode::Unsupported));
    assert!(matches!(harness.outcome(), Err(ClientError::NotApplied { .. })));
    harness.write(2);
    let id = harness.frame(1)[0].0;
    harness.respond(1, id, Response::Reply(Reply::SessionFull { limit: SessionLimit::SessionsOfClient { max: 7 } }));
    let error = harness.outcome().unwrap_err().to_string();
    assert!(error.contains("7 sessions of this client") && error.contains("end unused ones"), "{error}");
}

#[test]
fn closing_reports_an_unknown_outcome_for_writes_in_flight() {
    let mut harness = Harness::open();
    harness.write(1);
    harness.frame(1);
    harness.write(2);
    harness.tracker.fail_all("closed");
    let outcomes = harness.outcomes();
    assert!(matches!(outcomes[0], (1, Err(ClientError::Unknown { .. }))), "{outcomes:?}");
    assert!(matches!(outcomes[1], (2, Err(ClientError::NotApplied { .. }))), "{outcomes:?}");
}

#[test]
fn a_denied_connection_fails_the_requests_that_waited_for_it() {
    let mut harness = Harness::new();
    harness.write(1);
    let id_limit = harness.tracker.next_id();
    harness.write(2);
    harness.tracker.on_denied(id_limit, "no user", harness.now);
    assert_eq!(harness.outcomes(), [(1, Err(ClientError::Denied { message: "no user".to_owned() }))]);
}

#[test]
fn requests_time_out_in_the_order_of_their_deadlines() {
    let mut harness = Harness::open();
    for seconds in [2, 3, 1] {
        let caller = Caller { name: seconds, cancelled: harness.cancelled.clone() };
        let deadline = harness.now + Duration::from_secs(seconds.into());
        harness.tracker.submit(RequestKind::Close(SessionId(9)), Some(caller), Some(deadline));
    }
    for name in 1..=3 {
        harness.advance(Duration::from_secs(1));
        assert_eq!(Vec::from_iter(harness.outcomes().into_iter().map(|(name, _)| name)), [name]);
    }
}

#[test]
fn deadlines_of_completed_requests_do_not_accumulate_behind_a_slow_request() {
    let mut harness = Harness::open();
    harness.write(0);
    assert_eq!(harness.frame(1).len(), 1);
    for name in 1..=200 {
        harness.write(name);
        let (id, _) = harness.frame(1).remove(0);
        harness.respond(1, id, written());
        harness.advance(Duration::ZERO);
    }
    assert!(harness.tracker.stored_deadlines() < 100);
}

#[test]
fn attempts_to_leave_a_node_delay_a_retry_only_once() {
    let mut harness = Harness::open();
    harness.write(1);
    let (id, _) = harness.frame(1).remove(0);
    harness.respond(1, id, rejected(ErrorCode::NoQuorum));
    let attempts = (1..=20).find(|_| {
        harness.tracker.hold_retries(Some(harness.now));
        harness.advance(Duration::from_millis(100));
        !harness.frame(1).is_empty()
    });
    assert_eq!(attempts, Some(3));
}

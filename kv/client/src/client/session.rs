//! The client's session: its state, its numbers, and when to renew it.

use std::time::Duration;

use kv_api::{SessionId, SessionTag};
use runtime::time::Instant;

use crate::session_lifetime::{RENEWALS_PER_TTL, lifetime_min};
use crate::wire::SESSION_NUMBERS_MAX;
use consensus_api::session::SessionNumbers;

/// An idle session acknowledges its last replies after this time, so that the cluster can discard them.
pub(super) const ACK_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// No write has needed a session yet.
    Unopened,
    Opening,
    /// The session is open, as far as the client knows.
    Open(SessionId),
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) phase: Phase,
    /// Whether the session may own ephemeral keys, because an ephemeral write was sent.
    pub(super) has_keys: bool,
    numbers: SessionNumbers,
    /// When to renew the session; `None` during a renewal.
    renewal_due: Option<Instant>,
    /// When to send a renewal that acknowledges replies, if no write acknowledges them first.
    ack_due: Option<Instant>,
    /// The `acked_below` of the last opening or renewal.
    sent_acked_below: u64,
    /// When the last opening or renewal was sent, by a clock that includes suspended time.
    open_sent_at: Option<Instant>,
    /// The earliest time at which the session may expire, by the same clock.
    expires_at: Option<Instant>,
    /// How long the machine was suspended since the session was created. An `Instant` does not include it.
    suspended: Duration,
}

impl Session {
    pub(super) fn new() -> Session {
        Session {
            phase: Phase::Unopened,
            has_keys: false,
            numbers: SessionNumbers::starting_at(1),
            renewal_due: None,
            ack_due: None,
            sent_acked_below: 1,
            open_sent_at: None,
            expires_at: None,
            suspended: Duration::ZERO,
        }
    }

    /// Returns the id of the session if it is open.
    pub(super) fn id(&self) -> Option<SessionId> {
        if let Phase::Open(id) = self.phase { Some(id) } else { None }
    }

    /// Returns whether a new number can be used: the session is open, and the cluster has capacity for the reply in
    /// whatever order the numbers arrive. Otherwise a full session could reject the lowest number.
    pub(super) fn can_allocate(&self) -> bool {
        self.id().is_some() && self.numbers.next_number() < self.numbers.acked_below() + SESSION_NUMBERS_MAX
    }

    pub(super) fn allocate(&mut self) -> u64 {
        self.ack_due = None;
        self.numbers.allocate()
    }

    /// Records that the reply to `number` is no longer needed.
    pub(super) fn responded(&mut self, number: u64) {
        self.numbers.responded(number);
    }

    /// Returns the tag for request `number` of session `of`, which may be an earlier session.
    pub(super) fn tag(&self, of: SessionId, number: u64) -> SessionTag {
        let acked_below = if self.id() == Some(of) { self.numbers.acked_below().min(number) } else { 1 };
        SessionTag { session: of, number, acked_below }
    }

    /// Records that an opening or renewal is being sent. Returns its `acked_below`.
    pub(super) fn on_open_sent(&mut self, now: Instant) -> u64 {
        self.open_sent_at = Some(now + self.suspended);
        self.sent_acked_below = self.numbers.acked_below();
        self.sent_acked_below
    }

    /// Records that the session was opened or renewed. Its lifetime counts from when that request was sent.
    pub(super) fn on_opened(&mut self, id: SessionId, now: Instant, ttl: Duration) {
        let open_sent_at = self.open_sent_at.unwrap_or(now + self.suspended);
        let took = (now + self.suspended).saturating_duration_since(open_sent_at);
        self.phase = Phase::Open(id);
        self.renewal_due = Some(now + (ttl / RENEWALS_PER_TTL).saturating_sub(took));
        self.expires_at = Some(open_sent_at + lifetime_min(ttl));
    }

    /// Schedules an acknowledgement if all requests are answered and the cluster does not know it yet.
    pub(super) fn schedule_ack(&mut self, now: Instant) {
        if self.id().is_some() && self.numbers.is_idle() && self.sent_acked_below < self.numbers.next_number() {
            self.ack_due.get_or_insert(now + ACK_DELAY);
        }
    }

    /// Lets a scheduled acknowledgement wait until this time. A renewal is never postponed.
    pub(super) fn postpone_ack(&mut self, until: Instant) {
        self.ack_due = self.ack_due.map(|due| due.max(until));
    }

    /// Returns the time by which the session must be checked again.
    pub(super) fn next_wakeup(&self) -> Option<Instant> {
        let end = self.expires_at.and_then(|end| end.checked_sub(self.suspended));
        [self.next_renewal(), end].into_iter().flatten().min()
    }

    fn next_renewal(&self) -> Option<Instant> {
        let renewal = self.renewal_due?;
        Some(self.ack_due.map_or(renewal, |idle| idle.min(renewal)))
    }

    /// Returns whether a renewal is due, and if so marks it as started.
    pub(super) fn start_renewal(&mut self, now: Instant) -> bool {
        let is_due = self.next_renewal().is_some_and(|due| due <= now);
        if is_due {
            (self.renewal_due, self.ack_due) = (None, None);
        }
        is_due
    }

    /// Returns whether the session may have expired. If so, the client must no longer rely on its ephemeral keys:
    /// another client may hold the lock that they represent.
    pub(super) fn may_have_expired(&self, now: Instant) -> bool {
        self.expires_at.is_some_and(|end| end <= now + self.suspended)
    }

    pub(super) fn on_suspend(&mut self, suspended: Duration) {
        self.suspended += suspended;
        // The subtraction fails only right after boot.
        self.renewal_due = self.renewal_due.map(|due| due.checked_sub(suspended).unwrap_or(due));
    }
}

//! The clients' side of a session.

use std::collections::BTreeSet;

use consensus_api::{MonoTime, SeededRandom};
use kv_machine::{SessionId, SessionTag};

#[derive(Debug)]
pub(super) struct Session {
    /// The session's id. Until the session is open, only its random half is set.
    id: SessionId,
    is_open: bool,
    next: u64,
    in_flight: BTreeSet<u64>,
    /// The time until which the session's clients are idle.
    pub(super) sleeps_until: MonoTime,
}

impl Session {
    /// Creates a session that is not open yet.
    pub(super) fn draw(random: &mut SeededRandom) -> Session {
        let id = SessionId(random.next_u64().into());
        Session { id, is_open: false, next: 1, in_flight: BTreeSet::new(), sleeps_until: MonoTime::default() }
    }

    pub(super) fn id(&self) -> SessionId {
        self.id
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Records that the cluster has opened the session `requested` under this id. Another client may have opened it
    /// first.
    pub(super) fn opened(&mut self, requested: SessionId, id: SessionId) {
        if self.id == requested {
            (self.id, self.is_open) = (id, true);
        }
    }

    /// Replaces an expired session by a new one.
    pub(super) fn expired(&mut self, id: SessionId, random: &mut SeededRandom) {
        if self.id == id {
            *self = Session { sleeps_until: self.sleeps_until, ..Session::draw(random) };
        }
    }

    pub(super) fn number(&mut self) -> u64 {
        let number = self.next;
        self.next += 1;
        self.in_flight.insert(number);
        number
    }

    /// Returns the tag of a request. The tag acknowledges everything below the oldest request in flight, unless the
    /// session was replaced.
    pub(super) fn tag(&self, (session, number): (SessionId, u64)) -> SessionTag {
        let oldest = (self.id == session).then(|| self.in_flight.first().copied()).flatten();
        SessionTag { session, number, acked_below: oldest.map_or(1, |first| first.min(number)) }
    }

    /// Records that the client will not retry this request.
    pub(super) fn finish(&mut self, (session, number): (SessionId, u64)) {
        if self.id == session {
            self.in_flight.remove(&number);
        }
    }
}

//! Decides when a leader sends the commit index to its peers in a separate message.
//!
//! Messages with entries also carry the commit index. **A commit waits for the next entries only under load**, which is while
//! the log has uncommitted entries for more than half of the time.
//!
//! ```text
//!   7 is committed ──▶ a peer waits for it ──────────────▶ at once
//!                  ├─▶ it is the last, after a longer rest ▶ at once
//!                  ├─▶ it is the last ───────────────────▶ with the next entries, or after as long as the log was busy
//!                  └─▶ later entries are uncommitted ────▶ with the next entries
//! ```
//!
//! No commit waits for longer than a quarter of the heartbeat interval. Only the leader waits for the writes of its own
//! clients, so the delay affects only watches and stale reads at other nodes.

use std::time::Duration;

use consensus_api::{LogIndex, MonoTime, NodeId, Payload};

/// A client that waits for each reply sends its next command within this time, so its entries need no separate message.
const DELAY_MIN: Duration = Duration::from_millis(1);

/// A leader's timer for sending the commit index in a separate message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CommitNotice {
    // Peers may wait for entries up to here.
    awaited: LogIndex,
    // When to send the commit index to the peers that lack it.
    due: MonoTime,
    last_index: LogIndex,
    // Whether the log has uncommitted entries, since when that is so, and how long the opposite was so before.
    is_busy: bool,
    since: MonoTime,
    previous_period: Duration,
}

impl Default for CommitNotice {
    fn default() -> CommitNotice {
        let (awaited, last_index, is_busy, since, previous_period) = Default::default();
        CommitNotice { awaited, due: MonoTime::NEVER, last_index, is_busy, since, previous_period }
    }
}

impl CommitNotice {
    /// Records that a peer may be waiting to apply the entry at `index`.
    pub fn await_index(&mut self, index: LogIndex) {
        self.awaited = self.awaited.max(index);
    }

    /// Records that the leader `me` has appended an entry. Peers may wait for any entry except a command from the
    /// leader's own clients.
    pub fn appended(&mut self, index: LogIndex, payload: &Payload, me: NodeId) {
        self.last_index = index;
        if !matches!(payload, Payload::Command { id, .. } | Payload::Hedged { id, .. } if id.origin == me) {
            self.await_index(index);
        }
    }

    /// Records the commit index. Call this before sending any messages.
    pub fn observe(&mut self, commit: LogIndex, now: MonoTime) {
        let is_busy = commit < self.last_index;
        if std::mem::replace(&mut self.is_busy, is_busy) == is_busy {
            return;
        }
        let period = now.since(std::mem::replace(&mut self.since, now));
        let is_loaded = period >= std::mem::replace(&mut self.previous_period, period);
        if !is_busy {
            self.due = self.due.min(if is_loaded { now + period.max(DELAY_MIN) } else { now });
        }
    }

    /// Returns whether to send `commit` now to a peer. `sent` is the last commit index that was sent to that peer.
    pub fn is_due(&self, sent: Option<LogIndex>, commit: LogIndex, now: MonoTime) -> bool {
        sent < Some(commit) && (sent < Some(self.awaited) || now >= self.due)
    }

    /// Starts or stops the timer. Call this after sending all messages, with `is_pending` set if a peer still lacks the
    /// commit index.
    pub fn schedule(&mut self, is_pending: bool, now: MonoTime, heartbeat_interval: Duration) {
        self.due = if is_pending { self.due.min(now + heartbeat_interval / 4) } else { MonoTime::NEVER };
    }

    /// Returns when the delayed commit index is due, or [`MonoTime::NEVER`] if no peer lacks it.
    pub fn deadline(&self) -> MonoTime {
        self.due
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::{Data, RequestId};

    use super::*;

    const INTERVAL: Duration = Duration::from_micros(40);

    #[test]
    fn a_commit_that_no_peer_waits_for_is_sent_after_a_quarter_of_the_heartbeat_interval() {
        let (mut notice, at) = (CommitNotice::default(), MonoTime::from_micros);
        let is_due = |notice: &CommitNotice, now| notice.is_due(Some(LogIndex(6)), LogIndex(7), at(now));
        notice.schedule(true, at(1), INTERVAL);
        notice.schedule(true, at(5), INTERVAL);
        assert!(!is_due(&notice, 10) && is_due(&notice, 11) && notice.deadline() == at(11));
        assert!(!notice.is_due(Some(LogIndex(7)), LogIndex(7), at(11)), "the peer knows it");
        notice.schedule(false, at(11), INTERVAL);
        assert_eq!(notice.deadline(), MonoTime::NEVER);
    }

    fn command(origin: u64) -> Payload {
        Payload::Command { id: RequestId { origin: NodeId(origin), boot: 1, sequence: 1 }, data: Data::default() }
    }

    #[test]
    fn the_last_commit_waits_only_if_the_log_is_busy_for_most_of_the_time() {
        let (mut notice, mut now, mut index) = (CommitNotice::default(), MonoTime::default(), LogIndex::ZERO);
        for (idle_us, busy_us, delay_us) in
            [(5000, 400, 0), (100, 400, 1000), (401, 400, 0), (100, 3000, 3000), (0, 90_000, 12_500)]
        {
            (now, index) = (now + Duration::from_micros(idle_us), index.next());
            notice.appended(index, &command(1), NodeId(1));
            notice.observe(index.previous(), now);
            notice.schedule(false, now, Duration::from_millis(50));
            now = now + Duration::from_micros(busy_us);
            notice.observe(index, now);
            assert_eq!(notice.is_due(Some(index.previous()), index, now), delay_us == 0);
            notice.schedule(true, now, Duration::from_millis(50));
            assert_eq!(
                notice.deadline().since(now),
                Duration::from_micros(delay_us),
                "{idle_us} µs, then {busy_us} µs"
            );
        }
    }

    #[test]
    fn a_commit_is_sent_at_once_if_a_peer_may_wait_for_it() {
        for (payload, is_awaited) in [(command(1), false), (command(2), true), (Payload::Noop, true)] {
            let mut notice = CommitNotice::default();
            notice.appended(LogIndex(7), &payload, NodeId(1));
            assert_eq!(notice.is_due(Some(LogIndex(6)), LogIndex(7), MonoTime::default()), is_awaited, "{payload:?}");
        }
    }
}

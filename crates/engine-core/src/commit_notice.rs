//! When a leader sends its peers the commit index in a message of its own.
//!
//! Messages with entries contain it too, so usually the next entries bring it:
//!
//! ```text
//!   7 is committed ──▶ a peer waits for it ──▶ at once
//!                  └─▶ none does ────────────▶ with the next entries, or after a quarter of the heartbeat interval
//! ```
//!
//! Nobody but the leader's own clients waits for what they have written. So only watches and stale reads at other nodes
//! are later by that time.

use std::time::Duration;

use consensus_api::{LogIndex, MonoTime, NodeId, Payload};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CommitNotice {
    // Peers may wait for entries up to here.
    awaited: LogIndex,
    // When to send the commit index that some peer lacks.
    due: MonoTime,
}

impl Default for CommitNotice {
    fn default() -> CommitNotice {
        CommitNotice { awaited: LogIndex::ZERO, due: MonoTime::NEVER }
    }
}

impl CommitNotice {
    /// A peer may wait until it has applied this entry.
    pub fn await_index(&mut self, index: LogIndex) {
        self.awaited = self.awaited.max(index);
    }

    /// The leader `me` appends an entry. Peers may wait for all but the commands of its own clients.
    pub fn appended(&mut self, index: LogIndex, payload: &Payload, me: NodeId) {
        if !matches!(payload, Payload::Command { id, .. } if id.origin == me) {
            self.await_index(index);
        }
    }

    /// Whether to send the commit index now to a peer that was last sent `sent`.
    pub fn is_due(&self, sent: Option<LogIndex>, commit: LogIndex, now: MonoTime) -> bool {
        sent < Some(commit) && (sent < Some(self.awaited) || now >= self.due)
    }

    /// Call this after all messages were sent. `is_pending`: a peer still lacks the commit index.
    pub fn schedule(&mut self, is_pending: bool, now: MonoTime, heartbeat_interval: Duration) {
        self.due = if is_pending { self.due.min(now + heartbeat_interval / 4) } else { MonoTime::NEVER };
    }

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

    #[test]
    fn a_commit_is_sent_at_once_if_a_peer_may_wait_for_it() {
        let command = |origin| Payload::Command {
            id: RequestId { origin: NodeId(origin), boot: 1, sequence: 1 },
            data: Data::default(),
        };
        for (payload, is_awaited) in [(command(1), false), (command(2), true), (Payload::Noop, true)] {
            let mut notice = CommitNotice::default();
            notice.appended(LogIndex(7), &payload, NodeId(1));
            assert_eq!(notice.is_due(Some(LogIndex(6)), LogIndex(7), MonoTime::default()), is_awaited, "{payload:?}");
        }
    }
}

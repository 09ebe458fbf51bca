//! Log compaction: trimming, peers that need compacted entries, and installed snapshots.
//!
//! ```text
//!   node that lags ──LearnRequest ≤ base──▶ any node ──SendSnapshot──▶ driver ──▶ peer's driver ──┐
//!                  ◀─Learned{[], chosen through N}──────┘                                           │
//!                  ◀──────────────────── SnapshotInstalled ─────────────────────────────────────────┘
//! ```
//!
//! Any node, not only a leader, replies to Prepare, Accept and LearnRequest for slots up to its base with "chosen
//! through N": a candidate may need a snapshot before it can lead.
//!
//! Only chosen slots are trimmed, and a snapshot does not affect the slots above it. So every accepted value above the
//! base stays, on disk and in memory.

use consensus_api::{AppliedMembership, LogId, NodeId, SendSnapshot};

use crate::MultiPaxosProtocol;
use crate::role::RoleState;

impl MultiPaxosProtocol {
    /// Requests a snapshot for a connected peer, and again every election timeout while the peer needs compacted
    /// entries.
    pub(crate) fn request_snapshot(&mut self, to: NodeId) {
        let repeat_after = self.config.timing.election_timeout;
        let is_recent = self.snapshots_requested.get(&to).is_some_and(|at| self.now.since(*at) < repeat_after);
        if !is_recent {
            self.snapshots_requested.insert(to, self.now);
            self.output.snapshots.push(SendSnapshot { to, at_least: self.log.base().index });
        }
    }

    /// Records that the log store has removed everything up to `base`.
    pub(crate) fn on_trimmed(&mut self, base: LogId) {
        if base.index > self.log.base().index {
            self.log.trim(base);
        }
    }

    /// Records that a snapshot has replaced the log up to `base`.
    ///
    /// If the snapshot is ahead of a leader, the leader steps down. It may have proposed for slots at or below the
    /// base, and the snapshot does not contain the entries chosen there: take slot 9, where this leader's Accept has
    /// reached one node and a higher ballot has chosen another value. A commit index from here that covers 9 would make
    /// that node choose the wrong value. It also means that a leader has always learnt of every configuration slot by
    /// slot.
    pub(crate) fn on_snapshot_installed(&mut self, base: LogId, membership: AppliedMembership) {
        if base.index <= self.log.base().index {
            return;
        }
        if base.index > self.log.chosen_through() && matches!(self.role, RoleState::Leader(_)) {
            self.become_follower(None);
        }
        self.log.install(base, membership);
        // Otherwise the next campaign would fail at a node that has promised the ballot of the last entry.
        self.round_seen = self.round_seen.max(base.ballot.round);
        self.learn_early_pages();
        // Requests the slots after the snapshot at once.
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.repeat_before(u64::MAX);
        }
        self.try_to_lead();
    }
}

//! Log compaction: trimming, peers that need compacted entries, and installed snapshots.
//!
//! ```text
//!   leader: next_index ≤ base ──SendSnapshot──▶ driver ──▶ peer's driver ──SnapshotInstalled──▶ follower
//!           asks at its base, every interval  ◀── Matched: the snapshot is installed ──
//! ```

use consensus_api::{AppliedMembership, LogId, NodeId, SendSnapshot};

use crate::RaftProtocol;
use crate::message::Append;
use crate::replication::Sender;
use crate::role::{Phase, Progress, RoleState};

impl Sender<'_> {
    /// Requests a snapshot for a peer that needs compacted entries, and repeats the request every election timeout
    /// until the peer's log reaches the base. A removed peer gets no snapshot.
    pub(crate) fn request_snapshot(&mut self, peer: NodeId, progress: &mut Progress) {
        let repeat_after = self.config.timing.election_timeout;
        let since = match progress.phase {
            Phase::Snapshot { since, .. } if self.now.since(since) < repeat_after => since,
            _ if progress.removed.is_some() => self.now - repeat_after,
            _ => {
                let at_least = self.log.base().index;
                self.output.snapshots.push(SendSnapshot { to: peer, at_least });
                self.now
            }
        };
        progress.phase = Phase::Snapshot { asked: true, since };
        progress.in_flight.clear();
        progress.lost.clear();
    }
}

impl RaftProtocol {
    /// Records that the log store has removed everything up to `base`.
    pub(crate) fn on_trimmed(&mut self, base: LogId) {
        if base.index > self.log.base().index {
            let own = self.log.ballot_at(base.index).map(|ballot| ballot.round);
            assert!(own == Some(base.ballot.round), "trimmed at {}, where the log has {own:?}", base.index);
            self.log.trim(base);
        }
    }

    /// Records that a snapshot has replaced the log up to `base`. The entries after it are kept if the entry at `base`
    /// is the same.
    ///
    /// A leader or candidate steps down if the snapshot advances its commit index. A later term may have committed
    /// these entries, and the leaders of the terms in between may lack them. Followers that learned this commit index
    /// in the current term would still accept such a leader, whose entries contradict their committed entries.
    pub(crate) fn on_snapshot_installed(&mut self, base: LogId, membership: AppliedMembership) {
        if base.index <= self.log.base().index {
            return;
        }
        if base.ballot.round > self.ballot.round {
            // Otherwise this node could be elected in a term below that of its own last entry.
            self.advance_term(base.ballot.round);
        } else if self.proves_newer_term(base) {
            self.advance_term(self.ballot.round + 1);
        } else if base.index > self.log.commit()
            && matches!(self.role, RoleState::Leader(_) | RoleState::Candidate { .. })
        {
            self.become_follower(None);
        }
        self.log.install(base, membership);
        // Every later leader has all committed entries, so the leader's log equals this log up to here.
        self.follower.verified = self.follower.verified.max(self.log.commit());
    }

    /// Returns whether the snapshot proves that the current term is over, although it ends in an entry of an earlier
    /// term: this log has a different entry at `base`, or none, so a leader unknown to this node has committed the
    /// snapshot's entry (figure 8).
    ///
    /// Take a leader of term 5 with entries 19 and 20 of its own, which no other node has, and a snapshot that ends in
    /// 19 at term 3. If it continued to lead, it would write another 20 at term 5. Or take its follower, which has
    /// acknowledged both: the next heartbeat refers to a 20 that is no longer there.
    ///
    /// A follower that has restarted does not know what it has acknowledged, so it assumes that it has acknowledged its
    /// whole log. It may then end a term that was not over, which costs one election. If the snapshot ends in the
    /// current term, the leader has the snapshot's entry, and the follower cannot have acknowledged a different entry.
    fn proves_newer_term(&self, base: LogId) -> bool {
        let own = self.log.ballot_at(base.index).map(|ballot| ballot.round);
        let leads = matches!(self.role, RoleState::Leader(_));
        let differs = own != Some(base.ballot.round);
        let may_be_acknowledged = self.follower.verified >= base.index
            || self.follower.recovered_through >= base.index && base.ballot.round < self.ballot.round;
        leads && base.index > self.log.commit() && differs || may_be_acknowledged && own.is_some() && differs
    }

    /// Returns whether the leader's log has a different entry at the base of this log. A snapshot contains committed
    /// entries, but not the term that committed them. So it may arrive before the first message of the leader that
    /// committed them, while the leader of this term, already replaced, still sends. None of its entries may follow the
    /// snapshot.
    ///
    /// Terms never decrease along a log, so an entry of a later term before the base also shows a conflict.
    pub(crate) fn conflicts_with_base(&self, append: &Append) -> bool {
        let base = self.log.base();
        let entry = || append.entries.iter().find(|entry| entry.index == base.index).map(|entry| entry.ballot);
        let theirs = if append.prev.index == base.index { Some(append.prev.ballot) } else { entry() };
        let last = append.entries.last().map_or(append.prev.ballot, |entry| entry.ballot);
        theirs.is_some_and(|ballot| ballot.round != base.ballot.round)
            || append.last_index() < base.index && last.round > base.ballot.round
    }
}

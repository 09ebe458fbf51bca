//! Log compaction: trimming, peers that need compacted entries, and installed snapshots.
//!
//! Only decided slots are trimmed, and a snapshot does not affect the slots above it. So every register above the base
//! stays, unless the snapshot shows that its epoch has ended.

use consensus_api::{AppliedMembership, DuplicateFilter, LogId, NodeId, SendSnapshot};

use crate::QuePaxaProtocol;

impl QuePaxaProtocol {
    /// Requests a snapshot for a peer, at most once per election timeout.
    pub(crate) fn request_snapshot(&mut self, to: NodeId) {
        let (now, repeat_after) = (self.now, self.config.timing.election_timeout);
        self.snapshots_requested.retain(|_, at| now.since(*at) < repeat_after);
        self.snapshots_requested.entry(to).or_insert_with(|| {
            self.output.snapshots.push(SendSnapshot { to, at_least: self.log.base().index });
            now
        });
    }

    /// Records that the log store has removed everything up to `base`.
    pub(crate) fn on_trimmed(&mut self, base: LogId) {
        if base.index > self.log.base().index {
            self.log.trim(base);
        }
    }

    /// Records that a snapshot has replaced the log up to `base`.
    ///
    /// This node begins again with its commands that the snapshot lacks. A leader steps down, because the snapshot does
    /// not show which of its other values it must propose again.
    pub(crate) fn on_snapshot_installed(
        &mut self,
        base: LogId,
        membership: AppliedMembership,
        duplicates: &DuplicateFilter,
    ) {
        if base.index <= self.log.decided_through() {
            return self.on_trimmed(base);
        }
        let epoch = self.log.epoch();
        self.log.install(base, membership);
        self.commands.on_snapshot(duplicates);
        self.commands.resend_where(|_| true);
        self.step_down();
        self.catch_up.on_snapshot_installed();
        // A late reply that the slots are compacted would pause the next fetch.
        self.peers.values_mut().for_each(|peer| peer.open_request = None);
        if self.log.epoch() != epoch {
            self.enter_epoch();
        }
    }
}

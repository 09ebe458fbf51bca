//! Linearizable reads at any node, by `engine_core::quorum_reads`.
//!
//! A voter reports the last slot in which it has voted, apart from implicit no-ops. A majority has accepted each such value that
//! is committed, so some report of any majority covers it.
//! That includes a membership change: a read that began after it waits for it, and then asks the new voters.

use consensus_api::{LogIndex, Membership, NodeId, WriteQuorum};
use engine_core::quorum_reads::LogView;

use super::Kit;
use crate::context::Rules;
use crate::message::Body;

struct View<'a>(LogIndex, &'a Membership);

impl LogView for View<'_> {
    fn commit(&self) -> LogIndex {
        self.0
    }

    fn write_quorum(&self) -> WriteQuorum {
        WriteQuorum::Majority
    }

    fn config_at(&self, _: LogIndex) -> Option<&Membership> {
        Some(self.1)
    }
}

impl<R: Rules> Kit<R> {
    fn own_report(&self) -> Option<LogIndex> {
        // Unless no-ops are implicit, a read covers them too: another read may have returned the index of a no-op.
        let last_vote = if R::INFO.has_implicit_noops { LogIndex::ZERO } else { self.cx.slots.last() };
        self.is_voter().then_some(last_vote.max(self.cx.slots.last_command))
    }

    pub(super) fn update_reads(&mut self) {
        if self.reads.is_idle() {
            return;
        }
        let (config, own) = (self.config().clone(), self.own_report().map(|last| (self.cx.me(), last)));
        let (view, interval) = (View(self.cx.committed(), &config), self.cx.config.timing.heartbeat_interval);
        self.reads.observe_config(&config);
        if let Some(round) = self.reads.next_query(&view, (self.cx.now, interval), own) {
            self.send_to_voters(&Body::ReadQuery { boot: self.cx.config.boot, round });
        }
        self.output.read_states.extend(self.reads.take_ready(&view));
    }

    pub(super) fn on_read_query(&mut self, from: NodeId, boot: u64, round: u64) {
        if let Some(last) = self.own_report() {
            self.send(from, Body::ReadReport { boot, round, last });
        }
    }

    pub(super) fn on_read_report(&mut self, from: NodeId, (boot, round): (u64, u64), last: LogIndex) {
        if boot == self.cx.config.boot && self.reads.awaits(round) {
            self.cx.slots.await_slot(last);
            self.reads.record_report((from, round), last, [&*self.members.applied.latest]);
        }
    }
}

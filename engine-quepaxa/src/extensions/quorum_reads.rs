//! Linearizable reads: any node asks a majority for the last slot in which each holds anything, waits until the highest
//! of these slots is decided, and reads. [`engine_core::quorum_reads`] runs the rounds. Nothing is written.
//!
//! **Why it is linearizable.** A slot that was decided before the read arrived has a register, a decision or a snapshot
//! at a majority, and one of these nodes reports it. It is not enough to report decided prefixes: the only node that
//! knows of a decision may have replied to its client and failed. If the voters have changed since this node's
//! configuration, the old voters report the slot of that change. The read waits for that slot, and then starts again
//! with the new voters.
//!
//! **Why the leader cannot serve reads alone.** Other nodes decide slots without it and without deposing it. So neither
//! a lease nor a round of heartbeats shows that it knows every decision.
//!
//! A slot for which a read waits may have no proposer any more. After the hedging delay, the reading node drives it.

use std::time::Duration;

use consensus_api::{LogIndex, Membership, MonoTime, NodeId, WriteQuorum};
use engine_core::quorum_reads::LogView;

use crate::QuePaxaProtocol;
use crate::log::Log;
use crate::message::{Body, Nonce, ReadReport};

impl LogView for Log {
    fn commit(&self) -> LogIndex {
        self.decided_through()
    }

    fn write_quorum(&self) -> WriteQuorum {
        WriteQuorum::Majority
    }

    fn config_at(&self, _: LogIndex) -> Option<&Membership> {
        Some(self.config())
    }
}

impl QuePaxaProtocol {
    /// Serves reads that are ready, and sends queries for the others.
    pub(crate) fn run_quorum_reads(&mut self) {
        self.quorum_reads.observe_config(self.log.config());
        if self.quorum_reads.is_idle() {
            self.read_wait = None;
            return;
        }
        let (me, config) = (self.config.node, self.log.config().clone());
        let own = self.is_voter().then(|| (me, self.log.last_index()));
        let timer = (self.now, self.read_query_interval());
        if let Some(number) = self.quorum_reads.next_query(&self.log, timer, own) {
            let query = Body::ReadQuery(Nonce { boot: self.config.boot, number });
            config.all_voters().filter(|voter| *voter != me).for_each(|voter| self.send(voter, query.clone()));
        }
        self.output.read_states.extend(self.quorum_reads.take_ready(&self.log));
        let awaited = self.quorum_reads.awaited(self.log.decided_through());
        self.read_wait.take_if(|(slot, _)| *slot <= self.log.decided_through());
        if self.read_wait.is_none() && awaited > self.proposer.through() {
            self.read_wait = Some((awaited, self.now));
        }
    }

    /// Returns how long a query may go without a response. An earlier copy would only add to the congestion.
    pub(crate) fn read_query_interval(&self) -> Duration {
        let timing = &self.config.timing;
        self.delay.idle_step().unwrap_or_default().min(timing.election_timeout).max(timing.heartbeat_interval)
    }

    /// Returns when this node begins to drive the slots for which reads wait.
    pub(crate) fn read_wait_deadline(&self) -> MonoTime {
        let wait = self.read_wait.filter(|_| self.can_propose());
        wait.map_or(MonoTime::NEVER, |(_, since)| since + self.patience())
    }

    pub(crate) fn check_read_wait_timer(&mut self) {
        if self.now >= self.read_wait_deadline() {
            self.read_wait = None;
            self.proposer.drive_through(self.quorum_reads.awaited(self.log.decided_through()));
        }
    }

    /// Responds at once: a report promises nothing, and reporting more than is durable only makes the read wait.
    pub(crate) fn on_read_query(&mut self, from: NodeId, nonce: Nonce) {
        let last_slot = self.log.last_index();
        self.leader.iter_mut().for_each(|leader| leader.commit_notice.await_index(last_slot));
        self.send(from, Body::ReadReport(ReadReport { nonce, store: self.config.store, last_slot }));
    }

    pub(crate) fn on_read_report(&mut self, from: NodeId, report: ReadReport) {
        let Nonce { boot, number } = report.nonce;
        if boot == self.config.boot && self.quorum_reads.awaits(number) && self.is_voter_with_store(from, report.store)
        {
            self.quorum_reads.record_report((from, number), report.last_slot, [&**self.log.config()]);
        }
    }
}

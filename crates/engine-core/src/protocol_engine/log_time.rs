//! Runs the [clock](crate::log_clock) of a leader, and gives its readings to the other nodes and to the log.

use std::time::Duration;

use consensus_api::{LogTime, MonoTime, NodeId, Payload, Protocol};

use super::ProtocolEngine;
use crate::probe::Probe;

impl<P: Protocol> ProtocolEngine<P> {
    /// Appends a tick or sends a reading if either is due. Runs after each step, and a leader is stepped for each heartbeat.
    pub(super) fn advance_log_time(&mut self) {
        self.run_clock();
        if self.now >= self.tick_deadline() && self.append(Payload::Tick).is_err() {
            self.clock.postpone_tick(self.now);
        }
        self.publish_clock(self.config.timing.election_timeout);
    }

    pub(super) fn run_clock(&mut self) {
        self.clock.set_running(self.accepts_writes(), self.now);
    }

    fn accepts_writes(&self) -> bool {
        self.is_leader() && !self.transfers.is_pending()
    }

    /// Sends a reading to all members if they have had none for `interval`.
    pub(super) fn publish_clock(&mut self, interval: Duration) {
        if let Some(log_time) = self.clock.publish_after(interval, self.now) {
            for peer in self.protocol.status().membership.peers_of(self.config.node) {
                self.send_probe(peer, Probe::Clock(log_time));
            }
        }
    }

    pub(super) fn on_clock_reading(&mut self, from: NodeId, log_time: LogTime) {
        if self.leadership.leader == Some(from) {
            self.clock.observe_reading(log_time, self.now);
        }
    }

    /// Returns when an idle leader appends a tick. No tick is due while entries are uncommitted: they advance the log
    /// time themselves, and a leader without a quorum must not fill its log.
    pub(super) fn tick_deadline(&self) -> MonoTime {
        let is_idle = self.accepts_writes() && !self.apply_queue.has_uncommitted();
        if is_idle { self.clock.tick_deadline() } else { MonoTime::NEVER }
    }
}

//! Tests the uplink of a voter before its [trial](super::trial), because a leader with a far too thin uplink fills a router's
//! queue for seconds.
//!
//! **A voter leads on trial only after it has sent, within one check, as many bytes as the leader writes between two checks.** The
//! leader at most doubles the bytes after each success, so a failure delays the voter's other messages only briefly. The test uses
//! only the link to the leader, so the trial still decides whether the uplink suffices for all peers.

use consensus_api::{Lane, MonoTime, NodeId, Outgoing, Protocol, WriteId};

use super::placement::CHECKS_PER_TIMEOUT;
use crate::probe::Probe;
use crate::{EngineMessage, ProtocolEngine};

/// Every link that carries heartbeats takes two packets at once.
const UNTESTED_BYTES: usize = 2 << 10;
/// A link that takes this many bytes in one check drains a proposer's initial window before an election timeout.
const PADDING_BYTES_MAX: usize = 128 << 10;

/// The leader's test of one voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct UplinkTest {
    pub(super) voter: NodeId,
    /// The size of the last padding that the leader has requested.
    bytes: usize,
    /// When that padding is late, until it arrives.
    due: Option<MonoTime>,
}

impl UplinkTest {
    pub(super) fn has_failed(&self, now: MonoTime) -> bool {
        self.due.is_some_and(|due| now > due)
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Advances the test of a voter at one of the leader's checks. Returns whether the voter has passed it.
    pub(super) fn test_uplink(&mut self, voter: NodeId) -> bool {
        let written = self.trials.commits.as_ref().map_or(0, |commits| commits.bytes_per_check());
        let needed = written.min(PADDING_BYTES_MAX).min(self.config.limits.message_bytes_max);
        let untested = UplinkTest { voter, bytes: UNTESTED_BYTES, due: None };
        let test = self.trials.uplink.filter(|test| test.voter == voter).unwrap_or(untested);
        let Some(peer) = self.peer(voter).filter(|_| test.due.is_none()) else { return false };
        if test.bytes >= needed {
            return true;
        }
        // The second round trip is for a lost packet.
        let due = self.now + 2 * peer.round_trip() + self.config.timing.election_timeout / CHECKS_PER_TIMEOUT;
        let bytes = needed.min(2 * test.bytes);
        self.trials.uplink = Some(UplinkTest { voter, bytes, due: Some(due) });
        self.send_probe(voter, Probe::PaddingRequest { bytes });
        false
    }

    pub(super) fn on_padding_request(&mut self, from: NodeId, bytes: usize) {
        let message = EngineMessage::Probe(Probe::Padding(vec![0; bytes.min(PADDING_BYTES_MAX)].into()));
        self.effects.messages.push(Outgoing { to: from, lane: Lane::Replication, after: WriteId(0), message });
    }

    pub(super) fn on_padding(&mut self, from: NodeId, bytes: usize) {
        let is_awaited = |test: &&mut UplinkTest| (test.voter, test.bytes) == (from, bytes);
        if let Some(test) = self.trials.uplink.as_mut().filter(is_awaited).filter(|test| !test.has_failed(self.now)) {
            test.due = None;
        }
    }
}

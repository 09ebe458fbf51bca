//! Tests the uplink of a voter before its [trial](super::trial), because a leader with a far too thin uplink fills a router's
//! queue for seconds.
//!
//! ```text
//!   leader ── PaddingRequest ──▶ voter ── Padding ──▶ each other voter ── PaddingArrived ──▶ leader
//! ```
//!
//! **A voter leads on trial only after it has sent the leader's load to a write quorum within one check.** That load is the bytes
//! per check, or the largest write so far, since large values may be rare. The leader at most doubles the padding after each
//! success, so a failure delays the voter's other messages only briefly.

use std::collections::BTreeSet;

use consensus_api::{Lane, Membership, MonoTime, NodeId, Outgoing, Protocol, Write, WriteId, WriteQuorum};

use super::placement::CHECKS_PER_TIMEOUT;
use crate::probe::Probe;
use crate::{EngineMessage, ProtocolEngine};

/// Every link that carries heartbeats takes two packets at once.
const UNTESTED_BYTES: usize = 2 << 10;
/// A link that takes this many bytes in one check drains a proposer's initial window before an election timeout.
const PADDING_BYTES_MAX: usize = 128 << 10;
/// The pause after a failed test, in election timeouts. It is about a minute, because one stall can fail a good link.
const PAUSE_TIMEOUTS: u32 = 128;

/// What this node knows about its load, and its test of one voter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Uplinks {
    /// The largest write of this process in any role, if it needs a test.
    largest_write_bytes: usize,
    test: Option<Test>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Test {
    voter: NodeId,
    /// The size of the last padding, and the nodes that it has reached in time.
    bytes: usize,
    reached: BTreeSet<NodeId>,
    due: MonoTime,
}

impl Test {
    fn has_arrived(&self, members: &Membership, quorum: WriteQuorum) -> bool {
        members.quorums().for_writes(quorum).reached(|node| node == self.voter || self.reached.contains(&node))
    }
}

impl Uplinks {
    pub(crate) fn on_write(&mut self, write: &Write) {
        if let bytes @ UNTESTED_BYTES.. = write.entries.size_bytes() {
            self.largest_write_bytes = self.largest_write_bytes.max(bytes);
        }
    }

    pub(super) fn end_test(&mut self) {
        self.test = None;
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    /// At one of the leader's checks, ends a test that has failed, or whose voter is no candidate any more.
    pub(super) fn judge_uplink(&mut self, members: &Membership) {
        let Some(test) = &self.uplinks.test else { return };
        let (voter, has_arrived) = (test.voter, test.has_arrived(members, self.config.write_quorum));
        if !has_arrived && self.now > test.due {
            self.uplinks.end_test();
            self.bar(voter, PAUSE_TIMEOUTS);
        } else if has_arrived && self.placement.candidates().all(|candidate| candidate != voter) {
            self.uplinks.end_test();
        }
    }

    /// Advances the test of a voter at one of the leader's checks. Returns whether the voter has passed it.
    pub(super) fn test_uplink(&mut self, voter: NodeId, members: &Membership) -> bool {
        let per_check = self.trials.commits.as_ref().map_or(0, |commits| commits.bytes_per_check());
        let load = per_check.max(self.uplinks.largest_write_bytes);
        let needed = load.min(PADDING_BYTES_MAX).min(self.config.limits.message_bytes_max);
        let carried = match &self.uplinks.test {
            Some(test) if !test.has_arrived(members, self.config.write_quorum) => return false,
            Some(test) if test.voter == voter => test.bytes,
            _ => UNTESTED_BYTES,
        };
        if carried >= needed {
            return true;
        }
        let of_voter = self.peer(voter).into_iter().flat_map(|peer| peer.report.round_trips.values().copied());
        let round_trip = self.round_trips().into_values().chain(of_voter).max().unwrap_or_default();
        // The three messages take one and a half round trips, and the rest is for jitter.
        let due = self.now + 2 * round_trip + self.config.timing.election_timeout / CHECKS_PER_TIMEOUT;
        let bytes = needed.min(2 * carried);
        self.uplinks.test = Some(Test { voter, bytes, reached: BTreeSet::new(), due });
        self.send_probe(voter, Probe::PaddingRequest { bytes });
        false
    }

    pub(super) fn on_padding_request(&mut self, leader: NodeId, bytes: usize) {
        let (me, members) = (self.config.node, self.protocol.status().membership);
        let padding = Probe::Padding { leader, data: vec![0; bytes.min(PADDING_BYTES_MAX)].into() };
        for to in members.all_voters().filter(|node| *node != me) {
            let message = EngineMessage::Probe(padding.clone());
            self.effects.messages.push(Outgoing { to, lane: Lane::Replication, after: WriteId(0), message });
        }
    }

    pub(super) fn on_padding(&mut self, voter: NodeId, leader: NodeId, bytes: usize) {
        if leader == self.config.node {
            self.on_padding_arrived(leader, voter, bytes);
        } else {
            self.send_probe(leader, Probe::PaddingArrived { voter, bytes });
        }
    }

    pub(super) fn on_padding_arrived(&mut self, at: NodeId, voter: NodeId, bytes: usize) {
        let is_awaited = |test: &&mut Test| (test.voter, test.bytes) == (voter, bytes) && self.now <= test.due;
        if let Some(test) = self.uplinks.test.as_mut().filter(is_awaited) {
            test.reached.insert(at);
        }
    }
}

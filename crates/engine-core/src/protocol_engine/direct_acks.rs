//! Sends and counts [direct acknowledgements](crate::direct_acks), and raises a leader's read index for them.

use std::collections::{BTreeMap, VecDeque};

use consensus_api::{
    BallotRange, Lane, LogIndex, NodeId, Outgoing, Protocol, ProtocolInput, ReadState, Write, WriteId,
};

use super::{EngineMessage, ProtocolEngine};
use crate::direct_acks::{AckCounts, Acknowledgement, CountableEntries};

/// The state of a node that has the option on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct DirectAcks {
    pub(super) entries: CountableEntries,
    counts: AckCounts,
    // This node's acknowledgements whose writes are in flight.
    own: VecDeque<(WriteId, Acknowledgement)>,
    // At the leader: the last entry that it had sent when a batch of reads began, unless that entry was committed.
    read_floors: BTreeMap<u64, LogIndex>,
    // The confirmed batches that wait until their floor is committed. A deposed leader's entries may never be.
    confirmed_reads: Vec<ReadState>,
}

impl DirectAcks {
    pub(super) fn abandon_reads(&mut self) {
        self.read_floors.clear();
        self.confirmed_reads.clear();
    }

    /// Replaces the batches that the protocol has confirmed by the batches that are ready.
    pub(super) fn delay_reads(&mut self, states: &mut Vec<ReadState>, commit: LogIndex) {
        states.retain(|state| {
            let floor = self.read_floors.remove(&state.context).filter(|floor| *floor > state.index);
            self.confirmed_reads.extend(floor.map(|index| ReadState { index, ..*state }));
            floor.is_none()
        });
        states.extend(self.confirmed_reads.extract_if(.., |state| state.index <= commit));
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Acknowledges the entries of a write to the members, once the write is durable.
    pub(super) fn acknowledge_write(&mut self, write: &Write) {
        let Some(acks) = &mut self.direct_acks else { return };
        let (run, Some(view)) = (acks.entries.written(write), self.protocol.quorum_view()) else { return };
        // A Raft leader also copies entries of earlier terms. A node that is still in such a term must not count those copies.
        let run = run.filter(|run| run.ballot.round == self.leadership.ballot.round);
        let Some(run) = run.filter(|run| run.last > view.commit && self.config.is_voter_in(view.members)) else {
            return;
        };
        let held_at = self.local_reads.as_ref().and_then(|local| local.clock.trusted(self.now));
        let ack = Acknowledgement { run, store: self.config.store, held_at };
        acks.own.push_back((write.id, ack));
        // The leader needs the message only for local reads.
        let is_wanted = |peer: &NodeId| self.local_reads.is_some() || *peer != run.ballot.node;
        for to in view.members.peers_of(self.config.node).filter(is_wanted) {
            let message = EngineMessage::Acknowledgement(ack);
            self.effects.messages.push(Outgoing { to, lane: Lane::Control, after: write.id, message });
        }
    }

    /// Counts this node's own entries that have become durable.
    pub(super) fn count_own_acks(&mut self, persisted: WriteId) {
        while let Some(acks) = &mut self.direct_acks
            && let Some((_, ack)) = acks.own.front().copied().filter(|(write, _)| *write <= persisted)
        {
            acks.own.pop_front();
            self.on_acknowledgement(self.config.node, ack);
        }
    }

    pub(super) fn on_acknowledgement(&mut self, from: NodeId, ack: Acknowledgement) {
        let (Some(acks), Some(view)) = (&mut self.direct_acks, self.protocol.quorum_view()) else { return };
        acks.counts.record(from, ack, view.members);
        if let Some(local) = &mut self.local_reads {
            local.on_acknowledgement(from, ack, self.now);
        }
    }

    /// Tells a protocol that does not lead which of its next entries a write quorum has stored.
    pub(super) fn commit_acknowledged(&mut self) {
        if let Some(run) = self.acknowledged_run() {
            self.step_protocol(ProtocolInput::Stored { run });
        }
    }

    fn acknowledged_run(&self) -> Option<BallotRange> {
        let acks = self.direct_acks.as_ref().filter(|_| !self.is_leader())?;
        // If members finished the window of a Multi-Paxos change, the new voters could elect a leader and commit. The old
        // leader would not know, and the old voters would still confirm its reads.
        let view = self.protocol.quorum_view().filter(|view| !view.has_pending_change)?;
        let first = view.commit.next();
        let run = acks.entries.run_at(first).filter(|run| acks.counts.is_allowed(run.ballot))?;
        acks.counts.stored(BallotRange { first, ..run }, view.members, self.config.write_quorum)
    }

    /// At the leader, notes the entries that a member may have committed before this batch of reads began.
    pub(super) fn note_read_floor(&mut self, context: u64) {
        let Some(acks) = &mut self.direct_acks else { return };
        let floor = acks.entries.last_of(self.leadership.ballot, self.apply_queue.committed());
        acks.read_floors.extend(floor.map(|floor| (context, floor)));
    }
}

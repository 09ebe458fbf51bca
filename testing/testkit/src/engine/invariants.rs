//! The invariants that are checked for every effect in every test.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};

use consensus_api::{
    Ballot, Effects, Engine, LogIndex, NodeId, Payload, ReadReady, Rejected, RequestId, Serial, SharedEntry, WriteId,
};

use super::cluster::EngineCluster;

impl<E: Engine> EngineCluster<E> {
    /// Takes a node's effects, checks them, and queues them for the disk, the network and the tables.
    pub(crate) fn take_effects(&mut self, node: NodeId) {
        let Some(engine) = &mut self.node_mut(node).engine else { return };
        let effects = engine.take_effects();
        self.hash_effects(node, &effects);
        let Effects {
            write,
            messages,
            committed,
            reads_ready,
            rejected,
            log_read,
            snapshots,
            role: _,
            connected_peers: _,
        } = effects;
        let state = self.node_mut(node);
        if let Some(write) = write {
            assert_eq!(write.id, WriteId(state.last_write.0 + 1), "write ids must be consecutive");
            state.last_write = write.id;
            state.unsynced.push_back(write);
        }
        for outgoing in &messages {
            assert!(outgoing.to != node, "{node} sends a message to itself");
            assert!(outgoing.after <= state.last_write, "a message waits for the unknown write {}", outgoing.after);
        }
        state.held.extend(messages);
        state.log_reads.extend(log_read);
        self.send_released(node);
        for entry in committed.into_iter().flat_map(consensus_api::Record::into_entries) {
            self.check_committed(node, entry);
        }
        for ready in reads_ready {
            self.check_read(ready);
        }
        for rejected in rejected {
            self.check_rejected(rejected);
        }
        self.snapshots.extend(snapshots.into_iter().map(|wanted| (node, wanted)));
    }

    fn hash_effects(&mut self, node: NodeId, effects: &Effects<E::Message>) {
        let mut hasher = DefaultHasher::new();
        (self.transcript, node, format!("{effects:?}")).hash(&mut hasher);
        self.transcript = hasher.finish();
    }

    /// Checks that a node applies entries in order and once. Each entry must be on the node's own disk and on a
    /// majority of disks, be the same at every node, and complete a request that was neither completed nor rejected
    /// before.
    fn check_committed(&mut self, node: NodeId, entry: SharedEntry) {
        let stored = self.stored_form(node, &entry);
        let state = self.node_mut(node);
        let before = state.unapplied.last().map_or(state.tables.position.index, |last| last.index);
        assert_eq!(entry.index, before.next(), "{node} must receive committed entries in order and once");
        assert!(
            state.disk.holds(&stored),
            "{node} receives the committed entry {}, which is not on its own disk",
            entry.index
        );
        state.unapplied.push(entry.clone());
        if let Some(known) = self.committed.get(&entry.index) {
            let (known, found) = (known.with_ballot(Ballot::ZERO), entry.with_ballot(Ballot::ZERO));
            assert_eq!(known, found, "two entries are committed at {}", entry.index);
            return;
        }
        assert_eq!(
            entry.index,
            self.last_committed().next(),
            "{} is committed before the preceding entry",
            entry.index
        );
        let holds = |node| self.nodes.get(&node).is_some_and(|node| node.disk.holds(&stored));
        let is_recoverable =
            !E::ENGINES.first().needs_quorum(&stored.payload) || self.founders.quorums().reached(holds);
        assert!(is_recoverable, "{} is committed, but not on a majority of disks", entry.index);
        if let Some(id) = entry.payload.request_id() {
            assert!(!self.completed.contains_key(&id), "{id} is executed twice");
            assert!(!self.rejected.contains_key(&id), "{id} is executed although it was rejected");
            self.completed.insert(id, entry.index);
        }
        self.committed.insert(entry.index, entry);
    }

    /// Returns the entry that the disks must hold for a committed entry. That is the entry itself, unless it is a no-op
    /// in place of a hedged command that must not take effect.
    fn stored_form(&self, node: NodeId, entry: &SharedEntry) -> SharedEntry {
        let is_replaced = |stored: &&SharedEntry| match stored.payload {
            Payload::Hedged { id, serial, .. } if entry.payload == Payload::Noop => {
                stored.log_time == entry.log_time && self.is_obsolete(id, serial, entry.index)
            }
            _ => false,
        };
        self.node(node).disk.entries.get(&entry.index).filter(is_replaced).unwrap_or(entry).clone()
    }

    /// Returns whether an entry before `index` has executed this hedged command, or shows that its origin has abandoned
    /// it. This does not use the duplicate filter, which is under test.
    fn is_obsolete(&self, id: RequestId, serial: Serial, index: LogIndex) -> bool {
        self.committed.range(..index).any(|(_, earlier)| match earlier.payload {
            Payload::Hedged { id: other, serial: Serial { pending_from, .. }, .. } if other.origin == id.origin => {
                other == id || other.boot == id.boot && pending_from > serial.number
            }
            _ => false,
        })
    }

    /// Checks that a read sees every entry that was committed before the read began.
    fn check_read(&mut self, ready: ReadReady) {
        let least = self.reads.get(&ready.id).copied().unwrap_or(LogIndex(u64::MAX));
        assert!(ready.index >= least, "read {} has index {}, but {least} was committed before", ready.id, ready.index);
        self.ready.insert(ready.id, ready.index);
    }

    fn check_rejected(&mut self, rejected: Rejected) {
        let Rejected { id, reason } = rejected;
        assert!(!self.completed.contains_key(&id), "{id} is rejected ({reason}) although it was executed");
        self.rejected.insert(id, reason);
    }
}

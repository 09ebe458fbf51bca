//! Entries that are no longer cached: log reads, trimming and snapshots.

use consensus_api::{AppliedMembership, LogId, LogRead, LogReadId, SendSnapshot, SharedEntry};
use engine_core::entry_cache::EntryCache;
use raft::eraftpb::{Message, MessageType};

use crate::RaftRsProtocol;

impl RaftRsProtocol {
    pub(crate) fn request_entries(&mut self) {
        let (last, bytes_max) = (self.log().durable_index(), self.config.limits.message_bytes_max);
        for first in self.node.store().missing.take() {
            if first <= last && !self.log_reads.contains_key(&first) {
                self.last_log_read.0 += 1;
                self.log_reads.insert(first, self.last_log_read);
                self.output.log_read.push(LogRead { id: self.last_log_read, first, last, bytes_max });
            }
        }
    }

    /// Lets the library send these entries to the peers that need them next.
    pub(crate) fn on_entries_read(&mut self, id: LogReadId, mut entries: Vec<SharedEntry>) {
        self.log_reads.retain(|_, read| *read != id);
        entries.retain(|entry| self.log().holds(entry));
        let Some(first) = entries.first().filter(|_| self.leads()) else { return };
        let raft = &mut self.node.raft;
        let waiting = raft.prs().iter().filter(|(id, progress)| **id != raft.id && progress.next_idx == first.index.0);
        let waiting: Vec<u64> = waiting.map(|(id, _)| *id).collect();
        raft.mut_store().fetched.insert_all(&entries.into());
        waiting.into_iter().for_each(|peer| raft.send_append(peer));
        raft.mut_store().fetched = EntryCache::default();
    }

    /// Requests a snapshot for each peer that needs one. The peer acknowledges an empty append at the base once it has
    /// installed it, and the library continues from there.
    pub(crate) fn request_snapshots(&mut self) {
        let base = self.log().base();
        for to in self.node.store().lagging.take() {
            let raft = &self.node.raft;
            if self.leads() && raft.prs().get(to.0).is_some_and(|progress| progress.next_idx <= base.index.0) {
                let (term, index, log_term) = (raft.term, base.index.0, base.ballot.round);
                let probe =
                    Message { msg_type: MessageType::MsgAppend, to: to.0, term, index, log_term, ..Message::default() };
                self.send(probe, self.log().ballot_write());
                self.output.snapshots.push(SendSnapshot { to, at_least: base.index });
            }
        }
    }

    pub(crate) fn on_trimmed(&mut self, base: LogId) {
        // The library ignores a write whose last entry was replaced, so it may not have applied the others yet.
        self.node.raft.on_persist_entries(base.index.0, base.ballot.round);
        self.process_readies();
        self.node.mut_store().log.trim(base);
    }

    /// Restarts the library as after a crash, because the library might refuse the snapshot, which is already
    /// installed.
    pub(crate) fn on_snapshot_installed(&mut self, base: LogId, membership: AppliedMembership) {
        self.process_readies();
        let mut storage = self.node.store().clone();
        storage.log.install(base);
        storage.configs.install(membership, base.index);
        match storage.start(&self.config) {
            Ok(node) => self.node = node,
            Err(error) => unreachable!("the settings were accepted before, and the members are committed: {error}"),
        }
        self.readies.clear();
        self.report_peers();
    }
}

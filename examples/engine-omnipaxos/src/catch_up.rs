//! Brings two nodes to the same decided index, when a suffix from one node does not fit the other node's log.
//!
//! ```text
//!   behind ──Fetch──▶ ahead ──Page, or a snapshot──▶ behind: writes it, restarts the library, fetches the next page
//! ```
//!
//! Decided entries are the same everywhere, so they need no ballot. Either node may be the one behind: OmniPaxos elects
//! a leader whatever its log. If a message is lost, the library repeats the suffix, which starts another fetch.

use consensus_api::{Entries, LogIndex, LogRead, LogReadId, NodeId, SendSnapshot, SharedEntry};

use crate::{Message, OmniPaxosProtocol};

impl OmniPaxosProtocol {
    /// Sends a fetch to `peer`, unless a fetch was sent within the last heartbeat interval.
    pub(crate) fn start_fetch(&mut self, peer: NodeId) {
        if self.fetched_at.is_none_or(|at| self.now.since(at) >= self.config.timing.heartbeat_interval) {
            self.fetch(peer);
        }
    }

    fn fetch(&mut self, peer: NodeId) {
        self.fetched_at = Some(self.now);
        self.send(peer, Message::Fetch { decided: self.log.commit() });
    }

    pub(crate) fn on_fetch(&mut self, peer: NodeId, theirs: LogIndex) {
        let (base, decided) = (self.log.base().index, self.log.commit());
        if theirs > decided {
            self.start_fetch(peer);
        } else if theirs < base {
            self.output.snapshots.push(SendSnapshot { to: peer, at_least: base });
        } else if theirs < decided {
            let entries = self.log.cache().run(theirs.next(), decided, self.config.limits.message_bytes_max);
            if entries.is_empty() {
                self.read_log(peer, theirs.next(), decided.min(self.log.durable_index()));
            } else {
                self.send(peer, Message::Page { entries, decided });
            }
        }
    }

    pub(crate) fn on_page(&mut self, peer: NodeId, entries: &Entries, theirs: LogIndex) {
        let next = self.log.commit().next();
        let Some(at) = entries.iter().position(|entry| entry.index == next).filter(|_| !self.is_accepting()) else {
            return;
        };
        for entry in &entries[at..] {
            self.merge(entry.clone());
            self.log.commit_through(entry.index);
        }
        self.restart();
        if theirs > self.log.commit() {
            self.fetch(peer);
        }
    }

    /// Returns whether all undecided entries are cached. Otherwise reads the next entries from the log.
    pub(crate) fn load_undecided(&mut self) -> bool {
        let last = self.log.last().index;
        let missing = (self.log.commit().0 + 1..=last.0).map(LogIndex).find(|at| self.log.cache().get(*at).is_none());
        if let Some(first) = missing {
            self.read_log(self.config.node, first, last);
        }
        missing.is_none()
    }

    fn read_log(&mut self, node: NodeId, first: LogIndex, last: LogIndex) {
        if first <= last && !self.log_reads.contains_key(&node) {
            self.last_log_read.0 += 1;
            let (id, bytes_max) = (self.last_log_read, self.config.limits.message_bytes_max);
            self.log_reads.insert(node, id);
            self.output.log_read.push(LogRead { id, first, last, bytes_max });
        }
    }

    pub(crate) fn on_entries_read(&mut self, id: LogReadId, entries: Vec<SharedEntry>) {
        let Some(node) = self.log_reads.iter().find_map(|(node, read)| (*read == id).then_some(*node)) else { return };
        self.log_reads.remove(&node);
        if node == self.config.node {
            entries.into_iter().for_each(|entry| self.log.load(entry));
            self.restart();
        } else {
            self.send(node, Message::Page { entries: entries.into(), decided: self.log.commit() });
        }
    }
}

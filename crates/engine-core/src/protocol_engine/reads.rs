//! Batches reads until the protocol has determined their index.
//!
//! ```text
//!   Read ──▶ leader here?     ──▶ batch ──ReadIndex──▶ Protocol ──ReadState──▶ ReadReady, here or at the follower
//!        ──▶ leader elsewhere ──▶ Forwarded::Read
//! ```
//!
//! All reads between two calls of `take_effects` share a batch. The batch's index is determined after its last read has
//! arrived, so every read in it is linearizable.

use std::collections::{BTreeMap, BTreeSet};

use consensus_api::{Data, Protocol, ReadMode, ReadReady, ReadState, Rejected, Rejection, RequestId};

use super::ProtocolEngine;
use super::requests::by_origin;
use crate::forwarding::Forwarded;

/// The reads that wait for an index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ReadBatches {
    waiting: BTreeMap<ReadMode, Vec<RequestId>>,
    // Batches that the protocol processes, by context.
    started: BTreeMap<u64, (ReadMode, Vec<RequestId>)>,
    last_context: u64,
    // The ids in all batches.
    ids: BTreeSet<RequestId>,
}

impl ReadBatches {
    /// Adds a read. A duplicate of a waiting read is ignored, since both get the same response.
    fn push(&mut self, id: RequestId, mode: ReadMode, reads_max: usize) -> Result<(), Rejection> {
        if self.ids.contains(&id) {
            return Ok(());
        }
        if self.ids.len() >= reads_max {
            return Err(Rejection::Busy);
        }
        self.ids.insert(id);
        self.waiting.entry(mode).or_default().push(id);
        Ok(())
    }

    /// Returns whether reads are waiting for the next batch.
    #[inline]
    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Closes the current batches. Returns the context and mode of each batch.
    pub(super) fn start(&mut self) -> Vec<(u64, ReadMode)> {
        let mut started = Vec::new();
        for (mode, ids) in std::mem::take(&mut self.waiting) {
            self.last_context += 1;
            self.started.insert(self.last_context, (mode, ids));
            started.push((self.last_context, mode));
        }
        started
    }

    fn finish(&mut self, context: u64) -> Vec<RequestId> {
        let ids = self.started.remove(&context).map(|(_, ids)| ids).unwrap_or_default();
        self.forget(&ids);
        ids
    }

    fn forget(&mut self, ids: &[RequestId]) {
        ids.iter().for_each(|id| assert!(self.ids.remove(id), "{id} is not in any batch"));
    }

    /// Removes the reads that need a leader. In a new era it removes all reads, since the new protocol does not know
    /// them.
    fn abandon(&mut self, is_new_era: bool) -> Vec<RequestId> {
        let mut abandoned = Vec::new();
        let mut stays = |mode: ReadMode, ids: &mut Vec<RequestId>| {
            let continues = mode == ReadMode::Quorum && !is_new_era;
            if !continues {
                abandoned.append(ids);
            }
            continues
        };
        self.waiting.retain(|mode, ids| stays(*mode, ids));
        self.started.retain(|_, (mode, ids)| stays(*mode, ids));
        self.forget(&abandoned);
        abandoned
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    pub(super) fn on_read(&mut self, id: RequestId, mode: ReadMode) {
        if mode == ReadMode::Log {
            return self.on_propose(id, Data::default());
        }
        self.observe_time();
        let Some(mode) = self.protocol.read_mode(mode) else {
            return self.reject_if_failed(id, Err(unsupported(mode)));
        };
        let outcome = match self.leader {
            _ if mode == ReadMode::Quorum => self.push_read(id, mode),
            None => Err(Rejection::NoLeader),
            Some(leader) if leader == self.config.node => self.push_read(id, mode),
            Some(_) => self.forward_read(id, mode),
        };
        self.reject_if_failed(id, outcome);
    }

    fn forward_read(&mut self, id: RequestId, mode: ReadMode) -> Result<(), Rejection> {
        if !self.forward_queue.awaits_reads() {
            self.reads_repeated_at = self.now;
        }
        self.forward_queue.read(id, mode, self.config.limits.reads_max)
    }

    pub(super) fn push_read(&mut self, id: RequestId, mode: ReadMode) -> Result<(), Rejection> {
        let mode = self.protocol.read_mode(mode).ok_or_else(|| unsupported(mode))?;
        self.reads.push(id, mode, self.config.limits.reads_max)
    }

    /// Sends each read in these batches its read index.
    pub(super) fn on_read_states(&mut self, states: Vec<ReadState>) {
        for ReadState { context, index } in states {
            let ready = self.reads.finish(context).into_iter().map(|id| ReadReady { id, index });
            for (origin, ready) in by_origin(ready, |ready| ready.id) {
                if origin == self.config.node {
                    self.effects.reads_ready.extend(ready);
                } else {
                    self.send_forwarded(origin, Forwarded::ReadIndex { ready });
                }
            }
        }
    }

    /// Rejects the waiting reads after this node has stepped down or entered an era.
    pub(super) fn abandon_reads(&mut self, is_new_era: bool) {
        let (ids, leader) = (self.reads.abandon(is_new_era), self.leader);
        self.reject(ids.into_iter().map(|id| Rejected { id, reason: Rejection::NotLeader { leader } }));
    }

    /// Forwards the waiting reads again, at most once per election timeout: the request or response may have been lost.
    pub(super) fn repeat_reads(&mut self) {
        if self.now.since(self.reads_repeated_at) >= self.config.timing.election_timeout {
            self.reads_repeated_at = self.now;
            self.forward_queue.repeat_reads();
        }
    }
}

fn unsupported(mode: ReadMode) -> Rejection {
    Rejection::Unsupported { what: format!("the read mode '{}'", format!("{mode:?}").to_lowercase()) }
}

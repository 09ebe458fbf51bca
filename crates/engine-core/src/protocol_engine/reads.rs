//! Batches reads until the protocol has determined their index.
//!
//! ```text
//!   Read ──▶ leader here?     ──▶ batch ──ReadIndex──▶ Protocol ──ReadState──▶ ReadReady, here or at the follower
//!        ──▶ leader elsewhere ──▶ Forwarded::Read
//! ```
//!
//! All reads between two calls of `take_effects` share a batch. The batch's index is determined after its last read has
//! arrived, so every read in it is linearizable.
//!
//! A quorum read needs no leader, but its node may reach the leader and no quorum. So while a batch of quorum reads is
//! *overdue*, a node that hears the leader also asks the leader to find the quorum, and the first index that this node
//! commits completes a read. No further batch of quorum reads starts meanwhile, since the protocol would collect them
//! without a bound.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{
    Ballot, Data, LogIndex, MonoTime, NodeId, Protocol, ReadMode, ReadReady, ReadState, Rejected, Rejection, RequestId,
};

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
    // A started batch of quorum reads, and its start. It is overdue after an election timeout.
    timed: Option<(u64, MonoTime)>,
    // When the leader was last asked for all quorum reads. `None` unless the timed batch is overdue.
    delegated_at: Option<MonoTime>,
    // The indexes that the leader has found for reads in the batches.
    delegated: BTreeMap<RequestId, LogIndex>,
    // The ids in all batches, with their requested modes.
    ids: BTreeMap<RequestId, ReadMode>,
    // The number of these ids for each node and requested mode that has any.
    counts: BTreeMap<(NodeId, ReadMode), usize>,
}

impl ReadBatches {
    /// Adds a read that the protocol serves in `mode`. A duplicate of a waiting read is ignored, since both get the same
    /// response.
    ///
    /// The limit is for each node and requested mode, so that neither can starve another. That also holds where a protocol
    /// serves two modes alike.
    fn push(&mut self, id: RequestId, requested: ReadMode, mode: ReadMode, reads_max: usize) -> Result<(), Rejection> {
        if self.ids.contains_key(&id) {
            return Ok(());
        }
        self.admit(id, requested, reads_max)?;
        self.waiting.entry(mode).or_default().push(id);
        Ok(())
    }

    /// Counts a new read towards its limit, without putting it into a batch.
    pub(super) fn admit(&mut self, id: RequestId, requested: ReadMode, reads_max: usize) -> Result<(), Rejection> {
        let count = self.counts.entry((id.origin, requested)).or_default();
        if *count >= reads_max {
            return Err(Rejection::Busy);
        }
        *count += 1;
        self.ids.insert(id, requested);
        Ok(())
    }

    /// Removes and returns those of these reads that are still waiting. It visits every batch, so pass all reads at once.
    pub(super) fn complete<T>(&mut self, reads: Vec<T>, id_of: impl Fn(&T) -> RequestId) -> Vec<T> {
        let completed = reads.into_iter().filter(|read| self.remove(id_of(read))).collect();
        self.drop_completed();
        completed
    }

    fn drop_completed(&mut self) {
        let batches = self.waiting.values_mut().chain(self.started.values_mut().map(|(_, ids)| ids));
        batches.for_each(|batch| batch.retain(|id| self.ids.contains_key(id)));
        self.waiting.retain(|_, batch| !batch.is_empty());
    }

    /// Returns whether reads are waiting for a batch that may start.
    #[inline]
    pub(super) fn is_waiting(&self) -> bool {
        self.waiting.keys().any(|mode| !self.is_held_back(*mode))
    }

    fn is_held_back(&self, mode: ReadMode) -> bool {
        mode == ReadMode::Quorum && self.delegated_at.is_some()
    }

    /// Returns whether the read waits in a batch.
    pub(super) fn contains(&self, id: RequestId) -> bool {
        self.ids.contains_key(&id)
    }

    /// Closes the current batches. Returns the context and mode of each batch.
    pub(super) fn start(&mut self, now: MonoTime) -> Vec<(u64, ReadMode)> {
        let mut started = Vec::new();
        for (mode, ids) in std::mem::take(&mut self.waiting) {
            if self.is_held_back(mode) {
                self.waiting.insert(mode, ids);
                continue;
            }
            self.last_context += 1;
            self.started.insert(self.last_context, (mode, ids));
            started.push((self.last_context, mode));
        }
        self.time_next_batch(now);
        started
    }

    fn finish(&mut self, context: u64, now: MonoTime) -> Vec<RequestId> {
        let ids = self.started.remove(&context).map(|(_, ids)| ids).unwrap_or_default();
        self.forget(&ids);
        self.time_next_batch(now);
        ids
    }

    fn time_next_batch(&mut self, now: MonoTime) {
        if self.timed.is_none_or(|(context, _)| !self.started.contains_key(&context)) {
            let oldest = self.started.iter().find(|(_, (mode, _))| *mode == ReadMode::Quorum);
            (self.timed, self.delegated_at) = (oldest.map(|(context, _)| (*context, now)), None);
        }
    }

    /// Returns the reads to ask the leader for, once per `timeout` while the timed batch is overdue.
    fn take_overdue(&mut self, me: NodeId, now: MonoTime, timeout: Duration) -> Vec<RequestId> {
        if self.timed.is_none_or(|(_, started_at)| now.since(self.delegated_at.unwrap_or(started_at)) < timeout) {
            return Vec::new();
        }
        self.delegated_at = Some(now);
        self.ids.keys().copied().filter(|id| id.origin == me && !self.delegated.contains_key(id)).collect()
    }

    /// Lets further batches start, because the leader that was asked for their reads is lost. A node that lags would
    /// otherwise catch up for the overdue batch, and then once more for the writes of that whole time.
    pub(super) fn end_delegation(&mut self, reads_max: usize) {
        if self.started.len() <= reads_max {
            self.delegated_at = None;
        }
    }

    /// Records the indexes that the leader has found. The reads stay in their batches: at a node that lags, a batch may
    /// be waiting for a much lower index.
    pub(super) fn record_delegated(&mut self, ready: &[ReadReady]) {
        for read in ready.iter().filter(|read| self.ids.contains_key(&read.id)) {
            self.delegated.entry(read.id).or_insert(read.index);
        }
    }

    /// Removes and returns the oldest reads whose index from the leader is committed.
    #[inline]
    pub(super) fn complete_delegated(&mut self, committed: LogIndex) -> Vec<ReadReady> {
        let mut completed = Vec::new();
        while let Some((&id, &index)) = self.delegated.first_key_value().filter(|(_, index)| **index <= committed) {
            self.remove(id);
            completed.push(ReadReady { id, index });
        }
        if !completed.is_empty() {
            self.drop_completed();
        }
        completed
    }

    fn remove(&mut self, id: RequestId) -> bool {
        self.delegated.remove(&id);
        let Some(mode) = self.ids.remove(&id) else { return false };
        let count = self.counts.entry((id.origin, mode)).or_default();
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&(id.origin, mode));
        }
        true
    }

    fn forget(&mut self, ids: &[RequestId]) {
        ids.iter().for_each(|id| assert!(self.remove(*id), "{id} is not in any batch"));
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
        if is_new_era {
            (self.timed, self.delegated_at) = (None, None);
        }
        abandoned
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    pub(super) fn on_read(&mut self, id: RequestId, requested: ReadMode) {
        if requested == ReadMode::Log {
            return self.on_propose(id, Data::default());
        }
        self.observe_time();
        if requested == ReadMode::Local
            && let Some(outcome) = self.push_local_read(id)
        {
            return self.reject_if_failed(id, outcome);
        }
        let Some(mode) = self.protocol_read_mode(requested) else {
            return self.reject_if_failed(id, Err(unsupported(requested)));
        };
        let outcome = match self.leadership.leader {
            _ if mode == ReadMode::Quorum => self.push_quorum_read(id, requested),
            None => Err(Rejection::NoLeader),
            Some(leader) if leader == self.config.node => self.push_read(id, requested),
            Some(_) => self.forward_read(id, mode),
        };
        self.reject_if_failed(id, outcome);
    }

    /// Returns the mode in which the protocol serves a read. It never sees a local read.
    fn protocol_read_mode(&self, requested: ReadMode) -> Option<ReadMode> {
        self.protocol.read_mode(if requested == ReadMode::Local { ReadMode::Quorum } else { requested })
    }

    /// Starts a quorum read for local reads that are late. Their callers repeat them if a new era has no quorum reads.
    pub(super) fn start_quorum_reads(&mut self, ids: Vec<RequestId>) {
        if self.protocol.read_mode(ReadMode::Quorum) != Some(ReadMode::Quorum) {
            let (ids, leader) = (self.reads.complete(ids, |id| *id), self.leadership.leader);
            return self.reject(ids.into_iter().map(|id| Rejected { id, reason: Rejection::NotLeader { leader } }));
        }
        let ids: Vec<RequestId> = ids.into_iter().filter(|id| self.reads.contains(*id)).collect();
        ids.iter().for_each(|id| self.reads.waiting.entry(ReadMode::Quorum).or_default().push(*id));
        if self.reads.delegated_at.is_some() {
            self.delegate_reads(ids);
        }
    }

    fn push_quorum_read(&mut self, id: RequestId, requested: ReadMode) -> Result<(), Rejection> {
        self.push_read(id, requested)?;
        if self.reads.delegated_at.is_some() {
            self.delegate_reads(vec![id]);
        }
        Ok(())
    }

    /// Asks the leader to find a quorum for these reads.
    fn delegate_reads(&mut self, ids: Vec<RequestId>) {
        if let Some(leader) = self.leadership.leader.filter(|_| !self.is_leader() && !ids.is_empty()) {
            let ballot = Ballot::new(self.leadership.ballot.round, leader);
            self.send_forwarded(leader, Forwarded::Read { ballot, mode: ReadMode::Quorum, ids });
        }
    }

    fn forward_read(&mut self, id: RequestId, mode: ReadMode) -> Result<(), Rejection> {
        if !self.forward_queue.awaits_reads() {
            self.reads_repeated_at = self.now;
        }
        self.forward_queue.read(id, mode, self.config.limits.reads_max)
    }

    pub(super) fn push_read(&mut self, id: RequestId, requested: ReadMode) -> Result<(), Rejection> {
        let mode = self.protocol_read_mode(requested).ok_or_else(|| unsupported(requested))?;
        self.reads.push(id, requested, mode, self.config.limits.reads_max)
    }

    /// Sends each read in these batches its read index.
    pub(super) fn on_read_states(&mut self, states: Vec<ReadState>) {
        for ReadState { context, index } in states {
            let ready = self.reads.finish(context, self.now).into_iter().map(|id| ReadReady { id, index });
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
        self.direct_acks.iter_mut().for_each(|acks| acks.abandon_reads());
        let (ids, leader) = (self.reads.abandon(is_new_era), self.leadership.leader);
        self.reject(ids.into_iter().map(|id| Rejected { id, reason: Rejection::NotLeader { leader } }));
    }

    /// Forwards the waiting reads again, at most once per election timeout: the request or response may have been lost.
    /// Runs when the leader is heard.
    pub(super) fn repeat_reads(&mut self) {
        let overdue = self.reads.take_overdue(self.config.node, self.now, self.config.timing.election_timeout);
        self.delegate_reads(overdue);
        if self.now.since(self.reads_repeated_at) >= self.config.timing.election_timeout {
            self.reads_repeated_at = self.now;
            self.forward_queue.repeat_reads();
        }
    }
}

fn unsupported(mode: ReadMode) -> Rejection {
    Rejection::Unsupported { what: format!("the read mode '{}'", format!("{mode:?}").to_lowercase()) }
}

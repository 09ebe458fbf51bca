//! A network link with limited bandwidth. It has a queue for each lane, and transmits the most urgent lane first.

use std::collections::{BTreeMap, VecDeque};

use consensus_api::Lane;
use engine_core::protocol_engine::EngineMessage;

/// A link that carries the messages of a [`Cluster`](super::Cluster) in one direction.
pub struct Link<M> {
    /// The bandwidth, in bytes per millisecond. It is unlimited by default.
    pub bytes_per_ms: usize,
    /// The number of bytes that have arrived on the replication lane.
    pub replicated_bytes: usize,
    /// The waiting messages, each with its encoded size.
    queues: BTreeMap<Lane, VecDeque<(usize, EngineMessage<M>)>>,
    /// The number of bytes that the link has transmitted towards the next message.
    credit: usize,
}

impl<M> Link<M> {
    pub(super) fn new() -> Link<M> {
        Link { bytes_per_ms: usize::MAX, replicated_bytes: 0, queues: BTreeMap::new(), credit: 0 }
    }

    /// Queues a message whose encoding has this many bytes.
    pub(super) fn send(&mut self, lane: Lane, bytes: usize, message: EngineMessage<M>) {
        self.queues.entry(lane).or_default().push_back((bytes, message));
    }

    /// Drops the waiting messages.
    pub(super) fn clear(&mut self) {
        self.queues.clear();
    }

    /// Takes the messages that arrive within `millis` milliseconds.
    pub(super) fn transmit(&mut self, millis: u64) -> Vec<EngineMessage<M>> {
        self.credit = self.credit.saturating_add(self.bytes_per_ms.saturating_mul(millis as usize));
        let mut arrived = Vec::new();
        while let Some((lane, queue)) = self.queues.iter_mut().find(|(_, queue)| !queue.is_empty()) {
            if queue.front().is_some_and(|(bytes, _)| *bytes > self.credit) {
                return arrived;
            }
            let Some((bytes, message)) = queue.pop_front() else { return arrived };
            self.credit -= bytes;
            self.replicated_bytes += if *lane == Lane::Replication { bytes } else { 0 };
            arrived.push(message);
        }
        self.credit = 0;
        arrived
    }
}

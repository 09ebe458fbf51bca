//! The outgoing messages of one peer: a bounded queue per stream, and the task that writes it.
//!
//! ```text
//!   send ──▶ queue (dropped if it is full or the peer is disconnected) ──▶ writer: one write for all queued messages
//!
//!   replication over three streams:    1 4 7 ══▶   the streams take the messages in turn:
//!                                      2 5 8 ══▶   if a packet of 1, 4 or 7 is lost,
//!                                      3 6 9 ══▶   the others still arrive
//! ```
//!
//! Each lane has one stream; replication may have [several](TransportLimits::replication_streams).
//!
//! Messages to a disconnected peer are dropped. They would be outdated when it returns, and the engine sends new ones.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use consensus_api::{Lane, NodeId};
use parking_lot::Mutex;
use quinn::{Connection, SendStream, WriteError};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tracing::warn;

use super::context::SharedContext;
use crate::config::TransportLimits;
use crate::counters::Counters;
use crate::frame::{self, HEADER_BYTES};

/// The approximate size of a write. QUIC keeps the buffer until all of it is acknowledged.
const WRITE_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(crate) struct Lanes {
    peer: NodeId,
    lanes: [LaneQueues; Lane::ALL.len()],
    message_bytes_max: usize,
    counters: Arc<Counters>,
}

/// The queues of a lane, one per stream.
#[derive(Debug)]
struct LaneQueues {
    queues: Vec<StreamQueue>,
    /// The number of messages assigned to a queue so far, which selects the next queue.
    next: AtomicUsize,
    dropped: AtomicU64,
}

#[derive(Debug)]
struct StreamQueue {
    state: Mutex<QueueState>,
    filled: Notify,
    bytes_max: usize,
}

#[derive(Debug, Default)]
struct QueueState {
    messages: VecDeque<Bytes>,
    bytes: usize,
    open: bool,
}

impl Lanes {
    pub(crate) fn new(peer: NodeId, limits: &TransportLimits, counters: &Arc<Counters>) -> Lanes {
        let lanes = Lane::ALL.map(|lane| LaneQueues::new(limits.streams(lane), limits.queue_bytes_max(lane)));
        Lanes { peer, lanes, message_bytes_max: limits.frame_bytes_max, counters: Arc::clone(counters) }
    }

    /// Queues a message or drops it.
    pub(crate) fn send(&self, lane: Lane, payload: Bytes) {
        let queues = &self.lanes[lane as usize];
        let too_large = payload.len() > self.message_bytes_max;
        if !too_large && queues.next_queue().push(payload) {
            return;
        }
        self.counters.dropped(lane);
        let dropped = queues.dropped.fetch_add(1, Ordering::Relaxed) + 1;
        // Logged each time the count doubles, to limit the log.
        if dropped.is_power_of_two() {
            warn!(peer = self.peer.0, ?lane, dropped, too_large, "messages dropped");
        }
    }

    /// Called when the peer is connected: messages are queued from now on.
    pub(crate) fn open(&self) {
        self.queues().for_each(|queue| queue.state.lock().open = true);
    }

    /// Called when the peer is disconnected: drops queued and later messages.
    pub(crate) fn close(&self) {
        self.queues().for_each(|queue| *queue.state.lock() = QueueState::default());
    }

    fn queues(&self) -> impl Iterator<Item = &StreamQueue> {
        self.lanes.iter().flat_map(|lane| &lane.queues)
    }
}

impl LaneQueues {
    /// Creates `count` queues that share the lane's limit.
    fn new(count: usize, bytes_max: usize) -> LaneQueues {
        let queue = |_| StreamQueue { state: Mutex::default(), filled: Notify::new(), bytes_max: bytes_max / count };
        LaneQueues { queues: (0..count).map(queue).collect(), next: AtomicUsize::new(0), dropped: AtomicU64::new(0) }
    }

    fn next_queue(&self) -> &StreamQueue {
        match &self.queues[..] {
            [only] => only,
            several => &several[self.next.fetch_add(1, Ordering::Relaxed) % several.len()],
        }
    }
}

impl StreamQueue {
    /// Returns false if the queue is full. An empty queue accepts any message.
    fn push(&self, payload: Bytes) -> bool {
        let bytes = HEADER_BYTES + payload.len();
        let mut state = self.state.lock();
        if !state.open {
            // Dropped without being counted: the peer's status shows that it is disconnected.
            return true;
        }
        if state.bytes + bytes > self.bytes_max && !state.messages.is_empty() {
            return false;
        }
        state.bytes += bytes;
        state.messages.push_back(payload);
        let first = state.messages.len() == 1;
        drop(state);
        if first {
            self.filled.notify_one();
        }
        true
    }

    /// Waits for messages and takes about [`WRITE_BYTES`] of them.
    async fn take(&self, batch: &mut Vec<Bytes>) {
        loop {
            if self.try_take(batch) {
                return;
            }
            self.filled.notified().await;
        }
    }

    fn try_take(&self, batch: &mut Vec<Bytes>) -> bool {
        let mut state = self.state.lock();
        let mut taken = 0;
        while taken < WRITE_BYTES {
            let Some(message) = state.messages.pop_front() else { break };
            taken += HEADER_BYTES + message.len();
            batch.push(message);
        }
        state.bytes -= taken;
        !batch.is_empty()
    }
}

/// Opens the streams of all lanes, and writes the queued messages until the connection ends or the future is dropped.
pub(crate) async fn write_all(context: &SharedContext, connection: &Connection, lanes: &Arc<Lanes>) {
    let mut writers = JoinSet::new();
    for lane in Lane::ALL {
        for number in 0..lanes.lanes[lane as usize].queues.len() {
            let Ok(stream) = connection.open_uni().await else { return };
            // Fails only for a closed stream.
            let _ = stream.set_priority(lane.priority());
            let (context, lanes) = (Arc::clone(context), Arc::clone(lanes));
            writers.spawn(async move {
                let queue = &lanes.lanes[lane as usize].queues[number];
                write_stream(&context, lane, queue, stream).await
            });
        }
    }
    lanes.open();
    // An idle writer does not notice that the connection is closed.
    tokio::select! {
        _ = writers.join_next() => {}
        _ = connection.closed() => {}
    }
}

async fn write_stream(
    context: &SharedContext,
    lane: Lane,
    queue: &StreamQueue,
    mut stream: SendStream,
) -> Result<(), WriteError> {
    let (mut batch, mut chunks) = (Vec::new(), Vec::new());
    loop {
        queue.take(&mut batch).await;
        // This node belongs to no cluster yet.
        let Some(scope) = context.scope() else {
            batch.clear();
            continue;
        };
        context.counters.sent(lane, &batch);
        frame::encode_all(&scope, lane, &batch, &mut chunks);
        batch.clear();
        stream.write_all_chunks(&mut chunks).await?;
        chunks.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lanes() -> Lanes {
        let limits = TransportLimits { frame_bytes_max: 1000, ..TransportLimits::default() };
        Lanes::new(NodeId(2), &limits, &Arc::default())
    }

    fn dropped(lanes: &Lanes) -> [u64; Lane::ALL.len()] {
        lanes.counters.read().lanes.map(|lane| lane.dropped_messages)
    }

    #[test]
    fn messages_to_a_disconnected_peer_are_dropped() {
        let lanes = lanes();
        lanes.send(Lane::Control, Bytes::from_static(b"early"));
        lanes.open();
        assert!(!lanes.lanes[Lane::Control as usize].queues[0].try_take(&mut Vec::new()));
        lanes.send(Lane::Control, Bytes::from_static(b"stale"));
        lanes.close();
        lanes.open();
        assert!(!lanes.lanes[Lane::Control as usize].queues[0].try_take(&mut Vec::new()));
    }

    #[test]
    fn a_full_queue_drops_and_counts_messages() {
        let lanes = lanes();
        lanes.open();
        let payload = Bytes::from(vec![0; 1000]);
        let fit = TransportLimits::default().queue_bytes_max(Lane::Control) / (1000 + HEADER_BYTES);
        for _ in 0..fit + 3 {
            lanes.send(Lane::Control, payload.clone());
        }
        assert_eq!(dropped(&lanes), [3, 0, 0, 0, 0]);
    }

    #[test]
    fn a_message_over_the_frame_limit_is_dropped_and_counted() {
        let lanes = lanes();
        lanes.open();
        lanes.send(Lane::Bulk, Bytes::from(vec![0; 1001]));
        assert_eq!(dropped(&lanes), [0, 0, 0, 0, 1]);
    }

    #[test]
    fn several_streams_take_messages_in_turn_and_share_the_limit() {
        let limits = TransportLimits { replication_streams: 3, ..TransportLimits::default() };
        let lanes = Lanes::new(NodeId(2), &limits, &Arc::default());
        lanes.open();
        for number in 0..7 {
            lanes.send(Lane::Replication, Bytes::from(vec![number]));
        }
        let queues = &lanes.lanes[Lane::Replication as usize].queues;
        let taken = queues.iter().map(|queue| {
            let mut batch = Vec::new();
            queue.try_take(&mut batch);
            batch.iter().map(|message| message[0]).collect::<Vec<_>>()
        });
        assert_eq!(taken.collect::<Vec<_>>(), [vec![0, 3, 6], vec![1, 4], vec![2, 5]]);
        assert_eq!(queues[0].bytes_max, limits.command_queue_bytes_max / 3);
        assert_eq!(lanes.lanes[Lane::Control as usize].queues.len(), 1);
    }
}

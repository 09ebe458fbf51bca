//! Received messages that the owner has not taken yet: one bounded queue per lane.
//!
//! ```text
//!   stream readers ── deliver ──▶ │ control     │ ──┐
//!   (wait while their lane        │ replication │   ├── receive: all messages, the most urgent lane first
//!    is full, so that QUIC        │ requests    │   │
//!    slows the sender down)       │ bulk        │ ──┘
//! ```

use std::collections::VecDeque;

use consensus_api::{Incoming, Lane};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::frame::HEADER_BYTES;

#[derive(Debug)]
pub(crate) struct Inbox {
    state: Mutex<State>,
    arrived: Notify,
    space: [Notify; Lane::ALL.len()],
    lane_bytes_max: usize,
}

#[derive(Debug, Default)]
struct State {
    queues: [Queue; Lane::ALL.len()],
    closed: bool,
}

#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Incoming>,
    bytes: usize,
}

impl Inbox {
    /// Readers wait while their lane contains at least `lane_bytes_max` bytes.
    pub(crate) fn new(lane_bytes_max: usize) -> Inbox {
        Inbox { state: Mutex::default(), arrived: Notify::new(), space: Default::default(), lane_bytes_max }
    }

    /// Queues messages of one lane as soon as it is below its limit, which it may exceed by one batch per reader.
    pub(crate) async fn deliver(&self, lane: Lane, batch: &mut Vec<Incoming>) {
        let index = lane as usize;
        loop {
            // Registered before the check, so that no notification is missed.
            let space = self.space[index].notified();
            if self.try_deliver(index, batch) {
                return;
            }
            space.await;
        }
    }

    fn try_deliver(&self, index: usize, batch: &mut Vec<Incoming>) -> bool {
        let mut state = self.state.lock();
        if state.closed {
            batch.clear();
            return true;
        }
        let queue = &mut state.queues[index];
        if queue.bytes >= self.lane_bytes_max {
            return false;
        }
        queue.bytes += batch.iter().map(|message| HEADER_BYTES + message.payload.len()).sum::<usize>();
        queue.messages.extend(batch.drain(..));
        drop(state);
        self.arrived.notify_one();
        true
    }

    /// Waits for messages and takes all of them. Returns false once the inbox is closed. Only one task may call this.
    pub(crate) async fn receive(&self, batch: &mut Vec<Incoming>) -> bool {
        loop {
            match self.take(batch) {
                Some(0) => self.arrived.notified().await,
                Some(_) => return true,
                None => return false,
            }
        }
    }

    /// Returns the number of messages; `None` once closed.
    fn take(&self, batch: &mut Vec<Incoming>) -> Option<usize> {
        let before = batch.len();
        let mut state = self.state.lock();
        if state.closed {
            return None;
        }
        for (queue, space) in state.queues.iter_mut().zip(&self.space) {
            batch.extend(queue.messages.drain(..));
            if std::mem::take(&mut queue.bytes) >= self.lane_bytes_max {
                space.notify_waiters();
            }
        }
        Some(batch.len() - before)
    }

    /// Makes `receive` return false, and drops all messages.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.queues = Default::default();
        drop(state);
        self.arrived.notify_one();
        self.space.iter().for_each(Notify::notify_waiters);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use consensus_api::NodeId;

    use super::*;

    fn message(lane: Lane, bytes: usize) -> Incoming {
        Incoming { from: NodeId(2), lane, payload: Bytes::from(vec![0; bytes]) }
    }

    #[tokio::test]
    async fn a_full_lane_blocks_only_its_own_readers() {
        let inbox = Inbox::new(1000);
        inbox.deliver(Lane::Bulk, &mut vec![message(Lane::Bulk, 1000)]).await;
        let mut second = vec![message(Lane::Bulk, 1)];
        let mut urgent = vec![message(Lane::Control, 1)];
        tokio::select! {
            biased;
            () = inbox.deliver(Lane::Bulk, &mut second) => panic!("the bulk lane was full"),
            () = inbox.deliver(Lane::Control, &mut urgent) => {}
        }
        let mut batch = Vec::new();
        assert!(inbox.receive(&mut batch).await);
        assert_eq!(batch.iter().map(|message| message.lane).collect::<Vec<_>>(), [Lane::Control, Lane::Bulk]);
        inbox.deliver(Lane::Bulk, &mut second).await;
        assert!(second.is_empty());
    }

    #[tokio::test]
    async fn a_waiting_reader_continues_when_there_is_space() {
        let inbox = Inbox::new(10);
        inbox.deliver(Lane::Bulk, &mut vec![message(Lane::Bulk, 10)]).await;
        let mut second = vec![message(Lane::Bulk, 7)];
        let mut batch = Vec::new();
        tokio::join!(inbox.deliver(Lane::Bulk, &mut second), async {
            assert!(inbox.receive(&mut batch).await);
        });
        assert!(inbox.receive(&mut batch).await);
        assert_eq!(batch.iter().map(|message| message.payload.len()).collect::<Vec<_>>(), [10, 7]);
    }
}

//! A network between the nodes of one process, for examples and tests. It needs no sockets and no certificates.
//!
//! ```text
//!   node 1 ── send ──▶ inbox of node 2: one queue per lane ── receive, the most urgent lane first ──▶ node 2
//! ```
//!
//! ```
//! use bytes::Bytes;
//! use consensus_api::{Lane, Member, Membership, NodeId, StoreId, Transport};
//! use memory::MemoryNetwork;
//!
//! # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
//! let network = MemoryNetwork::default();
//! let (one, two) = (network.connect(NodeId(1)), network.connect(NodeId(2)));
//! let member = |id: u64| (NodeId(id), Member { address: String::new(), store: StoreId(id.into()), priority: 0 });
//! one.set_membership(&Membership::of_voters([member(1), member(2)]));
//!
//! one.send(NodeId(2), Lane::Control, Bytes::from("hello"));
//! let mut received = Vec::new();
//! two.receive(&mut received).await;
//! assert_eq!(received[0].payload, "hello");
//! # });
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use consensus_api::{Incoming, Lane, Membership, NodeId, Transport};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The maximum number of bytes queued for a node on one lane. Further messages are dropped.
const LANE_BYTES_MAX: usize = 16 << 20;

/// An in-process network. Clones share the same network.
#[derive(Clone, Default)]
pub struct MemoryNetwork {
    inboxes: Arc<Mutex<BTreeMap<NodeId, Arc<Inbox>>>>,
    isolated: Arc<Mutex<BTreeSet<NodeId>>>,
}

#[derive(Default)]
struct Inbox {
    queues: Mutex<Queues>,
    changed: Notify,
}

#[derive(Default)]
struct Queues {
    lanes: BTreeMap<Lane, Queue>,
    closed: bool,
}

#[derive(Default)]
struct Queue {
    messages: Vec<Incoming>,
    bytes: usize,
}

/// One node's connection to a [`MemoryNetwork`]. It sends only to the members given to [`Transport::set_membership`].
pub struct MemoryTransport {
    node: NodeId,
    network: MemoryNetwork,
    inbox: Arc<Inbox>,
    members: Mutex<BTreeSet<NodeId>>,
}

impl MemoryNetwork {
    /// Connects a node. An earlier connection with the same id receives no new messages.
    pub fn connect(&self, node: NodeId) -> MemoryTransport {
        let inbox = Arc::new(Inbox::default());
        self.inboxes.lock().insert(node, inbox.clone());
        MemoryTransport { node, network: self.clone(), inbox, members: Mutex::default() }
    }

    /// Drops all messages from and to a node, until [`heal`](MemoryNetwork::heal) is called.
    pub fn isolate(&self, node: NodeId) {
        self.isolated.lock().insert(node);
    }

    /// Returns whether a node is [isolated](MemoryNetwork::isolate).
    pub fn is_isolated(&self, node: NodeId) -> bool {
        self.isolated.lock().contains(&node)
    }

    /// Ends the isolation of all nodes.
    pub fn heal(&self) {
        self.isolated.lock().clear();
    }
}

#[async_trait]
impl Transport for MemoryTransport {
    fn send(&self, to: NodeId, lane: Lane, payload: Bytes) {
        if !self.members.lock().contains(&to) || self.network.is_isolated(self.node) || self.network.is_isolated(to) {
            return;
        }
        let Some(inbox) = self.network.inboxes.lock().get(&to).cloned() else { return };
        let mut queues = inbox.queues.lock();
        let closed = queues.closed;
        let queue = queues.lanes.entry(lane).or_default();
        if !closed && queue.bytes + payload.len() <= LANE_BYTES_MAX {
            queue.bytes += payload.len();
            queue.messages.push(Incoming { from: self.node, lane, payload });
            inbox.changed.notify_one();
        }
    }

    async fn receive(&self, batch: &mut Vec<Incoming>) -> bool {
        loop {
            {
                let mut queues = self.inbox.queues.lock();
                if queues.closed {
                    return false;
                }
                let before = batch.len();
                std::mem::take(&mut queues.lanes).into_values().for_each(|queue| batch.extend(queue.messages));
                if batch.len() > before {
                    return true;
                }
            }
            self.inbox.changed.notified().await;
        }
    }

    fn set_membership(&self, membership: &Membership) {
        *self.members.lock() = membership.members.keys().copied().collect();
    }

    async fn close(&self) {
        *self.inbox.queues.lock() = Queues { closed: true, ..Queues::default() };
        self.inbox.changed.notify_one();
    }
}

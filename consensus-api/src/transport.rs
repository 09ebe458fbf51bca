//! Messages between nodes.

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::membership::Membership;

/// A stream of messages. Lanes do not block each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Lane {
    /// Votes, heartbeats and read confirmations: small and urgent.
    Control,
    /// Entries and their acknowledgements.
    Replication,
    /// Forwarded requests.
    Requests,
    /// Old entries for a node that lags. New entries need not wait behind them.
    CatchUp,
    /// Snapshots.
    Bulk,
}

impl Lane {
    /// All lanes, with the most urgent first.
    pub const ALL: [Lane; 5] = [Lane::Control, Lane::Replication, Lane::Requests, Lane::CatchUp, Lane::Bulk];

    /// Returns the lane's priority on a full link. Higher values go first, and equal values take turns. If replication had
    /// precedence, an overloaded leader would send its followers neither a read index nor a missing entry.
    pub fn priority(self) -> i32 {
        match self {
            Lane::Control => 2,
            Lane::Replication | Lane::Requests | Lane::CatchUp => 1,
            Lane::Bulk => 0,
        }
    }
}

/// A received message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incoming {
    /// The authenticated sender.
    pub from: NodeId,
    /// The lane on which the message arrived.
    pub lane: Lane,
    /// The bytes that the sender passed to [`Transport::send`].
    pub payload: Bytes,
}

/// Sends messages between the nodes of a cluster over authenticated connections.
///
/// Messages may be lost, duplicated, delayed and reordered. Engines handle all of this, so a transport needs no
/// retries. On a full link, [`Lane::Control`] should overtake the other lanes: that is how a replica measures the link's queue.
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Queues a message. Never blocks. Drops the message if the peer is unknown, unreachable or too slow.
    fn send(&self, to: NodeId, lane: Lane, payload: Bytes);

    /// Waits for messages and appends all that have arrived to `batch`. Returns false once the transport is closed.
    /// Only one task may call this. Cancelling the call loses no messages.
    async fn receive(&self, batch: &mut Vec<Incoming>) -> bool;

    /// Waits for evidence that the process of a peer has ended, such as a closed port, and returns that peer. If it is
    /// the leader, the election then starts without waiting for a timeout. A hint may be false, late, repeated or missing.
    /// Only one task may call this. By default there are no hints.
    async fn next_crash_hint(&self) -> NodeId {
        std::future::pending().await
    }

    /// Sets the peers: connects to new members and disconnects from removed members.
    fn set_membership(&self, membership: &Membership);

    /// Closes all connections and makes [`receive`](Self::receive) return false.
    async fn close(&self);
}

//! The peers whose processes have probably ended, until the owner of the transport takes them.

use std::collections::BTreeSet;

use consensus_api::NodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct CrashHints {
    peers: Mutex<BTreeSet<NodeId>>,
    added: Notify,
}

impl CrashHints {
    pub(crate) fn add(&self, peer: NodeId) {
        self.peers.lock().insert(peer);
        self.added.notify_one();
    }

    /// Waits for a hint. Only one task may call this.
    pub(crate) async fn take(&self) -> NodeId {
        loop {
            if let Some(peer) = self.peers.lock().pop_first() {
                return peer;
            }
            self.added.notified().await;
        }
    }
}

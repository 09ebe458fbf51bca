//! What a transfer asks its caller to do.

use std::sync::Arc;

use consensus_api::{NodeId, SnapshotManifest};

use super::message::TransferMessage;

/// The actions that the caller of [`TransferManager::poll`](super::TransferManager::poll) must execute.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransferActions {
    /// The messages to send on the bulk lane, each with its recipient.
    pub messages: Vec<(NodeId, TransferMessage)>,
    /// A completely received snapshot to install. Report the outcome to
    /// [`installed`](super::TransferManager::installed).
    pub install: Option<Arc<SnapshotManifest>>,
    /// Whether to take a new snapshot, because a peer needs a snapshot and no existing snapshot is suitable.
    pub take: bool,
}

impl TransferActions {
    pub(super) fn send(&mut self, to: NodeId, message: TransferMessage) {
        self.messages.push((to, message));
    }
}

//! The messages of a snapshot transfer, on the bulk lane.

use bytes::Bytes;
use consensus_api::{Data, LogIndex, SnapshotId, SnapshotManifest};
use serde::{Deserialize, Serialize};

/// A message of a snapshot transfer. Each message names its snapshot, so that transfers do not mix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferMessage {
    /// The sender offers a snapshot.
    Offer {
        /// Describes the snapshot, including its id and size.
        manifest: SnapshotManifest,
    },
    /// The receiver has stored everything before `offset`.
    Have {
        /// The snapshot that is being received.
        id: SnapshotId,
        /// The position of the first missing byte.
        offset: u64,
    },
    /// The sender sends a part of the snapshot.
    Chunk {
        /// The snapshot that is being sent.
        id: SnapshotId,
        /// The position of the chunk's first byte in the snapshot.
        offset: u64,
        /// The chunk's content, at most `chunk_bytes` long.
        bytes: Data,
        /// CRC-32 of `bytes`, computed when they were read.
        crc: u32,
    },
    /// The receiver's tables have reached the snapshot's index, so the transfer is complete.
    Installed {
        /// The snapshot that was offered.
        id: SnapshotId,
        /// The receiver's applied index, which may be beyond the snapshot.
        index: LogIndex,
    },
    /// The receiver rejects the snapshot, so the transfer has failed.
    Rejected {
        /// The snapshot that was offered.
        id: SnapshotId,
        /// The reason, which the sender logs.
        why: RejectReason,
    },
}

/// The reason why a receiver rejected a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RejectReason {
    /// The receiver is busy with a snapshot from another node.
    #[error("it is receiving a snapshot from another node")]
    Busy,
    /// The receiver's snapshot store failed, with this error text.
    #[error("it cannot store the snapshot: {0}")]
    StoreFailed(String),
    /// The complete snapshot could not be installed, with this error text. The sender takes a new snapshot.
    #[error("it cannot install the snapshot: {0}")]
    InstallFailed(String),
}

impl TransferMessage {
    /// Creates a [`TransferMessage::Chunk`] and computes its checksum.
    pub fn chunk(id: SnapshotId, offset: u64, bytes: Bytes) -> TransferMessage {
        let crc = crc32fast::hash(&bytes);
        TransferMessage::Chunk { id, offset, bytes: Data(bytes), crc }
    }

    /// Returns the id of the snapshot that the message is about.
    pub fn id(&self) -> SnapshotId {
        match self {
            TransferMessage::Offer { manifest } => manifest.id,
            TransferMessage::Have { id, .. }
            | TransferMessage::Chunk { id, .. }
            | TransferMessage::Installed { id, .. }
            | TransferMessage::Rejected { id, .. } => *id,
        }
    }

    /// Returns whether the message goes from the sender of a snapshot to its receiver.
    pub fn is_from_sender(&self) -> bool {
        matches!(self, TransferMessage::Offer { .. } | TransferMessage::Chunk { .. })
    }
}

//! The messages of a snapshot transfer, on the bulk lane.

use bincode::{Decode, Encode};
use bytes::Bytes;
use consensus_api::{Data, LogIndex, SnapshotId, SnapshotManifest};

/// Each message names its snapshot, so that transfers do not mix.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum TransferMessage {
    /// Sender: offers a snapshot.
    Offer { manifest: SnapshotManifest },
    /// Receiver: everything before `offset` is stored.
    Have { id: SnapshotId, offset: u64 },
    /// Sender: bytes of the snapshot, from `offset` on.
    Chunk {
        id: SnapshotId,
        offset: u64,
        bytes: Data,
        /// CRC-32 of `bytes`, computed when they were read.
        crc: u32,
    },
    /// Receiver: the tables have applied `index`, the snapshot or more.
    Installed { id: SnapshotId, index: LogIndex },
    /// Receiver: the transfer has failed.
    Rejected { id: SnapshotId, why: RejectReason },
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum RejectReason {
    #[error("it is receiving a snapshot from another node")]
    Busy,
    #[error("it cannot store the snapshot: {0}")]
    StoreFailed(String),
    #[error("it cannot install the snapshot: {0}")]
    InstallFailed(String),
}

impl TransferMessage {
    pub fn chunk(id: SnapshotId, offset: u64, bytes: Bytes) -> TransferMessage {
        let crc = crc32fast::hash(&bytes);
        TransferMessage::Chunk { id, offset, bytes: Data(bytes), crc }
    }

    pub fn id(&self) -> SnapshotId {
        match self {
            TransferMessage::Offer { manifest } => manifest.id,
            TransferMessage::Have { id, .. }
            | TransferMessage::Chunk { id, .. }
            | TransferMessage::Installed { id, .. }
            | TransferMessage::Rejected { id, .. } => *id,
        }
    }

    /// Whether the message goes from the sender of a snapshot to its receiver.
    pub fn is_from_sender(&self) -> bool {
        matches!(self, TransferMessage::Offer { .. } | TransferMessage::Chunk { .. })
    }
}

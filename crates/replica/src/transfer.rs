//! Transfers a snapshot from one node to another, over a lane that loses, repeats and reorders messages.
//!
//! ```text
//!   SnapshotSender (one for each peer)                       SnapshotReceiver (one at a time)
//!      ──Offer{manifest}──────────────────────────────────▶     repeated after a timeout
//!      ◀─────────────────────────────────Have{offset}──────     the first missing byte: a transfer resumes there
//!      ──Chunk{offset, bytes, crc}────────────────────────▶     a window of them, within the rate limit
//!      ◀─────────────────────────────────Have{offset}──────     repeated where a chunk is missing or damaged
//!      ◀────────────────────────────Installed{index}───────     or Rejected, with the reason
//! ```
//!
//! Neither end has threads, and the caller passes in the time. [`TransferManager`] combines both ends over one snapshot
//! store; a thread runs it in the driver, and the simulator runs it in virtual time. It also decides how much log is kept
//! for peers that catch up.
//!
//! The receiver takes bytes only in order, so neither end buffers more than one chunk. Every message names its snapshot
//! by the hash of its content, so two snapshots never mix.

mod actions;
mod manager;
mod message;
mod rate;
mod receiver;
mod retention;
mod sender;

use std::time::Duration;

pub use actions::TransferActions;
pub use manager::TransferManager;
pub use message::{RejectReason, TransferMessage};
pub use rate::Rate;
pub use receiver::SnapshotReceiver;
pub use retention::{CatchUpPosition, LogGrowth};
pub use sender::{SnapshotSender, TransferOutcome};

/// The sizes, rate limit and timeouts of snapshot transfers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferSettings {
    /// The maximum number of snapshot bytes in one message.
    pub chunk_bytes: usize,
    /// The sender pauses while this many bytes are unacknowledged. Keep it below the transport's bulk lane capacity.
    pub window_bytes: u64,
    /// The maximum rate at which this node sends snapshots, to all peers together.
    pub bytes_per_second: u64,
    /// Without progress for this long, the sender repeats its offer to learn the receiver's offset.
    pub offer_timeout: Duration,
    /// Without a message from the receiver for this long, the transfer fails.
    pub peer_timeout: Duration,
    /// Without a chunk from the sender for this long, the receiver accepts another sender.
    pub sender_timeout: Duration,
    /// The pause after a transfer to a peer, successful or not.
    pub cooldown: Duration,
    /// How long the log is kept for a lagging peer after its last progress, so that it continues without another
    /// snapshot. Peers report their progress once a second, so this must be several seconds, and longer than a
    /// link takes for one message with entries.
    pub keep_log_for: Duration,
}

impl Default for TransferSettings {
    fn default() -> TransferSettings {
        TransferSettings {
            chunk_bytes: 256 << 10,
            window_bytes: 2 << 20,
            bytes_per_second: 64 << 20,
            offer_timeout: Duration::from_secs(1),
            peer_timeout: Duration::from_secs(30),
            sender_timeout: Duration::from_secs(5),
            cooldown: Duration::from_secs(2),
            keep_log_for: Duration::from_secs(30),
        }
    }
}

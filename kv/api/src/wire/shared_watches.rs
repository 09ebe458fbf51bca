//! The frames of a connection that carries many watches.
//!
//! Each watch has its own flow control, so a watch that nobody reads delays no other watch: the node sends no further
//! event while the client has not acknowledged [`WINDOW_BYTES`] of that watch's events.

use serde::{Deserialize, Serialize};

use super::{Leader, WatchRequest};

/// The maximum number of watches on one connection. A watch counts until the client cancels it, even after its last event.
pub const WATCHES_MAX: usize = 4096;
/// The size of a watch's unacknowledged frames at which the node waits, without their lengths.
pub const WINDOW_BYTES: u64 = 1 << 20;

/// A frame from the client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchCommand {
    /// Starts a watch.
    Start {
        /// A number that the client has not used on this connection.
        id: u64,
        /// The range and the position.
        request: WatchRequest,
    },
    /// Acknowledges events.
    Consumed {
        /// The id of the watch.
        id: u64,
        /// The total size of the watch's frames that the client has processed, without their lengths.
        bytes: u64,
    },
    /// Ends the watch with this id.
    Cancel(u64),
    /// Asks for [`WatchMessage::Alive`].
    Probe,
}

/// A frame from the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchMessage {
    /// The next frame is a [`WatchEvent`](super::WatchEvent) of the watch with this id. It is a frame of its own, so that
    /// the node can encode it once for all watches of a range.
    Event(u64),
    /// The response to a probe.
    Alive,
    /// The leader has changed.
    Leader(Leader),
}

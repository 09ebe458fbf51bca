//! The native client protocol: frames over TLS on TCP, at the same port number as the peers' UDP port.
//!
//! ```text
//!   a connection, ALPN "quorate-client/2"
//!   client: hello, which names the purpose         node: hello, or a rejection
//!   ├─ for requests   client: frames of requests   node: frames of responses, in any order, and other messages
//!   └─ for watches    client: starts and cancels   node: frames of changes; see `shared_watches`
//!
//!   hello   "Qc" │ version u8 │ 0 │ length u16 LE │ body          never changes
//!   frame   length u32 LE │ body                                  the body is encoded by `consensus_api::codec`
//! ```
//!
//! Clients use TCP because it costs less than QUIC for small frames. In an echo test on loopback with 256 connections,
//! tokio-rustls 0.26 served 1.8 times as many requests as quinn 0.11.
//!
//! All requests of a client share one connection. Each side batches waiting messages into the next frame, so frames
//! grow under load and a single request is sent at once. A response carries its request's id, which is unique among the
//! outstanding requests of the connection. Watches have connections of their own, so their data never lies ahead of a
//! response.
//!
//! A node accepts at most [`Welcome::window`] outstanding requests and stops reading beyond that; TCP's flow control
//! then slows the client down. An oversized or malformed frame closes the connection with a reason.
//!
//! The client's hello and the node's welcome are each followed by an `Option<Secret>` in the format of a hello. It is a
//! [password ticket](crate::protocol::TICKET_HEADER).

mod frame;
pub mod hello;
pub mod shared_watches;

pub use frame::{FRAME_BYTES_MAX, FrameError, FrameReader, append_frame};
pub use hello::{ClientHello, HelloError, HelloRejection, Leader, Purpose, ServerHello, Welcome};

use consensus_api::Data;
use serde::{Deserialize, Serialize};

use crate::protocol::{Consistency, ErrorCode};
use crate::watch_position::WatchPosition;
use crate::{Change, Item, KeyRange, Reply, ScanPage};

/// The protocol's name in the TLS handshake.
pub const ALPN: &[u8] = b"quorate-client/2";
/// The name that clients of version 0.1 offer. A node completes their handshake only to tell them to upgrade, which an alert
/// of TLS cannot say.
pub const REFUSED_ALPN: &[u8] = b"quorate-client/1";
/// The version of hellos and frames.
pub const PROTOCOL_VERSION: u8 = 6;
/// The maximum size of a TLS record in bytes. A record can be read only once it is complete, so on a slow link a large
/// record would make its sender seem silent.
pub const RECORD_BYTES_MAX: usize = 4 << 10;
/// The maximum number of requests in a frame.
pub const FRAME_REQUESTS_MAX: usize = 4096;
/// The maximum memory, in bytes, that the requests of a frame may use, as measured by [`Request::bytes`].
pub const REQUESTS_BYTES_MAX: usize = 2 * FRAME_BYTES_MAX;
/// The maximum span of request numbers that a session has in use, counted from the lowest outstanding number. The
/// cluster keeps this many replies, and a client allocates no number beyond the span.
pub const SESSION_NUMBERS_MAX: u64 = 4096;

/// A frame of requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requests {
    /// The time in milliseconds after which the node should fail the requests. The node also has its own limit.
    pub timeout_ms: u32,
    /// The requests: at most [`FRAME_REQUESTS_MAX`], with a total of at most [`REQUESTS_BYTES_MAX`] bytes. A
    /// frame without requests is a probe, to which the node responds with [`ServerMessage::Alive`].
    pub requests: Vec<ClientRequest>,
}

/// A request with the id that matches it to its response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRequest {
    /// The id that the client chose. The response repeats it.
    pub id: u64,
    /// The operation to execute.
    pub request: Request,
}

/// An operation that a client asks a node to execute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Changes the store, or opens or closes a session.
    Write(crate::Request),
    /// Reads one key.
    Get {
        /// The key to read.
        key: Data,
        /// The guarantee that the read must give.
        consistency: Consistency,
    },
    /// Reads one page of a range. The node limits the page as well.
    Scan {
        /// The keys to read.
        range: KeyRange,
        /// The maximum number of items in the page.
        limit: u32,
        /// The guarantee that the read must give.
        consistency: Consistency,
    },
}

impl Request {
    /// Returns the approximate size in bytes, both in a frame and in memory.
    pub fn bytes(&self) -> usize {
        const FLAT: usize = 64;
        FLAT + match self {
            Request::Write(request) => request.command.bytes(),
            Request::Get { key, .. } => key.len(),
            Request::Scan { range, .. } => range.bytes(),
        }
    }
}

/// A frame from a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerMessage {
    /// Responses to requests, in any order.
    Responses(Vec<ClientResponse>),
    /// The leader has changed.
    Leader(Leader),
    /// The node is running and reads this connection. It says so after a probe, and when it is no longer busy.
    Alive,
    /// The requests make progress: a further part of a frame has arrived, or the node has applied further entries.
    Receiving,
    /// Until its next [`ServerMessage::Alive`], the node may leave probes unread: the connection has reached a limit, or
    /// is delivering a large frame.
    Busy,
    /// The node closes the connection for this reason. Outstanding writes may have been applied.
    Closed(String),
    /// The addresses of the members have changed.
    Members(Vec<String>),
}

/// A response with the id of its request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientResponse {
    /// The request's id.
    pub id: u64,
    /// The outcome of the request.
    pub response: Response,
}

/// A node's response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The state machine's reply to a write. A repeated write gets the same reply.
    Reply(Reply),
    /// The result of a get, or `None` if the key does not exist.
    Got(Option<Item>),
    /// The result of a scan.
    Scanned(ScanPage),
    /// The request failed, or its outcome is unknown.
    Failed(Failure),
}

/// The reason why a request failed. After [`ErrorCode::UnknownOutcome`] a write may have been applied, or may still be.
/// After every other code this copy of the request was not applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The machine-readable cause.
    pub code: ErrorCode,
    /// What failed, and what to do.
    pub message: String,
}

/// What a client asks to watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchRequest {
    /// The keys to watch.
    pub range: KeyRange,
    /// The position to start from. With `None`, the watch starts after all writes that have been acknowledged so far.
    pub from: Option<WatchPosition>,
}

/// A frame that a node sends for a watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchEvent {
    /// The watch has started. This is the first event.
    Started {
        /// The position after which the watch delivers changes. It names the cluster.
        at: WatchPosition,
    },
    /// Delivers changes and progress. The node sends its progress even if the range does not change, so that the client
    /// can resume from a recent revision.
    Changes {
        /// The changes in revision order, possibly none.
        changes: Vec<Change>,
        /// All changes up to and including this revision have now been sent.
        through: u64,
    },
    /// The node no longer has the changes that the watch needs. This is the last event.
    Compacted {
        /// The first revision from which the node still has all changes.
        first: u64,
    },
    /// The watch failed. This is the last event.
    Failed(Failure),
}

//! The client protocol over QUIC.
//!
//! ```text
//!   connection, ALPN "quorate-client/1", TLS with certificates on both sides
//!   ├─ stream 1   client: hello                        node: hello, or a rejection
//!   │             client: frames of requests           node: frames of answers, in any order, and leader changes
//!   ├─ stream 2…  client: one WatchRequest             node: frames of changes in order of revisions
//!   └─ close      a code ([`close`]) and a text
//!
//!   hello   "Qc" │ version u8 │ 0 │ length u16 LE │ body          never changes
//!   frame   length u32 LE │ body                                  the body is encoded by `consensus_api::codec`
//! ```
//!
//! All requests share one stream, because a stream costs more than a request. Each side puts everything that waits into
//! the next frame, so frames grow under load and a single request is sent at once. An answer carries its request's id,
//! which is unique among the unanswered requests of the connection.
//!
//! A node accepts at most [`Welcome::window`] unanswered requests and stops reading beyond that; QUIC's flow control
//! then slows the client down. An oversized or malformed frame closes the connection with a reason.

mod frame;
pub mod hello;

pub use frame::{FRAME_BYTES_MAX, FrameError, FrameReader, append_frame};
pub use hello::{ClientHello, HelloError, HelloRejection, Leader, ServerHello, Welcome};

use bincode::{Decode, Encode};
use consensus_api::Data;
use kv_api::{Change, Item, KeyRange, Reply, ScanPage};

use crate::protocol::{Consistency, ErrorCode};
use crate::watch_position::WatchPosition;

/// The protocol's name in the TLS handshake.
pub const ALPN: &[u8] = b"quorate-client/1";
/// The version of hellos and frames.
pub const PROTOCOL_VERSION: u8 = 4;
/// The most requests in a frame.
pub const FRAME_REQUESTS_MAX: usize = 4096;
/// The most memory that the requests of a frame may take, by [`Request::bytes`].
pub const REQUESTS_BYTES_MAX: usize = 2 * FRAME_BYTES_MAX;
/// The most numbers of a session in use at a time, counted from the lowest unanswered one. The cluster keeps this many
/// replies, and a client allocates no number beyond.
pub const SESSION_NUMBERS_MAX: u64 = 4096;

/// Codes with which a connection is closed.
pub mod close {
    /// The connection is no longer needed.
    pub const DONE: u32 = 0;
    /// The hello was rejected.
    pub const REJECTED: u32 = 1;
    /// A frame was invalid or too large.
    pub const BAD_FRAME: u32 = 2;
    /// The node is stopping. Unanswered writes may have been applied.
    pub const STOPPING: u32 = 3;
    /// The client has read nothing for too long, and what waits for it takes the node's memory. Also the code with which
    /// a watch's stream is reset; the watch can resume.
    pub const SLOW_READER: u32 = 4;
}

/// A frame of requests.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Requests {
    /// After this time, in milliseconds, the node should fail the requests. The node has a limit of its own.
    pub timeout_ms: u32,
    /// At most [`FRAME_REQUESTS_MAX`], of at most [`REQUESTS_BYTES_MAX`] bytes.
    pub requests: Vec<ClientRequest>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClientRequest {
    /// Chosen by the client and repeated in the answer.
    pub id: u64,
    pub request: Request,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Request {
    /// Changes the store, or opens or closes a session.
    Write(kv_api::Request),
    Get {
        key: Data,
        consistency: Consistency,
    },
    /// Reads one page of a range. The node limits the page as well.
    Scan {
        range: KeyRange,
        limit: u32,
        consistency: Consistency,
    },
}

impl Request {
    /// The approximate size, in a frame and in memory.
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
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ServerMessage {
    Answers(Vec<ClientAnswer>),
    /// The leader has changed.
    Leader(Leader),
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClientAnswer {
    /// The request's id.
    pub id: u64,
    pub answer: Answer,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Answer {
    /// The state machine's reply to a write. A repeated write gets the same reply.
    Reply(Reply),
    /// The result of a get.
    Got(Option<Item>),
    /// The result of a scan.
    Scanned(ScanPage),
    Failed(Failure),
}

/// Why a request failed. After [`ErrorCode::UnknownOutcome`] a write may have been applied, or may still be. After
/// every other code this copy of the request was not applied.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Failure {
    pub code: ErrorCode,
    pub message: String,
}

/// The only frame that a client sends on a watch's stream.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WatchRequest {
    pub range: KeyRange,
    /// `None`: after everything that is acknowledged by now.
    pub from: Option<WatchPosition>,
}

/// A frame on a watch's stream.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum WatchEvent {
    /// The first event: the watch delivers the changes after this position, which names the cluster.
    Started { at: WatchPosition },
    /// Changes in order of their revisions, possibly none. Everything up to revision `through` has now been sent. The node
    /// sends its progress even if the range does not change, so that the client can resume from a recent revision.
    Changes { changes: Vec<Change>, through: u64 },
    /// The last event: the node has all changes only from this revision on.
    Compacted { first: u64 },
    /// The last event: the watch failed.
    Failed(Failure),
}

//! The payload of a log entry: a batch of requests.
//!
//! ```text
//!   entry ── Batch ─┬─ Request { session (id, number, acked_below), command } ──▶ Reply ─┐
//!                   ├─ Request { no session,                        command } ──▶ Reply ─┼─ Replies
//!                   └─ …                                                                 ┘
//! ```
//!
//! A batch is not a transaction: its requests are executed in order, independently, each at its own revision. It lets
//! one entry, one disk write and one message carry all waiting requests.

use bytes::Bytes;
use consensus_api::codec::{self, CodecError};
use serde::{Deserialize, Serialize};

use crate::{Command, Reply, SessionTag};

/// A command, with the tag that lets its session detect duplicates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The request's session and number. Without a session, a retry counts as a new request. Commands that open, renew
    /// or close a session ignore the tag.
    pub session: Option<SessionTag>,
    /// The command to execute.
    pub command: Command,
}

impl From<Command> for Request {
    /// Creates a request without a session.
    fn from(command: Command) -> Request {
        Request { session: None, command }
    }
}

/// The requests of one entry, executed in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The requests: at least one, and at most [`Batch::REQUESTS_MAX`].
    pub requests: Vec<Request>,
}

/// The replies to a batch, in the order of its requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replies {
    /// One reply for each request, or a single [`Reply::Malformed`] if the bytes are not a batch.
    pub replies: Vec<Reply>,
}

impl Command {
    /// Encodes the command for [`consensus_api::ReplicatedLog::propose`], as a batch of one request without a session.
    ///
    /// # Errors
    /// Fails like [`Batch::encode`].
    pub fn encode(&self) -> Result<Bytes, CodecError> {
        Batch { requests: vec![self.clone().into()] }.encode()
    }
}

impl Batch {
    /// The maximum number of requests in a batch. It is a constant because it affects the result of commands.
    pub const REQUESTS_MAX: usize = 4096;

    /// Encodes the batch for [`consensus_api::ReplicatedLog::propose`].
    ///
    /// # Errors
    /// Returns [`CodecError::TooLarge`] if the encoding exceeds [`codec::VALUE_BYTES_MAX`].
    pub fn encode(&self) -> Result<Bytes, CodecError> {
        codec::encode(self)
    }

    /// Decodes the output of [`Batch::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are damaged or do not encode a batch.
    pub fn decode(bytes: &[u8]) -> Result<Batch, CodecError> {
        codec::decode(bytes)
    }
}

impl Replies {
    /// Encodes the replies.
    ///
    /// # Errors
    /// Returns [`CodecError::TooLarge`] if the encoding exceeds [`codec::VALUE_BYTES_MAX`]. The limits on a batch rule
    /// this out.
    pub fn encode(&self) -> Result<Bytes, CodecError> {
        // Most replies are two numbers.
        let mut out = Vec::with_capacity(codec::HEADER_BYTES + 4 + 19 * self.replies.len());
        codec::encode_into(self, &mut out)?;
        Ok(out.into())
    }

    /// Decodes the output of [`Replies::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are damaged or do not encode replies.
    pub fn decode(bytes: &[u8]) -> Result<Replies, CodecError> {
        codec::decode(bytes)
    }
}

impl Reply {
    /// Decodes the reply to a batch of one request, such as [`Command::encode`] creates.
    ///
    /// # Errors
    /// Fails unless the bytes encode exactly one reply.
    pub fn decode(bytes: &[u8]) -> Result<Reply, CodecError> {
        let mut replies = Replies::decode(bytes)?.replies;
        match (replies.pop(), replies.is_empty()) {
            (Some(reply), true) => Ok(reply),
            _ => Err(CodecError::Invalid("expected exactly one reply".to_owned())),
        }
    }
}

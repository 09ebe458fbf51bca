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

use bincode::{Decode, Encode};
use bytes::Bytes;
use consensus_api::codec::{self, CodecError};

use crate::{Command, Reply, SessionTag};

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Request {
    /// Without a session, a retry is another request. Commands that open, renew or close a session ignore the tag.
    pub session: Option<SessionTag>,
    pub command: Command,
}

impl From<Command> for Request {
    /// A request without a session.
    fn from(command: Command) -> Request {
        Request { session: None, command }
    }
}

/// The requests of one entry, executed in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Batch {
    /// At least one, at most [`Batch::REQUESTS_MAX`].
    pub requests: Vec<Request>,
}

/// The replies to a batch, in the order of its requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Replies {
    /// One for each request, or a single [`Reply::Malformed`] if the bytes are no batch.
    pub replies: Vec<Reply>,
}

impl Command {
    /// Encodes the command for [`consensus_api::ReplicatedLog::propose`], as a batch of one request without a session.
    pub fn encode(&self) -> Result<Bytes, CodecError> {
        Batch { requests: vec![self.clone().into()] }.encode()
    }
}

impl Batch {
    /// A constant, because it affects the result of commands.
    pub const REQUESTS_MAX: usize = 4096;

    /// Encodes the batch for [`consensus_api::ReplicatedLog::propose`].
    ///
    /// # Errors
    /// [`CodecError::TooLarge`] over [`codec::VALUE_BYTES_MAX`].
    pub fn encode(&self) -> Result<Bytes, CodecError> {
        codec::encode(self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Batch, CodecError> {
        codec::decode(bytes)
    }
}

impl Replies {
    /// # Errors
    /// [`CodecError::TooLarge`] over [`codec::VALUE_BYTES_MAX`]. The limits on a batch rule this out.
    pub fn encode(&self) -> Result<Bytes, CodecError> {
        // Most replies are two numbers.
        let mut out = Vec::with_capacity(codec::HEADER_BYTES + 4 + 19 * self.replies.len());
        codec::encode_into(self, &mut out)?;
        Ok(out.into())
    }

    pub fn decode(bytes: &[u8]) -> Result<Replies, CodecError> {
        codec::decode(bytes)
    }
}

impl Reply {
    /// Decodes the reply to a batch of one request, as [`Command::encode`] makes them.
    ///
    /// # Errors
    /// [`CodecError`] if the bytes encode no replies, or more than one.
    pub fn decode(bytes: &[u8]) -> Result<Reply, CodecError> {
        let mut replies = Replies::decode(bytes)?.replies;
        match (replies.pop(), replies.is_empty()) {
            (Some(reply), true) => Ok(reply),
            _ => Err(CodecError::Invalid("not the reply to a single request".to_owned())),
        }
    }
}

//! The outcomes of operations, independent of the protocol.

use std::borrow::Cow;

use bytes::Bytes;
use kv_client::protocol::ErrorCode;
use kv_client::{ClientError, HttpError, Written};
use serde_json::json;

/// A key that was read.
#[derive(Clone, Debug)]
pub struct Found {
    /// The key's value.
    pub value: Bytes,
    /// The revision of the put that wrote the value.
    pub mod_revision: u64,
    /// The number of puts since the key was created, including the first put.
    pub version: u64,
}

/// A put that was acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct Stored {
    /// The put's position among all writes.
    pub revision: u64,
    /// The key's new version, if the protocol tells it.
    pub version: Option<u64>,
}

impl From<Written> for Stored {
    fn from(written: Written) -> Stored {
        Stored { revision: written.revision, version: Some(written.version) }
    }
}

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The condition did not hold; nothing was changed.
    Conflict,
    /// The operation did not and will not take effect. The text is the kind under which reports count it.
    Rejected(Cow<'static, str>),
    /// The operation may have taken effect, or may do so later.
    Unknown,
}

impl Failure {
    pub(super) fn kind(self) -> Cow<'static, str> {
        match self {
            Failure::Conflict => "conflict".into(),
            Failure::Rejected(kind) => kind,
            Failure::Unknown => "unknown".into(),
        }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        let kind = match error {
            ClientError::VersionMismatch { .. } => return Failure::Conflict,
            ClientError::Unknown { .. } => return Failure::Unknown,
            ClientError::NotApplied { .. } => "not applied",
            ClientError::NoResponse { .. } => "no response in time",
            ClientError::SessionExpired => "session expired",
            ClientError::TooLarge { .. } => "too large",
            ClientError::Denied { .. } => "denied",
            ClientError::BadInput { .. } => "bad input",
            ClientError::NoSpace { .. } => "no_space",
            ClientError::Unsupported { .. } => "unsupported",
            _ => "other",
        };
        Failure::Rejected(kind.into())
    }
}

impl From<HttpError> for Failure {
    fn from(error: HttpError) -> Failure {
        Failure::Rejected(match error {
            HttpError::Api { code: ErrorCode::VersionMismatch, .. } => return Failure::Conflict,
            // A write with an invalid reply has probably taken effect.
            HttpError::Unknown { .. } | HttpError::InvalidReply { .. } => return Failure::Unknown,
            HttpError::Api { status, code, .. } => {
                format!("{status} {}", json!(code).as_str().unwrap_or_default()).into()
            }
            HttpError::Timeout { .. } => "no response in time".into(),
            HttpError::Unreachable { .. } => "cannot connect".into(),
            _ => "other".into(),
        })
    }
}

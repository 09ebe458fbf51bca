//! What a watch does when its stream of changes ends.

use kv_api::protocol::ErrorCode;
use kv_api::wire::{Failure, HelloError, HelloRejection};

use super::ClientError;
use super::dial::DialError;

/// Why a stream of changes ended.
#[derive(Clone)]
pub(super) enum StreamEnd {
    /// The watch can resume.
    Interrupted(String),
    /// The node has too many watches. Retry for a while.
    Full(String),
    /// The watch cannot continue.
    Failed(ClientError),
    /// The watch was dropped.
    Cancelled,
}

impl From<Failure> for StreamEnd {
    fn from(Failure { code, message }: Failure) -> StreamEnd {
        match code {
            ErrorCode::TooBusy => StreamEnd::Full(message),
            code if code.is_transient() => StreamEnd::Interrupted(message),
            ErrorCode::TooLarge => StreamEnd::Failed(ClientError::TooLarge { message }),
            ErrorCode::BadInput => StreamEnd::Failed(ClientError::BadInput { message }),
            ErrorCode::Unauthenticated | ErrorCode::Forbidden => StreamEnd::Failed(ClientError::Denied { message }),
            ErrorCode::OtherCluster => StreamEnd::Failed(ClientError::Incompatible { reason: message }),
            _ => StreamEnd::Failed(ClientError::Unsupported { message }),
        }
    }
}

impl From<DialError> for StreamEnd {
    fn from(error: DialError) -> StreamEnd {
        match error {
            DialError::Unavailable(failure) => failure.into(),
            DialError::Hello(HelloError::Rejected(HelloRejection::Unauthenticated { message })) => {
                StreamEnd::Failed(ClientError::Denied { message })
            }
            // The driver finds out whether all nodes have become incompatible.
            error => StreamEnd::Interrupted(error.to_string()),
        }
    }
}

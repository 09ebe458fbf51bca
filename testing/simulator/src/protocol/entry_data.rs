//! Decodes the data of a command entry. The decoder is separate from the state machine's, which the checks must not
//! trust.
//!
//! ```text
//!   batch                       proposed while authentication is disabled
//!   0xa1 ‖ version ‖ batch      authorised under this version of the users
//!   0xa2 ‖ version ‖ change     a change to this version of the users
//!   0xa4 ‖ either form of batch  the same as that batch
//!   0xa5 ‖ expiry               ends sessions and leases
//! ```

use consensus_api::codec;
use kv_machine::{AuthChange, Batch, Expiry};

const BATCH_TAG: u8 = 0xa1;
const USER_CHANGE_TAG: u8 = 0xa2;
const TIMED_TAG: u8 = 0xa4;
const EXPIRY_TAG: u8 = 0xa5;

/// The decoded data of a command entry.
#[derive(Debug)]
pub(crate) struct EntryData {
    /// The version of the users under which the entry was authorised, if the entry names a version.
    pub(crate) users_version: Option<u32>,
    pub(crate) content: Content,
}

#[derive(Debug)]
pub(crate) enum Content {
    Batch(Batch),
    UserChange(AuthChange),
    Expiry(Expiry),
}

impl EntryData {
    /// Returns `None` for any other bytes, such as the empty data of a read through the log.
    pub(crate) fn decode(data: &[u8]) -> Option<EntryData> {
        let data = data.strip_prefix(&[TIMED_TAG]).unwrap_or(data);
        let (version, content) = match data.split_first_chunk::<5>() {
            Some(([EXPIRY_TAG, ..], _)) => (None, codec::decode(&data[1..]).map(Content::Expiry)),
            Some((&[BATCH_TAG, version @ ..], rest)) => (Some(version), Batch::decode(rest).map(Content::Batch)),
            Some((&[USER_CHANGE_TAG, version @ ..], rest)) => {
                (Some(version), codec::decode(rest).map(Content::UserChange))
            }
            _ => (None, Batch::decode(data).map(Content::Batch)),
        };
        Some(EntryData { users_version: version.map(u32::from_le_bytes), content: content.ok()? })
    }
}

//! Items, which are values with their metadata, and the forms in which scans and watches return them.

use consensus_api::Data;
use serde::{Deserialize, Serialize};

use crate::{ITEM_OVERHEAD_BYTES, SessionId};

/// The value of a key, with its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Item {
    /// The stored bytes.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Base64"))]
    pub value: Data,
    /// The number of writes since the key was created, starting at 1.
    pub version: u64,
    /// The revision at which the key was created.
    pub create_revision: u64,
    /// The revision of the last change.
    pub mod_revision: u64,
    /// The session that owns an ephemeral key, which is deleted when the session ends. A permanent key has no session.
    #[cfg_attr(feature = "schema", schemars(with = "SessionId", default, skip_serializing_if = "Option::is_none"))]
    pub session: Option<SessionId>,
}

/// A key with its value and its metadata.
///
/// The key and its item form a single object in JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ScanItem {
    /// The key under which the item is stored.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Base64"))]
    pub key: Data,
    /// The key's value and metadata.
    #[cfg_attr(feature = "schema", schemars(flatten))]
    pub item: Item,
}

impl ScanItem {
    /// Returns the number of bytes that the item counts towards a limit, including [`ITEM_OVERHEAD_BYTES`].
    pub fn bytes(&self) -> usize {
        ITEM_OVERHEAD_BYTES + self.key.len() + self.item.value.len()
    }
}

/// One page of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ScanReply"))]
pub struct ScanPage {
    /// The items, in key order.
    pub items: Vec<ScanItem>,
    /// Whether the range has more items.
    ///
    /// To continue, pass the last key to [`crate::KeyRange::after`].
    pub more: bool,
    /// The store's revision at the time of the read.
    pub revision: u64,
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The revision of the change. All changes of one transaction have the same revision.
    pub revision: u64,
    /// The key that was written or deleted.
    pub key: Data,
    /// The new item, or `None` if the key was deleted.
    pub item: Option<Item>,
}

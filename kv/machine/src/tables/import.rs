//! The record of the last import.
//!
//! An unfinished import keeps its items in the tables `changes` and `values`, under the numbers that the next changes
//! would get. Neither the index nor recovery knows these numbers, so no read finds the items.

use std::ops::Range;

use consensus_api::{Data, TableRead};
use kv_api::ImportReply;
use serde::{Deserialize, Serialize};

use super::read;
use super::schema::IMPORT_KEY;
use crate::error::KvError;

/// The progress of an import. It is equal on all replicas, and so makes the digest cover the added items.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ImportRecord {
    pub(crate) id: u64,
    /// The change number of the first item.
    pub(crate) first_number: u64,
    pub(crate) keys: u64,
    pub(crate) key_bytes: u64,
    /// The size of the items, as the quota counts it.
    pub(crate) items_bytes: u64,
    /// See [`Progress::items_hash`](super::schema::Progress::items_hash).
    pub(crate) items_hash: u64,
    pub(crate) last_key: Data,
    pub(crate) mod_revision_max: u64,
    /// The revision at which the import was finished. The record then stays, so that a repeated step gets its reply.
    pub(crate) finished_at: Option<u64>,
}

impl ImportRecord {
    pub(crate) fn read(tables: &(impl TableRead + ?Sized)) -> Result<Option<ImportRecord>, KvError> {
        read::meta(tables, IMPORT_KEY)
    }

    /// Returns the change numbers of the added items.
    pub(crate) fn numbers(&self) -> Range<u64> {
        self.first_number..self.first_number + self.keys
    }

    pub(crate) fn reply(&self) -> ImportReply {
        ImportReply { keys: self.keys, revision: self.finished_at }
    }
}

//! Records how a cluster began. Founders write the record before they serve, and other nodes get it with a snapshot.

use consensus_api::{TableBatch, Tables, codec};
use serde::{Deserialize, Serialize};

use super::MachineError;
use super::build::Build;
use super::tables::STATE;

const KEY: &[u8] = b"origin";

/// The beginning of a cluster. A cluster that is older than this record has the default, with version zero.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) build: Build,
    /// The fingerprint of the initial state. Only builds with the same version compute it alike.
    pub(crate) fingerprint: u64,
    /// The [index](super::Context::index) after which a restored cluster has continued, or zero.
    pub(crate) restored_at: u64,
}

impl Origin {
    pub(super) fn read(tables: &dyn Tables) -> Result<Origin, MachineError> {
        Ok(tables.get(STATE, KEY)?.map(|bytes| codec::decode(&bytes)).transpose()?.unwrap_or_default())
    }

    /// Writes the record, which becomes durable with the next header.
    pub(super) fn write(&self, tables: &dyn Tables) -> Result<(), MachineError> {
        let mut batch = TableBatch::default();
        batch.put(STATE, KEY, codec::encode(self)?);
        Ok(tables.write(batch)?)
    }
}

//! Keeps builds with one version and different types apart, because they would execute a command differently.
//!
//! | the builds meet | the check | the result |
//! | --- | --- | --- |
//! | in a directory, a snapshot or a backup | The tables list the builds that have used them. | The node does not start. |
//! | as founders | They compare their [origins](super::origin). | No founder starts. |
//! | in the log | An entry has the [checksum](Build::checksum) of its proposer. | The node halts before the entry. |
//!
//! The last check also covers the fields of a command that no [shape](super::shape) shows.

use std::collections::BTreeMap;

use consensus_api::{TableBatch, Tables, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::MachineError;
use super::shape::shape_of;
use super::tables::STATE;

const KEY: &[u8] = b"builds";
/// The tables list only this many of the highest versions, beside the running version. No upgrade spans more.
const VERSIONS_MAX: usize = 16;
/// What each shape of a build describes.
const PARTS: [&str; 3] = ["the type of the commands", "the type of the replies", "the state"];

/// The version and the types of a program's state machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    pub(crate) version: u32,
    shapes: [u64; PARTS.len()],
}

impl Build {
    /// `state` is the shape of a state in memory, or zero.
    pub(super) fn new<Command: DeserializeOwned, Reply: DeserializeOwned>(version: u32, state: u64) -> Build {
        Build { version, shapes: [shape_of::<Command>(), shape_of::<Reply>(), state] }
    }

    /// Combines the shapes with the exact hashes of an entry's commands, which are simply added.
    pub(crate) fn checksum(&self, commands: impl IntoIterator<Item = u64>) -> u64 {
        let shapes = self.shapes.iter().fold(0, |sum: u64, shape| sum.rotate_left(1) ^ shape);
        commands.into_iter().fold(shapes, u64::wrapping_add)
    }

    /// Fails if the other build has the same version, but other types.
    pub(crate) fn check_against(&self, other: &Build) -> Result<(), MachineError> {
        match (0..PARTS.len()).find(|part| self.shapes[*part] != other.shapes[*part]) {
            Some(part) if self.version == other.version => {
                Err(MachineError::VersionNotRaised { what: PARTS[part], version: self.version })
            }
            _ => Ok(()),
        }
    }

    /// Checks this build against those that have used the tables.
    pub(super) fn check(&self, tables: &dyn Tables) -> Result<(), MachineError> {
        read(tables)?.values().try_for_each(|other| self.check_against(other))
    }

    /// Records durably that this build uses the tables.
    pub(super) fn record(&self, tables: &dyn Tables) -> Result<(), MachineError> {
        let (mut builds, mut batch) = (read(tables)?, TableBatch::default());
        if builds.contains_key(&self.version) {
            return Ok(());
        }
        if builds.len() > VERSIONS_MAX {
            builds.pop_first();
        }
        builds.insert(self.version, *self);
        batch.put(STATE, KEY, codec::encode(&builds)?);
        Ok(tables.write(batch).and_then(|()| tables.flush())?)
    }
}

fn read(tables: &dyn Tables) -> Result<BTreeMap<u32, Build>, MachineError> {
    Ok(tables.get(STATE, KEY)?.map(|bytes| codec::decode(&bytes)).transpose()?.unwrap_or_default())
}

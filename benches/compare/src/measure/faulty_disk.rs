//! A node's disk whose syncs can slow down or hang. Only Linux can preload the library that delays them.

use std::path::Path;

use compare::BoxError;

/// The flag for a node's data directory, and the node's environment.
type NodeSettings = (String, Vec<(String, String)>);

#[cfg(target_os = "linux")]
pub(super) struct FaultyDisk {
    disk: power_loss::Disk,
    _directory: tempfile::TempDir,
}

#[cfg(target_os = "linux")]
impl FaultyDisk {
    pub(super) fn new_in(parent: &Path) -> Result<FaultyDisk, BoxError> {
        let directory = tempfile::TempDir::with_prefix_in("disk-", parent)?;
        Ok(FaultyDisk { disk: power_loss::Disk::new(directory.path())?, _directory: directory })
    }

    pub(super) fn node_settings(&self) -> Result<NodeSettings, BoxError> {
        let variables = self.disk.environment(&power_loss::library_beside(&std::env::current_exe()?)?);
        let environment = variables.map(|(name, value)| (name.to_owned(), value.display().to_string()));
        Ok((format!("--data-dir={}", self.disk.root().join("data").display()), Vec::from_iter(environment)))
    }

    /// Delays each sync. With `None` the syncs hang.
    pub(super) fn delay(&self, delay_ms: Option<u64>) -> Result<(), BoxError> {
        match delay_ms {
            None => self.disk.hang_syncs()?,
            Some(0) => self.disk.end_sync_delay()?,
            Some(ms) => self.disk.delay_syncs(std::time::Duration::from_millis(ms))?,
        }
        Ok(())
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) enum FaultyDisk {}

#[cfg(not(target_os = "linux"))]
impl FaultyDisk {
    pub(super) fn new_in(_parent: &Path) -> Result<FaultyDisk, BoxError> {
        Err("faults of disks need Linux; run this plan there, or add --simulated".into())
    }

    pub(super) fn node_settings(&self) -> Result<NodeSettings, BoxError> {
        match *self {}
    }

    pub(super) fn delay(&self, _delay_ms: Option<u64>) -> Result<(), BoxError> {
        match *self {}
    }
}

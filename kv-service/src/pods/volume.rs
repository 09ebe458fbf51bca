//! What a pod's data directory says about its cluster, and the two changes that a pod makes to the directory.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use consensus_api::{ClusterId, NodeId, StoreId, StoreIdent};

use super::names::PodNames;
use super::survey::PodState;
use crate::config::NodeConfig;
use crate::error::ServiceError;
use crate::store;

/// A data directory that is not blank.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Volume {
    pub(super) node: NodeId,
    pub(super) store: StoreId,
    /// `None` until a bootstrap or a join is complete.
    pub(super) cluster: Option<ClusterId>,
    /// Whether the directory was restored or recovered, and its node has not run since.
    pub(super) is_successor: bool,
    /// Whether the pod has ever seen a record of another cluster.
    pub(super) is_replaced: bool,
    /// The version of the applied members.
    pub(super) version: u64,
    /// The size of the smallest set that has the latest known members, or zero if none are known.
    pub(super) size: usize,
}

impl Volume {
    /// Describes a store whose node has never run.
    pub(super) fn unused(ident: &StoreIdent) -> Volume {
        let is_only_founder = ident.initial.founders.iter().all(|(_, founder)| founder.store == ident.store);
        let is_successor = ident.initial.restored_from.is_some() && is_only_founder;
        Volume { node: ident.owner.node, store: ident.store, cluster: ident.cluster, is_successor, ..Volume::default() }
    }

    /// Reads the closed store that has this identity.
    pub(super) fn read(config: &NodeConfig, ident: &StoreIdent, names: &PodNames) -> Result<Volume, ServiceError> {
        let mut volume = Volume::unused(ident);
        if let Some(mark) = ident.cluster.map(|cluster| replaced_mark(&config.data_dir, cluster)) {
            volume.is_replaced =
                mark.try_exists().map_err(ServiceError::io(format!("cannot look at {}", mark.display())))?;
        }
        if let Some(known) = store::read_members(config)? {
            let ordinals = known.addresses.iter().filter_map(|address| names.ordinal_of(address));
            (volume.is_successor, volume.version) = (false, known.version);
            volume.size = ordinals.max().map_or(0, |last| last + 1);
        }
        Ok(volume)
    }

    /// Returns what the pod tells the other pods until its node runs.
    pub(super) fn state(self) -> PodState {
        match self.cluster {
            _ if self.is_successor => PodState::Successor,
            Some(cluster) if !self.is_replaced => PodState::Holds(cluster),
            _ => PodState::Blank,
        }
    }

    /// Records durably that another cluster has replaced the volume's cluster.
    pub(super) fn mark_replaced(&mut self, data_dir: &Path) -> Result<(), ServiceError> {
        let Some(cluster) = self.cluster else { unreachable!("only a cluster is replaced") };
        let mark = replaced_mark(data_dir, cluster);
        self.is_replaced = true;
        let written =
            File::create(&mark).and_then(|file| file.sync_all()).and_then(|()| File::open(data_dir)?.sync_all());
        written.map_err(ServiceError::io(format!("cannot write {}", mark.display())))
    }
}

/// Returns the path of the empty file that marks a cluster as replaced. It does not apply to the new cluster of a recovery.
fn replaced_mark(data_dir: &Path, cluster: ClusterId) -> PathBuf {
    data_dir.join(format!("replaced-{cluster}"))
}

/// Deletes a data directory. It is renamed first, because a half-deleted directory would look damaged.
pub(super) fn discard(data_dir: &Path) -> Result<(), ServiceError> {
    let what = format!("cannot rename {}, which must be a subdirectory of a writable volume", data_dir.display());
    let discarded = discarded_path(data_dir);
    let renamed = std::fs::rename(data_dir, &discarded).and_then(|()| File::open(discarded.join(".."))?.sync_all());
    renamed.map_err(ServiceError::io(what))?;
    remove_discarded(data_dir)
}

pub(super) fn remove_discarded(data_dir: &Path) -> Result<(), ServiceError> {
    let path = discarded_path(data_dir);
    match std::fs::remove_dir_all(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        outcome => outcome.map_err(ServiceError::io(format!("cannot delete {}", path.display()))),
    }
}

fn discarded_path(data_dir: &Path) -> PathBuf {
    let mut name = data_dir.file_name().unwrap_or_default().to_owned();
    name.push(".discarded");
    data_dir.with_file_name(name)
}

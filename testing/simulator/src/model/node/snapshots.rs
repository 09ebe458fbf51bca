//! How a node of the model takes and installs snapshots, and restarts from them.
//!
//! As in the driver, a trim follows the writes that are pending. So both actions wait until the disk is idle.

use std::sync::Arc;

use consensus_api::{AppliedMembership, AppliedState, DuplicateFilter, Input, LogIndex};

use super::{ModelNode, Step};
use crate::model::{Bug, Checkable};

/// Where a node's current process got its snapshot from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum SnapshotSource {
    /// The process has taken the snapshot, or the node has none.
    Own,
    Peer,
    EarlierProcess,
}

impl<P: Checkable> ModelNode<P> {
    pub(crate) fn snapshot(&self) -> Arc<AppliedState> {
        self.snapshot.clone()
    }

    pub(crate) fn has_installed(&self) -> bool {
        self.snapshot_source == SnapshotSource::Peer
    }

    pub(crate) fn has_restarted_from_snapshot(&self) -> bool {
        self.snapshot_source == SnapshotSource::EarlierProcess
    }

    /// Resets the state machine to the snapshot, for a new process.
    pub(super) fn restore_snapshot(&mut self) {
        self.machine = AppliedState::clone(&self.snapshot);
        if self.snapshot.position.index > LogIndex::ZERO {
            self.snapshot_source = SnapshotSource::EarlierProcess;
        }
    }

    pub(super) fn applied_members(&self) -> AppliedMembership {
        self.machine.membership.clone().unwrap_or_else(|| panic!("node {} was not bootstrapped", self.id))
    }

    /// Makes the snapshot durable and trims the log. `clears_log` also removes the entries above the snapshot.
    fn store_snapshot(&mut self, snapshot: Arc<AppliedState>, source: SnapshotSource, clears_log: bool) {
        if clears_log {
            self.disk.reset_to(snapshot.position);
        } else {
            self.disk.trim(snapshot.position);
        }
        (self.snapshot, self.snapshot_source) = (snapshot, source);
    }
}

impl<P: Checkable> Step<'_, P> {
    pub(super) fn take_snapshot(&mut self) {
        let node = &mut self.reaction.node;
        if !node.pending.is_empty() || node.machine.position.index <= node.snapshot.position.index {
            return;
        }
        let mut snapshot = node.machine.clone();
        if self.scope.bug == Some(Bug::SnapshotLacksDuplicateFilter) {
            snapshot.duplicates = DuplicateFilter::default();
        }
        let base = snapshot.position;
        node.store_snapshot(Arc::new(snapshot), SnapshotSource::Own, self.scope.bug == Some(Bug::SnapshotClearsLog));
        self.input(Input::Trimmed { base });
    }

    /// Installs a snapshot, unless the state machine has reached its index.
    pub(super) fn install(&mut self, snapshot: Arc<AppliedState>) {
        let node = &mut self.reaction.node;
        if !node.pending.is_empty() || snapshot.position.index <= node.machine.position.index {
            return;
        }
        node.machine = AppliedState::clone(&snapshot);
        node.store_snapshot(snapshot, SnapshotSource::Peer, self.scope.bug == Some(Bug::InstallationClearsLog));
        let input = Input::SnapshotInstalled {
            base: node.machine.position,
            log_time: node.machine.log_time,
            membership: node.applied_members(),
            duplicates: node.machine.duplicates.clone(),
        };
        self.input(input);
    }
}

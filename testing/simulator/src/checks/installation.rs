//! An installed snapshot matches its manifest and holds the membership. `digests` compares its content with the tables
//! of other nodes (Raft paper §7).
//!
//! The log above the snapshot is kept. Raft discards it if the log had a different entry at the snapshot's last index
//! (§7, "retain any following entries").

use consensus_api::{AppliedMembership, AppliedState, NodeId, SnapshotManifest};

use super::{Families, LogAfterInstall, Violation, violated};

#[derive(Debug)]
pub(super) struct Installation {
    families: Families,
}

impl Installation {
    pub(super) fn new(families: Families) -> Installation {
        Installation { families }
    }

    pub(super) fn installed(
        &self,
        node: NodeId,
        manifest: &SnapshotManifest,
        state: &AppliedState,
        members: &AppliedMembership,
    ) -> Result<(), Violation> {
        let index = manifest.position.index;
        if state.position != manifest.position || state.log_time != manifest.log_time {
            let (expected, found) = (manifest.position, state.position);
            return violated!(
                "installation",
                "node {node}: the manifest says {expected:?}, but the snapshot is at {found:?}"
            );
        }
        if manifest.membership != *members.latest || state.membership.as_ref() != Some(members) {
            let named = (&manifest.membership, &state.membership);
            return violated!(
                "installation",
                "node {node}: the snapshot at {index} has membership {named:?}, not {members:?}"
            );
        }
        Ok(())
    }

    /// Checks the log above an installed snapshot.
    pub(super) fn log_after_install(&self, node: NodeId, log: &LogAfterInstall) -> Result<(), Violation> {
        let LogAfterInstall { base, old_ballot, old_last, new_last } = *log;
        let through = base.index;
        let different = old_ballot
            .filter(|old_ballot| self.families.is_raft(base.ballot.era()) && old_ballot.round != base.ballot.round);
        match different {
            Some(old_ballot) if new_last > through => violated!(
                "installation",
                "node {node} keeps its log up to {new_last}, but its entry at {through} has ballot {old_ballot}, while the snapshot has ballot {}",
                base.ballot
            ),
            None if new_last < old_last => {
                violated!(
                    "installation",
                    "node {node} installs a snapshot at {through}, and its log shrinks from {old_last} to {new_last}"
                )
            }
            _ => Ok(()),
        }
    }
}

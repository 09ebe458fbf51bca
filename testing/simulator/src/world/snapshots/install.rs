//! Installs received snapshots, in the applier's order.

use std::sync::Arc;

use consensus_api::{NodeId, SnapshotManifest, SnapshotStore, StateMachine};

use super::SnapshotReport;
use crate::checks::Violation;
use crate::faults::plan::CrashPoint;
use crate::trace::Event;
use crate::world::World;
use crate::world::applier::Job;

impl World {
    /// Installs the snapshot after the applier's earlier jobs.
    pub(super) fn enqueue_install(&mut self, id: NodeId, manifest: Arc<SnapshotManifest>) {
        self.enqueue_job(id, Job::Install(manifest));
    }

    /// Installs a snapshot, unless the tables have reached its index.
    pub(crate) fn install(&mut self, id: NodeId, manifest: &SnapshotManifest) -> Result<(), Violation> {
        if self.reach(id, CrashPoint::BeforeInstall)? {
            return Ok(());
        }
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let Some(process) = node.process.as_mut() else { return Ok(()) };
        let applied = process.applied_by_tables();
        let outcome = if manifest.position.index <= applied {
            Ok(applied)
        } else {
            process.machine.prepare_install().map_err(|error| Violation::engine(id, error))?;
            node.snapshots.install(manifest.id).map(|()| manifest.position.index).map_err(|error| error.to_string())
        };
        match &outcome {
            Ok(index) if *index > applied => {
                if self.continue_from_snapshot(id, manifest)? {
                    return Ok(());
                }
            }
            Ok(_) => {}
            Err(why) => self.record(Event::InstallFailed(id, why.clone())),
        }
        self.with_transfer_manager(id, |manager, _| manager.installed(manifest.id, outcome))
    }

    /// Continues with the installed tables. Returns true if the node has crashed.
    fn continue_from_snapshot(&mut self, id: NodeId, manifest: &SnapshotManifest) -> Result<bool, Violation> {
        let Some(process) = self.process_mut(id) else { return Ok(true) };
        let state = process.machine.reload();
        let state = state.map_err(|error| Violation::engine(id, error))?;
        process.generation += 1;
        self.checks.installed(id, manifest, &state)?;
        self.record(Event::SnapshotInstalled(id, state.position.index));
        self.compare_store(id)?;
        self.compare_digest(id)?;
        self.update_tick_interval(id);
        if self.reach(id, CrashPoint::AfterTablesReplaced)? {
            return Ok(true);
        }
        self.send_report(id, SnapshotReport::Installed(state));
        Ok(false)
    }
}

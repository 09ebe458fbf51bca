//! The driver's fast path: a node applies a few small entries while it dispatches its effects, without the applier.
//!
//! ```text
//!   dispatch ─▶ entries ─┬─▶ next in order, and quick ─▶ applied at once ─▶ the other effects ─▶ Applied ─▶ step
//!                        └─▶ otherwise ────────────────▶ applier
//! ```
//!
//! The conditions and the order are those of the driver. Jobs may be waiting meanwhile, as they may be in the driver's
//! channel: the fast path can overtake the installation of a snapshot.

use consensus_api::{Input, NodeId, SharedEntry, StateMachine};

use crate::checks::Violation;
use crate::trace::Event;
use crate::world::World;

impl World {
    /// Returns whether a node applies these committed entries of a generation on the fast path.
    pub(super) fn takes_fast_path(&self, id: NodeId, generation: u64, entries: &[SharedEntry]) -> bool {
        let Some(process) = self.process(id).filter(|_| self.config.fast_path) else { return false };
        let is_next = entries.first().is_some_and(|entry| entry.index == process.core.applied().next());
        is_next && generation == process.generation && process.machine.is_quick(entries)
    }

    /// Applies the entries at once. Returns true if the node has crashed.
    pub(super) fn apply_on_fast_path(&mut self, id: NodeId, entries: &[SharedEntry]) -> Result<bool, Violation> {
        let Some(process) = self.process_mut(id) else { return Ok(true) };
        let accesses_before = process.tables.accesses();
        let replies = process.apply(entries).map_err(|error| Violation::engine(id, error))?;
        let accesses = process.tables.accesses() - accesses_before;
        self.record(Event::FastPath(id, entries.len()));
        self.checks.applied_on_fast_path(id, entries[0].index, accesses)?;
        self.record_changes(id)?;
        let Some(through) = self.finish_batch(id, entries, replies)? else { return Ok(true) };
        if let Some(process) = self.process_mut(id) {
            process.applied_on_fast_path = Some(through);
        }
        Ok(false)
    }

    /// Tells the engine of the entries that the last dispatch has applied, if any. Returns whether the node must dispatch
    /// again.
    pub(super) fn report_fast_path(&mut self, id: NodeId) -> bool {
        let Some(process) = self.process_mut(id) else { return false };
        let Some(through) = process.applied_on_fast_path.take() else { return false };
        process.snapshots.installations.applied(through);
        self.step_untraced(id, Input::Applied { through });
        if let Some(process) = self.process_mut(id) {
            // Unless a read is waiting, the driver leaves the effects of this step to its next input or timer.
            process.has_pending_effects = process.core.has_waiting_reads();
        }
        self.update_tick_interval(id);
        self.check_snapshot_policy(id);
        self.process(id).is_some_and(|process| process.has_pending_effects)
    }
}

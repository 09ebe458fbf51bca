//! Watches at a node's tables.

use consensus_api::NodeId;
use kv_machine::{ChangePosition, Changes, KeyRange, ScanLimits};

use crate::checks::Violation;
use crate::trace::Event;
use crate::world::World;
use crate::world::store::NO_LIMITS;

impl World {
    /// Reads a page of changes from a position on. Returns the position at which the watch continues, or `None` if the
    /// node is down or paused.
    pub fn watch(
        &mut self,
        id: NodeId,
        range: &KeyRange,
        from: ChangePosition,
        limits: ScanLimits,
    ) -> Result<Option<ChangePosition>, Violation> {
        let Some(process) = self.process(id).filter(|_| self.is_up(id)) else { return Ok(None) };
        let read = process.machine.reader().changes(range, from, limits);
        match read.map_err(|error| Violation::engine(id, error))? {
            Changes::Page { changes, next, .. } => {
                self.checks.watches.delivered(id, range, (from, next), &changes)?;
                if !changes.is_empty() {
                    self.record(Event::Watched(id, changes.len() as u64));
                }
                Ok(Some(next))
            }
            Changes::TooLarge { bytes } if bytes > limits.bytes_max => {
                self.watch(id, range, from, ScanLimits { bytes_max: bytes, ..limits })
            }
            Changes::Compacted { first_revision } if first_revision > from.revision => {
                self.record(Event::WatchCompacted(id, first_revision));
                Ok(Some(first_revision.into()))
            }
            refusal => {
                let details = format!("rejects a watch from {from:?} without a valid reason: {refusal:?}");
                Err(Violation::Engine { node: id, details })
            }
        }
    }

    /// Adds changes to the global history if this node is the first to apply them.
    pub(crate) fn record_changes(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(process) = self.process(id) else { return Ok(()) };
        let (reader, revision) = (process.machine.reader(), process.machine.revision());
        let mut next = ChangePosition::from(self.checks.watches.latest() + 1);
        while next.revision <= revision {
            let read = reader.changes(&KeyRange::default(), next, NO_LIMITS);
            match read.map_err(|error| Violation::engine(id, error))? {
                Changes::Page { changes, next: after, .. } => {
                    self.checks.watches.applied(id, changes, after.revision - 1)?;
                    next = after;
                }
                refusal => {
                    let details = format!("has not kept the changes of its last batch: {refusal:?}");
                    return Err(Violation::engine(id, details));
                }
            }
        }
        Ok(())
    }
}

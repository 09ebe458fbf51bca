//! A client that watches keys and moves between nodes. The world checks what it receives.

use std::time::Duration;

use consensus_api::{MonoTime, NodeId, SeededRandom};
use kv_machine::{ChangePosition, KeyRange, ScanLimits};

use crate::checks::Violation;
use crate::world::World;

/// The average number of pages after which the watcher moves to another node.
const MOVES_EVERY: u64 = 5;

#[derive(Debug)]
pub(super) struct Watcher {
    range: KeyRange,
    next: ChangePosition,
    node: NodeId,
    pub(super) wakes_at: MonoTime,
    random: SeededRandom,
}

impl Watcher {
    pub(super) fn new(range: KeyRange, seed: u64) -> Watcher {
        let (next, random) = (ChangePosition::default(), SeededRandom::new(seed));
        Watcher { range, next, node: NodeId(1), wakes_at: MonoTime::default(), random }
    }

    pub(super) fn wake(&mut self, world: &mut World) -> Result<(), Violation> {
        if self.wakes_at > world.now() {
            return Ok(());
        }
        self.wakes_at = world.now() + Duration::from_micros(20_000 + self.random.below(100_000));
        // Small pages, so that some end within a batch of changes.
        let limits = ScanLimits { items_max: 1 + self.random.below(20) as usize, bytes_max: 4000 };
        let next = world.watch(self.node, &self.range, self.next, limits)?;
        self.next = next.unwrap_or(self.next);
        if next.is_none() || self.random.below(MOVES_EVERY) == 0 {
            self.node = NodeId(1 + self.random.below(world.ids().len() as u64));
        }
        Ok(())
    }
}

//! The nodes' wall clocks, which only local reads use. They draw no random numbers, so they change no other part of a run.

use std::time::Duration;

use consensus_api::{Input, MonoTime, NodeId, SeededRandom, WallTime};

use crate::protocol::AnyMessage;
use crate::world::World;

/// The true time at which a run begins.
const START: WallTime = WallTime { micros: 1 << 50 };
/// A kernel knows no bound on its clock's error in one of this many periods. The clock is then far off.
const UNBOUNDED_ONE_IN: u64 = 16;
const PERIOD_US: u64 = 1_500_000;
const UNBOUNDED_ERROR_US: i64 = 700_000;

/// The errors of all wall clocks. By default, they are exact.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WallClocks {
    /// Each process's clock is early or late by exactly this much, except in periods in which its kernel reports no bound.
    pub error: Duration,
    /// The bound that the kernels report. If it is below `error`, the assumption of local reads is broken.
    pub reported_error: Duration,
}

/// One node's wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WallClock {
    /// By how many microseconds the clock is ahead of the true time.
    pub ahead_us: i64,
    /// The bound that the kernel reports, if it has one.
    pub error_max: Option<Duration>,
}

impl WallClocks {
    fn of(self, seed: u64, (node, boot): (NodeId, u64), now: MonoTime) -> WallClock {
        let draw = |key: u64, bound| SeededRandom::new(seed ^ (node.0 << 56) ^ (key << 32)).below(bound);
        let sign = if draw(2 * boot, 2) == 0 { 1 } else { -1 };
        if !self.error.is_zero() && draw(2 * (now.micros / PERIOD_US) + 1, UNBOUNDED_ONE_IN) == 0 {
            return WallClock { ahead_us: sign * UNBOUNDED_ERROR_US, error_max: None };
        }
        let error_us = i64::try_from(self.error.as_micros()).unwrap_or(i64::MAX);
        WallClock { ahead_us: sign * error_us, error_max: Some(self.reported_error) }
    }
}

impl World {
    /// Replaces a node's wall clock for the rest of the run.
    pub fn set_wall_clock(&mut self, node: NodeId, clock: WallClock) {
        self.wall_clocks.insert(node, clock);
    }

    /// Returns the reading that precedes a node's next input, if the cluster has local reads.
    pub(super) fn read_wall_clock(&self, node: NodeId) -> Option<Input<AnyMessage>> {
        let process =
            self.nodes.get(&node).filter(|it| it.process.as_ref().is_some_and(|it| it.core.needs_wall_clock()))?;
        let drawn = || self.config.wall_clocks.of(self.config.seed, (node, process.boot), self.now);
        let WallClock { ahead_us, error_max } = self.wall_clocks.get(&node).copied().unwrap_or_else(drawn);
        let time = WallTime { micros: (START.micros + self.now.micros).saturating_add_signed(ahead_us) };
        Some(Input::WallClock { time, error_max })
    }
}

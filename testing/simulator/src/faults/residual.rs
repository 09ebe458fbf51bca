//! The faults that remain while a repaired majority must make progress.

use std::collections::BTreeSet;

use consensus_api::{NodeId, SeededRandom};

/// The fault that a node outside the repaired majority keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ResidualFault {
    Down,
    /// The node is suspended, as by SIGSTOP.
    Paused,
    /// The node sends, but receives nothing.
    NoInbound,
    /// The node receives, but its messages are lost.
    NoOutbound,
    /// The node is connected only to the given node.
    ConnectedOnlyTo(NodeId),
    /// The node's syncs take this many times as long.
    SlowDisk(u32),
    /// The node's clock gains this many microseconds per second.
    ClockDrift(i64),
}

impl ResidualFault {
    pub(crate) fn draw(majority: &BTreeSet<NodeId>, random: &mut SeededRandom) -> ResidualFault {
        let link = majority.iter().nth(random.below(majority.len() as u64) as usize).copied().unwrap_or(NodeId::NONE);
        match random.below(8) {
            0 => ResidualFault::Down,
            1 => ResidualFault::Paused,
            2 => ResidualFault::NoInbound,
            3 => ResidualFault::NoOutbound,
            4 => ResidualFault::ConnectedOnlyTo(link),
            5 => ResidualFault::SlowDisk(10),
            6 => ResidualFault::ClockDrift(50_000),
            _ => ResidualFault::ClockDrift(-50_000),
        }
    }
}

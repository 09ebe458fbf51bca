//! The conditions that a seed chooses.

use std::time::Duration;

use consensus_api::SeededRandom;

/// More watches than three nodes have connections for, so they must share connections.
const IDLE_WATCHES: u32 = 3200;

/// The puts per second that a cluster with a [`Bottleneck`] can serve.
pub(super) const CAPACITY_PER_S: u64 = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bottleneck {
    Links,
    Disks,
    StateMachine,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    PowerOff,
    Pause,
    /// A node loses its peers, but not its clients.
    Isolate,
    HungDisk,
    /// All nodes lose each other.
    NoQuorum,
    /// Connections fall silent, without a reset.
    DropConnections,
    /// DNS fails, and the connections are reset.
    DnsFailure,
    /// The members move to new hosts, one after the other.
    Moves,
    /// The capacity falls to a tenth, at a load of 40 %.
    Slowdown(Bottleneck),
    /// The load rises to three times the capacity.
    Overload(Bottleneck),
}

/// Consecutive seeds take the faults in turn.
const FAULTS: [Fault; 16] = [
    Fault::Kill,
    Fault::PowerOff,
    Fault::Pause,
    Fault::Isolate,
    Fault::Isolate,
    Fault::HungDisk,
    Fault::NoQuorum,
    Fault::DropConnections,
    Fault::DnsFailure,
    Fault::Moves,
    Fault::Slowdown(Bottleneck::Links),
    Fault::Slowdown(Bottleneck::Disks),
    Fault::Slowdown(Bottleneck::StateMachine),
    Fault::Overload(Bottleneck::Links),
    Fault::Overload(Bottleneck::Disks),
    Fault::Overload(Bottleneck::StateMachine),
];

/// The cluster, the clients and the fault of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub(super) fault: Fault,
    pub(super) duration: Duration,
    pub(super) hits_leader: bool,
    /// Whether a slowdown comes in steps, and whether DNS times out instead of refusing.
    pub(super) is_gradual: bool,
    pub(super) nodes: u64,
    /// Whether the Rust clients reach only a load balancer.
    pub(super) has_balancer: bool,
    /// The number of users with passwords, or zero without authentication.
    pub(super) users: u32,
    /// The number of further watches, whose keys never change.
    pub(super) idle_watches: u32,
    /// Whether only the isolated node gets writes during its isolation, so that its log grows beyond the other logs.
    pub(super) is_quiet: bool,
}

impl Plan {
    pub fn of(seed: u64) -> Plan {
        let (mut random, fault) = (SeededRandom::new(seed), FAULTS[(seed % FAULTS.len() as u64) as usize]);
        let duration = Duration::from_millis(match fault {
            Fault::Slowdown(_) => 5_000 + random.below(20_000),
            Fault::Overload(_) => 30_000,
            _ => 3_000 + random.below(11_000),
        });
        // Many users make a failover expensive. A bottleneck serves too few puts to judge the fairness among so many.
        let users = if matches!(fault, Fault::Slowdown(_) | Fault::Overload(_)) { 8 } else { 20 };
        let mut one_in = |count| random.below(count) == 0;
        Plan {
            fault,
            duration,
            hits_leader: !one_in(3),
            is_gradual: one_in(2),
            nodes: if one_in(5) { 5 } else { 3 },
            has_balancer: one_in(3),
            users: if one_in(4) { users } else { 0 },
            idle_watches: if one_in(16) { IDLE_WATCHES } else { 0 },
            is_quiet: fault == Fault::Isolate && one_in(3),
        }
    }

    pub(super) fn bottleneck(self) -> Option<Bottleneck> {
        let (Fault::Slowdown(bottleneck) | Fault::Overload(bottleneck)) = self.fault else { return None };
        Some(bottleneck)
    }

    pub(super) fn value_bytes(self) -> u64 {
        if matches!(self.bottleneck(), Some(Bottleneck::Links | Bottleneck::Disks)) { 16 << 10 } else { 64 }
    }

    /// Returns the puts per second of all clients together, outside an overload.
    pub(super) fn puts_per_s(self) -> f64 {
        if self.bottleneck().is_some() { 0.4 * CAPACITY_PER_S as f64 } else { 15.0 }
    }
}

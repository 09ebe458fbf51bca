//! The faults and changes of a case: events at given times, and faults at random times.

use kv_relay::Change;
use serde::{Deserialize, Serialize};

/// A change of the faults of some links. By default it selects all links.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct LinkFaults {
    /// Selects both directions between two groups of nodes, such as `[[1, 2], [3]]`.
    pub between: Option<[Vec<u64>; 2]>,
    /// Selects only the direction towards this node.
    pub into: Option<u64>,
    /// The faults to set. The links keep their other faults.
    #[cfg_attr(test, schemars(with = "kv_relay::Faults"))]
    pub faults: Change,
}

impl LinkFaults {
    /// Returns whether the faults apply to the direction from one node to another.
    pub(crate) fn selects(&self, from: u64, to: u64) -> bool {
        let joins = |one, other| {
            self.between.as_ref().is_none_or(|[here, there]| here.contains(&one) && there.contains(&other))
        };
        (joins(from, to) || joins(to, from)) && self.into.is_none_or(|node| node == to)
    }

    pub(super) fn named_nodes(&self) -> Vec<u64> {
        self.between.iter().flatten().flatten().chain(&self.into).copied().collect()
    }
}

/// An item of a timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct TimedEvent {
    /// The time since the start of the window.
    pub at_ms: u64,
    /// What happens at that time.
    pub event: Event,
}

/// An event is a fault or a change. Write it as a string, such as `"heal"`, or as a table with one field, such as
/// `{ kill = 1 }` or `{ pause = { node = 1, for_ms = 1200 } }`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) enum Event {
    /// Kills a node with `kill -9`. With the option `crash-hints = false`, its peers wait as for a dead host. So do
    /// real nodes in a case with emulated links, because the relay forwards no ICMP errors.
    Kill(u64),
    /// Kills the node that leads at that time.
    KillLeader,
    /// The leader's host dies, so neither its peers nor its clients hear anything. A real process gets `SIGSTOP`, and
    /// is killed at the end of the window.
    PowerOffLeader,
    /// Kills a node with `kill -9`, and starts it again.
    Restart {
        /// The node to kill.
        node: u64,
        /// The time until the node starts again.
        after_ms: u64,
    },
    /// Pauses a node with `SIGSTOP`.
    Pause {
        /// The node to pause.
        node: u64,
        /// The time until the node gets `SIGCONT`.
        for_ms: u64,
    },
    /// Cuts all links except some.
    Partition {
        /// The pairs of nodes whose links remain.
        keep: Vec<[u64; 2]>,
        /// A node that misses a put before the partition.
        outdated: Option<u64>,
    },
    /// Sets the delay of all links of some nodes.
    Delay {
        /// The nodes whose links slow down.
        nodes: Vec<u64>,
        /// The delay in each direction.
        delay_us: u64,
        /// Lets the delay grow gradually before the event.
        ramp: Option<Ramp>,
    },
    /// Changes any faults of some links.
    Links(LinkFaults),
    /// Delays the links of the largest minority, and chooses that minority again and again: the current leader, and
    /// other nodes in rotation. The node `client` is never chosen, even if it leads. It needs at least 3 nodes.
    SlowMinority {
        /// The delay of the links.
        delay_us: u64,
        /// The time after which another minority is chosen.
        every_ms: u64,
    },
    /// Delays all that the largest minority sends to its peers, and draws that minority again and again, with the
    /// number of the round as the seed. It needs at least 3 nodes.
    RandomMinority {
        /// The additional delay.
        delay_us: u64,
        /// The time after which another minority is drawn.
        every_ms: u64,
    },
    /// Delays each sync of a node.
    SlowDisk {
        /// The node whose disk slows down.
        node: u64,
        /// The delay of each sync. It takes effect in whole milliseconds.
        delay_us: u64,
        /// Lets the delay grow gradually before the event.
        ramp: Option<Ramp>,
    },
    /// The leader's syncs hang. The event is complete when another node leads. It needs `leader = 1`.
    HangDisk,
    /// Ends all earlier faults, starts the nodes that were killed, and resumes the nodes that are paused.
    Heal,
    /// Waits until the leader transfers its leadership by itself.
    Handover,
    /// Waits until a new leader has won its election. In a `timeline`, put it after the fault, with the same `at_ms`.
    Election,
    /// An operator transfers the leadership to this node.
    Transfer(u64),
    /// A further learner, which has caught up, becomes a voter.
    Promote,
    /// Removes this member.
    Remove(u64),
    /// Switches from Raft to Multi-Paxos, and from any other engine to Raft. The next switch returns to the first engine.
    Switch,
}

/// A ramp doubles a delay before its event, so that the delay reaches `delay_us` at the time of the event. The warm-up
/// and the window until then must cover the ramp. Set `leader_may_move` if an engine may replace its leader meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Ramp {
    /// The first delay.
    pub from_us: u64,
    /// The time after which the delay doubles.
    pub doubling_ms: u64,
}

impl Ramp {
    /// Returns the delays that precede `to_us`, each of which lasts `doubling_ms`.
    pub(crate) fn delays_us(self, to_us: u64) -> impl Iterator<Item = u64> {
        std::iter::successors(Some(self.from_us.max(1)), |us| us.checked_mul(2)).take_while(move |us| *us < to_us)
    }

    pub(crate) fn duration_ms(self, to_us: u64) -> u64 {
        self.doubling_ms.saturating_mul(self.delays_us(to_us).count() as u64)
    }
}

impl Event {
    /// Returns whether the event slows links or a disk from then on. The figures then describe the service during the
    /// fault, so no recovery is expected.
    pub(crate) fn is_lasting(&self) -> bool {
        matches!(self, Event::Delay { .. } | Event::Links(_) | Event::SlowDisk { .. }) || self.turn_ms().is_some()
    }

    pub(super) fn changes_links(&self) -> bool {
        matches!(self, Event::Partition { .. } | Event::Delay { .. } | Event::Links(_)) || self.turn_ms().is_some()
    }

    /// Returns the time after which the event chooses another minority, if it does so.
    pub(super) fn turn_ms(&self) -> Option<u64> {
        match *self {
            Event::SlowMinority { every_ms, .. } | Event::RandomMinority { every_ms, .. } => Some(every_ms),
            _ => None,
        }
    }

    /// Returns whether the event needs only signals, so that it works with any program.
    pub(super) fn is_signal(&self) -> bool {
        matches!(
            self,
            Event::Kill(_)
                | Event::KillLeader
                | Event::PowerOffLeader
                | Event::Restart { .. }
                | Event::Pause { .. }
                | Event::Heal
        )
    }

    /// Returns the node that the event stops, and how long until it runs again by itself.
    pub(super) fn stops(&self) -> Option<(u64, u64)> {
        match *self {
            Event::Restart { node, after_ms: ms } | Event::Pause { node, for_ms: ms } => Some((node, ms)),
            Event::Kill(node) => Some((node, 0)),
            _ => None,
        }
    }

    /// Returns how long before its time the event begins.
    pub(super) fn ramp_ms(&self) -> u64 {
        match *self {
            Event::Delay { ramp: Some(ramp), delay_us, .. } | Event::SlowDisk { ramp: Some(ramp), delay_us, .. } => {
                ramp.duration_ms(delay_us)
            }
            _ => 0,
        }
    }

    pub(super) fn named_nodes(&self) -> Vec<u64> {
        match self {
            Event::Remove(node) | Event::Transfer(node) | Event::SlowDisk { node, .. } => vec![*node],
            Event::Partition { keep, outdated } => keep.iter().flatten().chain(outdated).copied().collect(),
            Event::Delay { nodes, .. } => nodes.clone(),
            Event::Links(links) => links.named_nodes(),
            _ => self.stops().map(|(node, _)| node).into_iter().collect(),
        }
    }
}

/// Faults of one kind that hit random nodes at random times. The number of the round decides them, so all subjects get
/// the same faults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct RandomFaults {
    /// The kind of fault.
    pub fault: RandomFault,
    /// The mean time between two faults in the whole cluster. They are independent of each other.
    pub every_ms: u64,
    /// The shortest and the longest duration, from 1 ms to an hour. Between them, a fault lasts longer than x times the
    /// shortest with the probability 1/x, which is a Pareto distribution.
    pub for_ms: [u64; 2],
}

/// What a random fault does to its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) enum RandomFault {
    /// Changes all links of the node, in both directions.
    #[cfg_attr(test, schemars(with = "kv_relay::Faults"))]
    Links(Change),
    /// Delays each sync of the node.
    SlowDisk {
        /// The delay of each sync.
        delay_us: u64,
    },
    /// Pauses the node with `SIGSTOP`.
    Pause,
}

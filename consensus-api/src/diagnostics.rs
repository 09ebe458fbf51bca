//! What an engine has measured, for operators. No decision about the log depends on these values.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::ids::NodeId;

/// The result of [`Engine::diagnostics`](crate::Engine::diagnostics).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnostics {
    /// The shortest recent round trip to each voter. A follower measures them only while its leader has a distant voter.
    pub round_trips: BTreeMap<NodeId, Duration>,
    /// At the leader, the calculated mean latency of a put for each voter that has measured its links, if that voter led.
    pub put_latencies: BTreeMap<NodeId, Duration>,
    /// At the leader, why it keeps the leadership.
    pub leader_reason: Option<LeaderReason>,
    /// The state of [local reads](crate::ReadMode::Local), or `None` if the cluster does not have them.
    pub local_reads: Option<LocalReadsState>,
}

/// Why a node leads. Its text completes the sentence "The node leads because …".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaderReason {
    /// The node has won an election, and does not compare round trips, or has not measured them yet.
    Elected,
    /// Every other voter has a lower priority.
    HighestPriority,
    /// No voter of the same priority would make puts clearly faster.
    NoFasterVoter,
    /// This voter would make puts clearly faster, but has to stay healthy for some time before it takes over.
    AwaitsSuccessor(NodeId),
}

impl fmt::Display for LeaderReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LeaderReason::Elected => f.write_str("it was elected, and has not compared the voters"),
            LeaderReason::HighestPriority => f.write_str("it has the highest priority"),
            LeaderReason::NoFasterVoter => {
                f.write_str("no healthy voter of its priority would make puts clearly faster")
            }
            LeaderReason::AwaitsSuccessor(node) => {
                write!(f, "it is still waiting to hand over to the faster node {node}")
            }
        }
    }
}

/// How a node's local reads are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalReadsState {
    /// Whether the node trusts its clock. If not, all its local reads become quorum reads.
    pub clock: ClockState,
    /// The number of reads since the start that were served from the voters' reports.
    pub served: u64,
    /// The number of reads since the start that have also asked a quorum.
    pub fallbacks: u64,
}

/// Whether a node trusts its wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ClockState {
    /// The node has only just started.
    #[default]
    Starting,
    /// The clock is within its bound, as far as the node can tell.
    Trusted,
    /// The kernel reports no bound for the clock's error, or a bound above half of the allowed skew.
    Inaccurate,
    /// The clock has jumped recently, or is behind an earlier reading.
    Stepped,
}

impl ClockState {
    /// Returns the state as one lower-case word.
    pub fn name(self) -> &'static str {
        match self {
            ClockState::Starting => "starting",
            ClockState::Trusted => "trusted",
            ClockState::Inaccurate => "inaccurate",
            ClockState::Stepped => "stepped",
        }
    }
}

//! Proposals, and the steps in which they are recorded (Tennage et al., SOSP 2023, §4.2).

use std::fmt;
use std::sync::Arc;

use consensus_api::{Ballot, Entry, LogIndex, LogTime, NodeId, Payload, SharedEntry};
use serde::{Deserialize, Serialize};

/// A step of the protocol in one slot: four times the round, plus the phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Step(pub u64);

impl Step {
    /// The first phase of the first round. The fast path consists of this step.
    pub const FIRST: Step = Step(4);

    /// Returns the phase, from 0 to 3.
    pub fn phase(self) -> u64 {
        self.0 % 4
    }

    /// Returns the following step.
    pub fn next(self) -> Step {
        Step(self.0 + 1)
    }
}

/// The priority of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Priority(pub u64);

impl Priority {
    /// The highest priority, *H* in the paper. In each slot and epoch only one value has it: the leader's.
    pub const LEADER: Priority = Priority(u64::MAX);
}

/// Names a value within one slot and epoch. A process introduces at most one value of each kind there, and no two
/// processes of a node have the same boot id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ValueId {
    /// The value that this process has proposed with a random priority.
    Proposer {
        /// The node that introduced the value.
        node: NodeId,
        /// The boot id of that node.
        boot: u64,
    },
    /// The value that the epoch's leader has proposed with [`Priority::LEADER`].
    Leader,
}

/// What a slot may decide: an entry without its index and ballot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Value {
    /// The timestamp that the value was given when it was appended.
    pub log_time: LogTime,
    /// The content.
    pub payload: Payload,
}

impl Value {
    /// The value for a slot that must be decided although its proposer has nothing to propose.
    pub const NOOP: Value = Value { log_time: LogTime { millis: 0 }, payload: Payload::Noop };

    pub(crate) fn of(entry: &Entry) -> Value {
        Value { log_time: entry.log_time, payload: entry.payload.clone() }
    }

    /// Raises the timestamp of a command to the clock of the node that proposes it now.
    pub(crate) fn stamped(self, now: LogTime) -> Value {
        if self.payload.command().is_some() { Value { log_time: self.log_time.max(now), ..self } } else { self }
    }

    pub(crate) fn into_entry(self, index: LogIndex, ballot: Ballot) -> SharedEntry {
        Arc::new(Entry { index, ballot, log_time: self.log_time, payload: self.payload })
    }

    pub(crate) fn is_in(&self, entry: &Entry) -> bool {
        self.log_time == entry.log_time && self.payload == entry.payload
    }

    /// Returns whether the slots after this value belong to the next epoch.
    pub(crate) fn ends_epoch(&self) -> bool {
        matches!(self.payload, Payload::Leader(_) | Payload::Membership { .. })
    }

    /// Returns the size that counts against byte limits, as for an [entry](Entry::size_bytes).
    pub(crate) fn size_bytes(&self) -> usize {
        Entry::FLAT_BYTES + self.payload.size_bytes()
    }
}

/// The place of a proposal in the order of all proposals: by priority, and then by value, so that different values
/// never tie.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Rank {
    /// The priority.
    pub priority: Priority,
    /// The id of the value.
    pub id: ValueId,
}

impl Rank {
    /// Returns whether a proposal of this rank is greater than a proposal of the rank `other`.
    pub fn outranks(self, other: Rank) -> bool {
        self > other
    }
}

/// A value with a priority.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Proposal {
    /// The priority and the id of the value.
    pub rank: Rank,
    /// The value.
    pub value: Value,
}

impl Proposal {
    /// Creates the leader's proposal for the fast path.
    pub fn of_leader(value: Value) -> Proposal {
        Proposal { rank: Rank { priority: Priority::LEADER, id: ValueId::Leader }, value }
    }

    /// Returns whether this proposal has the leader's priority.
    pub fn has_leader_priority(&self) -> bool {
        self.rank.priority == Priority::LEADER
    }

    /// Returns whether this proposal is greater than `other`.
    pub fn outranks(&self, other: &Proposal) -> bool {
        self.rank.outranks(other.rank)
    }
}

/// Formats a rank as `H`, or as the leading digits of the priority and the node that introduced the value.
impl fmt::Display for Rank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = self.priority.0 / (u64::MAX / 100);
        match self.id {
            _ if self.priority == Priority::LEADER => f.write_str("H"),
            ValueId::Leader => write!(f, "p{percent}/leader"),
            ValueId::Proposer { node, .. } => write!(f, "p{percent}/{node}"),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns the value that `node` introduces.
    pub(crate) fn value(node: u64) -> Value {
        Value { log_time: LogTime { millis: node }, payload: Payload::Tick }
    }

    /// Returns the value of `node` with this priority.
    pub(crate) fn proposal(priority: u64, node: u64) -> Proposal {
        let id = ValueId::Proposer { node: NodeId(node), boot: 1 };
        Proposal { rank: Rank { priority: Priority(priority), id }, value: value(node) }
    }

    #[test]
    fn proposals_are_ordered_by_priority_first() {
        assert!(proposal(2, 1).outranks(&proposal(1, 2)));
        assert!(Proposal::of_leader(value(1)).outranks(&proposal(u64::MAX - 1, 2)));
        assert!(!proposal(1, 1).outranks(&proposal(1, 1)));
    }

    #[test]
    fn different_values_never_tie() {
        let mut restarted = proposal(5, 1);
        restarted.rank.id = ValueId::Proposer { node: NodeId(1), boot: 2 };
        for other in [proposal(5, 2), restarted] {
            assert_ne!(other.outranks(&proposal(5, 1)), proposal(5, 1).outranks(&other));
        }
    }
}

//! The queues that a node's writes cross, and how long writes wait in them.

use std::time::Duration;

/// A queue that can limit the writes of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Queue {
    /// The entries that wait for the disk of this node, or for the disks of a write quorum.
    Disk,
    /// The messages that wait for a link to or from the leader, or for the links to a write quorum.
    Link,
    /// The committed entries that wait for this node's state machine.
    StateMachine,
    /// This node's entries that wait for their commit, although none of the other queues is long.
    Commit,
}

impl Queue {
    /// All queues, in the order of the variants.
    pub const ALL: [Queue; 4] = [Queue::Disk, Queue::Link, Queue::StateMachine, Queue::Commit];

    /// Returns the queue's label in the metrics.
    pub fn name(self) -> &'static str {
        match self {
            Queue::Disk => "disk",
            Queue::Link => "link",
            Queue::StateMachine => "apply",
            Queue::Commit => "commit",
        }
    }
}

/// The measured waits in the queues that a node's writes cross. An idle queue reads zero, however long the round trips and
/// the syncs are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pressure {
    /// The wait in [`Queue::Disk`].
    pub disk: Duration,
    /// The wait in [`Queue::Link`].
    pub link: Duration,
    /// The part of `link` that is spent after the sender's transport, where no lane has priority.
    pub routers: Duration,
    /// The wait in [`Queue::StateMachine`].
    pub state_machine: Duration,
}

impl Pressure {
    /// Creates the pressure with these waits.
    pub fn new(disk: Duration, link: Duration, routers: Duration, state_machine: Duration) -> Pressure {
        Pressure { disk, link, routers, state_machine }
    }
}

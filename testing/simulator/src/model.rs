//! Model checking: explores every order of events of two to four nodes within a small scope, with the engines that
//! ship.
//!
//! An action is an election, a command, a quorum read, a membership change, the delivery of a message, a completed
//! write, a power failure, the expiry of a hedging delay, or taking or installing a snapshot.
//! A result holds for all paths, except for collisions of 64-bit fingerprints (probability about n²/2⁶⁵ for n states).
//!
//! - **Messages stay in the network.** Each may arrive at any time, repeatedly, in any order, or never. So loss,
//!   duplication and reordering need no extra state.
//! - **A read's query arrives at most once**, at any time, and a path ends when the read is served. Otherwise every set
//!   of reports would be a state of its own.
//! - **A power failure loses any suffix of the pending writes**, and the node restarts at once: downtime makes no
//!   difference. The state machine is lost too, and rebuilt from the node's snapshot and its log.
//! - **A snapshot stays in the network too.** Any node that has applied less may install it at any time, whether or not
//!   an engine has asked for that. Taking or installing a snapshot trims the log in the same step.
//! - **The clock stands still.** Elections are actions, with [`Input::Campaign`](consensus_api::Input::Campaign), and
//!   no random number is drawn. Only a hedge advances the clock of its node, by a delay in which no other timer expires.
//! - **A disk is slow or fast.** Writes to a slow disk complete when the model chooses, those to a fast one at once.
//!   Only slow disks can lose writes.
//! - **Each engine step runs once** for each local state and input, and is then looked up (`interner`): hundreds of
//!   global states share a local one.
//!
//! QuePaxa starts after node 1 has become the leader, and its priorities are a fixed function of the node, the slot and
//! the step. Followers receive commands too, and a forwarded command arrives at most once. A campaign makes a node
//! propose itself as the leader by the slow path. A hedge makes it propose the commands that it keeps, and drive the
//! slots for which its read waits. [`check_slot`] searches one slot of QuePaxa with all priorities.
//!
//! Not covered: periodic heartbeats and retransmissions, heartbeat replies (and so reads at the leader and
//! check-quorum), pre-votes, clients at followers in Raft and Multi-Paxos, the transfer of a snapshot, a crash between
//! a snapshot and its trim, and several inputs in one step. The random schedules cover these.

mod changes;
mod cluster;
mod history;
mod interner;
mod node;
mod report;
mod searchable;
mod slot;

use std::hash::Hash;

use clap::ValueEnum;

use crate::protocol::SimulatedEngine;

pub use changes::Change;
pub use history::Invariant;
pub use report::{Finding, Report, check, check_slot};
pub use slot::SlotScope;

/// An engine whose states can be copied, compared and hashed.
pub trait Checkable: SimulatedEngine<Message: Eq + Hash + Sync> + Clone + Eq + Hash + Sync {}

impl<P: SimulatedEngine<Message: Eq + Hash + Sync> + Clone + Eq + Hash + Sync> Checkable for P {}

/// The bounds of a search.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct Scope {
    /// The number of voters
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=4))]
    pub nodes: u8,
    /// The number of voters that must store an entry to commit it [default: a majority]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=4))]
    pub write_quorum: Option<u8>,
    /// The total number of elections that nodes 1 and 2 start
    #[arg(long, default_value_t = 2)]
    pub campaigns: u8,
    /// The number of commands that leaders receive, or in QuePaxa nodes 1 and 2
    #[arg(long, default_value_t = 1)]
    pub commands: u8,
    /// Include one quorum read, at any node and at any time after an entry was applied
    #[arg(long)]
    pub quorum_read: bool,
    /// A membership change that a leader receives; several are requested in the given order
    #[arg(long = "change", value_enum)]
    pub changes: Vec<Change>,
    /// α of Multi-Paxos: the number of slots between a change of voters and its effect
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u64).range(1..=4096))]
    pub window: u64,
    /// The last step of QuePaxa in each slot; steps 4 to 7 are the first round
    #[arg(long, default_value_t = 11, value_parser = clap::value_parser!(u8).range(4..=63))]
    pub last_step: u8,
    /// The number of times that the hedging delay of QuePaxa expires, at any node
    #[arg(long, default_value_t = 0)]
    pub hedges: u8,
    /// The number of snapshots that are taken, at any node; every other node may install them
    #[arg(long, default_value_t = 0)]
    pub snapshots: u8,
    /// The number of power failures, at any node, or with --slot at any recorder
    #[arg(long, default_value_t = 1)]
    pub crashes: u8,
    /// The number of nodes whose slow disks can lose writes: first node 3 (its vote decides), then 1, then 2
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=3))]
    pub slow_disks: u8,
    /// Include heartbeats, rejections of old messages, commands that are sent to a new leader, and QuePaxa's catch-up
    #[arg(long)]
    pub all_messages: bool,
    /// Switch all Boolean engine options off; Raft then has about a quarter of the states
    #[arg(long)]
    pub textbook: bool,
    /// Stop after this many states; each takes about 300 bytes, or 30 with --depth-first
    #[arg(long, default_value_t = 4_000_000)]
    pub max_states: usize,
    /// Search depth first: uses a tenth of the memory and finds longer paths
    #[arg(long)]
    pub depth_first: bool,
    /// The number of threads
    #[arg(long, default_value_t = std::thread::available_parallelism().map_or(1, usize::from))]
    pub threads: usize,
    /// Insert this bug, to check that it is found
    #[arg(long, value_enum)]
    pub bug: Option<Bug>,
    /// Stop only at a violation of this invariant
    #[arg(skip)]
    pub seek: Option<Invariant>,
    #[command(flatten)]
    pub slot_scope: SlotScope,
}

impl Default for Scope {
    fn default() -> Scope {
        Scope {
            nodes: 3,
            write_quorum: None,
            campaigns: 2,
            commands: 1,
            quorum_read: false,
            changes: Vec::new(),
            window: 4096,
            last_step: 11,
            hedges: 0,
            snapshots: 0,
            crashes: 1,
            slow_disks: 1,
            all_messages: false,
            textbook: false,
            max_states: 4_000_000,
            depth_first: false,
            threads: 2,
            bug: None,
            seek: None,
            slot_scope: SlotScope::default(),
        }
    }
}

/// Bugs that can be inserted around a correct engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Bug {
    /// Messages are sent before the write that they depend on is durable
    SendsBeforeDurable,
    /// A power failure loses the hard state
    ForgetsHardState,
    /// Node 2 ignores --write-quorum and is elected by a majority, which need not intersect a write quorum
    DisjointQuorums,
    /// A read is served from the local state, without a quorum
    ReadsLocally,
    /// With --hedges: every copy of a command is applied
    AppliesCopies,
    /// With --snapshots: taking a snapshot also removes the entries above it
    SnapshotClearsLog,
    /// With --snapshots: installing a snapshot also removes the entries above it
    InstallationClearsLog,
    /// With --hedges and --snapshots: a snapshot does not say which commands have taken effect
    SnapshotLacksDuplicateFilter,
    /// With --slot: the leader uses the highest priority again after a restart
    ReusesLeaderPriority,
    /// With --slot: proposers 1 and 2 both use the highest priority
    TwoLeaders,
}

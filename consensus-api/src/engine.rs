//! Consensus engines: pure state machines that turn inputs into effects.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Rollback;
use crate::diagnostics::Diagnostics;
use crate::engine_info::EngineSet;
use crate::entry::{Data, SharedEntry};
use crate::error::EngineError;
use crate::hedged::DuplicateFilter;
use crate::ids::{Ballot, EngineName, LogId, LogIndex, LogReadId, NodeId, RequestId, StoreId, WriteId};
use crate::limits::Limits;
use crate::log_store::{RecoveredLog, Write};
use crate::membership::{AppliedMembership, Membership};
use crate::options::EngineOptions;
use crate::read_mode::ReadMode;
use crate::record::Record;
use crate::rejection::Rejected;
use crate::time::{LogTime, MonoTime, WallTime};
use crate::timing::Timing;
use crate::transport::Lane;
use crate::write_quorum::WriteQuorum;

/// A consensus engine: a replicated log without I/O.
///
/// The driver owns the engine. It passes every event to [`step`](Self::step), then executes the result of
/// [`take_effects`](Self::take_effects). The same inputs and times with the same seed give the same effects, byte for
/// byte, so a simulator can replay every run.
///
/// To add a protocol, implement [`Protocol`](crate::Protocol) instead: `engine_core::ProtocolEngine` turns
/// it into an engine.
///
/// ```text
///   Tick · Message · Propose · Read · Persisted · Applied · EntriesRead · …
///                               │ step, once per input
///                               ▼
///                          ┌─────────┐
///                          │ Engine  │   no clock, no disk, no network, no randomness but its seed
///                          └─────────┘
///                               │ take_effects, once per batch of inputs
///                               ▼
///   one write · messages, each with the write it waits for · committed entries · reads · rejections · …
/// ```
///
/// A driver steps the engine through all waiting inputs before it takes the effects. Batches therefore form naturally
/// while the disk is busy, and an idle system responds immediately.
///
/// **The durability rule.** [`Outgoing::after`] names the write that must be durable before a message may be sent. A
/// vote, a promise or an acknowledgement waits for the write that holds it. A leader sends new entries in parallel with
/// its own disk write (Raft thesis §10.2.1), but counts its own copy only after [`Input::Persisted`].
pub trait Engine: Debug + Send + Sized + 'static {
    /// The type of the messages between nodes.
    type Message: Serialize + DeserializeOwned + PartialEq + Debug + Send + 'static;

    /// Describes the engine, or the engines between which it can switch.
    const ENGINES: EngineSet;

    /// Restores the engine's state after a start.
    ///
    /// # Errors
    /// [`EngineError`] if this engine cannot have written the recovered state.
    fn recover(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError>;

    /// Processes one input. Read `now` after the input arrived, so that a leader that was paused steps down before it
    /// responds.
    fn step(&mut self, now: MonoTime, input: Input<Self::Message>);

    /// Returns the effects of all steps since the last call.
    fn take_effects(&mut self) -> Effects<Self::Message>;

    /// Returns the time by which the driver must deliver the next [`Input::Tick`].
    fn deadline(&self) -> MonoTime;

    /// Returns the engine's state, for monitoring and tests.
    fn status(&self) -> EngineStatus;

    /// Returns what the engine has measured. This method may be slow.
    fn diagnostics(&self) -> Diagnostics {
        Diagnostics::default()
    }

    /// Returns whether the driver should pass [`Input::WallClock`]. The result never changes.
    fn needs_wall_clock(&self) -> bool {
        false
    }

    /// Returns the evidence, if a message has shown that a member has lost durable state. The node must then stop without
    /// taking further effects.
    fn rollback(&self) -> Option<Rollback> {
        None
    }
}

/// The settings of an engine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EngineConfig {
    /// The id of this node.
    pub node: NodeId,
    /// The id of this node's store. If the configuration lists a different store id, this node has lost its disk and
    /// the promises on it, so it does not vote. `None` disables the check.
    pub store: Option<StoreId>,
    /// The boot id, which distinguishes this process from every other process that ever has this node id. Take it from
    /// [`StoreStart::boot_id`](crate::identity::StoreStart::boot_id). Boot ids have no order.
    pub boot: u64,
    /// The seed of the random election timeouts.
    pub seed: u64,
    /// The heartbeat, election and lease settings.
    pub timing: Timing,
    /// The bounds on memory and on messages in flight.
    pub limits: Limits,
    /// The size of a write quorum. **It must be the same at every node and never change**: otherwise quorums may not
    /// intersect.
    pub write_quorum: WriteQuorum,
    /// The values of the options that the engine [declares](EngineSet::options).
    pub options: EngineOptions,
    /// The engine with which the cluster was bootstrapped, if there is a [choice](Engine::ENGINES). `None` selects the
    /// first engine of the list.
    pub first_engine: Option<EngineName>,
}

impl EngineConfig {
    /// Returns `engines` in the order in which this node's cluster counts them.
    ///
    /// # Panics
    /// If `engines` lacks [`EngineConfig::first_engine`].
    pub fn order(&self, engines: EngineSet) -> EngineSet {
        self.first_engine.map_or(engines, |first| engines.starting_with(first))
    }

    /// Returns whether this node, with its current store, is a voter in `members`.
    pub fn is_voter_in(&self, members: &Membership) -> bool {
        members.is_voter(self.node) && self.has_store_of(members)
    }

    /// Returns whether this node, with its current disk, is a voter or a learner in `members`.
    pub fn is_member_of(&self, members: &Membership) -> bool {
        (members.is_voter(self.node) || members.learners.contains(&self.node)) && self.has_store_of(members)
    }

    fn has_store_of(&self, members: &Membership) -> bool {
        self.store.is_none_or(|store| members.members.get(&self.node).is_none_or(|member| member.store == store))
    }
}

/// The state that a node reads from its storage when it starts.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The last trimmed entry.
    pub base: LogId,
    /// The last applied entry, at or above `base`. If the node crashed while it installed a snapshot, the log may hold
    /// another entry at this index.
    pub applied: LogId,
    /// The highest log time of the applied entries.
    pub log_time: LogTime,
    /// The members as of `applied`.
    pub membership: AppliedMembership,
    /// The hedged commands that have taken effect up to `applied`.
    pub duplicates: DuplicateFilter,
    /// The log above `base`.
    pub log: RecoveredLog,
}

impl Recovered {
    /// Creates the state of a new node in a cluster with the given initial members.
    pub fn blank(membership: Membership) -> Recovered {
        Recovered {
            base: LogId::default(),
            applied: LogId::default(),
            log_time: LogTime::default(),
            membership: AppliedMembership::initial(Arc::new(membership)),
            duplicates: DuplicateFilter::default(),
            log: RecoveredLog::default(),
        }
    }
}

/// An event for the engine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input<M> {
    /// Time has passed. The driver sends this input no later than [`Engine::deadline`].
    Tick,
    /// A message from a peer, which the transport has authenticated.
    Message {
        /// The sender.
        from: NodeId,
        /// The decoded message.
        message: M,
    },
    /// Append this command to the log. Completes when an entry with this id is applied. The engine keeps the command
    /// through changes of leader, until it is committed or rejected.
    Propose {
        /// The request id, which is never reused. Its sequence number grows by one with each request since the node
        /// started.
        id: RequestId,
        /// The command, of at most [`Limits::command_bytes_max`] bytes.
        data: Data,
    },
    /// Determine the index that must be applied before a read is linearizable. The result is a [`ReadReady`]. In
    /// [`ReadMode::Log`] the read completes as a proposal does.
    Read {
        /// The request id, which the result repeats.
        id: RequestId,
        /// The way in which the read is made linearizable.
        mode: ReadMode,
    },
    /// Set how often the log time must advance for the state machine. A leader appends a
    /// [`Payload::Tick`](crate::entry::Payload::Tick) if it has appended nothing else for this time. `None` disables
    /// ticks.
    SetTickInterval {
        /// The idle time after which a leader appends a tick, or `None` for no ticks.
        every: Option<Duration>,
    },
    /// Change the members in one step. New voters must be learners that have caught up
    /// ([`membership_change`](crate::membership_change)). Completes when the last entry of the change is applied.
    ChangeMembership {
        /// The request id, which the entries of the change carry.
        id: RequestId,
        /// The new members, with the version of the current configuration.
        target: Arc<Membership>,
        /// Whether a working voter may lose its vote while another is down. The new voters must have a quorum anyway.
        is_forced: bool,
    },
    /// Transfer leadership. Completes when another node leads; rejected if no node takes over in time.
    TransferLeadership {
        /// The request id, which a rejection repeats.
        id: RequestId,
        /// The next leader. `None` selects the voter with the highest priority among those that keep up.
        to: Option<NodeId>,
    },
    /// End the current era, unless `to` is already its engine (`engine_core::switchable`). Completes when an entry with
    /// this id is applied.
    SwitchEngine {
        /// The request id, which the StopSign carries.
        id: RequestId,
        /// The engine for the next era.
        to: EngineName,
    },
    /// The callers of these proposals have given up. The engine must not send or propose the commands again. A copy that a
    /// log or the network already holds may still be committed.
    ///
    /// A Paxos leader in a partition holds such a copy in a slot that the others have not used, and the next election would
    /// recover it, however late. So the engine commits a fence, which is an empty [hedged](crate::Payload::Hedged) command.
    /// Its serial makes the [`DuplicateFilter`] refuse the copies behind it.
    Abandon {
        /// The ids of the proposals, in ascending order. Some of them may be finished or unknown.
        ids: Vec<RequestId>,
        /// A new id for the fence. No caller waits for it.
        fence: RequestId,
    },
    /// Start an election at this node even if there is a leader. Leases are still honoured.
    Campaign,
    /// The transport has [evidence](crate::Transport::next_crash_hint) that the process of this peer has ended. The hint
    /// may be false or late, so safety must not depend on it.
    CrashHint {
        /// The peer.
        peer: NodeId,
    },
    /// A reading of the wall clock, taken together with `now`. It counts for the following inputs with the same `now`, which
    /// must have arrived before the reading.
    WallClock {
        /// The reading.
        time: WallTime,
        /// The kernel's bound on the difference between the reading and the true time, or `None` if it has no bound.
        error_max: Option<Duration>,
    },
    /// This write, and every write before it, is durable.
    Persisted {
        /// The id of the latest durable write.
        write: WriteId,
    },
    /// The state machine has applied everything up to `through`.
    Applied {
        /// The new applied index.
        through: LogIndex,
    },
    /// The result of a [`LogRead`]: the entries that the log holds in that range, in order, up to the byte limit. They
    /// may have been overwritten since the request, so the engine compares their ballots.
    EntriesRead {
        /// The id of the [`LogRead`].
        id: LogReadId,
        /// The entries that were read, in index order.
        entries: Vec<SharedEntry>,
    },
    /// A snapshot has replaced the state machine's tables, and the log up to `base`.
    SnapshotInstalled {
        /// The last entry that the snapshot covers.
        base: LogId,
        /// The highest log time up to `base`.
        log_time: LogTime,
        /// The members as of `base`.
        membership: AppliedMembership,
        /// The hedged commands that have taken effect up to `base`.
        duplicates: DuplicateFilter,
    },
    /// The log store has removed the entries up to `base`, which are durable in the state machine's tables.
    Trimmed {
        /// The last removed entry.
        base: LogId,
    },
}

impl<M> Input<M> {
    /// Converts the message of an [`Input::Message`], and keeps any other input.
    pub fn map<N>(self, convert: impl FnOnce(M) -> N) -> Input<N> {
        match self {
            Input::Message { from, message } => Input::Message { from, message: convert(message) },
            Input::Tick => Input::Tick,
            Input::Propose { id, data } => Input::Propose { id, data },
            Input::Read { id, mode } => Input::Read { id, mode },
            Input::SetTickInterval { every } => Input::SetTickInterval { every },
            Input::ChangeMembership { id, target, is_forced } => Input::ChangeMembership { id, target, is_forced },
            Input::TransferLeadership { id, to } => Input::TransferLeadership { id, to },
            Input::SwitchEngine { id, to } => Input::SwitchEngine { id, to },
            Input::Abandon { ids, fence } => Input::Abandon { ids, fence },
            Input::Campaign => Input::Campaign,
            Input::CrashHint { peer } => Input::CrashHint { peer },
            Input::WallClock { time, error_max } => Input::WallClock { time, error_max },
            Input::Persisted { write } => Input::Persisted { write },
            Input::Applied { through } => Input::Applied { through },
            Input::EntriesRead { id, entries } => Input::EntriesRead { id, entries },
            Input::SnapshotInstalled { base, log_time, membership, duplicates } => {
                Input::SnapshotInstalled { base, log_time, membership, duplicates }
            }
            Input::Trimmed { base } => Input::Trimmed { base },
        }
    }
}

/// The actions that the driver must perform. Everything may run in parallel, except that a message waits for the write
/// that it names.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Effects<M> {
    /// At most one atomic write to the log store.
    pub write: Option<Write>,
    /// Messages to send, in order for each peer and lane.
    pub messages: Vec<Outgoing<M>>,
    /// The next entries to apply, in order and without gaps. A second copy of a [hedged](crate::DuplicateFilter) command is
    /// replaced by a no-op.
    pub committed: Vec<Record>,
    /// Reads whose index is known.
    pub reads_ready: Vec<ReadReady>,
    /// Requests that were not applied.
    pub rejected: Vec<Rejected>,
    /// Entries to read from the log store.
    pub log_read: Vec<LogRead>,
    /// Peers that need a snapshot.
    pub snapshots: Vec<SendSnapshot>,
    /// The new role, leader and ballot, if any of them has changed.
    pub role: Option<RoleChange>,
    /// The peers to connect to, if they have changed: the members of every configuration that may be in effect, and
    /// removed members that have yet to learn of their removal.
    pub connected_peers: Option<Arc<Membership>>,
}

impl<M> Default for Effects<M> {
    fn default() -> Self {
        Effects {
            write: None,
            messages: Vec::new(),
            committed: Vec::new(),
            reads_ready: Vec::new(),
            rejected: Vec::new(),
            log_read: Vec::new(),
            snapshots: Vec::new(),
            role: None,
            connected_peers: None,
        }
    }
}

impl<M> Effects<M> {
    /// Returns whether the driver has nothing to do.
    pub fn is_empty(&self) -> bool {
        self.write.is_none()
            && self.messages.is_empty()
            && self.committed.is_empty()
            && self.reads_ready.is_empty()
            && self.rejected.is_empty()
            && self.log_read.is_empty()
            && self.snapshots.is_empty()
            && self.role.is_none()
            && self.connected_peers.is_none()
    }
}

/// A message to a peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Outgoing<M> {
    /// The recipient.
    pub to: NodeId,
    /// The transport lane that carries the message.
    pub lane: Lane,
    /// The write that must be durable before the message is sent. Zero if there is none.
    pub after: WriteId,
    /// The message, not yet encoded.
    pub message: M,
}

impl<M> Outgoing<M> {
    /// Converts the message, and keeps its destination and its write.
    pub fn map<N>(self, convert: impl FnOnce(M) -> N) -> Outgoing<N> {
        Outgoing { to: self.to, lane: self.lane, after: self.after, message: convert(self.message) }
    }
}

/// A read that may be served once the state machine has applied `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadReady {
    /// The id of the read request.
    pub id: RequestId,
    /// The read index.
    pub index: LogIndex,
}

/// A range of entries that the engine needs and no longer caches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LogRead {
    /// The id that [`Input::EntriesRead`] must repeat.
    pub id: LogReadId,
    /// The first index to read.
    pub first: LogIndex,
    /// The last index to read, inclusive.
    pub last: LogIndex,
    /// The maximum total size of the returned entries. The first entry is returned even if it is larger.
    pub bytes_max: usize,
}

/// A request to send a snapshot to a peer that needs entries which this node has trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SendSnapshot {
    /// The peer that needs the snapshot.
    pub to: NodeId,
    /// The snapshot must cover this index.
    pub at_least: LogIndex,
}

/// A node's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Role {
    /// Receives the log, but does not vote.
    Learner,
    /// Follows a leader, or waits for one.
    Follower,
    /// Campaigns to become the leader.
    Candidate,
    /// Proposes entries and replicates them to the other members.
    Leader,
}

/// A node's current role, leader and ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RoleChange {
    /// The node's role after the change.
    pub role: Role,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The highest ballot that the node has promised or voted in.
    pub ballot: Ballot,
}

/// The state of an engine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EngineStatus {
    /// The node's current role.
    pub role: Role,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The highest ballot that the node has promised or voted in.
    pub ballot: Ballot,
    /// The highest index that this node knows to be committed.
    pub commit_index: LogIndex,
    /// The last index of the log.
    pub last_index: LogIndex,
    /// The last trimmed index.
    pub base_index: LogIndex,
    /// The members in effect.
    pub membership: Arc<Membership>,
    /// Whether a membership change is in progress.
    pub is_changing: bool,
    /// The last index that each peer is known to hold. Only a leader tracks this.
    pub progress: BTreeMap<NodeId, LogIndex>,
}

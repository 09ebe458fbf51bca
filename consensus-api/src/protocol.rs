//! Consensus protocols, which decide what is committed and who leads.

use std::fmt::Debug;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Rollback;
use crate::ballot_index::BallotRange;
use crate::engine::{EngineConfig, EngineStatus, LogRead, Outgoing, Recovered, Role, SendSnapshot};
use crate::engine_info::EngineInfo;
use crate::entry::{Payload, Serial, SharedEntry};
use crate::error::EngineError;
use crate::hedged::DuplicateFilter;
use crate::ids::{Ballot, LogId, LogIndex, LogReadId, NodeId, RequestId, WriteId};
use crate::log_store::Write;
use crate::membership::{AppliedMembership, Membership};
use crate::read_mode::ReadMode;
use crate::rejection::Rejection;
use crate::time::{LogTime, MonoTime};

/// A consensus protocol, such as Raft or Multi-Paxos.
///
/// `engine_core::ProtocolEngine` turns it into an [`Engine`](crate::Engine). It forwards requests to the
/// leader, removes duplicates, batches reads, queues committed entries for the state machine, and checks membership
/// changes. The protocol never sees a request id.
///
/// ```text
///   Tick · Message · ReadIndex · Persisted · EntriesRead · …          append, at the leader
///                           │ step                                             │
///                           ▼                                                  ▼
///                 ┌──────────────────────────── Protocol ────────────────────────────┐
///                           │ take_output
///                           ▼
///   one write · messages, each with the write it waits for · commit index · read states · log reads · snapshots
/// ```
///
/// `docs/engines.md` shows how to write, test and compare a protocol.
///
/// # The contract
///
/// 1. **A protocol is deterministic.** It uses no clock, disk, socket or thread, and no randomness but
///    [`EngineConfig::seed`]. The conformance suite compares two runs by their `Debug` text, so leave memory addresses
///    and a library's random state out of that text.
/// 2. **A vote, a promise or an acknowledgement waits for its write**, which it names in [`Outgoing::after`].
///    `engine_core::log_writer` provides that id. A leader counts its own copy of an entry only after
///    [`ProtocolInput::Persisted`], which arrives before any response to a message that waited for the write.
/// 3. **A committed entry is on a write quorum of disks**, and never changes. Only a no-op is exempt, and only with
///    [`EngineInfo::has_implicit_noops`].
/// 4. **Messages may be lost, duplicated, late and out of order.** Retransmit every message that matters, but not
///    merely because no response has arrived: on a slow link or disk, the copy would queue behind the original. First
///    ask the peer what it has received, as `engine_core::inflights` does.
/// 5. **A rejection promises that the command is never applied.** Do not reject a command that may have been appended.
/// 6. **Everything has a bound**, from [`EngineConfig::limits`]. At the bound, [`append`](Self::append) returns
///    [`Rejection::Busy`], and the adapter lets a limited number of commands wait.
/// 7. **[`EngineInfo`] lists only what the protocol implements.** List [`ReadMode::Lease`] only if the voters honour
///    leases, and set [`EngineInfo::has_flexible_quorums`] only if the quorums follow [`EngineConfig::write_quorum`].
/// 8. **A requested snapshot may never arrive.** Keep sending heartbeats, and request it again. After
///    [`ProtocolInput::SnapshotInstalled`], remove the entries that contradict the snapshot.
/// 9. **All nodes write an entry under the ballot of the leader that sent it**, and the ballot names that leader. If a
///    library knows only terms, fill in the node where the entry is created, and send it with the entry. An entry that
///    the protocol appends by itself, such as a no-op, has log time zero.
/// 10. **Hard state is stored as a [`HardState`](crate::HardState)**, because `inspect` and the simulator read it.
///     [`HardState::encode_with`](crate::HardState::encode_with) adds bytes of the protocol's own.
/// 11. **An impossible state fails an `assert!`**, in release builds too. A disk that contradicts itself is an error of
///     [`recover`](Self::recover).
///
/// The adapter adds the options `uncommitted-entries-max`, `inflight-messages-max` and `message-bytes-max`, whose values
/// are in [`EngineConfig::limits`]. A protocol with elections can list `engine_core::PRE_VOTE` and
/// `engine_core::CHECK_QUORUM`, whose values are in [`EngineConfig::timing`].
///
/// # Protocols in which any node proposes
///
/// A protocol that sets [`EngineInfo::appends_at_any_node`] follows these rules too, except that a ballot need not name
/// a leader. In addition:
///
/// - It gets [`append`](Self::append) at the node that received the command, and keeps the command through all changes
///   of leader, until it is decided or [abandoned](Self::abandon_commands).
/// - It numbers the commands of its own node as [`Payload::Hedged`], so that only the first committed copy takes
///   effect. Its leader may also get a command of another node, which it must not number.
/// - It raises the timestamp of a command to the last [`ProtocolInput::Clock`] when it proposes the command.
/// - [`Leadership::leader`] names the one node that coordinates. That node appends ticks, checks membership changes,
///   ends eras and expires sessions and leases. A protocol can agree on that node with [`Payload::Leader`].
/// - State that does not fit into an entry belongs in [`Write::slot_states`]. A slot with a state must have an entry,
///   and a committed value must be on a write quorum as an entry, not only in slot states.
/// - If nodes decide without the leader, ReadIndex and leases are unsafe. [`read_mode`](Self::read_mode) must then map
///   [`ReadMode::Index`] to [`ReadMode::Quorum`].
///
/// # Libraries with a `Ready` loop
///
/// The calls of etcd/raft and raft-rs map onto this trait one to one:
///
/// | `RawNode` | `Protocol` |
/// | --- | --- |
/// | `tick()`, after a fixed interval | `step(now, Tick)`, when `deadline()` is due |
/// | `step(message)` | `step(now, Message { from, message })` |
/// | `propose(data)`, `propose_conf_change` | `append(payload, log_time)` |
/// | `read_index(ctx)` | `step(now, ReadIndex { context, mode })` |
/// | `campaign()` | `step(now, Campaign)` |
/// | `transfer_leader(to)` | `transfer_leadership(to)` |
/// | `ready()` | `take_output()` |
/// | `Ready::entries`, `Ready::hard_state` | `output.write`, which stores both atomically |
/// | `Ready::messages` | `output.messages` with `after: WriteId(0)` |
/// | `Ready::persisted_messages` | `output.messages` with the id of the write in `after` |
/// | `Ready::committed_entries` | `output.commit_index`; the adapter reads and applies the entries |
/// | `Ready::read_states` | `output.read_states` |
/// | `on_persist_ready(number)`, `advance_append` | `step(now, Persisted { write })` |
/// | `Storage::entries` | `output.log_read`, and later `step(now, EntriesRead { id, entries })` |
/// | `MsgSnapshot`, `Storage::snapshot` | `output.snapshots`; the receiver gets `SnapshotInstalled` |
pub trait Protocol: Debug + Send + Sized + 'static {
    /// The type of the messages between nodes.
    type Message: Serialize + DeserializeOwned + PartialEq + Debug + Send + 'static;

    /// Describes the protocol. The list has one element, except in `engine_core::Switchable`.
    const ENGINES: &'static [EngineInfo];

    /// Restores the protocol's state after a start.
    ///
    /// # Errors
    /// [`EngineError`] if this protocol cannot have written the recovered state.
    fn recover(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError>;

    /// Processes one input. `now` was read after the input arrived, so that a leader that was paused steps down before
    /// it responds.
    fn step(&mut self, now: MonoTime, input: ProtocolInput<Self::Message>);

    /// Appends an entry at the leader, or a command [at any node](EngineInfo::appends_at_any_node). It is written and
    /// sent with the next output. Entries that the protocol appends by itself, such as a new leader's no-op, have log
    /// time zero.
    ///
    /// # Errors
    /// [`Rejection::NotLeader`], or [`Rejection::Busy`] if one of the [`Limits`](crate::Limits) is reached. The entry
    /// was not appended.
    fn append(&mut self, payload: Payload, log_time: LogTime) -> Result<(), Rejection>;

    /// Returns the output of all steps since the last call.
    fn take_output(&mut self) -> ProtocolOutput<Self::Message>;

    /// Returns the time by which the protocol needs the next [`ProtocolInput::Tick`].
    fn deadline(&self) -> MonoTime;

    /// Returns who leads, as far as this node knows. This method is called after every step.
    fn leadership(&self) -> Leadership;

    /// Returns the protocol's state, for monitoring, tests and membership changes. This method may be slow.
    fn status(&self) -> EngineStatus;

    /// Returns the evidence, if a message has shown that a member has lost durable state. The node then stops.
    fn rollback(&self) -> Option<Rollback> {
        None
    }

    /// Returns whether `peer` has responded within an election timeout. The result is meaningful only at the leader.
    fn is_active(&self, peer: NodeId) -> bool;

    /// At the leader, returns the configuration that the next change must follow. That change is
    /// [appended](Self::append) as a [`Payload::Membership`] with the next version, and the protocol decides how it
    /// takes effect.
    ///
    /// # Errors
    /// [`Rejection::NotReady`], [`Rejection::ChangePending`], or [`Rejection::Unsupported`].
    fn changeable_members(&self) -> Result<Arc<Membership>, Rejection> {
        Err(Rejection::Unsupported { what: "a membership change".into() })
    }

    /// Starts a leadership transfer. The leader gives up its lease, appends no more entries, and requests a campaign
    /// from `to` as soon as `to` has the whole log (Raft thesis §3.10). The leader resumes after an election timeout,
    /// unless this method is called again.
    ///
    /// # Errors
    /// [`Rejection::Unsupported`].
    fn transfer_leadership(&mut self, _to: NodeId) -> Result<(), Rejection> {
        Err(Rejection::Unsupported { what: "a leadership transfer".into() })
    }

    /// Returns the commands that the protocol keeps because it [appends at any node](EngineInfo::appends_at_any_node),
    /// and of which no copy is among its committed entries or in its snapshot. Of the commands from before an installed
    /// snapshot, only those of this list that the snapshot lacks are rejected if their era ends without them.
    fn undecided_commands(&self) -> Vec<(RequestId, Serial)> {
        Vec::new()
    }

    /// Stops sending and proposing those [undecided commands](Self::undecided_commands) whose ids are in this ascending
    /// list, and proposes a [fence](crate::Input::Abandon) instead.
    fn abandon_commands(&mut self, _ids: &[RequestId], _fence: RequestId) {}

    /// Returns the mode in which a read is served now if a client asks for `mode`. A result of `None` rejects the read.
    fn read_mode(&self, mode: ReadMode) -> Option<ReadMode> {
        Self::ENGINES[0].reads.contains(&mode).then_some(mode)
    }

    /// Returns what direct acknowledgements and local reads need, or `None` if the protocol supports neither. This method
    /// is called for every output while one of these options is on.
    ///
    /// A protocol that returns a view promises two things:
    ///
    /// - An entry is committed once a write quorum has written it under one ballot that names a node, without a slot state.
    /// - The protocol serves [`ReadMode::Quorum`], and [`QuorumView::last`] is what it reports for such a read.
    fn quorum_view(&self) -> Option<QuorumView<'_>> {
        None
    }

    /// Returns an upper bound on the committed entries of a peer whose [log ends](QuorumView::last) in `last`.
    fn committed_at_most(&self, last: LogId) -> LogIndex {
        last.index
    }
}

/// The end of a node's log, and the voters that decide its next entry.
#[derive(Clone, Copy, Debug)]
pub struct QuorumView<'a> {
    /// The commit index.
    pub commit: LogIndex,
    /// The last entry that the node holds or knows to be committed. The ballot matters only to
    /// [`Protocol::committed_at_most`].
    pub last: LogId,
    /// The committed configuration that decides the entries after `members_after`, up to the first uncommitted entry.
    pub members: &'a Membership,
    /// An index at or below `commit`.
    pub members_after: LogIndex,
    /// Whether another configuration is committed, and not in force yet.
    pub has_pending_change: bool,
}

/// A node's view of the leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Leadership {
    /// This node's role.
    pub role: Role,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The term and vote in Raft, or the promised ballot in Paxos.
    pub ballot: Ballot,
    /// Whether this node has lost its quorum, but has kept its ballot and its state as a leader
    /// (`engine_core::detector::QuorumActivity::suspend`). It then reports the role of a follower without a leader, and
    /// sends no heartbeats until [`ProtocolInput::ResumeLeadership`].
    pub is_suspended: bool,
    /// Whether this node leads although it was removed. It must then transfer its leadership (Raft thesis §4.2.2).
    pub is_removed: bool,
}

impl Leadership {
    /// Creates the view of a node that is neither a suspended nor a removed leader.
    pub fn new(role: Role, leader: Option<NodeId>, ballot: Ballot) -> Leadership {
        Leadership { role, leader, ballot, is_suspended: false, is_removed: false }
    }
}

/// An event for the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ProtocolInput<M> {
    /// Time has passed. The driver sends this input no later than [`Protocol::deadline`].
    Tick,
    /// A message from a peer, which the transport has authenticated.
    Message {
        /// The sender.
        from: NodeId,
        /// The decoded message.
        message: M,
    },
    /// Determine the index that must be applied before a batch of reads is linearizable (Raft thesis §6.4). This input
    /// goes to the leader, or in [`ReadMode::Quorum`] to any node. The result is a [`ReadState`], or nothing if the
    /// node loses its leadership first.
    ReadIndex {
        /// A number that identifies the batch. The [`ReadState`] repeats it.
        context: u64,
        /// The read mode: [`ReadMode::Index`], [`ReadMode::Lease`] or [`ReadMode::Quorum`].
        mode: ReadMode,
    },
    /// Start an election at this node even if there is a leader. Leases are still honoured.
    Campaign,
    /// The leader has probably crashed, so do not wait for its timeout. A protocol may ignore this input.
    SuspectLeader {
        /// The node that has probably crashed.
        leader: NodeId,
        /// Whether it is this node's turn to start an election, as after a timeout. Turns recur until a node leads, so skip a
        /// turn while an election may still succeed.
        campaigns: bool,
    },
    /// Give up leadership and become a follower.
    StepDown,
    /// A [suspended](Leadership::is_suspended) leader leads again in the same ballot, because a write quorum responds.
    ResumeLeadership,
    /// The state of this node's disk (`engine_core::detector::DiskActivity`). A node with a stalled disk must not
    /// campaign, since it could not lead. This input precedes every other input while the disk is stalled, and the first
    /// input afterwards, so the protocol only needs to record it.
    DiskStalled {
        /// Whether the disk has completed no write for too long.
        is_stalled: bool,
    },
    /// The timestamp of an entry that this node would append now. This input precedes every other input of a protocol
    /// that [appends at any node](EngineInfo::appends_at_any_node). Such a protocol must raise the timestamp of a command
    /// to this value when it proposes the command. Otherwise a command that has waited would carry an outdated
    /// time.
    Clock {
        /// The current log time.
        log_time: LogTime,
    },
    /// A write quorum has stored the values of one ballot in these entries, so they are committed
    /// (`engine_core::direct_acks`). Only a protocol with a [`QuorumView`] gets this input, and may ignore it.
    Stored {
        /// The entries, which begin after the commit index. None of them changes the members, the leader or the era. This
        /// node has written them, but may have replaced them since its last output.
        run: BallotRange,
    },
    /// This write, and every write before it, is durable.
    Persisted {
        /// The id of the latest durable write.
        write: WriteId,
    },
    /// The result of a [`LogRead`]: the entries that the log holds in that range, in order. They may have been
    /// overwritten since the request, so compare their ballots.
    EntriesRead {
        /// The id of the [`LogRead`].
        id: LogReadId,
        /// The entries that were read, in index order.
        entries: Vec<SharedEntry>,
    },
    /// A snapshot has replaced the state machine's tables, and the log up to `base`. The log store still has the
    /// entries above `base`. The protocol must remove the entries that contradict the snapshot.
    SnapshotInstalled {
        /// The last entry that the snapshot covers.
        base: LogId,
        /// The members as of `base`.
        membership: AppliedMembership,
        /// The hedged commands that have taken effect up to `base`, for a protocol that keeps commands itself.
        duplicates: DuplicateFilter,
    },
    /// The log store has removed the entries up to `base`.
    Trimmed {
        /// The last removed entry.
        base: LogId,
    },
}

/// The actions that the driver must perform. Everything may run in parallel, except that a message waits for the write
/// that it names.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ProtocolOutput<M> {
    /// At most one atomic write to the log store.
    pub write: Option<Write>,
    /// Messages to send, in order for each peer and lane.
    pub messages: Vec<Outgoing<M>>,
    /// The commit index. An entry is applied once it is also durable in this node's own log.
    pub commit_index: LogIndex,
    /// Batches of reads whose index is known.
    pub read_states: Vec<ReadState>,
    /// Entries to read from the log store.
    pub log_read: Vec<LogRead>,
    /// Peers that need a snapshot. A snapshot may never arrive, so the protocol repeats the request.
    pub snapshots: Vec<SendSnapshot>,
    /// The peers to connect to, if they have changed: the members of every configuration that may be in effect, and
    /// removed members that have yet to learn of their removal.
    pub connected_peers: Option<Arc<Membership>>,
}

impl<M> ProtocolOutput<M> {
    /// Moves the accumulated output out of `self`, and returns it together with `write` and `commit_index`.
    pub fn take(&mut self, write: Option<Write>, commit_index: LogIndex) -> ProtocolOutput<M> {
        ProtocolOutput {
            write,
            messages: std::mem::take(&mut self.messages),
            commit_index,
            read_states: std::mem::take(&mut self.read_states),
            log_read: std::mem::take(&mut self.log_read),
            snapshots: std::mem::take(&mut self.snapshots),
            connected_peers: self.connected_peers.take(),
        }
    }
}

/// A batch of reads that may be served once the state machine has applied `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReadState {
    /// The context of the [`ProtocolInput::ReadIndex`] that requested the index.
    pub context: u64,
    /// The read index.
    pub index: LogIndex,
}

impl<M> Default for ProtocolOutput<M> {
    fn default() -> Self {
        ProtocolOutput {
            write: None,
            messages: Vec::new(),
            commit_index: LogIndex::ZERO,
            read_states: Vec::new(),
            log_read: Vec::new(),
            snapshots: Vec::new(),
            connected_peers: None,
        }
    }
}

//! The handle that a service uses, whichever engine runs.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_core::Stream;

use crate::diagnostics::Diagnostics;
use crate::engine::{EngineStatus, RoleChange};
use crate::ids::{EngineName, Era, LogIndex, NodeId};
use crate::membership::{AppliedMembership, Membership};
use crate::pressure::{Pressure, Queue};
use crate::read_mode::ReadMode;
use crate::rejection::Rejection;

/// The authorization of a request that may wait for minutes, and is sent to the leader several times.
#[async_trait]
pub trait Permit: Sync {
    /// Decides whether the request may be sent now.
    ///
    /// # Errors
    /// [`Rejection::NotPermitted`] ends the request. After [`Rejection::NotReady`] the permit is asked again.
    async fn check(&self) -> Result<(), Rejection>;

    /// Returns whether a membership change may proceed despite [`Rejection::VoterDown`].
    fn is_forced(&self) -> bool {
        false
    }
}

/// A [`Permit`] that never ends, and [forces](Permit::is_forced) a membership change.
#[derive(Clone, Copy, Debug)]
pub struct Forced;

#[async_trait]
impl Permit for Forced {
    async fn check(&self) -> Result<(), Rejection> {
        Ok(())
    }

    fn is_forced(&self) -> bool {
        true
    }
}

/// A [`Permit`] that never ends.
#[derive(Clone, Copy, Debug)]
pub struct Unconditional;

#[async_trait]
impl Permit for Unconditional {
    async fn check(&self) -> Result<(), Rejection> {
        Ok(())
    }
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The index of the command's entry.
    pub index: LogIndex,
    /// The state machine's reply.
    pub reply: Bytes,
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The request was definitely not applied.
    #[error("not applied: {0}")]
    Rejected(#[from] Rejection),
    /// The request may have been applied, or may be later. Read the state before you retry.
    #[error("no response within {waited_ms} ms; the outcome is unknown, so read the state before you retry")]
    Unknown {
        /// How long the request waited, in milliseconds.
        waited_ms: u64,
    },
    /// Taking a snapshot failed. The replica continues without a new snapshot.
    #[error("cannot take a snapshot: {reason}; fix the cause and retry")]
    SnapshotFailed {
        /// The cause of the failure.
        reason: String,
    },
    /// The command was applied, but its reply is not available. Do not repeat the command.
    #[error("the command was applied, but its reply is not available: {reason}; read the state instead")]
    ReplyLost {
        /// Why the reply is not available.
        reason: String,
    },
    /// This node was removed while the request was in flight. The request may have been applied.
    #[error("node {node} was removed from the cluster; the outcome is unknown, so read the state at a member")]
    Removed {
        /// This node's id.
        node: NodeId,
    },
    /// The replica has stopped. Requests in flight may have been applied.
    #[error("the replica has stopped: {reason}; fix the cause, and restart it")]
    Stopped {
        /// The reason why the replica stopped.
        reason: String,
    },
}

/// The state of a replica at one moment, for monitoring.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaStatus {
    /// The engine of the era that this node is in.
    pub engine_name: EngineName,
    /// The id of this node.
    pub node: NodeId,
    /// The engine's role, indexes and members.
    pub engine: EngineStatus,
    /// The last index that the state machine has applied.
    pub applied_index: LogIndex,
    /// The last index that a snapshot covers, or zero if there is no snapshot.
    pub snapshot_index: LogIndex,
    /// The lowest [version](crate::StateMachine::version) among the state machines of all members. It is zero while a
    /// member has sent no report in the last five seconds.
    pub members_version: u32,
    /// How long each part of the replica has been busy with its current work.
    pub stalls: Stalls,
    /// Whether this node leads, but has missed the replies of a quorum to its last heartbeat. Its clients should then try
    /// another node. It is true only with an engine that [appends at any node](crate::EngineInfo::appends_at_any_node).
    pub is_quorum_silent: bool,
    /// What the engine has measured. It is renewed a few times per second.
    pub diagnostics: Arc<Diagnostics>,
}

impl ReplicaStatus {
    /// Returns the status of a replica that has applied nothing, and whose parts are idle.
    pub fn new(engine_name: EngineName, node: NodeId, engine: EngineStatus) -> ReplicaStatus {
        let (applied_index, snapshot_index) = (LogIndex::ZERO, LogIndex::ZERO);
        let (members_version, stalls) = Default::default();
        ReplicaStatus {
            diagnostics: Arc::default(),
            engine_name,
            node,
            engine,
            applied_index,
            snapshot_index,
            members_version,
            stalls,
            is_quorum_silent: false,
        }
    }
}

/// How long each part of a replica has been busy with its current work, or zero if the part is idle. More than a second
/// means that the node, or its disk, is stuck or overloaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stalls {
    /// The time since the engine last ran. It runs at least once per second.
    pub engine: Duration,
    /// The age of the oldest write that the log's disk has not completed.
    pub disk: Duration,
    /// How long the state machine has been working on the current batch.
    pub applier: Duration,
}

/// A change in a replica's state, which is reported to observers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// The node's role, the leader and the ballot, at the subscription or after a change.
    Role(RoleChange),
    /// [`ReplicaStatus::is_quorum_silent`] has changed to this value.
    QuorumSilent(bool),
    /// The replica has stopped.
    Stopped {
        /// The reason why the replica stopped.
        reason: String,
    },
}

/// A stream of a replica's events. It begins with the current role, or with the stop. A slow observer misses some events, but never the latest.
pub type EventStream = Pin<Box<dyn Stream<Item = Event> + Send>>;

/// The condition that [`ReplicatedLog::wait_until`] waits for.
pub type StatusPredicate<'a> = &'a (dyn Fn(&ReplicaStatus) -> bool + Sync);

/// A replicated state machine: every node applies the same commands in the same order.
///
/// Any node accepts any request and forwards it to the leader. A request waits for a leader up to its `timeout`. If the
/// error is [`RequestError::Unknown`], the request may have been applied.
#[async_trait]
pub trait ReplicatedLog: Send + Sync {
    /// Appends a command. Returns the state machine's reply once this node has applied the command. Rejects the command
    /// as [`Rejection::Busy`] if the cluster is overloaded, after at most half of `timeout`.
    ///
    /// Once `timeout` has passed or the future is dropped, this node does not send or propose the command again.
    async fn propose(&self, command: Bytes, timeout: Duration) -> Result<Applied, RequestError>;

    /// Works like [`propose`](Self::propose), but does not wait for room. It is for a caller with a proposer of its own, which
    /// follows the [`pressure`](Self::pressure).
    async fn append(&self, command: Bytes, timeout: Duration) -> Result<Applied, RequestError> {
        self.propose(command, timeout).await
    }

    /// Returns the measured waits in the queues that this node's writes cross.
    fn pressure(&self) -> Pressure {
        Pressure::default()
    }

    /// Counts a command that has `waited` in vain for room in `queue`, and returns its rejection. That is [`Rejection::Busy`],
    /// unless this node has applied nothing meanwhile, so that another node might serve the command.
    fn refuse(&self, queue: Queue, waited: Duration) -> Rejection {
        let _ = (queue, waited);
        Rejection::Busy
    }

    /// Works like [`append`](Self::append), but may return as soon as the leader has applied the command, while this
    /// node still lags, or as soon as a [`Lookahead`](crate::Lookahead) has the reply. Use it for a small, urgent command whose
    /// caller does not read this node's state afterwards. By default, it waits for this node.
    async fn propose_with_early_reply(&self, command: Bytes, timeout: Duration) -> Result<Applied, RequestError> {
        self.append(command, timeout).await
    }

    /// Waits until this node has applied every write that was acknowledged before the call. A read of its tables is
    /// then linearizable. Returns the applied index.
    async fn read_barrier(&self, mode: ReadMode, timeout: Duration) -> Result<LogIndex, RequestError>;

    /// Returns the replica's current state, as this node sees it.
    fn status(&self) -> ReplicaStatus;

    /// Waits until `predicate` holds for the status, and returns that status. The predicate is called again whenever
    /// the status may have changed. The wait has no time limit; drop the future to give up.
    ///
    /// # Errors
    /// [`RequestError::Stopped`] if the replica stops first.
    async fn wait_until(&self, predicate: StatusPredicate<'_>) -> Result<ReplicaStatus, RequestError>;

    /// Returns the members as of the last applied entry, with every node that has ever voted. Returns `None` if the
    /// state machine has recorded no members.
    fn applied_membership(&self) -> Option<AppliedMembership>;

    /// Changes the members, step by step if necessary: new voters are first added as learners and catch up. Returns
    /// once the change is in effect and this node has applied it.
    ///
    /// `target` must have the version of the current members; [`AppliedMembership::with_changes`] derives it.
    /// If they have changed since, or change in the meantime,
    /// the result is [`Rejection::MembershipChanged`].
    ///
    /// Waits up to `timeout` for an election, another change, or a lagging learner. The voters have four election
    /// timeouts to show that they work ([`Rejection::NoLiveMajority`], [`Rejection::VoterDown`]). After an error, steps
    /// that were already taken stay in effect: check the members before you retry.
    async fn change_membership(&self, target: Arc<Membership>, timeout: Duration) -> Result<LogIndex, RequestError> {
        self.change_membership_while(&Unconditional, target, timeout).await
    }

    /// Works like [`change_membership`](Self::change_membership), and checks `permit` before each attempt at a step.
    async fn change_membership_while(
        &self,
        permit: &dyn Permit,
        target: Arc<Membership>,
        timeout: Duration,
    ) -> Result<LogIndex, RequestError>;

    /// Transfers leadership to `to`, or to the voter with the highest priority among the others that keep up.
    /// Returns once the new leader is known here.
    /// Other requests wait in the meantime. If the transfer times out, the old leader continues
    /// ([`Rejection::TransferFailed`]).
    async fn transfer_leadership(&self, to: Option<NodeId>, timeout: Duration) -> Result<(), RequestError>;

    /// Switches the cluster to the engine `to`, and returns the new era once this node has entered it. Changes nothing
    /// if `to` is already running. Waits up to `timeout` for a membership change to finish; other requests wait for the
    /// election in the new era.
    ///
    /// # Errors
    /// [`Rejection::Unsupported`] unless the replica runs an `engine_core::Switchable` that includes `to`.
    async fn switch_engine(&self, to: EngineName, timeout: Duration) -> Result<Era, RequestError> {
        self.switch_engine_while(&Unconditional, to, timeout).await
    }

    /// Works like [`switch_engine`](Self::switch_engine), and checks `permit` before each attempt.
    async fn switch_engine_while(
        &self,
        permit: &dyn Permit,
        to: EngineName,
        timeout: Duration,
    ) -> Result<Era, RequestError>;

    /// Starts an election at this node.
    async fn campaign(&self) -> Result<(), RequestError>;

    /// Takes a snapshot and returns the last index that it covers.
    async fn snapshot(&self) -> Result<LogIndex, RequestError>;

    /// Returns the applied index and a hash of the state machine's state. Nodes at the same index have the same hash.
    /// Only one digest is computed at a time; waiting callers share the next result.
    async fn digest(&self) -> Result<(LogIndex, [u8; 32]), RequestError>;

    /// Subscribes to the replica's events.
    fn events(&self) -> EventStream;

    /// Flushes the state machine and stops the replica.
    async fn shutdown(&self);
}

//! The reasons for which a request is not executed.

use serde::{Deserialize, Serialize};

use crate::ids::{EngineName, NodeId, RequestId};
use crate::write_quorum::WriteQuorum;

/// A request that was **definitely not** executed and never will be. The one exception is
/// [`Rejection::TransferFailed`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rejected {
    /// The id of the rejected request.
    pub id: RequestId,
    /// The reason for the rejection.
    pub reason: Rejection,
}

/// The reason why a request was not applied.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Rejection {
    /// This node knows of no leader.
    #[error("no leader is known; check that a quorum of the nodes runs, then retry")]
    NoLeader,
    /// A leader is known, but no quorum has confirmed it in time.
    #[error("no quorum responded within {waited_ms} ms; check that a quorum of the nodes runs")]
    NoQuorum {
        /// How long the request waited, in milliseconds.
        waited_ms: u64,
    },
    /// Another node leads, or an election is in progress.
    #[error("the leader has changed{}; retry", .leader.map_or(String::new(), |node| format!(" to node {node}")))]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// One of the [`Limits`](crate::Limits) is reached, or the cluster has too much work ahead of the request.
    #[error("too many requests in flight; retry in a second")]
    Busy,
    /// The command exceeds [`Limits::command_bytes_max`](crate::Limits::command_bytes_max).
    #[error("the command has {bytes} bytes, over the limit of {limit}; split it")]
    TooLarge {
        /// The size of the command, in bytes.
        bytes: u64,
        /// The maximum size, in bytes.
        limit: u64,
    },
    /// The members have changed since the client read them.
    #[error(
        "the members are at version {current}, but the change expects version {expected}; check the members and retry"
    )]
    MembershipChanged {
        /// The configuration version that the request expects.
        expected: u64,
        /// The current configuration version.
        current: u64,
    },
    /// Only one membership change may be in progress.
    #[error("another membership change is in progress; retry when it is done")]
    ChangePending,
    /// A new leader does not know yet which of its entries are committed.
    #[error("the leader was just elected and is not ready yet; retry in a moment")]
    NotReady,
    /// The requested members fail a check in [`membership_change`](crate::membership_change).
    #[error("invalid members: {reason}")]
    InvalidMembership {
        /// The problem and its remedy.
        reason: String,
    },
    /// A learner lags too far behind to become a voter.
    #[error("node {node} is {behind} entries behind; retry when it has caught up")]
    LearnerLags {
        /// The learner.
        node: NodeId,
        /// The number of entries by which the learner lags.
        behind: u64,
    },
    /// Too few of the new voters have stored an entry since the request arrived, so the cluster could not even undo the change.
    #[error("only {responding} of the {voters} new voters responded; start the others, or remove dead nodes first")]
    NoLiveMajority {
        /// The number of new voters.
        voters: usize,
        /// The number of new voters that are active.
        responding: usize,
    },
    /// The target of a leadership transfer is not a voter.
    #[error("node {node} is not a voter, so it cannot lead; choose a voter")]
    NotAVoter {
        /// The requested leader.
        node: NodeId,
    },
    /// The successor did not take over in time, and the old leader continues. The successor may still win an election
    /// later, if it received the request late.
    #[error("{}", .to.map_or_else(
        || "no other voter is active, so leadership cannot be transferred; check that the others run".to_owned(),
        |node| format!(
            "node {node} did not take over in time, and may still do so; check that it runs, then retry or choose another node"
        ),
    ))]
    TransferFailed {
        /// The successor, or `None` if the request named no successor and no other voter is active.
        to: Option<NodeId>,
    },
    /// The engine does not support the request.
    #[error("{what} is not supported by this engine")]
    Unsupported {
        /// The unsupported feature, as a noun phrase such as "a membership change".
        what: String,
    },
    /// The cluster has a fixed write quorum, and the target of a switch supports only majorities.
    #[error(
        "cannot switch to {engine}: it supports only majorities, but the cluster's write quorum is {write_quorum}; \
         restore a backup into a new cluster with that engine"
    )]
    NeedsMajorities {
        /// The engine that supports only majorities.
        engine: EngineName,
        /// The cluster's write quorum.
        write_quorum: WriteQuorum,
    },
    /// The leader can commit, but no successor could be elected.
    #[error("only {responding} voters responded, and an election needs {needed}; start the others, then retry")]
    NoElectionQuorum {
        /// The number of active voters.
        responding: usize,
        /// The size of an election quorum.
        needed: usize,
    },
    /// This node's state machine is too slow or hangs, so the request could not finish in time.
    #[error("this node's state machine lags by {entries} committed entries; retry later, or at another node")]
    StateMachineLags {
        /// The number of committed entries that this node has not applied.
        entries: u64,
    },
    /// This node is no longer a member.
    #[error("node {node} was removed from the cluster; send the request to a member")]
    Removed {
        /// This node's id.
        node: NodeId,
    },
    /// The command needs a later version of the state machine than some member has reported.
    #[error(
        "the command needs version {required} of the state machine, but the cluster is at version {current}; upgrade \
         and start every member, including this node, then retry"
    )]
    VersionNotReached {
        /// The version that the command needs.
        required: u32,
        /// The version that the cluster has reached.
        current: u32,
    },
    /// The command, or its idempotency key, cannot be written to the log.
    #[error("invalid command: {reason}")]
    InvalidCommand {
        /// The problem and its remedy.
        reason: String,
    },
    /// The cluster cannot remember another idempotency key until an older key has expired.
    #[error(
        "the cluster has room for only {limit} idempotency keys and their replies; retry later, and keep keys for less \
         time, or make replies smaller"
    )]
    TooManyKeys {
        /// The maximum number of keys. It is lower if their replies are large.
        limit: u64,
    },
    /// The [`Permit`](crate::Permit) of the request has ended.
    #[error("the caller has lost the permission for this request while it waited; repeat it as an admin")]
    NotPermitted,
    /// The change is not forced, and would take the vote of a working node while another voter is down.
    #[error(
        "voter {down} is down or cannot store entries, and the change would take the vote of node {working}, which \
         works; start, replace or remove node {down} first, or force the change"
    )]
    VoterDown {
        /// A voter that would stay, and has stored no new entry in time.
        down: NodeId,
        /// A voter that has stored it, and would be removed or demoted.
        working: NodeId,
    },
}

//! The status of a node, and its answers about leadership, digests and snapshots.

use serde::{Deserialize, Serialize};

use super::members::MemberReply;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BallotReply {
    /// Raft's term; the round of a Paxos ballot. It begins anew in each era.
    pub round: u64,
    /// In Raft, the node that this node voted for or follows; in Paxos, the ballot's owner. Zero: none.
    pub node: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoleReply {
    Leader,
    Follower,
    Candidate,
    /// Receives the log but has no vote.
    Learner,
}

/// The answer to `POST /v1/leader/transfer`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferReply {
    /// The leader, if the node knows it.
    pub leader_id: Option<u64>,
}

/// The answer to `GET /v1/status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusReply {
    /// The engine that runs now, such as `raft` or `paxos`.
    pub engine: String,
    /// How often the cluster has switched its engine.
    #[serde(default)]
    pub era: u32,
    /// The highest feature level of the node's build. Level 1 has users and roles.
    #[serde(default)]
    pub feature_level: u8,
    pub node_id: u64,
    pub cluster_id: String,
    pub role: RoleReply,
    pub leader_id: Option<u64>,
    pub ballot: BallotReply,
    /// The last index that this node knows to be committed.
    pub commit_index: u64,
    pub applied_index: u64,
    pub last_index: u64,
    /// The last index that the latest snapshot covers; zero without one.
    pub snapshot_index: u64,
    /// How often the members have changed.
    pub members_version: u64,
    pub members_changing: bool,
    /// When the node's certificate or its CA expires, in seconds since 1970. `None` from older nodes.
    #[serde(default)]
    pub certificate_expires_unix_s: Option<u64>,
    pub members: Vec<MemberReply>,
    /// All zero from older nodes.
    #[serde(default)]
    pub quorums: QuorumsReply,
    /// Every engine option that this node accepts. Empty from older nodes.
    #[serde(default)]
    pub engine_options: Vec<EngineOptionReply>,
}

/// An engine option at one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineOptionReply {
    pub name: String,
    /// The value in effect, which may come from the cluster or be the default.
    pub value: OptionValueReply,
    pub default: OptionValueReply,
    /// Whether the running engine reads the option. If not, it takes effect after a switch of engines.
    pub in_use: bool,
    /// Whether all members have the same value for the lifetime of the cluster.
    pub must_agree: bool,
}

/// The value of an engine option: a Boolean or a number in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum OptionValueReply {
    Bool(bool),
    Number(u64),
}

impl std::fmt::Display for OptionValueReply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            OptionValueReply::Bool(is_on) => is_on.fmt(f),
            OptionValueReply::Number(number) => number.fmt(f),
        }
    }
}

/// The quorums of the voters; during a membership change, those of the new ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumsReply {
    /// Commits a write while the leader runs.
    pub write: QuorumReply,
    /// Elects a leader.
    pub election: QuorumReply,
}

/// One kind of quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumReply {
    /// How many voters must answer.
    pub size: usize,
    /// How many voters may fail.
    pub failures_tolerated: usize,
}

/// The answer to `GET /v1/digest`. Two nodes with the same index have the same digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestReply {
    pub index: u64,
    /// SHA-256 over the state machine's state, in hexadecimal.
    pub digest: String,
}

/// The answer to `POST /v1/snapshot`: a snapshot that the same node offers for download.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotReply {
    /// The last log index that the snapshot covers.
    pub snapshot_index: u64,
    pub bytes: u64,
    /// A hash over the snapshot's contents, in hexadecimal.
    pub id: String,
}

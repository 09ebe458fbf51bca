//! The status of a node, and its responses about leadership, digests and snapshots.

use consensus_api::OptionValue;
use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{Diagnostics, NodeId};
use serde::{Deserialize, Serialize};

use super::members::MemberReply;

/// A ballot: a leader's epoch. Ballots are compared by round, then by node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Ballot"))]
pub struct BallotReply {
    /// The term in Raft, or the ballot's round in Paxos and QuePaxa. It restarts in each era.
    pub round: u64,
    /// In Raft, the node that this node voted for or follows; in Paxos, the ballot's owner. It is zero if there is no
    /// such node.
    pub node: u64,
}

/// A node's current role in the consensus protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Role"))]
pub enum RoleReply {
    /// The node proposes entries.
    Leader,
    /// The node is a voter that neither leads nor campaigns.
    Follower,
    /// The node campaigns to become the leader.
    Candidate,
    /// The node receives the log but has no vote.
    Learner,
}

/// The response to `POST /v1/leader/transfer`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TransferReply {
    /// The leader, if the node knows it.
    pub leader_id: Option<u64>,
    /// Why the leadership may move again by itself, and how to prevent that. It is absent if the leader will stay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The response to `POST /v1/leader/campaign`: an election has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CampaignReply {
    /// The id of the candidate.
    #[cfg_attr(feature = "schema", schemars(range(min = 1)))]
    pub node_id: u64,
}

/// The response to `GET /v1/status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StatusReply {
    /// The name of the current engine, such as `raft`, `paxos` or `quepaxa`.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::BuiltInEngine"))]
    pub engine: String,
    /// The number of times that the cluster has switched its engine.
    #[serde(default)]
    pub era: u32,
    /// The cluster's version, which decides which releases can run in the cluster.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schemars(skip_serializing_if = "crate::schema::is_optional"))]
    pub cluster_version: u8,
    /// The id of the responding node.
    pub node_id: u64,
    /// The cluster's id, in hexadecimal.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Id"))]
    pub cluster_id: String,
    /// The node's current role.
    pub role: RoleReply,
    /// The id of the leader, if the node knows it.
    pub leader_id: Option<u64>,
    /// The node's current ballot.
    pub ballot: BallotReply,
    /// The last index that this node knows to be committed.
    pub commit_index: u64,
    /// The last index that the node's state machine has executed.
    pub applied_index: u64,
    /// The index of the last entry in the node's log, which may be uncommitted.
    pub last_index: u64,
    /// The last index that the latest snapshot covers, or zero if there is no snapshot.
    pub snapshot_index: u64,
    /// The number of times that the membership has changed.
    pub members_version: u64,
    /// Whether a membership change is in progress.
    pub members_changing: bool,
    /// When the node's certificate or its CA expires, in seconds since 1970.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schemars(skip_serializing_if = "crate::schema::is_optional"))]
    pub certificate_expires_unix_s: Option<u64>,
    /// All voters and learners, as this node sees them.
    pub members: Vec<MemberReply>,
    /// The quorum sizes.
    #[serde(default)]
    pub quorums: QuorumsReply,
    /// Every engine option that this node accepts.
    #[serde(default)]
    pub engine_options: Vec<EngineOptionReply>,
    /// What this node has measured.
    pub placement: PlacementReply,
    /// The state of local reads, if the cluster has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_reads: Option<LocalReadsReply>,
}

/// A node's distance from the voters, and at the leader the reason for its leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Placement"))]
pub struct PlacementReply {
    /// The round trip to each voter in microseconds, by node id. A follower measures them only while its leader has a
    /// distant voter.
    pub round_trips_us: BTreeMap<u64, u64>,
    /// At the leader, the calculated mean latency of a put in microseconds for each voter, if that voter led.
    pub put_latencies_us: BTreeMap<u64, u64>,
    /// At the leader, a text that completes the sentence "The node leads because …".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_reason: Option<String>,
}

impl From<&Diagnostics> for PlacementReply {
    fn from(diagnostics: &Diagnostics) -> PlacementReply {
        let in_micros = |times: &BTreeMap<NodeId, Duration>| {
            times.iter().map(|(node, time)| (node.0, u64::try_from(time.as_micros()).unwrap_or(u64::MAX))).collect()
        };
        PlacementReply {
            round_trips_us: in_micros(&diagnostics.round_trips),
            put_latencies_us: in_micros(&diagnostics.put_latencies),
            leader_reason: diagnostics.leader_reason.map(|reason| reason.to_string()),
        }
    }
}

/// Whether a node can serve local reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "LocalReads"))]
pub struct LocalReadsReply {
    /// `trusted`, `starting`, `inaccurate` or `stepped`. Unless the clock is trusted, every local read asks a quorum.
    pub clock: String,
}

/// An engine option at one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "EngineOption"))]
pub struct EngineOptionReply {
    /// The option's name, as in `NAME=VALUE`.
    pub name: String,
    /// The value in effect, which may come from the cluster or be the default.
    pub value: OptionValueReply,
    /// The value that applies if the option is not set.
    pub default: OptionValueReply,
    /// Whether the running engine reads the option. If not, the option takes effect after an engine switch.
    pub in_use: bool,
    /// Whether all members have the same value for the lifetime of the cluster.
    pub must_agree: bool,
}

/// The value of an engine option: a Boolean or a number in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(inline))]
pub enum OptionValueReply {
    /// The value of an option that is on or off.
    Bool(bool),
    /// The value of a numeric option.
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

/// The quorums of the voters. During a membership change, these are the quorums of the new voters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Quorums"))]
pub struct QuorumsReply {
    /// The quorum that commits a write under a running leader.
    pub write: QuorumReply,
    /// The quorum that elects a leader.
    pub election: QuorumReply,
}

/// The size and fault tolerance of one kind of quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Quorum"))]
pub struct QuorumReply {
    /// The number of voters that must respond.
    #[cfg_attr(feature = "schema", schemars(range(min = 1)))]
    pub size: usize,
    /// The number of voters that may fail.
    pub failures_tolerated: usize,
}

/// The response to `GET /v1/digest`. Two nodes with the same index have the same digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DigestReply {
    /// The applied index at which the digest was computed.
    pub index: u64,
    /// SHA-256 over the state machine's state, in hexadecimal.
    #[cfg_attr(feature = "schema", schemars(pattern("^[0-9a-f]{64}$")))]
    pub digest: String,
}

/// The response to `POST /v1/compact`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CompactReply {
    /// The oldest revision that clients may still read or watch.
    pub revision: u64,
}

/// The response to `POST /v1/defragment`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DefragmentReply {
    /// The node that was defragmented.
    pub node_id: u64,
    /// The size of its tables afterwards, in bytes.
    pub tables_bytes: u64,
}

/// The response to `POST /v1/verify`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct VerifyReply {
    /// The node whose data was read.
    pub node_id: u64,
    /// The number of bytes that were read.
    pub checked_bytes: u64,
    /// A description of each damage that was found. The check ends at the first damage to the tables or the log.
    pub damage: Vec<String>,
}

/// The response to `POST /v1/snapshot`. It describes a snapshot that the same node offers for download.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SnapshotReply {
    /// The last log index that the snapshot covers.
    pub snapshot_index: u64,
    /// The size of the snapshot in bytes.
    pub bytes: u64,
    /// A hash over the snapshot's contents, in hexadecimal.
    pub id: String,
}

impl From<OptionValue> for OptionValueReply {
    fn from(value: OptionValue) -> OptionValueReply {
        match value {
            OptionValue::Bool(is_on) => OptionValueReply::Bool(is_on),
            OptionValue::Number(number) => OptionValueReply::Number(number),
        }
    }
}

//! The bodies of `/v1/members`.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReply {
    pub id: u64,
    /// The address for peers.
    pub address: String,
    /// The HTTP address. Missing if the answering node is not connected to the member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// The id of the data directory, 32 hexadecimal digits.
    pub store: String,
    /// Whether the node votes. During a change: whether it will vote (Raft) or votes until then (Multi-Paxos).
    pub voter: bool,
    /// Whether the node votes only until the current change completes.
    pub outgoing: bool,
    /// The leader priority. Leadership moves to the healthy voter with the highest priority.
    #[serde(default)]
    pub priority: u8,
    /// The last log index that the member is known to have. Null if the answering node does not know it: the leader
    /// knows it for every member, other nodes only for themselves.
    pub matched_index: Option<u64>,
    /// How many committed entries the member lacks. Null like `matched_index`.
    pub behind: Option<u64>,
}

/// The answer to `GET /v1/members` and to every membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersReply {
    /// How often the members have changed. A change may name the version that it expects.
    pub version: u64,
    pub changing: bool,
    pub leader_id: Option<u64>,
    pub cluster_id: String,
    pub members: Vec<MemberReply>,
}

/// The body of `POST /v1/members`: adds a member, promotes a learner, or changes a member's address or priority.
/// Repeating a request changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberRequest {
    pub id: u64,
    /// The address for peers, `host:port`. Required for a new member; a known member keeps its address if it is
    /// missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The id of the data directory, 32 hexadecimal digits. Required for a new member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    /// Adds the node without a vote. Otherwise it votes once it has caught up; but a learner that only gets another address
    /// stays one.
    #[serde(default)]
    pub learner: bool,
    /// The leader priority. If it is missing, a known member keeps its priority and a new member has priority 0. A request
    /// with a priority does not promote a known learner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// The engine in the node's store. If it is not the cluster's first engine, the request is rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine: Option<String>,
    /// The write quorum that the node expects. If it differs from the cluster's, the request is rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_quorum: Option<u8>,
    /// The engine options that the node expects, each as `NAME=VALUE`. If an option on which the members must agree has
    /// another value in the cluster, the request is rejected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub engine_options: Vec<String>,
    /// A member that the same change removes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<u64>,
    /// The version of the members that the change expects. If they have changed since, nothing is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect_version: Option<u64>,
}

/// A founding member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FounderReply {
    pub id: u64,
    /// The address for peers at that time.
    pub address: String,
    /// The id of the data directory, 32 hexadecimal digits.
    pub store: String,
}

/// The answer to `POST /v1/members`: the members, and what a joining node needs to store. The cluster id is a hash over
/// the founders, `restored_from`, `write_quorum` and `engine_options`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberAddedReply {
    #[serde(flatten)]
    pub members: MembersReply,
    /// In order of id.
    pub founders: Vec<FounderReply>,
    /// The snapshot that the cluster was restored from, 32 hexadecimal digits; null if it started empty.
    pub restored_from: Option<String>,
    /// How many voters must hold a write; missing if that is a majority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_quorum: Option<u8>,
    /// The engine options on which all members must agree, each as `NAME=VALUE`.
    #[serde(default)]
    pub engine_options: Vec<String>,
}

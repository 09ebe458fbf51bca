//! The bodies of `/v1/members`.

use consensus_api::{Member, Membership, NodeId, Rejection, StoreId, membership_change};
use serde::{Deserialize, Serialize};

/// A member of the cluster, as the responding node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Member"))]
pub struct MemberReply {
    /// The member's node id.
    pub id: u64,
    /// The address for peers.
    pub address: String,
    /// The HTTP address, after `https://` if the member requires HTTPS. It is omitted if the responding node is not
    /// connected to the member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// The id of the data directory, 32 hexadecimal digits.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Id"))]
    pub store: String,
    /// Whether the node votes. During a membership change, this says whether it will vote afterwards (Raft) or votes
    /// until the change completes (Multi-Paxos).
    pub voter: bool,
    /// Whether the node votes only until the current change completes. It is always false with Multi-Paxos and QuePaxa.
    pub outgoing: bool,
    /// The leader priority. Leadership moves to the healthy voter with the highest priority.
    #[serde(default)]
    pub priority: u8,
    /// The last log index that the member is known to have, or null if the responding node does not know it. The leader
    /// knows the index of every member; other nodes know only their own.
    pub matched_index: Option<u64>,
    /// The number of committed entries that the member lacks. It is null whenever `matched_index` is null.
    pub behind: Option<u64>,
}

/// The response to `GET /v1/members` and to every membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MembersReply {
    /// The number of times that the membership has changed. A change may name the version that it expects.
    pub version: u64,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// The id of the leader, if the responding node knows it.
    pub leader_id: Option<u64>,
    /// The cluster's id, in hexadecimal.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Id"))]
    pub cluster_id: String,
    /// All voters and learners.
    pub members: Vec<MemberReply>,
    /// The ids of all removed voters, and of the learners that the latest change has removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<u64>,
}

/// The body of `POST /v1/members`: adds a member, promotes a learner, or changes a member's address or priority.
/// Repeating a request changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberRequest {
    /// The id of the node to add or change.
    #[cfg_attr(feature = "schema", schemars(range(min = 1)))]
    pub id: u64,
    /// The address for peers, `host:port`. Required for a new member; a known member keeps its address if it is
    /// missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<crate::schema::PeerAddress>"))]
    pub address: Option<String>,
    /// The id of the data directory, as `kv-service inspect` shows it. Required for a new member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<crate::schema::StoreId>"))]
    pub store: Option<String>,
    /// Whether to add the node as a learner. If false, the node votes once it has caught up, except that a request that
    /// only changes a learner's address does not promote it.
    #[serde(default)]
    pub learner: bool,
    /// The leader priority. If it is missing, a known member keeps its priority and a new member has priority 0. A
    /// request with a priority does not promote a known learner, unless it replaces a member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// The engine in the node's store. If it is not the cluster's first engine, the request is rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine: Option<String>,
    /// The write quorum that the node expects. If it differs from the cluster's, the request is rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(range(min = 1)))]
    pub write_quorum: Option<u8>,
    /// The engine options that the node expects, each as `NAME=VALUE`. If an option on which the members must agree has
    /// another value in the cluster, the request is rejected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub engine_options: Vec<String>,
    /// A member that the same change removes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(range(min = 1)))]
    pub replaces: Option<u64>,
    /// Whether a working voter may be replaced or demoted while another voter is down. The new voters must have a quorum
    /// anyway.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// The membership version that the change expects. If the membership has changed since, nothing is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect_version: Option<u64>,
}

/// A member that the cluster was bootstrapped with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Founder"))]
pub struct FounderReply {
    /// The member's node id.
    #[cfg_attr(feature = "schema", schemars(range(min = 1)))]
    pub id: u64,
    /// The member's peer address at bootstrap.
    pub address: String,
    /// The id of the data directory, 32 hexadecimal digits.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Id"))]
    pub store: String,
}

/// The response to `POST /v1/members`: the members, and what a joining node needs to store. The cluster id is a hash of
/// `founders`, `restored_from`, `write_quorum` and `engine_options`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberAddedReply {
    /// The membership after the change. In JSON its fields are at the top level.
    #[serde(flatten)]
    pub members: MembersReply,
    /// The members that the cluster was bootstrapped with, sorted by id.
    pub founders: Vec<FounderReply>,
    /// The snapshot that the cluster was restored from, 32 hexadecimal digits; null if it started empty.
    #[cfg_attr(feature = "schema", schemars(with = "Option<crate::schema::Id>"))]
    pub restored_from: Option<String>,
    /// The number of voters that must store a write. It is omitted if the write quorum is a majority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(range(min = 1)))]
    pub write_quorum: Option<u8>,
    /// The engine options on which all members must agree, each as `NAME=VALUE`.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schemars(skip_serializing_if = "crate::schema::is_optional"))]
    pub engine_options: Vec<String>,
}

/// Checks a member's `host:port` by the rules that the cluster applies to a membership change.
///
/// # Errors
/// [`Rejection::InvalidMembership`], which says what is wrong.
pub fn check_address(node: NodeId, address: &str) -> Result<(), Rejection> {
    let alone = Membership::of_voters([(node, Member { address: address.to_owned(), store: StoreId(1), priority: 0 })]);
    membership_change::check(&alone, &alone)
}

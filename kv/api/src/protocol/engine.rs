//! The bodies of `/v1/engine`.

use serde::{Deserialize, Serialize};

/// The response to `GET /v1/engine`. It reflects what the responding node knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EngineReply {
    /// The name of the current engine.
    pub engine: String,
    /// The number of times that the cluster has switched its engine.
    pub era: u32,
    /// The engine that the cluster was bootstrapped with.
    pub first_engine: String,
    /// The first of `switch_targets`, or null if the cluster cannot switch.
    pub can_switch_to: Option<String>,
    /// All engines that the cluster can switch to. With a fixed write quorum, the list lacks the engines that support
    /// only majorities.
    ///
    /// Nodes of builds with only two engines leave the list out.
    #[serde(default)]
    pub switch_targets: Vec<String>,
    /// The version of the protocol between nodes. A node joins only a cluster with its own version.
    ///
    /// It is zero if the node's protocol version is below 8.
    #[serde(default)]
    pub protocol_version: u8,
}

/// The body of `POST /v1/engine`. Repeating a request changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SwitchRequest {
    /// The engine to switch to.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::BuiltInEngine"))]
    pub engine: String,
    /// Whether to only check that the members are ready, without switching.
    #[serde(default)]
    pub dry_run: bool,
    /// Whether to skip the readiness check. Skipping is safe, because a switch needs only a quorum.
    #[serde(default)]
    pub force: bool,
}

/// The response to `POST /v1/engine`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SwitchReply {
    /// The engine that runs after the request.
    pub engine: String,
    /// The number of times that the cluster has switched its engine.
    pub era: u32,
    /// Whether the engine was switched. It is false after a dry run, and if the requested engine was already running.
    pub switched: bool,
    /// The result of the readiness check for each member. It is empty if no check was made.
    pub members: Vec<MemberReadiness>,
}

/// A member's readiness for an engine switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberReadiness {
    /// The member's node id.
    #[cfg_attr(feature = "schema", schemars(range(min = 1)))]
    pub id: u64,
    /// Whether the leader is connected to the member. A connected member has all engines, because the handshake
    /// rejects builds without them.
    pub reachable: bool,
    /// Whether the member has stored an entry that was appended for this check. It is null if the leader could not be
    /// asked.
    pub caught_up: Option<bool>,
}

impl MemberReadiness {
    /// Returns why the member is not ready, or `None` if it is ready.
    pub fn problem(&self) -> Option<String> {
        let id = self.id;
        match (self.reachable, self.caught_up) {
            (true, Some(true)) => None,
            (true, Some(false)) => Some(format!("node {id} has not caught up")),
            (true, None) => Some(format!("only the leader knows the progress of node {id}")),
            (false, _) => Some(format!("node {id} is not reachable")),
        }
    }
}

/// Names the members that are not ready for a switch, and the remedy. Returns `None` if all are ready.
pub fn not_ready(members: &[MemberReadiness]) -> Option<String> {
    let problems: Vec<String> = members.iter().filter_map(MemberReadiness::problem).collect();
    let needs_leader = members.iter().any(|member| member.reachable && member.caught_up.is_none());
    let remedy = if needs_leader { "ask the leader" } else { "retry when every member runs and has caught up" };
    (!problems.is_empty()).then(|| {
        format!("not ready for a switch: {}; {remedy}, or add --force (HTTP: \"force\":true)", problems.join(", "))
    })
}

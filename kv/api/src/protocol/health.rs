//! The body of `/health/ready`.

use serde::Serialize;

/// The response to `GET /health/ready`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Ready"))]
pub struct ReadyReply {
    /// Whether a write through this node would succeed now.
    pub ready: bool,
    /// Whether the node is a member, as far as it knows.
    pub member: bool,
    /// Whether the node knows a leader.
    pub leader_known: bool,
    /// The last index that this node knows to be committed.
    pub commit_index: u64,
    /// The last index that the node's state machine has executed.
    pub applied_index: u64,
    /// Why the node is not ready, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

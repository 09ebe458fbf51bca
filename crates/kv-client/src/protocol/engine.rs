//! The bodies of `/v1/engine`.

use serde::{Deserialize, Serialize};

/// The answer to `GET /v1/engine`, as far as the answering node knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineReply {
    /// The engine that runs now.
    pub engine: String,
    /// How often the cluster has switched its engine.
    pub era: u32,
    /// The engine that the cluster was founded with.
    pub first_engine: String,
    /// Null if the engine cannot be switched.
    pub can_switch_to: Option<String>,
    /// The version of the protocol between nodes. Zero from builds whose version is below 8.
    #[serde(default)]
    pub protocol_version: u8,
}

/// The body of `POST /v1/engine`. Repeating a request changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SwitchRequest {
    /// The engine to switch to.
    pub engine: String,
    /// Only checks whether the members are ready.
    #[serde(default)]
    pub dry_run: bool,
    /// Switches without that check. This is safe: a switch needs only a quorum.
    #[serde(default)]
    pub force: bool,
}

/// The answer to `POST /v1/engine`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchReply {
    /// The engine that runs after the request.
    pub engine: String,
    pub era: u32,
    /// False after a dry run, and if the engine ran already.
    pub switched: bool,
    /// The result of the check; empty if none was made.
    pub members: Vec<MemberReadiness>,
}

/// Whether a member is ready for a switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReadiness {
    pub id: u64,
    /// The leader is connected to it. It then has both engines: the handshake admits no build without them.
    pub reachable: bool,
    /// It has stored an entry that was appended for this check. Null if the leader could not be asked.
    pub caught_up: Option<bool>,
}

impl MemberReadiness {
    /// Why the member is not ready; `None` if it is.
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

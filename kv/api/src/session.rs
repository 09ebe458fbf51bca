//! Sessions, which execute each request once, however often it arrives (Raft thesis §6.3).

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The id that the cluster issues when it opens a session. In text and JSON it has 32 hexadecimal digits.
///
/// The upper half is the log position of the request that opened the session. So ids grow with time, and the id of an
/// ended session is never reused. If clients chose the ids, the cluster would have to remember all ended sessions: in a
/// reopened session, a late copy of an old request would be applied a second time. The lower half is random, so that a
/// client cannot guess another client's session, and a client of another cluster finds no session here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(inline, with = "crate::schema::Id"))]
pub struct SessionId(pub u128);

/// The error for text that is not a valid [`SessionId`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{found}\" is not a session id; use 32 hexadecimal digits")]
pub struct SessionIdError {
    /// The text that could not be parsed.
    pub found: String,
}

impl SessionId {
    /// Creates an id from the log position of the opening request (upper half) and a random nonce (lower half).
    pub fn new(opened_at: u64, nonce: u64) -> SessionId {
        SessionId(u128::from(opened_at) << 64 | u128::from(nonce))
    }

    /// Returns the owner that the nonce names; see [`SessionOwner::nonce`].
    pub fn owner(self) -> SessionOwner {
        // The cast drops the upper half of the id.
        match (self.0 >> 32) as u32 {
            u32::MAX => SessionOwner::Node,
            id if id >> 31 == 0 => SessionOwner::User(id),
            _ => SessionOwner::Anonymous,
        }
    }
}

/// The owner of a session. Bits 32 to 63 of the session's id encode it, and only a node can set them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionOwner {
    /// The user with this id, which is below 2³¹. Zero stands for the built-in admins.
    User(u32),
    /// A client that is not authenticated as a user.
    Anonymous,
    /// A node, which uses the session for the writes of etcd's clients.
    Node,
}

impl SessionOwner {
    /// Returns the nonce for a new session of this owner. It keeps at least 32 bits of `random`.
    pub fn nonce(self, random: u64) -> u64 {
        let with_id = |id: u32| u64::from(id) << 32 | random >> 32;
        match self {
            SessionOwner::User(id) => with_id(id),
            // The two highest bits differ from those of users and of nodes.
            SessionOwner::Anonymous => 1 << 63 | random >> 2,
            SessionOwner::Node => with_id(u32::MAX),
        }
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for SessionId {
    type Err = SessionIdError;

    fn from_str(text: &str) -> Result<SessionId, SessionIdError> {
        // `from_str_radix` alone would accept a sign.
        let digits = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let id = digits.then(|| u128::from_str_radix(text, 16).ok()).flatten();
        id.map(SessionId).ok_or_else(|| SessionIdError { found: text.to_owned() })
    }
}

/// An open session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SessionInfo {
    /// The session's id.
    pub session: SessionId,
    /// The address of the client that opened the session, as the node saw it, without the port.
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub client: IpAddr,
    /// The session expires after this many milliseconds without a request.
    pub ttl_ms: u64,
    /// The time since the session's last request, in milliseconds.
    pub idle_ms: u64,
    /// The number of ephemeral keys that the session owns.
    pub keys: u64,
}

/// One page of the open sessions, in the order in which they were opened.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SessionPage {
    /// The sessions on this page, oldest first.
    pub sessions: Vec<SessionInfo>,
    /// Whether more sessions follow this page.
    pub more: bool,
}

/// Identifies a request within its session. A duplicate of an executed request gets the original reply, until the
/// client acknowledges that reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SessionTag {
    /// The session, which must be open.
    pub session: SessionId,
    /// The request's number. Numbers start at 1, and are never reused for another request of the session. Several
    /// numbers may be in flight, and may arrive in any order.
    pub number: u64,
    /// The client has the replies to all numbers below this one, and never repeats those requests.
    pub acked_below: u64,
}

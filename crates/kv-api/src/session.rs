//! Sessions, which execute each request once, however often it arrives (Raft thesis §6.3).

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// Issued by the cluster when it opens the session. In text and JSON, 32 hexadecimal digits.
///
/// The upper half is the place in the log of the request that opened the session. So ids grow with time, and the id of a
/// session that has ended never returns. If clients chose the ids, the cluster would have to remember all ended sessions:
/// in a session that is opened again, a late copy of an old request would be applied a second time. The lower half is
/// random, so that no client can guess the session of another, and a client of another cluster finds no session here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct SessionId(pub u128);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{found}\" is not a session id; use 32 hexadecimal digits")]
pub struct SessionIdError {
    pub found: String,
}

impl SessionId {
    pub fn new(opened_at: u64, nonce: u64) -> SessionId {
        SessionId(u128::from(opened_at) << 64 | u128::from(nonce))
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

impl From<SessionId> for String {
    fn from(session: SessionId) -> String {
        session.to_string()
    }
}

impl TryFrom<String> for SessionId {
    type Error = SessionIdError;

    fn try_from(text: String) -> Result<SessionId, SessionIdError> {
        text.parse()
    }
}

/// An open session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionInfo {
    pub session: SessionId,
    /// The address that opened it, as the node saw it, without the port.
    pub client: IpAddr,
    /// The session ends after this time without a request.
    pub ttl_ms: u64,
    /// The time since its last request.
    pub idle_ms: u64,
    /// The number of its ephemeral keys.
    pub keys: u64,
}

/// One page of the open sessions, in the order in which they were opened.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionPage {
    pub sessions: Vec<SessionInfo>,
    /// Whether there are more after the last one.
    pub more: bool,
}

/// Identifies a request within its session. A duplicate of an executed request gets the first reply, until the client
/// acknowledges that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct SessionTag {
    /// Must be open.
    pub session: SessionId,
    /// Starts at 1, and is never reused for another request of the session. Several numbers may be in flight, and may
    /// arrive in any order.
    pub number: u64,
    /// The client has the replies to all numbers below this one, and never repeats those requests.
    pub acked_below: u64,
}

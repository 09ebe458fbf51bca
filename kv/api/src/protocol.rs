//! The HTTP API: JSON bodies, names of headers and parameters, and error codes. The types of keys and commands are at
//! the root of this crate.
//!
//! A single value travels as the raw body, with its version and revision in headers. In JSON, keys and values are
//! base64 ([`Data`]), because they are arbitrary bytes.

mod auth;
mod ballot_word;
mod certificate;
mod engine;
mod health;
mod members;
mod overview;
mod quorum;
mod status;

use consensus_api::Data;
use serde::{Deserialize, Serialize};

use crate::{Change, Item, SessionId};

pub use auth::{AuthChangeReply, AuthReply, AuthRequest, UserReply, UsersReply};
pub use ballot_word::BallotWord;
pub use certificate::DaysLeft;
pub use engine::{EngineReply, MemberReadiness, SwitchReply, SwitchRequest, not_ready};
pub use health::ReadyReply;
pub use members::{FounderReply, MemberAddedReply, MemberReply, MemberRequest, MembersReply, check_address};
pub use overview::{
    Durations, LogOverview, MemberLog, MemberOverview, NodeEvent, Overview, RangeOverview, Recent, Sample,
};
pub use quorum::{missing_quorum, quorums_of};
pub use status::{
    BallotReply, CampaignReply, CompactReply, DefragmentReply, DigestReply, EngineOptionReply, LocalReadsReply,
    OptionValueReply, PlacementReply, QuorumReply, QuorumsReply, RoleReply, SnapshotReply, StatusReply, TransferReply,
    VerifyReply,
};

/// The response header that holds the key's version.
pub const VERSION_HEADER: &str = "quorate-version";
/// The response header that holds the store's revision at the time of the read. The key's `mod_revision` is the `ETag`.
pub const REVISION_HEADER: &str = "quorate-revision";
/// The response header that holds the last log index that a downloaded snapshot covers.
pub const SNAPSHOT_INDEX_HEADER: &str = "quorate-snapshot-index";
/// The query parameter that names the snapshot to download.
pub const SNAPSHOT_ID_PARAMETER: &str = "id";
/// The query parameter for the version that the key must have. Zero means that the key must not exist.
pub const EXPECT_VERSION_PARAMETER: &str = "expect_version";
/// The message of the response to plain HTTP where only HTTPS is served.
pub const HTTPS_REQUIRED: &str =
    "this node requires HTTPS; add --tls-dir DIR, or use https:// with the cluster's ca.pem";
/// The message with which the port of the native protocol rejects an HTTP request.
pub const NATIVE_PORT: &str =
    "this is the port of a node for peers and the Rust client; use its HTTP port, by default 1000 higher";
/// The query parameter for the [`Consistency`] of a read.
pub const CONSISTENCY_PARAMETER: &str = "consistency";

/// The query parameter that, if `1`, makes a non-leader respond with 307 and the leader's location instead of
/// forwarding the request.
pub const REDIRECT_PARAMETER: &str = "redirect";
/// The query parameter of a put that, if `1`, ties the key to the request's session: the key is deleted when the
/// session ends.
pub const EPHEMERAL_PARAMETER: &str = "ephemeral";
/// The query parameter that lets a working voter be removed while another voter is down.
pub const FORCE_PARAMETER: &str = "force";
/// The query parameter for the key prefix of a scan or a watch.
pub const PREFIX_PARAMETER: &str = "prefix";
/// The query parameter for the start of a scan's range, inclusive.
pub const START_PARAMETER: &str = "start";
/// The query parameter for the end of a scan's range, exclusive.
pub const END_PARAMETER: &str = "end";
/// The query parameter for the page size of a scan or a list.
pub const LIMIT_PARAMETER: &str = "limit";
/// The query parameter that continues the list of sessions. Its value is the last session of the previous page.
pub const AFTER_PARAMETER: &str = "after";
/// The query parameter for the first revision that a watch delivers.
pub const FROM_REVISION_PARAMETER: &str = "from_revision";
/// The query parameter for the timeout of a membership change, in milliseconds. The default is the node's request
/// timeout.
pub const TIMEOUT_PARAMETER: &str = "timeout_ms";

/// The request header that names a write's session, as 32 hexadecimal digits. It requires [`REQUEST_HEADER`].
pub const SESSION_HEADER: &str = "quorate-session";
/// The request header that numbers a write within its session, from 1. A number is never reused for another write.
pub const REQUEST_HEADER: &str = "quorate-request";
/// The request header that acknowledges the replies to all request numbers below its value. The default is the
/// request's own number, which is right for a client that sends one request at a time.
pub const ACKED_BELOW_HEADER: &str = "quorate-acked-below";
/// The request header that says how long the client waits, in milliseconds. The node responds within this time, so that
/// the client learns the outcome before it gives up.
pub const TIMEOUT_HEADER: &str = "quorate-timeout-ms";
/// A password ticket: a node's signature that a password is correct. With it, other nodes need not hash the password. A
/// client sends this header with an empty value to get a ticket, and afterwards sends the ticket beside its password. The
/// ticket grants nothing without the password.
pub const TICKET_HEADER: &str = "quorate-ticket";
/// The response header that names the session that owns an ephemeral key.
pub const EPHEMERAL_HEADER: &str = "quorate-ephemeral";
/// The request and response header that holds the request's id in the logs. The node creates an id if the client sends
/// none.
pub const REQUEST_ID_HEADER: &str = "x-request-id";
/// The request header that resumes a watch. Its value is the `id` of the last event that the client received.
pub const LAST_EVENT_ID_HEADER: &str = "last-event-id";
/// With this header, a watch begins with a comment line, and gets another after each [`KEEP_ALIVE_INTERVAL`] without events.
/// Its client can then tell a lost connection from a range that does not change.
pub const KEEP_ALIVE_HEADER: &str = "quorate-keep-alive";
/// See [`KEEP_ALIVE_HEADER`].
pub const KEEP_ALIVE_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);
/// The header of a streamed response that, with the value `no`, makes nginx and similar proxies pass on each part at once.
pub const BUFFERING_HEADER: &str = "x-accel-buffering";

/// The consistency of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Consistency {
    /// The read sees every write that was acknowledged to any client before the read began.
    #[default]
    Linearizable,
    /// The read is linearizable, but relies on the leader's lease instead of a round of messages. This requires that
    /// clock drift stays within its bound, which a paused virtual machine violates.
    Lease,
    /// The read sees what this node has applied.
    Stale,
}

impl Consistency {
    /// Returns the name that JSON and [`CONSISTENCY_PARAMETER`] use.
    pub fn as_str(self) -> &'static str {
        match self {
            Consistency::Linearizable => "linearizable",
            Consistency::Lease => "lease",
            Consistency::Stale => "stale",
        }
    }
}

/// The body of `POST /v1/sessions` and `POST /v1/sessions/{id}/keep-alive`. The body and its field are optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SessionRequest {
    /// How long the session lives without a request from its client, in milliseconds. It is clamped to between 1 s and
    /// 24 h, and is 60,000 by default. A keep-alive that omits this field keeps the current TTL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(range(min = 1)))]
    pub ttl_ms: Option<u64>,
}

/// The response to a request that opens a session or keeps it alive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SessionReply {
    /// The id of the opened or renewed session.
    pub session: SessionId,
    /// The session's TTL in milliseconds: the requested value, clamped to the allowed range.
    pub ttl_ms: u64,
    /// An unused request number for the next write, so that another process can continue the session.
    #[cfg_attr(feature = "schema", schemars(range(min = 1)))]
    pub next_request: u64,
}

/// The response to `DELETE /v1/sessions/{id}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SessionEndReply {
    /// Whether the session was open.
    pub ended: bool,
    /// The revision at which the session's ephemeral keys were deleted, or the store's revision if it had none.
    pub revision: u64,
}

/// An event of `GET /v1/watch`. Its name is on the `event` line, and its data is JSON on the `data` line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEvent {
    /// A key has changed. The event is named `put` or `delete`.
    Change(Change),
    /// Reports the watch's progress. This is the first event of a watch, and is sent again after a quiet period.
    Progress {
        /// All changes up to and including this revision have been sent.
        revision: u64,
    },
    /// The watch fell behind the node's history and ends.
    Compacted {
        /// The first revision from which the node still has all changes.
        first_revision: u64,
    },
    /// The node ends the watch, for example because it is partitioned from the leader. Resume at another node.
    Ended {
        /// Why the watch ended.
        error: ErrorCode,
        /// The reason in human-readable form.
        message: String,
    },
}

/// The data of the event `put`: a key was written.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "PutEvent"))]
pub(crate) struct PutData {
    /// The revision of the change, and so the key's `mod_revision`.
    revision: u64,
    /// The key that was written.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Base64"))]
    key: Data,
    /// The new value.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Base64"))]
    value: Data,
    /// The number of writes since the key was created.
    version: u64,
    /// The revision at which the key was created.
    create_revision: u64,
    /// The session that owns the key, if the key is ephemeral.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    session: Option<SessionId>,
}

/// The data of the event `delete`: a key was deleted.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "DeleteEvent"))]
pub(crate) struct DeleteData {
    /// The revision of the change.
    revision: u64,
    /// The key that was deleted.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Base64"))]
    key: Data,
}

/// The data of the event `progress`.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ProgressEvent"))]
pub(crate) struct ProgressData {
    /// All changes up to and including this revision have been sent.
    revision: u64,
}

/// The data of the event `compacted`: the watch fell behind, and some changes are no longer available.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "CompactedEvent"))]
pub(crate) struct CompactedData {
    /// The first revision from which the node still has all changes.
    first_revision: u64,
}

/// The data of the event `ended`: the node ends the watch. Resume at another node.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "EndedEvent"))]
pub(crate) struct EndedData {
    /// Why the watch ended.
    error: ErrorCode,
    /// The reason in human-readable form.
    message: String,
}

impl WatchEvent {
    /// Returns the text of the `event` line.
    pub fn name(&self) -> &'static str {
        match self {
            WatchEvent::Change(Change { item: Some(_), .. }) => "put",
            WatchEvent::Change(Change { item: None, .. }) => "delete",
            WatchEvent::Progress { .. } => "progress",
            WatchEvent::Compacted { .. } => "compacted",
            WatchEvent::Ended { .. } => "ended",
        }
    }

    /// Returns the JSON text of the `data` line.
    ///
    /// # Errors
    /// Does not fail in practice, because these types always serialize.
    pub fn data(&self) -> Result<String, serde_json::Error> {
        match self.clone() {
            WatchEvent::Change(Change { revision, key, item: Some(item) }) => {
                let Item { value, version, create_revision, session, .. } = item;
                serde_json::to_string(&PutData { revision, key, value, version, create_revision, session })
            }
            WatchEvent::Change(Change { revision, key, item: None }) => {
                serde_json::to_string(&DeleteData { revision, key })
            }
            WatchEvent::Progress { revision } => serde_json::to_string(&ProgressData { revision }),
            WatchEvent::Compacted { first_revision } => serde_json::to_string(&CompactedData { first_revision }),
            WatchEvent::Ended { error, message } => serde_json::to_string(&EndedData { error, message }),
        }
    }

    /// Parses the two lines of an event. Returns `None` for a name that this build does not know; skip such an event.
    ///
    /// # Errors
    /// Fails if `data` is not valid JSON for an event of this name.
    pub fn parse(name: &str, data: &str) -> Result<Option<WatchEvent>, serde_json::Error> {
        Ok(Some(match name {
            "put" => {
                let PutData { revision, key, value, version, create_revision, session } = serde_json::from_str(data)?;
                let item = Item { value, version, create_revision, mod_revision: revision, session };
                WatchEvent::Change(Change { revision, key, item: Some(item) })
            }
            "delete" => {
                let DeleteData { revision, key } = serde_json::from_str(data)?;
                WatchEvent::Change(Change { revision, key, item: None })
            }
            "progress" => WatchEvent::Progress { revision: serde_json::from_str::<ProgressData>(data)?.revision },
            "compacted" => {
                WatchEvent::Compacted { first_revision: serde_json::from_str::<CompactedData>(data)?.first_revision }
            }
            "ended" => {
                let EndedData { error, message } = serde_json::from_str(data)?;
                WatchEvent::Ended { error, message }
            }
            _ => return Ok(None),
        }))
    }
}

/// The reason why a request failed. JSON uses the name in snake case, such as `version_mismatch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum ErrorCode {
    /// 307: another node leads; see `Location`. Only sent for `redirect=1`.
    NotLeader,
    /// 400: the request is invalid.
    BadInput,
    /// 403: the user lacks a role, or a web page may have sent the request. Nothing changed.
    Forbidden,
    /// 404: no such key, member, snapshot or path.
    NotFound,
    /// 409: another membership change is in progress. This one was not applied, or only in part; check the members.
    ChangePending,
    /// 409: a learner did not catch up in time, so it cannot vote yet. It keeps catching up; repeat the request.
    LearnerLags,
    /// 409: the node id belongs to another data directory, or has voted with one. Nothing changed.
    IdInUse,
    /// 409: no quorum of the new voters responds, so the cluster could not commit. The change was not applied, or only
    /// in part; start the missing voters.
    NoLiveMajority,
    /// 409: the session has ended or never existed. This copy was not applied; an earlier copy may have been.
    SessionExpired,
    /// 409: the client has already acknowledged the reply to this request, or its user has since lost a role to read.
    /// The request was not applied again.
    RequestForgotten,
    /// 410: the node no longer has all changes from this revision on. The response names the first available revision.
    Compacted,
    /// 410: the watch position belongs to another cluster, for example the cluster whose backup this cluster was
    /// restored from.
    OtherCluster,
    /// 412: the condition does not hold.
    VersionMismatch,
    /// 412: the membership is not at the expected version. The change was not applied, or only in part; check the
    /// members.
    MembersChanged,
    /// 413: a size limit is exceeded.
    TooLarge,
    /// 429: the node has reached a limit. The request was not applied, though a membership change may be applied in
    /// part. Retry after `Retry-After` seconds.
    TooBusy,
    /// 500: the node's store is broken.
    Internal,
    /// 501: the engine does not support this.
    Unsupported,
    /// 503: there is no leader. The request was not applied, though a membership change may be applied in part.
    NoLeader,
    /// 503: no quorum responded in time. The request was not applied, though a membership change may be applied in
    /// part.
    NoQuorum,
    /// 503: the node is stopping. The request was not applied.
    Stopping,
    /// 503: no node took over leadership in time. As far as the node knows, the old leader still leads.
    TransferFailed,
    /// 504: the write may have been applied, or may still be.
    UnknownOutcome,
    /// 409: a member is not ready for an engine switch, or for the replacement of a token. Nothing changed.
    MemberNotReady,
    /// 507: the quota or the limit of the index is reached, or the disk is full. This copy was not applied. Reads and deletes still work.
    NoSpace,
    /// 401: credentials are missing or wrong. Nothing changed.
    Unauthenticated,
    /// 409: a change of the users would reuse a name, exceed a limit or lock out the admins. Nothing changed.
    AuthConflict,
    /// A code that this build does not know.
    #[serde(other)]
    #[cfg_attr(feature = "schema", schemars(skip))]
    Other,
}

impl ErrorCode {
    /// Every code that a node sends.
    pub const ALL: [ErrorCode; 27] = [
        ErrorCode::NotLeader,
        ErrorCode::BadInput,
        ErrorCode::Forbidden,
        ErrorCode::NotFound,
        ErrorCode::ChangePending,
        ErrorCode::LearnerLags,
        ErrorCode::IdInUse,
        ErrorCode::NoLiveMajority,
        ErrorCode::SessionExpired,
        ErrorCode::RequestForgotten,
        ErrorCode::Compacted,
        ErrorCode::OtherCluster,
        ErrorCode::VersionMismatch,
        ErrorCode::MembersChanged,
        ErrorCode::TooLarge,
        ErrorCode::TooBusy,
        ErrorCode::Internal,
        ErrorCode::Unsupported,
        ErrorCode::NoLeader,
        ErrorCode::NoQuorum,
        ErrorCode::Stopping,
        ErrorCode::TransferFailed,
        ErrorCode::UnknownOutcome,
        ErrorCode::MemberNotReady,
        ErrorCode::NoSpace,
        ErrorCode::Unauthenticated,
        ErrorCode::AuthConflict,
    ];

    /// Returns whether the same request may succeed later. After every such code except [`ErrorCode::UnknownOutcome`],
    /// this copy of the request was not applied.
    pub fn is_transient(self) -> bool {
        self.is_node_failure() || matches!(self, ErrorCode::TooBusy)
    }

    /// Returns whether the request may succeed at another node right away.
    pub fn is_node_failure(self) -> bool {
        matches!(
            self,
            ErrorCode::NoLeader
                | ErrorCode::NoQuorum
                | ErrorCode::Stopping
                | ErrorCode::Internal
                | ErrorCode::UnknownOutcome
        )
    }

    /// Returns the HTTP status code for this error.
    pub fn status(self) -> u16 {
        match self {
            ErrorCode::NotLeader => 307,
            ErrorCode::BadInput => 400,
            ErrorCode::Unauthenticated => 401,
            ErrorCode::Forbidden => 403,
            ErrorCode::NotFound => 404,
            ErrorCode::ChangePending
            | ErrorCode::LearnerLags
            | ErrorCode::MemberNotReady
            | ErrorCode::IdInUse
            | ErrorCode::AuthConflict
            | ErrorCode::NoLiveMajority
            | ErrorCode::SessionExpired
            | ErrorCode::RequestForgotten => 409,
            ErrorCode::Compacted | ErrorCode::OtherCluster => 410,
            ErrorCode::VersionMismatch | ErrorCode::MembersChanged => 412,
            ErrorCode::TooLarge => 413,
            ErrorCode::TooBusy => 429,
            ErrorCode::NoSpace => 507,
            ErrorCode::Internal | ErrorCode::Other => 500,
            ErrorCode::Unsupported => 501,
            ErrorCode::NoLeader | ErrorCode::NoQuorum | ErrorCode::Stopping | ErrorCode::TransferFailed => 503,
            ErrorCode::UnknownOutcome => 504,
        }
    }
}

/// The body of every error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Error"))]
pub struct ErrorReply {
    /// The machine-readable cause.
    pub error: ErrorCode,
    /// What failed, and what to do.
    pub message: String,
    /// The id of the leader, if the node reports it.
    #[serde(default)]
    pub leader: Option<u64>,
    /// The first revision that a watch can start from. It is set only with the code `compacted`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_revision: Option<u64>,
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::{from_value, json, to_value};

    use super::*;

    #[test]
    fn an_unknown_error_code_is_still_an_error() {
        let reply = ErrorReply {
            error: ErrorCode::VersionMismatch,
            message: "m".into(),
            leader: Some(2),
            first_revision: None,
        };
        let body = json!({"error": "version_mismatch", "message": "m", "leader": 2});
        assert_eq!(to_value(&reply).unwrap(), body);
        let newer: ErrorReply = from_value(json!({"error": "on_holiday", "message": "m"})).unwrap();
        assert_eq!((newer.error, newer.leader), (ErrorCode::Other, None));
    }

    #[test]
    fn a_member_request_needs_only_the_id_and_rejects_unknown_fields() {
        let request: MemberRequest = from_value(json!({"id": 4})).unwrap();
        assert_eq!(request, MemberRequest { id: 4, ..MemberRequest::default() });
        assert_eq!(to_value(&request).unwrap(), json!({"id": 4, "learner": false}));
        let error = from_value::<MemberRequest>(json!({"id": 4, "lerner": true})).unwrap_err().to_string();
        assert!(error.contains("lerner"), "{error}");
    }

    #[test]
    fn the_response_to_an_added_member_is_one_flat_object() {
        let member = json!({
            "id": 1, "address": "127.0.0.1:7001", "store": "0b", "voter": true, "outgoing": false,
            "priority": 0, "matched_index": 120, "behind": null,
        });
        let body = json!({
            "version": 3, "changing": false, "leader_id": 1, "cluster_id": "0c", "members": [member],
            "founders": [{"id": 1, "address": "127.0.0.1:7001", "store": "0b"}], "restored_from": null,
            "engine_options": [],
        });
        let reply: MemberAddedReply = from_value(body.clone()).unwrap();
        assert_eq!((reply.members.version, reply.members.members[0].matched_index), (3, Some(120)));
        assert_eq!(to_value(&reply).unwrap(), body);
        assert_eq!(from_value::<MembersReply>(body).unwrap(), reply.members);
    }

    #[test]
    fn a_consistency_has_the_same_name_as_a_parameter_and_in_json() {
        for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Stale] {
            assert_eq!(to_value(consistency).unwrap(), json!(consistency.as_str()));
        }
    }

    #[test]
    fn watch_events_round_trip_and_unknown_ones_are_skipped() {
        let session = Some(SessionId(0x0f));
        let item = Item { value: "v".into(), version: 2, create_revision: 5, mod_revision: 7, session };
        let change = |item| WatchEvent::Change(Change { revision: 7, key: "k".into(), item });
        for event in [
            change(Some(item.clone())),
            change(Some(Item { session: None, ..item })),
            change(None),
            WatchEvent::Progress { revision: 8 },
            WatchEvent::Compacted { first_revision: 3 },
            WatchEvent::Ended { error: ErrorCode::NoLeader, message: "m".into() },
        ] {
            assert_eq!(WatchEvent::parse(event.name(), &event.data().unwrap()).unwrap(), Some(event));
        }
        assert_eq!(WatchEvent::parse("lunch", "{}").unwrap(), None);
        assert!(WatchEvent::parse("put", "{}").is_err());
    }

    #[test]
    fn every_error_code_has_an_error_status() {
        for code in ErrorCode::ALL {
            assert!((300..600).contains(&code.status()), "{code:?}");
        }
    }
}

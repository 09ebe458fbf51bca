//! The body of `/v1/overview`: the data of a node's web page. It is public, so it has no key, value, session id or user.

use std::collections::VecDeque;

use serde::Serialize;

use super::{BallotWord, RoleReply};

/// The response to `GET /v1/overview`: the cluster as this node sees it, and the node's last five minutes.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Overview {
    /// The id of the responding node.
    pub node_id: u64,
    /// The name of the current engine.
    pub engine: String,
    /// The id of the leader, if the node knows it.
    pub leader_id: Option<u64>,
    /// The term, or the round of the ballot.
    pub round: u64,
    /// The current engine's word for a ballot.
    pub ballot_word: BallotWord,
    /// The node's current ballot.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::BallotLabel"))]
    pub ballot: String,
    /// The time since the node's start, in milliseconds.
    pub uptime_ms: u128,
    /// The number of keys.
    pub keys: u64,
    /// The number of open sessions in the cluster.
    pub sessions: u64,
    /// The number of open watches on this node.
    pub watches: u64,
    /// All voters and learners.
    pub members: Vec<MemberOverview>,
    /// The log of this node.
    pub log: LogOverview,
    /// The node's recent load and events.
    pub history: Recent,
    /// The reasons why this node rejects or delays writes, other than a missing leader.
    pub warnings: Vec<String>,
}

/// A member, as the web page shows it.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberOverview {
    /// The member's node id.
    pub id: u64,
    /// The member's HTTP address, if the responding node knows it.
    pub http: Option<String>,
    /// The member's role. Only the responding node can appear as a candidate.
    pub role: RoleReply,
    /// The leader priority.
    pub priority: u8,
    /// Whether the member is the responding node, or is connected to it.
    pub connected: bool,
    /// The round trip to the member in microseconds, while it is connected.
    pub round_trip_us: Option<u128>,
    /// The number of committed entries that the member lacks, if that is known. For the responding node, it is the
    /// number of committed entries that are not applied yet.
    pub lag_entries: Option<u64>,
    /// The member's log, or `None` if the member has not reported since this node started.
    pub log: Option<MemberLog>,
}

/// The newest part of a member's durable log, as the member last reported it.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberLog {
    /// The time since the report arrived, in milliseconds. Members report about once a second.
    pub age_ms: u128,
    /// The last index that was removed from the log.
    pub trimmed_index: u64,
    /// The first index that `ranges` describes. From here on, an index that precedes a range and is in none is a hole.
    pub listed_from: u64,
    /// The last index that the member knows to be committed.
    pub commit_index: u64,
    /// The newest entries, in ranges.
    #[cfg_attr(feature = "schema", schemars(length(max = 32)))]
    pub ranges: Vec<RangeOverview>,
}

/// Consecutive entries with the same ballot.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RangeOverview {
    /// The index of the first entry.
    pub first: u64,
    /// The index of the last entry.
    pub last: u64,
    /// The word for a ballot in the engine that wrote the entries.
    pub ballot_word: BallotWord,
    /// The ballot of the entries.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::BallotLabel"))]
    pub ballot: String,
}

/// The log of the responding node.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LogOverview {
    /// The last index that was removed from the log.
    pub trimmed_index: u64,
    /// The last index that the latest snapshot covers.
    pub snapshot_index: u64,
    /// The last index that the state machine has executed.
    pub applied_index: u64,
    /// The last index that the node knows to be committed.
    pub commit_index: u64,
    /// The index of the last entry.
    pub last_index: u64,
    /// The holes of the log, each with its first and its last index.
    #[cfg_attr(feature = "schema", schemars(length(max = 64)))]
    pub holes: Vec<[u64; 2]>,
    /// The number of entries that are missing in all holes.
    pub missing_entries: u64,
}

/// The recent history of a node. Its times count from the node's start, so changes of the wall clock do not affect them.
#[derive(Clone, Debug, Default, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Recent {
    /// One sample for each second of the last five minutes, oldest first.
    #[cfg_attr(feature = "schema", schemars(length(max = Recent::SAMPLES_MAX)))]
    pub samples: VecDeque<Sample>,
    /// The latest events, oldest first.
    #[cfg_attr(feature = "schema", schemars(length(max = Recent::EVENTS_MAX)))]
    pub events: VecDeque<NodeEvent>,
}

impl Recent {
    /// The maximum number of samples.
    pub const SAMPLES_MAX: usize = 300;
    /// The maximum number of events.
    pub const EVENTS_MAX: usize = 100;
}

/// The load of a node during one interval.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Sample {
    /// The end of the interval, in milliseconds since the node's start.
    pub at_ms: u128,
    /// The length of the interval, in milliseconds.
    pub interval_ms: u128,
    /// The successful gets and scans.
    pub reads: Durations,
    /// The successful puts, appends, deletes and transactions.
    pub writes: Durations,
    /// The syncs of the log.
    pub syncs: Durations,
    /// The number of reads and writes that failed because of the service rather than the client.
    pub failures: u64,
    /// The number of new revisions.
    pub revisions: u64,
}

/// A summary of durations. The quantiles are estimated from the buckets of a histogram.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Durations {
    /// The number of durations.
    pub count: u64,
    /// The median in microseconds, or `None` without any duration.
    pub p50_us: Option<u32>,
    /// The 99th percentile in microseconds, or `None` without any duration.
    pub p99_us: Option<u32>,
}

/// A change that a node has noticed, such as a new leader.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeEvent {
    /// The time of the event, in milliseconds since the node's start.
    pub at_ms: u128,
    /// What happened, in human-readable form.
    pub text: String,
}

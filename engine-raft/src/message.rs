//! The messages between the nodes of a Raft cluster.
//!
//! ```text
//!   candidate ──PreVote──────▶ voter      would you vote for me?              (thesis §9.6)
//!             ◀─PreVoteReply──
//!             ──RequestVote──▶            vote for me                         (paper §5.2)
//!             ◀─Vote──────────
//!   leader    ──Append───────▶ follower   append these entries                (paper §5.3)
//!             ◀─AppendReply───
//!             ──Heartbeat────▶            I lead; the commit index is this
//!             ◀─HeartbeatReply            you led when I received that        (thesis §6.4)
//!             ──TimeoutNow───▶            campaign now                        (thesis §3.10)
//!   any node  ◀─Nack──────────            your term is over
//!   reader    ──ReadQuery────▶ voter      where does your log end?
//!             ◀─ReadReport────
//!             ──Fetch────────▶ any node   send me committed entries
//!             ◀─Fetched───────
//! ```
//!
//! A reader's messages belong to no ballot. Every other message contains a ballot. A reply contains the ballot of the
//! request, and counts for that ballot alone. A ballot is never used twice, not even after a restart, so late replies
//! to an earlier boot are ignored.

use std::time::Duration;

use consensus_api::{Ballot, Entries, Lane, LogId, LogIndex};
use engine_core::leader_transfer::TimeoutNow;
use serde::{Deserialize, Serialize};

/// A message between two Raft nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Asks a voter whether it would support a campaign.
    PreVote(PreVote),
    /// Grants or rejects a pre-vote.
    PreVoteReply(PreVoteReply),
    /// Requests a vote for a candidate.
    RequestVote(RequestVote),
    /// Grants or denies a vote.
    Vote(Vote),
    /// Replicates entries to a follower, or probes its log.
    Append(Append),
    /// Acknowledges entries, or reports a gap or a conflict.
    AppendReply(AppendReply),
    /// Asserts the sender's leadership and carries its commit index.
    Heartbeat(Heartbeat),
    /// Confirms a read round, and may grant a lease.
    HeartbeatReply(HeartbeatReply),
    /// Rejects an outdated ballot.
    Nack(Nack),
    /// Asks a voter where its log ends, for a quorum read.
    ReadQuery(ReadQuery),
    /// Reports where the sender's log ends.
    ReadReport(ReadReport),
    /// Requests committed entries from any peer.
    Fetch(Fetch),
    /// Carries a page of committed entries.
    Fetched(Fetched),
    /// Tells the successor in a leadership transfer to campaign at once.
    TimeoutNow(TimeoutNow),
}

impl Message {
    /// Returns the lane on which the message travels. Small, urgent messages must not wait behind entries.
    pub fn lane(&self) -> Lane {
        match self {
            Message::Append(_) | Message::AppendReply(_) | Message::Fetch(_) => Lane::Replication,
            Message::Fetched(_) => Lane::CatchUp,
            _ => Lane::Control,
        }
    }
}

/// Asks a voter whether it would vote for the sender (thesis §9.6). It changes no state and does not wait for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PreVote {
    /// The ballot in which the sender would campaign. It has not entered that term.
    pub ballot: Ballot,
    /// The last entry of the sender's log.
    pub last: LogId,
}

/// The reply to a [`PreVote`]. It promises nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PreVoteReply {
    /// The ballot of the request.
    pub ballot: Ballot,
    /// The voter's own term and vote. From a rejection, the sender may learn a higher term and campaign above it.
    pub promised: Ballot,
    /// Whether the voter would vote for the sender.
    pub granted: bool,
}

/// Requests a vote (paper §5.2). It is sent once the candidate's own vote is durable. Otherwise a candidate that
/// restarts could use the ballot twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RequestVote {
    /// The candidate's term and id.
    pub ballot: Ballot,
    /// The last entry of the candidate's log (paper §5.4.1).
    pub last: LogId,
    /// Whether an operator or a leadership transfer started the election. If so, voters reply even if they have a
    /// leader (thesis §4.2.3).
    pub forced: bool,
    /// The ballot of the leader that transferred its leadership to this candidate. Leases granted to that leader in
    /// this ballot or an earlier one no longer count. Leases granted in a later ballot do.
    pub transferred_from: Option<Ballot>,
}

/// The reply to a [`RequestVote`]. It is sent once the vote is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Vote {
    /// The ballot of the request.
    pub ballot: Ballot,
    /// Whether the voter has voted for the candidate.
    pub granted: bool,
}

/// Replicates the entries that follow `prev` (paper §5.3). It does not wait for the leader's own disk (thesis §10.2.1).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Append {
    /// The leader's term and id.
    pub ballot: Ballot,
    /// The entry before the first of `entries`. A follower accepts nothing until it has that entry.
    pub prev: LogId,
    /// The consecutive entries after `prev`. A probe may have none.
    pub entries: Entries,
    /// The leader's commit index.
    pub commit: LogIndex,
}

impl Append {
    /// Returns the index of the last entry, or of `prev` if there are no entries.
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.prev.index.0 + self.entries.len() as u64)
    }
}

/// The reply to an [`Append`]. `Matched` is sent once everything that it acknowledges is durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AppendReply {
    /// The ballot of the `Append`.
    pub ballot: Ballot,
    /// The result of the append at the follower.
    pub outcome: AppendOutcome,
}

/// The result of an [`Append`] at the follower.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AppendOutcome {
    /// The follower's log durably equals the leader's up to `through`. One reply may acknowledge several messages.
    Matched {
        /// The last acknowledged index.
        through: LogIndex,
    },
    /// The follower's log does not have `prev`, and the follower has dropped the entries.
    Conflict(Conflict),
    /// The follower's log does not have `prev`. The follower keeps the entries in memory, and promises nothing.
    Early(Conflict),
    /// The reply to an `Append` without entries, from a follower that keeps early appends and does not have `prev`.
    Missing {
        /// Where the follower's log differs from the leader's.
        conflict: Conflict,
        /// The inclusive ranges up to `prev` that the follower has neither verified nor kept.
        ranges: Vec<(LogIndex, LogIndex)>,
    },
}

/// Describes where the follower's log differs, so that the leader can skip a whole term per round trip (paper §5.3,
/// last paragraphs).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Conflict {
    /// The index of the missing `prev`. It distinguishes the reply to this probe from the reply to an older probe.
    pub prev: LogIndex,
    /// XTerm: the term of the follower's entry at `prev`; `None` if its log is shorter.
    pub x_term: Option<u64>,
    /// XIndex: the follower's first uncommitted index with that term.
    pub x_index: LogIndex,
    /// XLen: the follower's last index.
    pub x_len: LogIndex,
}

/// Asserts the sender's leadership. It is sent every heartbeat interval, for every read round, and if the commit index
/// has advanced and no entries carry it in time ([`engine_core::commit_notice`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The leader's term and id.
    pub ballot: Ballot,
    /// The leader's commit index.
    pub commit: LogIndex,
    /// The highest index that the follower has acknowledged in this term. A restarted follower has forgotten this
    /// index, and needs it to advance its commit index.
    pub match_index: LogIndex,
    /// The latest read round.
    pub round: u64,
}

/// The reply to the first [`Heartbeat`] of each round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeartbeatReply {
    /// The ballot of the heartbeat.
    pub ballot: Ballot,
    /// The read round of the heartbeat.
    pub round: u64,
    /// How long the follower votes for no other node, by its own clock, from when it received the heartbeat
    /// ([`engine_core::lease`]). Zero means no lease, or that the grant is not durable yet. A non-zero grant is durable
    /// before the reply is sent.
    pub lease_grant: Duration,
}

/// Tells a node that its term is over. A receiver that still leads or campaigns in that ballot steps down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Nack {
    /// The rejected ballot.
    pub ballot: Ballot,
    /// The sender's own term and vote.
    pub promised: Ballot,
}

/// Asks a voter where its log ends. One query serves all waiting quorum reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadQuery {
    /// The sender's boot id. It is needed because earlier processes used the same round numbers.
    pub boot: u64,
    /// The sender's read round.
    pub round: u64,
}

/// The reply to a [`ReadQuery`]. It promises nothing and does not wait for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadReport {
    /// The boot id in the query.
    pub boot: u64,
    /// The round in the query.
    pub round: u64,
    /// The last entry of the voter's log, or of its snapshot.
    pub last: LogId,
    /// The voter's commit index.
    pub commit: LogIndex,
}

/// Requests a page of committed entries from any peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fetch {
    /// The first index to send. `None` makes this a loss query, which asks whether the reply to the last request is
    /// lost: an empty reply that arrives first on the same lane shows that it is.
    pub first: Option<LogIndex>,
}

/// The reply to a [`Fetch`]. It does not wait for a write, because committed entries are durable on a quorum.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fetched {
    /// The sender's term.
    pub term: u64,
    /// Consecutive committed entries from the requested index on. If that index is compacted, there are no entries, and
    /// a snapshot follows.
    pub entries: Entries,
}

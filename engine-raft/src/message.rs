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
//! A reader's messages belong to no ballot. Every other message contains its ballot, a reply the ballot of the request, and
//! a reply counts for that ballot alone. A ballot is never used twice, not even after a restart, so late replies to an
//! earlier boot are ignored.

use std::time::Duration;

use bincode::{Decode, Encode};
use consensus_api::{Ballot, Entries, Lane, LogId, LogIndex};
use engine_core::leader_transfer::TimeoutNow;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Message {
    PreVote(PreVote),
    PreVoteReply(PreVoteReply),
    RequestVote(RequestVote),
    Vote(Vote),
    Append(Append),
    AppendReply(AppendReply),
    Heartbeat(Heartbeat),
    HeartbeatReply(HeartbeatReply),
    Nack(Nack),
    ReadQuery(ReadQuery),
    ReadReport(ReadReport),
    Fetch(Fetch),
    Fetched(Fetched),
    TimeoutNow(TimeoutNow),
}

impl Message {
    /// Small, urgent messages must not wait behind entries.
    pub fn lane(&self) -> Lane {
        match self {
            Message::Append(_) | Message::AppendReply(_) | Message::Fetch(_) | Message::Fetched(_) => Lane::Replication,
            _ => Lane::Control,
        }
    }
}

/// "Would you vote for me?" Changes no state and waits for no write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct PreVote {
    /// The ballot in which the sender would campaign. It has not entered that term.
    pub ballot: Ballot,
    /// The last entry of the sender's log.
    pub last: LogId,
}

/// The answer to a [`PreVote`]. It promises nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct PreVoteReply {
    /// The ballot of the request.
    pub ballot: Ballot,
    /// The voter's own term and vote. If it rejects, the sender learns a higher term and campaigns above it.
    pub promised: Ballot,
    /// Whether the voter would vote.
    pub granted: bool,
}

/// "Vote for me" (paper §5.2). Sent once the candidate's own vote is durable. Otherwise a candidate that restarts could
/// use the ballot twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct RequestVote {
    /// The candidate's term and id.
    pub ballot: Ballot,
    /// The last entry of the candidate's log (paper §5.4.1).
    pub last: LogId,
    /// Requested by an operator or by a leader that transfers its leadership. Voters answer even if they have a leader
    /// (thesis §4.2.3).
    pub forced: bool,
    /// The ballot of the leader that transferred its leadership to this candidate. Leases granted to that leader in
    /// this ballot or an earlier one no longer count. Those of a later ballot do.
    pub transferred_from: Option<Ballot>,
}

/// The answer to a [`RequestVote`]. Sent once the vote is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Vote {
    /// The ballot of the request.
    pub ballot: Ballot,
    pub granted: bool,
}

/// Entries that follow `prev` (paper §5.3). Does not wait for the leader's own disk (thesis §10.2.1).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Append {
    /// The leader's term and id.
    pub ballot: Ballot,
    /// The entry before the first of `entries`. A follower accepts nothing until it has that entry.
    pub prev: LogId,
    /// Consecutive entries; none in a probe.
    pub entries: Entries,
    /// The leader's commit index.
    pub commit: LogIndex,
}

impl Append {
    /// The index of the last entry, or of `prev` if there are no entries.
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.prev.index.0 + self.entries.len() as u64)
    }
}

/// The answer to an [`Append`]. `Matched` is sent once everything that it acknowledges is durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct AppendReply {
    /// The ballot of the `Append`.
    pub ballot: Ballot,
    pub outcome: AppendOutcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum AppendOutcome {
    /// The follower's log equals the leader's up to here, durably. Cumulative: one answer may cover several messages.
    Matched { through: LogIndex },
    /// The follower's log does not have `prev`, and the follower has dropped the entries.
    Conflict(Conflict),
    /// The follower's log does not have `prev`. The follower keeps the entries in memory, and promises nothing.
    Early(Conflict),
    /// The reply to an `Append` without entries, from a follower that keeps early appends and does not have `prev`.
    Missing {
        conflict: Conflict,
        /// The inclusive ranges up to `prev` that the follower has neither verified nor kept.
        ranges: Vec<(LogIndex, LogIndex)>,
    },
}

/// Where the follower's log differs, so that the leader can skip a whole term per round trip (paper §5.3, last paragraphs).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Conflict {
    /// The index of the missing `prev`. It distinguishes the answer to this probe from an older one.
    pub prev: LogIndex,
    /// XTerm: the term of the follower's entry at `prev`; `None` if its log is shorter.
    pub x_term: Option<u64>,
    /// XIndex: the follower's first uncommitted index with that term.
    pub x_index: LogIndex,
    /// XLen: the follower's last index.
    pub x_len: LogIndex,
}

/// "I lead." Sent every heartbeat interval, for every read round, and if the commit index has advanced and no entries
/// bring it in time ([`engine_core::commit_notice`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Heartbeat {
    /// The leader's term and id.
    pub ballot: Ballot,
    /// The leader's commit index.
    pub commit: LogIndex,
    /// What the follower has acknowledged in this term. A follower that restarted has forgotten it, and needs it to
    /// commit.
    pub match_index: LogIndex,
    /// The latest read round.
    pub round: u64,
}

/// The answer to the first [`Heartbeat`] of each round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct HeartbeatReply {
    /// The ballot of the heartbeat.
    pub ballot: Ballot,
    pub round: u64,
    /// How long the follower votes for no other node, by its own clock, from when it received the heartbeat
    /// ([`engine_core::lease`]). Zero: no lease. The grant is durable before the first such reply is sent.
    pub lease_grant: Duration,
}

/// "Your term is over." A receiver that still leads or campaigns in that ballot steps down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Nack {
    /// The rejected ballot.
    pub ballot: Ballot,
    /// The sender's own term and vote.
    pub promised: Ballot,
}

/// "Where does your log end?" One query serves all waiting quorum reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct ReadQuery {
    /// The sender's boot. Its earlier boots used the same round numbers.
    pub boot: u64,
    /// The sender's round.
    pub round: u64,
}

/// The reply to a [`ReadQuery`]. It promises nothing and waits for no write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct ReadReport {
    /// The boot in the query.
    pub boot: u64,
    /// The round in the query.
    pub round: u64,
    /// The last entry of the voter's log, or of its snapshot.
    pub last: LogId,
    /// The voter's commit index.
    pub commit: LogIndex,
}

/// "Send me committed entries."
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Fetch {
    /// The first index to send. `None` asks whether the reply to the last request is lost: an empty reply that arrives
    /// first on the same lane shows that it is.
    pub first: Option<LogIndex>,
}

/// The reply to a [`Fetch`]. It waits for no write, because committed entries are durable on a quorum.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Fetched {
    /// The sender's term.
    pub term: u64,
    /// Consecutive committed entries from the requested index on. If that index is compacted, there are no entries, and a
    /// snapshot follows.
    pub entries: Entries,
}

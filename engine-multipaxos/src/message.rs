//! The messages between the nodes of a Multi-Paxos cluster.
//!
//! ```text
//!   candidate ──PreVote─────▶ acceptor   would you promise me this ballot?
//!             ◀─PreVoteReply─
//!             ──Prepare──────▶            promise it, for every slot from here on      (phase 1a)
//!             ◀─Promise───────            promised; these slots, under these ballots   (phase 1b)
//!   leader    ──Accept───────▶ acceptor   these values for these slots                 (phase 2a)
//!             ◀─Accepted──────            accepted                                     (phase 2b)
//!             ──AcceptQuery──▶            which of the slots that I have sent have not arrived?
//!             ◀─AcceptReport──            these
//!             ──Heartbeat────▶            I lead; the log is chosen up to here
//!             ◀─HeartbeatReply            you led when I received that
//!             ──TimeoutNow───▶            campaign now
//!   any node  ◀─Nack──────────            your ballot is over
//!   learner   ──LearnRequest─▶ any node   which values were chosen in these slots?
//!             ◀─Learned───────            a page of them
//!             ──LearnQuery───▶            are my pages lost?
//!             ◀─LearnReport───
//!   reader    ──ReadQuery────▶ acceptor   what is the last slot that you have accepted?
//!             ◀─ReadReport────
//! ```
//!
//! The phases are those of Lamport, "Paxos Made Simple" (2001), §2.2, with one Prepare for all slots (§3). Every reply
//! contains the ballot of the request, and counts for that ballot alone. A ballot is never used twice, not even after a
//! restart, so late replies to an earlier boot are ignored.

use std::time::Duration;

use bincode::{Decode, Encode};
use consensus_api::ballot_index::BallotRange;
use consensus_api::{Ballot, Entries, Lane, LogId, LogIndex};
use engine_core::leader_transfer::TimeoutNow;

pub use crate::catch_up::Wanted;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Message {
    PreVote(PreVote),
    PreVoteReply(PreVoteReply),
    Prepare(Prepare),
    Promise(Promise),
    Accept(Accept),
    Accepted(Accepted),
    AcceptQuery(AcceptQuery),
    AcceptReport(AcceptReport),
    Heartbeat(Heartbeat),
    HeartbeatReply(HeartbeatReply),
    Nack(Nack),
    LearnRequest(LearnRequest),
    Learned(Learned),
    LearnQuery(LearnQuery),
    LearnReport(LearnReport),
    ReadQuery(ReadQuery),
    ReadReport(ReadReport),
    TimeoutNow(TimeoutNow),
}

impl Message {
    /// Small, urgent messages must not wait behind entries.
    pub fn lane(&self) -> Lane {
        match self {
            Message::LearnReport(report) if report.follows_pages => Lane::Replication,
            // Questions must follow the messages that they ask about.
            Message::Accept(_)
            | Message::Accepted(_)
            | Message::AcceptQuery(_)
            | Message::AcceptReport(_)
            | Message::LearnRequest(_)
            | Message::LearnQuery(_)
            | Message::Learned(_) => Lane::Replication,
            _ => Lane::Control,
        }
    }
}

/// "Would you promise me this ballot?" (Raft thesis §9.6, applied to Prepare). Changes no state and waits for no write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct PreVote {
    /// The ballot in which the sender would campaign. It has not promised it itself.
    pub ballot: Ballot,
    /// The first slot that the sender does not know to be chosen.
    pub from: LogIndex,
    /// The last slot up to which the sender's log has no hole.
    pub held: LogId,
}

/// The answer to a [`PreVote`]. It promises nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct PreVoteReply {
    /// The ballot of the request.
    pub ballot: Ballot,
    /// The acceptor's own promise. If it rejects, the sender learns a higher ballot and campaigns above it.
    pub promised: Ballot,
    /// Whether the acceptor would promise.
    pub granted: bool,
}

/// "Promise me this ballot, and report what you have accepted" (phase 1a). One for all slots. Sent once the candidate's
/// own promise is durable. Otherwise a candidate that restarts could use the ballot twice. Sent again, with the same
/// ballot, for the next page, and by a leader to the voters of a new configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Prepare {
    /// The candidate's ballot.
    pub ballot: Ballot,
    /// The first slot to report: the first that the sender does not know to be chosen, or the start of the next page.
    pub from: LogIndex,
    /// As in [`PreVote`]. The promise carries no values that the sender probably holds.
    pub held: LogId,
    /// Requested by an operator or by a leader that transfers its leadership. Acceptors answer even if they have a
    /// leader.
    pub forced: bool,
    /// The ballot of the leader that transferred its leadership to the sender. Leases granted to that leader in this
    /// ballot or an earlier one no longer count. Those of a later ballot do.
    pub transferred_from: Option<Ballot>,
}

/// A page of a promise (phase 1b): everything accepted from `from` to before `next`. Sent once the promise and these
/// entries are durable. The promise counts once its last page has arrived.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Promise {
    /// The ballot of the Prepare.
    pub ballot: Ballot,
    /// The page's first slot, as in the Prepare.
    pub from: LogIndex,
    /// The accepted slots with their ballots, in order: all above `chosen_through`, and the last range up to there.
    pub accepted: Vec<BallotRange>,
    /// The first few values that the candidate lacks, which usually saves it a [`LearnRequest`]. Only the first reply in a
    /// ballot carries them. Up to `chosen_through` these are the chosen values.
    pub values: Entries,
    /// The first slot of the next page; `None` on the last one.
    pub next: Option<LogIndex>,
    /// The acceptor knows everything up to here to be chosen. The promise counts once the candidate has caught up to
    /// here.
    pub chosen_through: LogIndex,
    /// The acceptor's log begins after this slot. It can send earlier ones only as a snapshot.
    pub compacted_through: LogIndex,
}

/// "Accept these values" (phase 2a), each for its own slot. Does not wait for the leader's own disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Accept {
    /// The leader's ballot; every entry's too.
    pub ballot: Ballot,
    pub entries: Entries,
    /// Every slot up to here is chosen. A value that the receiver has accepted there under this ballot is the chosen
    /// one; a value under another ballot may not be.
    pub chosen_through: LogIndex,
}

/// "Accepted" (phase 2b). Sent once the values, and the promise that they imply, are durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Accepted {
    /// The ballot of the Accept.
    pub ballot: Ballot,
    /// The slots accepted under this ballot, as inclusive ranges; one answer may cover several messages.
    pub slots: Vec<(LogIndex, LogIndex)>,
    /// The acceptor knows everything up to here to be chosen. It does not accept those slots again.
    pub chosen_through: LogIndex,
}

/// "Which of the slots that I have sent have not arrived?" Sent after their Accepts if no answer comes. The acceptor answers
/// at once with an [`AcceptReport`] if some are missing, and with [`Accepted`] once the others are durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct AcceptQuery {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The last slot that was sent.
    pub through: LogIndex,
}

/// "These slots have not arrived." Promises nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct AcceptReport {
    /// The ballot of the query.
    pub ballot: Ballot,
    /// Inclusive ranges, some of which may never have been sent.
    pub missing: Vec<(LogIndex, LogIndex)>,
}

/// "I lead." Sent every heartbeat interval, for every read round, and if the commit index has advanced and no entries
/// bring it in time ([`engine_core::commit_notice`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Heartbeat {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// As in [`Accept`].
    pub chosen_through: LogIndex,
    /// The leader sends no Accepts for the chosen slots up to here. A follower that lacks some requests them, and waits
    /// for the others.
    pub learn_through: LogIndex,
    /// The last range of those slots in the leader's log, while the follower may not know them to be chosen. The follower
    /// need not request the slots that it holds under this ballot or a higher one.
    pub chosen_range: Option<BallotRange>,
    /// The latest read round.
    pub round: u64,
}

/// The answer to the first [`Heartbeat`] of each round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct HeartbeatReply {
    /// The ballot of the heartbeat.
    pub ballot: Ballot,
    pub round: u64,
    /// The follower knows everything up to here to be chosen.
    pub chosen_through: LogIndex,
    /// How long the follower promises no other node, by its own clock, from when it received the heartbeat
    /// ([`engine_core::lease`]). Zero: no lease, or the grant is not durable yet.
    pub lease_grant: Duration,
}

/// "Your ballot is over." A receiver that still leads or campaigns in it steps down, and campaigns above `promised`
/// next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Nack {
    /// The rejected ballot.
    pub ballot: Ballot,
    /// What the sender has promised.
    pub promised: Ballot,
}

/// "Send me the values of these slots." Belongs to no ballot, and gets one [`Learned`] in reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct LearnRequest {
    pub from: LogIndex,
    pub through: LogIndex,
    pub wanted: Wanted,
    /// The sender knows everything up to here to be chosen.
    pub chosen_through: LogIndex,
}

/// A page of consecutive values. It belongs to no ballot and waits for no write.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Learned {
    /// The values from the first requested slot on, without a hole. Empty if the sender lacks that slot, or has compacted
    /// it: then a snapshot follows.
    pub entries: Entries,
    /// The sender knows everything up to here to be chosen. Later entries are only accepted. Zero if the sender has
    /// compacted the slot and cannot send a snapshot to the requesting node.
    pub chosen_through: LogIndex,
}

/// "Are the pages that I have requested lost?" Follows the requests on their lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct LearnQuery {
    /// Grows with each query of the sender.
    pub round: u64,
}

/// The reply to a [`LearnQuery`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct LearnReport {
    /// As in the query.
    pub round: u64,
    /// Whether this reply follows all requested pages on their lane, so that a page which has not arrived is lost.
    /// Otherwise it overtakes them, and only shows that the requests arrive.
    pub follows_pages: bool,
}

/// "What is the last slot that you have accepted?" One query for all waiting reads. Belongs to no ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct ReadQuery {
    /// The sender's boot. Its earlier boots used the same round numbers.
    pub boot: u64,
    /// The sender's round.
    pub round: u64,
    /// The highest slot that a read waits for, or zero. The leader ensures that everything up to there gets chosen.
    pub awaited: LogIndex,
}

/// The answer to a [`ReadQuery`]. It promises nothing and waits for no write: it must only cover everything
/// acknowledged before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct ReadReport {
    /// As in the query.
    pub boot: u64,
    /// As in the query.
    pub round: u64,
    /// The last slot that the acceptor has accepted under any ballot, or knows to be chosen.
    pub accepted_through: LogIndex,
    /// The acceptor knows everything up to here to be chosen.
    pub chosen_through: LogIndex,
}

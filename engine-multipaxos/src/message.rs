//! The messages between the nodes of a Multi-Paxos cluster.
//!
//! ```text
//!   candidate ──PreVote─────▶ acceptor   would you promise me this ballot?
//!             ◀─PreVoteReply─
//!             ──Prepare──────▶            promise it, for every slot from here on      (phase 1a)
//!             ◀─Promise───────            promised; these slots, under these ballots   (phase 1b)
//!   leader    ──NewLeader────▶ acceptor   no lower ballot has a value chosen from this slot on
//!             ◀─NewLeaderAck──            stored
//!             ──Accept───────▶            these values for these slots                 (phase 2a)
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

use consensus_api::{Ballot, BallotRange, Entries, Lane, LogId, LogIndex};
use engine_core::leader_transfer::TimeoutNow;
use serde::{Deserialize, Serialize};

/// A message between two Multi-Paxos nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Asks a voter whether it would support a campaign.
    PreVote(PreVote),
    /// Grants or rejects a pre-vote.
    PreVoteReply(PreVoteReply),
    /// Requests a promise (phase 1a).
    Prepare(Prepare),
    /// Carries a page of a promise (phase 1b).
    Promise(Promise),
    /// Proposes values (phase 2a).
    Accept(Accept),
    /// Acknowledges values (phase 2b).
    Accepted(Accepted),
    /// Asks an acceptor which slots have not arrived.
    AcceptQuery(AcceptQuery),
    /// Lists the slots that have not arrived.
    AcceptReport(AcceptReport),
    /// Asserts the sender's leadership and carries its commit index.
    Heartbeat(Heartbeat),
    /// Confirms a read round, and may grant a lease.
    HeartbeatReply(HeartbeatReply),
    /// Rejects an outdated ballot.
    Nack(Nack),
    /// Requests values from any peer.
    LearnRequest(LearnRequest),
    /// Carries a page of values.
    Learned(Learned),
    /// Asks whether requested pages are lost.
    LearnQuery(LearnQuery),
    /// Shows that a query has arrived, and possibly that pages are lost.
    LearnReport(LearnReport),
    /// Asks a voter where its log ends, for a quorum read.
    ReadQuery(ReadQuery),
    /// Reports where the sender's log ends.
    ReadReport(ReadReport),
    /// Tells the successor in a leadership transfer to campaign at once.
    TimeoutNow(TimeoutNow),
    /// Names the first slot in which the sender has inherited nothing.
    NewLeader(NewLeader),
    /// Acknowledges the [`NewLeader`] of this ballot, once it is durable.
    NewLeaderAck(Ballot),
}

impl Message {
    /// Returns the lane on which the message travels. Small, urgent messages must not wait behind entries.
    pub fn lane(&self) -> Lane {
        match self {
            // An acceptor that lags can accept new values, so they must not wait behind its pages.
            Message::Learned(_) | Message::LearnReport(LearnReport { follows_pages: true, .. }) => Lane::CatchUp,
            // Queries must follow the messages that they ask about.
            Message::Accept(_) | Message::Accepted(_) | Message::AcceptQuery(_) | Message::AcceptReport(_) => {
                Lane::Replication
            }
            // This includes `LearnRequest` and its `LearnQuery`. If they waited behind a page that this node sends to its
            // source, the source would seem silent, and this node would request the same values again.
            _ => Lane::Control,
        }
    }
}

/// Asks an acceptor whether it would promise the ballot (Raft thesis §9.6, applied to Prepare). It changes no state and
/// does not wait for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PreVote {
    /// The ballot in which the sender would campaign. The sender has not promised this ballot yet.
    pub ballot: Ballot,
    /// The first slot that the sender does not know to be chosen.
    pub from: LogIndex,
    /// The last slot up to which the sender's log has no hole.
    pub held: LogId,
}

/// The reply to a [`PreVote`]. It promises nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PreVoteReply {
    /// The ballot of the request.
    pub ballot: Ballot,
    /// The acceptor's own promise. From a rejection, the sender may learn a higher ballot and campaign above it.
    pub promised: Ballot,
    /// Whether the acceptor would promise the ballot.
    pub granted: bool,
}

/// Asks an acceptor to promise the ballot and to report what it has accepted (phase 1a). One message covers all slots.
/// It is sent once the candidate's own promise is durable. Otherwise a candidate that restarts could use the ballot
/// twice. It is sent again with the same ballot to request the next page, and a leader sends it to the voters of a new
/// configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Prepare {
    /// The candidate's ballot.
    pub ballot: Ballot,
    /// The first slot to report: the first that the sender does not know to be chosen, or the start of the next page.
    pub from: LogIndex,
    /// The last slot up to which the sender's log has no hole. The promise omits values that the sender probably holds.
    pub held: LogId,
    /// Whether an operator or a leadership transfer started the election. If so, acceptors reply even if they have a
    /// leader.
    pub forced: bool,
    /// The ballot of the leader that transferred its leadership to the sender. Leases granted to that leader in this
    /// ballot or an earlier one no longer count. Those of a later ballot do.
    pub transferred_from: Option<Ballot>,
}

/// A page of a promise (phase 1b): everything accepted from `from` to before `next`. It is sent once the promise and
/// these entries are durable. The promise counts once its last page has arrived.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Promise {
    /// The ballot of the Prepare.
    pub ballot: Ballot,
    /// The page's first slot, as in the Prepare.
    pub from: LogIndex,
    /// The accepted slots with their ballots, in order: all above `chosen_through`, and the last range up to there.
    pub accepted: Vec<BallotRange>,
    /// The first few values that the candidate lacks, which usually saves it a [`LearnRequest`]. Only the first reply
    /// in a ballot carries them. Up to `chosen_through` these are the chosen values.
    pub values: Entries,
    /// The first slot of the next page, or `None` on the last page.
    pub next: Option<LogIndex>,
    /// The acceptor knows that all slots up to this index are chosen. The promise counts once the candidate has caught
    /// up to this index.
    pub chosen_through: LogIndex,
    /// The acceptor's log begins after this slot. It can send compacted slots only as a snapshot.
    pub compacted_through: LogIndex,
    /// The last [`NewLeader`] that the acceptor has stored.
    pub new_leader: NewLeader,
}

/// States that no ballot below `ballot` has had a value chosen from `first` on, or ever will.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NewLeader {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// A slot after all values that the leader has inherited, and at or before its first command.
    pub first: LogIndex,
}

/// Asks an acceptor to accept values, each for its own slot (phase 2a). It does not wait for the leader's own disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Accept {
    /// The leader's ballot, which is also the ballot of every entry.
    pub ballot: Ballot,
    /// The proposed values, each with its slot.
    pub entries: Entries,
    /// Every slot up to this index is chosen. A value that the receiver has accepted there under this ballot is the
    /// chosen value; a value under another ballot may not be.
    pub chosen_through: LogIndex,
}

/// Acknowledges accepted values (phase 2b). It is sent once the values, and the promise that they imply, are durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Accepted {
    /// The ballot of the Accept.
    pub ballot: Ballot,
    /// The slots accepted under this ballot, as inclusive ranges; one reply may cover several messages.
    pub slots: Vec<(LogIndex, LogIndex)>,
    /// The acceptor knows that all slots up to this index are chosen. It does not accept those slots again.
    pub chosen_through: LogIndex,
}

/// Asks an acceptor which of the sent slots have not arrived. It follows their Accepts if no reply comes. The acceptor
/// replies at once with an [`AcceptReport`] if some are missing, and with [`Accepted`] once the others are durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AcceptQuery {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The last slot that was sent.
    pub through: LogIndex,
}

/// Lists the slots that have not arrived at an acceptor. It promises nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AcceptReport {
    /// The ballot of the query.
    pub ballot: Ballot,
    /// The missing slots, as inclusive ranges. Some of them may never have been sent.
    pub missing: Vec<(LogIndex, LogIndex)>,
}

/// Asserts the sender's leadership. It is sent every heartbeat interval, for every read round, and if the commit index
/// has advanced and no entries carry it in time ([`engine_core::commit_notice`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The leader's commit index, with the same meaning as in [`Accept`].
    pub chosen_through: LogIndex,
    /// The leader sends no Accepts for the chosen slots up to this index. A follower requests any of these slots that
    /// it lacks, and waits for later slots.
    pub learn_through: LogIndex,
    /// The last range of the slots up to `learn_through` in the leader's log, while the follower may not know them to
    /// be chosen. The follower need not request the slots that it holds under this ballot or a higher one.
    pub chosen_range: Option<BallotRange>,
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
    /// The follower knows that all slots up to this index are chosen.
    pub chosen_through: LogIndex,
    /// How long the follower promises no other node, by its own clock, from when it received the heartbeat
    /// ([`engine_core::lease`]). Zero means no lease, or that the grant is not durable yet. A non-zero grant is durable
    /// before the reply is sent.
    pub lease_grant: Duration,
}

/// Tells a node that its ballot is over. A receiver that still leads or campaigns in it steps down, and campaigns above
/// `promised` next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Nack {
    /// The rejected ballot.
    pub ballot: Ballot,
    /// The ballot that the sender has promised.
    pub promised: Ballot,
}

/// The kind of values that a node requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Wanted {
    /// Only values that the source knows to be chosen.
    Chosen,
    /// Only chosen values that are in the source's log. The source sends no snapshot, because the node has requested
    /// the values from another source too.
    ChosenInLog,
    /// Any values that the source has accepted.
    Accepted,
}

/// Requests the values of a range of slots. It belongs to no ballot, and gets one [`Learned`] in reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LearnRequest {
    /// The first requested slot.
    pub from: LogIndex,
    /// The last requested slot, inclusive.
    pub through: LogIndex,
    /// Whether the sender wants only chosen values, or any accepted values.
    pub wanted: Wanted,
    /// The sender knows that all slots up to this index are chosen.
    pub chosen_through: LogIndex,
}

/// A page of consecutive values. It belongs to no ballot and does not wait for a write.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Learned {
    /// The values from the first requested slot on, without a hole. Empty if the sender lacks that slot, or has
    /// compacted it: then a snapshot follows.
    pub entries: Entries,
    /// The sender knows that all slots up to this index are chosen. Later entries are only accepted. Zero if the sender
    /// has compacted the slot and sends no snapshot to the requesting node.
    pub chosen_through: LogIndex,
}

/// Asks whether the requested pages are lost. It follows the requests on their lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LearnQuery {
    /// The number of the query, which grows with each query of the sender.
    pub round: u64,
}

/// The reply to a [`LearnQuery`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LearnReport {
    /// The value of the same field in the query.
    pub round: u64,
    /// Whether this reply follows all requested pages on their lane, so that a page which has not arrived is lost.
    /// Otherwise it overtakes them, and only shows that the requests arrive.
    pub follows_pages: bool,
}

/// Asks an acceptor for the last slot that it has accepted. One query serves all waiting quorum reads. It belongs to no
/// ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadQuery {
    /// The sender's boot id. It is needed because earlier processes used the same round numbers.
    pub boot: u64,
    /// The sender's read round.
    pub round: u64,
    /// The highest slot that a read waits for, or zero. The leader ensures that everything up to there gets chosen.
    pub awaited: LogIndex,
}

/// The reply to a [`ReadQuery`]. It promises nothing and does not wait for a write: it must only cover everything
/// acknowledged before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadReport {
    /// The value of the same field in the query.
    pub boot: u64,
    /// The value of the same field in the query.
    pub round: u64,
    /// The last slot that the acceptor has accepted under any ballot, or knows to be chosen.
    pub accepted_through: LogIndex,
    /// The acceptor knows that all slots up to this index are chosen.
    pub chosen_through: LogIndex,
}

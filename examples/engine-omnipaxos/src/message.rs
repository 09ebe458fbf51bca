//! The messages between nodes: the library's messages in this project's types, and four messages that this crate adds.

use consensus_api::{Ballot, Entries, LogId, LogIndex, NodeId};
use omnipaxos::ballot_leader_election::Ballot as LibraryBallot;
use serde::{Deserialize, Serialize};

/// The members never change, so there is one configuration.
pub(crate) const CONFIGURATION: u32 = 1;

/// A message between nodes. A `sequence` holds the library's session and counter, which let a follower detect lost
/// messages.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    // Ballot Leader Election.
    ElectionRequest { round: u32 },
    ElectionReply { round: u32, ballot: Ballot, leader: Ballot, happy: bool },
    // Sequence Paxos.
    PrepareReq { ballot: Ballot },
    Prepare { ballot: Ballot, log: LogState },
    Promise { ballot: Ballot, log: LogState, suffix: Option<Suffix> },
    AcceptSync { ballot: Ballot, sequence: (u64, u64), decided: LogIndex, suffix: Suffix },
    AcceptDecide { ballot: Ballot, sequence: (u64, u64), decided: LogIndex, entries: Entries },
    Accepted { ballot: Ballot, through: LogIndex },
    NotAccepted { ballot: Ballot },
    Decide { ballot: Ballot, sequence: (u64, u64), decided: LogIndex },
    // See `leader.rs`.
    Heartbeat { ballot: Ballot, round: u64, last: LogIndex, decided: LogIndex },
    HeartbeatReply { ballot: Ballot, round: u64, durable: LogIndex },
    // See `catch_up.rs`.
    Fetch { decided: LogIndex },
    Page { entries: Entries, decided: LogIndex },
}

/// Describes how recent the sender's log is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogState {
    pub accepted: Ballot,
    pub last: LogIndex,
    pub decided: LogIndex,
}

/// All entries of the sender's log after `prev`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Suffix {
    pub prev: LogId,
    pub entries: Entries,
}

/// The voters in order of id. The library allocates arrays as long as its highest id, so it is given the voters' ranks,
/// starting at 1.
pub(crate) struct Voters(pub(crate) Vec<NodeId>);

impl Voters {
    /// Returns the node's id in the library, or zero if the node is not a voter.
    pub(crate) fn pid(&self, node: NodeId) -> u64 {
        self.0.binary_search(&node).map_or(0, |rank| rank as u64 + 1)
    }

    pub(crate) fn node(&self, pid: u64) -> NodeId {
        pid.checked_sub(1).map_or(NodeId::NONE, |rank| self.0[rank as usize])
    }

    pub(crate) fn ballot(&self, ballot: LibraryBallot) -> Ballot {
        Ballot::new(ballot.n.into(), self.node(ballot.pid))
    }

    pub(crate) fn library_ballot(&self, ballot: Ballot) -> LibraryBallot {
        if ballot == Ballot::ZERO {
            return LibraryBallot::default();
        }
        let Ok(round) = u32::try_from(ballot.round) else { unreachable!("OmniPaxos cannot have issued {ballot}") };
        LibraryBallot::with(CONFIGURATION, round, 0, self.pid(ballot.node))
    }
}

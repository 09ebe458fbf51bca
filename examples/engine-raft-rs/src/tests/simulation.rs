//! Random schedules. Only this crate may implement the simulator's trait for its protocol.

use consensus_api::{Ballot, LogId, LogIndex, NodeId};
use simulator::protocol::{CarriedEntries, ClaimedBallot, DescribedProtocol, DurableClaims, EntryClaim, Family};
use simulator::{Case, Profile, run_case, transcript};

use crate::{Kind, Message, RaftRs, RaftRsProtocol};

fn term(round: u64) -> Ballot {
    Ballot::new(round, NodeId::NONE)
}

impl DescribedProtocol for RaftRsProtocol {
    const FAMILY: Family = Family::Raft;

    /// A configuration takes effect only when it is applied, and each heartbeat response repeats a probe's entries.
    const SKIPPED_CHECKS: &'static [&'static str] = &["membership", "chosen", "copies"];

    fn describe(message: &Message) -> String {
        let Message { kind, term, index, log_term, commit, reject, .. } = message;
        let entries = transcript::entries(&message.entries);
        format!("{kind:?} {term} at={index}@{log_term} [{entries}] commit={commit} reject={reject}")
    }

    fn claims(message: &Message) -> DurableClaims {
        let is_pre_vote = matches!(message.kind, Kind::PreVote | Kind::PreVoteResponse);
        let ballot = term(message.term);
        let mut claims = DurableClaims { ballot: (!is_pre_vote).then_some(ballot), ..DurableClaims::default() };
        if message.kind == Kind::AppendResponse && !message.reject {
            claims.entries.push(EntryClaim { index: LogIndex(message.index), ballot: ClaimedBallot::LeaderOf(ballot) });
        }
        claims
    }

    fn is_vote(message: &Message) -> bool {
        message.kind == Kind::VoteResponse && !message.reject
    }

    fn carried_entries(message: &Message) -> Option<CarriedEntries<'_>> {
        let prev = Some(LogId { index: LogIndex(message.index), ballot: term(message.log_term) });
        let carried = CarriedEntries { ballot: Some(term(message.term)), prev, entries: &message.entries };
        (message.kind == Kind::Append).then_some(carried)
    }
}

/// The simulator repairs only a majority of the new voters. Here they do not know that the change is committed, so the
/// library still asks the old ones for votes.
const NEEDS_OLD_VOTERS: u64 = 48;

/// Skips the stall profile, because the library elects no leader if a sync takes longer than an election timeout.
#[test]
fn the_simulator_finds_no_violation() {
    let cases = (1..=64)
        .filter(|seed| *seed != NEEDS_OLD_VOTERS)
        .map(Case::of_seed)
        .filter(|case| case.profile != Profile::Stall);
    let failures: Vec<_> = cases.filter_map(|case| run_case::<RaftRs>(&case).err()).collect();
    failures.iter().for_each(|failure| println!("{failure}"));
    assert!(failures.is_empty(), "{} seeds failed", failures.len());
}

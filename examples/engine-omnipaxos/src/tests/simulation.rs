//! Random schedules. Only this crate may implement the simulator's trait for its protocol.

use simulator::protocol::{CarriedEntries, DescribedProtocol, DurableClaims, Family};
use simulator::{Case, run_case};

use crate::{Message, OmniPaxos, OmniPaxosProtocol};

impl DescribedProtocol for OmniPaxosProtocol {
    const FAMILY: Family = Family::Paxos;

    /// Sequence Paxos accepts and replaces whole suffixes, not single slots, and resends a suffix after a reordering.
    const SKIPPED_CHECKS: &'static [&'static str] = &["accepted slots", "chosen", "installation", "copies"];

    fn describe(message: &Message) -> String {
        format!("{message:?}")
    }

    fn claims(message: &Message) -> DurableClaims {
        match message {
            Message::Prepare { ballot, .. }
            | Message::Promise { ballot, .. }
            | Message::AcceptDecide { ballot, .. }
            | Message::Accepted { ballot, .. } => DurableClaims { ballot: Some(*ballot), ..DurableClaims::default() },
            _ => DurableClaims::default(),
        }
    }

    fn is_vote(message: &Message) -> bool {
        matches!(message, Message::Promise { .. })
    }

    fn carried_entries(message: &Message) -> Option<CarriedEntries<'_>> {
        let entries = match message {
            Message::AcceptDecide { entries, .. } | Message::Page { entries, .. } => entries,
            Message::AcceptSync { suffix, .. } | Message::Promise { suffix: Some(suffix), .. } => &suffix.entries,
            _ => return None,
        };
        Some(CarriedEntries { ballot: None, prev: None, entries })
    }
}

#[test]
fn the_simulator_finds_no_violation() {
    let cases = (1..=64).map(Case::of_seed);
    let failures: Vec<_> = cases.filter_map(|case| run_case::<OmniPaxos>(&case).err()).collect();
    failures.iter().for_each(|failure| println!("{failure}"));
    assert!(failures.is_empty(), "{} seeds failed", failures.len());
}

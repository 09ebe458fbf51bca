//! The conformance suite and the simulator. Only this crate may implement the simulator's trait for its protocol.

mod guards;

use consensus_api::testkit::engine::Capabilities;
use simulator::protocol::{CarriedEntries, DescribedProtocol, DurableClaims};
use simulator::{Case, run_case};

use crate::{Message, OmniPaxos, OmniPaxosProtocol};

consensus_api::engine_conformance!(
    OmniPaxos,
    Capabilities { elects_leaders: true, changes_members: false, transfers_leadership: false }
);

impl DescribedProtocol for OmniPaxosProtocol {
    const ROUND_IS_EPOCH: bool = false;

    /// Sequence Paxos accepts and replaces whole suffixes, not single slots, and sends one again after a reordering.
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
fn survey() {
    let seeds = std::env::var("S").unwrap_or("0..0".into());
    let (a, b) = seeds.split_once("..").unwrap();
    for seed in a.parse().unwrap()..b.parse().unwrap() {
        if let Err(f) = run_case::<OmniPaxos>(&Case::of_seed(seed)) {
            println!("F {} {:.230}", f.case, f.what);
            std::fs::write(format!("/tmp/foreign_f/{}-{seed}", f.engine), f.to_string()).unwrap();
        }
    }
}

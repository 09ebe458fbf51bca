//! The messages of a cluster that switches its engine.

use engine_core::switchable::{Either, EraMessage, Wanted};
use engine_core::{ProtocolEngine, Switchable};
use engine_multipaxos::MultiPaxosProtocol;
use engine_raft::RaftProtocol;

use super::{CarriedEntries, DescribedProtocol, DurableClaims, Epochs};
use crate::protocol::describe;

/// Multi-Paxos in even eras and Raft in odd ones. Random schedules switch between them.
pub type Switching = ProtocolEngine<Switchable<MultiPaxosProtocol, RaftProtocol>>;

impl<A: DescribedProtocol, B: DescribedProtocol> DescribedProtocol for Switchable<A, B> {
    const ROUND_IS_EPOCH: bool = A::ROUND_IS_EPOCH && B::ROUND_IS_EPOCH;

    const EPOCHS: Epochs = Epochs { even: A::ROUND_IS_EPOCH, odd: B::ROUND_IS_EPOCH };

    fn claims(message: &Self::Message) -> DurableClaims {
        match message {
            EraMessage::Protocol { message: Either::Even(message), .. } => A::claims(message),
            EraMessage::Protocol { message: Either::Odd(message), .. } => B::claims(message),
            EraMessage::EraNotice { era } => DurableClaims::ballot(era.first_ballot()),
            EraMessage::Fetch { .. } | EraMessage::Fetched { .. } => DurableClaims::nothing(),
        }
    }

    fn is_vote(message: &Self::Message) -> bool {
        match message {
            EraMessage::Protocol { message: Either::Even(message), .. } => A::is_vote(message),
            EraMessage::Protocol { message: Either::Odd(message), .. } => B::is_vote(message),
            _ => false,
        }
    }

    fn carried_entries(message: &Self::Message) -> Option<CarriedEntries<'_>> {
        match message {
            EraMessage::Protocol { message: Either::Even(message), .. } => A::carried_entries(message),
            EraMessage::Protocol { message: Either::Odd(message), .. } => B::carried_entries(message),
            EraMessage::Fetched { entries, .. } => Some(CarriedEntries { ballot: None, prev: None, entries }),
            _ => None,
        }
    }

    fn describe(message: &Self::Message) -> String {
        match message {
            EraMessage::Protocol { message: Either::Even(message), .. } => A::describe(message),
            EraMessage::Protocol { message: Either::Odd(message), .. } => B::describe(message),
            EraMessage::EraNotice { era } => format!("EraNotice {era}"),
            EraMessage::Fetch { request, wanted: Wanted::Entries(first) } => format!("Fetch #{request} from={first}"),
            EraMessage::Fetch { request, wanted: Wanted::Snapshot } => format!("Fetch #{request} snapshot"),
            EraMessage::Fetch { request, wanted: Wanted::Probe } => format!("Fetch #{request} probe"),
            EraMessage::Fetched { request, entries } => {
                format!("Fetched #{request} [{}]", describe::entries(entries))
            }
        }
    }
}

//! The messages of a cluster that switches its engine.

use engine_core::switchable::{EraMessage, OneOf, Wanted};
use engine_core::{ProtocolEngine, Switchable};
use engine_multipaxos::MultiPaxosProtocol;
use engine_quepaxa::QuePaxaProtocol;
use engine_raft::RaftProtocol;

use super::{
    CarriedEntries, DescribedProtocol, DurableClaims, Families, Family, InvariantError, Sending, UnmodelledMessages,
    largest_entry_bytes,
};
use crate::protocol::describe;

/// A cluster that starts with Multi-Paxos, and can switch to Raft and QuePaxa. Random schedules switch among them.
pub type Switching = ProtocolEngine<Switchable<MultiPaxosProtocol, RaftProtocol, QuePaxaProtocol>>;

/// Calls the function of the protocol to which the message belongs.
macro_rules! delegate {
    ($function:ident($message:expr $(, $argument:expr)?)) => {
        match $message {
            OneOf::First(message) => A::$function(message $(, $argument)?),
            OneOf::Second(message) => B::$function(message $(, $argument)?),
            OneOf::Third(message) => C::$function(message $(, $argument)?),
        }
    };
}

impl<A: DescribedProtocol, B: DescribedProtocol, C: DescribedProtocol> DescribedProtocol for Switchable<A, B, C> {
    const FAMILY: Family = A::FAMILY;

    const FAMILIES: Families = Families([A::FAMILIES.0[0], B::FAMILIES.0[0], C::FAMILIES.0[0]]);
    const UNMODELLED: UnmodelledMessages = A::UNMODELLED;

    fn check_sent(message: &Self::Message, sending: Sending<'_>) -> Result<(), InvariantError> {
        match message {
            EraMessage::Protocol { era, message } => delegate!(check_sent(message, Sending { era: *era, ..sending })),
            _ => Ok(()),
        }
    }

    fn claims(message: &Self::Message) -> DurableClaims {
        match message {
            EraMessage::Protocol { message, .. } => delegate!(claims(message)),
            EraMessage::EraNotice { era } => DurableClaims::ballot(era.first_ballot()),
            EraMessage::Fetch { .. } | EraMessage::Fetched { .. } => DurableClaims::nothing(),
        }
    }

    fn is_vote(message: &Self::Message) -> bool {
        match message {
            EraMessage::Protocol { message, .. } => delegate!(is_vote(message)),
            _ => false,
        }
    }

    fn carried_entries(message: &Self::Message) -> Option<CarriedEntries<'_>> {
        match message {
            EraMessage::Protocol { message, .. } => delegate!(carried_entries(message)),
            EraMessage::Fetched { entries, .. } => Some(CarriedEntries { ballot: None, prev: None, entries }),
            _ => None,
        }
    }

    fn largest_value_bytes(message: &Self::Message) -> usize {
        match message {
            EraMessage::Protocol { message, .. } => delegate!(largest_value_bytes(message)),
            _ => largest_entry_bytes(Self::carried_entries(message)),
        }
    }

    fn describe(message: &Self::Message) -> String {
        match message {
            EraMessage::Protocol { message, .. } => delegate!(describe(message)),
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

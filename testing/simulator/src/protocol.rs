//! What the simulator needs from an engine beyond the [`Engine`] trait: descriptions of its messages and what they
//! claim.

pub(crate) mod describe;
pub(crate) mod entry_data;
mod paxos;
mod raft;
mod switchable;
mod variation;

use std::fmt;
use std::hash::Hash;

use consensus_api::{Ballot, Engine, EngineName, Era, LogId, LogIndex, ReadMode, Rejected, RequestId, SharedEntry};
use engine_core::forwarding::{AdminRequest, Forwarded};
use engine_core::probe::Probe;
use engine_core::{EngineMessage, ProtocolEngine};
pub use switchable::Switching;

/// Whether all ballots of a round are one epoch, in even and in odd eras. It selects Raft's invariants or those of Paxos.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Epochs {
    even: bool,
    odd: bool,
}

impl Epochs {
    pub(crate) const fn always(round_is_epoch: bool) -> Epochs {
        Epochs { even: round_is_epoch, odd: round_is_epoch }
    }

    pub(crate) fn are_rounds(self, era: Era) -> bool {
        if era.is_even() { self.even } else { self.odd }
    }

    pub(crate) fn are_ever_rounds(self) -> bool {
        self.even || self.odd
    }

    /// Returns the ballot's epoch, which has at most one leader. An epoch is a single ballot, or in Raft all ballots of
    /// a round.
    pub(crate) fn of(self, ballot: Ballot) -> Ballot {
        if self.are_rounds(ballot.era()) { Ballot { round: ballot.round, ..Ballot::ZERO } } else { ballot }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DurableClaims {
    /// The sender has voted in, promised or accepted this ballot. In Raft, a ballot without a node claims only the
    /// term.
    pub ballot: Option<Ballot>,
    pub entries: Vec<EntryClaim>,
    pub promised_slots: Option<PromisedSlots>,
}

impl DurableClaims {
    fn nothing() -> DurableClaims {
        DurableClaims::default()
    }

    fn ballot(ballot: Ballot) -> DurableClaims {
        DurableClaims { ballot: Some(ballot), ..DurableClaims::default() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryClaim {
    pub index: LogIndex,
    pub ballot: ClaimedBallot,
}

/// The slots that a page of a promise covers, excluding slots that the candidate learns are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PromisedSlots {
    pub first: LogIndex,
    /// The first slot after the range, or `None` if the range is unbounded.
    pub end: Option<LogIndex>,
    /// Values accepted under this ballot or a higher one came after the promise.
    pub below: Ballot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimedBallot {
    AtLeast(Ballot),
    /// The ballot that the entry has in the log of this leader.
    LeaderOf(Ballot),
}

impl fmt::Display for ClaimedBallot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClaimedBallot::AtLeast(ballot) => write!(f, "under {ballot}"),
            ClaimedBallot::LeaderOf(ballot) => write!(f, "as in the log of leader {ballot}"),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct CarriedEntries<'a> {
    /// The leader's ballot, if a leader sends entries of its own log.
    pub ballot: Option<Ballot>,
    /// In Raft, the entry that precedes the first carried entry.
    pub prev: Option<LogId>,
    pub entries: &'a [SharedEntry],
}

/// An engine that the simulator can run, check and describe.
pub trait Protocol: Engine<Message: Clone + Eq + Hash> {
    /// The invariants that this engine does not satisfy by design. Each is given by the name that starts its violation
    /// message.
    const SKIPPED_CHECKS: &'static [&'static str] = &[];

    /// Whether all ballots of a round are one epoch, as in Raft. In Paxos each ballot is an epoch.
    const ROUND_IS_EPOCH: bool;

    /// The value of `ROUND_IS_EPOCH` for each era.
    const EPOCHS: Epochs = Epochs::always(Self::ROUND_IS_EPOCH);

    /// Returns a short description of the message. The first word is the message's name.
    fn describe(message: &Self::Message) -> String;

    /// Returns what must be on the sender's disk before the message is sent.
    fn claims(message: &Self::Message) -> DurableClaims;

    /// Returns whether the message is a vote or a promise, which only voters may give.
    fn is_vote(message: &Self::Message) -> bool;

    /// Returns the log entries in the message. They may not be durable anywhere yet.
    fn carried_entries(message: &Self::Message) -> Option<CarriedEntries<'_>>;

    fn can_switch() -> bool {
        Self::name_in(Era(1)) != Self::NAME
    }

    /// The engine's name in reports and after `--engine`.
    fn label() -> EngineName {
        if Self::can_switch() { EngineName::new("switch") } else { Self::NAME }
    }

    fn name(message: &Self::Message) -> String {
        Self::describe(message).split(' ').next().unwrap_or_default().to_owned()
    }
}

/// The same as [`Protocol`], for the messages of a protocol inside [`ProtocolEngine`].
pub trait DescribedProtocol: consensus_api::Protocol<Message: Clone + Eq + Hash> {
    const SKIPPED_CHECKS: &'static [&'static str] = &[];
    const ROUND_IS_EPOCH: bool;

    /// The value of `ROUND_IS_EPOCH` for each era.
    const EPOCHS: Epochs = Epochs::always(Self::ROUND_IS_EPOCH);

    fn describe(message: &Self::Message) -> String;
    fn claims(message: &Self::Message) -> DurableClaims;
    fn is_vote(message: &Self::Message) -> bool;
    fn carried_entries(message: &Self::Message) -> Option<CarriedEntries<'_>>;
}

impl<P: DescribedProtocol> Protocol for ProtocolEngine<P> {
    const SKIPPED_CHECKS: &'static [&'static str] = P::SKIPPED_CHECKS;

    const ROUND_IS_EPOCH: bool = P::ROUND_IS_EPOCH;

    const EPOCHS: Epochs = P::EPOCHS;

    fn describe(message: &Self::Message) -> String {
        match message {
            EngineMessage::Protocol(message) => P::describe(message),
            EngineMessage::Forwarded(forwarded) => describe_forwarded(forwarded),
            EngineMessage::Probe(Probe::Request { .. }) => "Probe".to_owned(),
            EngineMessage::Probe(Probe::Report(report)) => format!("ProbeReport {}", report.ballot),
        }
    }

    fn claims(message: &Self::Message) -> DurableClaims {
        match message {
            EngineMessage::Protocol(message) => P::claims(message),
            EngineMessage::Forwarded(_) | EngineMessage::Probe(_) => DurableClaims::nothing(),
        }
    }

    fn is_vote(message: &Self::Message) -> bool {
        matches!(message, EngineMessage::Protocol(message) if P::is_vote(message))
    }

    fn carried_entries(message: &Self::Message) -> Option<CarriedEntries<'_>> {
        match message {
            EngineMessage::Protocol(message) => P::carried_entries(message),
            EngineMessage::Forwarded(_) | EngineMessage::Probe(_) => None,
        }
    }
}

fn position(position: LogId) -> String {
    format!("{}@{}", position.index, position.ballot)
}

fn granted(granted: bool) -> &'static str {
    if granted { "granted" } else { "rejected" }
}

fn list<T>(items: &[T], describe: impl Fn(&T) -> String) -> String {
    items.iter().map(describe).collect::<Vec<_>>().join(", ")
}

fn describe_forwarded(forwarded: &Forwarded) -> String {
    match forwarded {
        Forwarded::Propose { ballot, proposals } => {
            let all = list(proposals, |proposal| format!("{} {}", proposal.id, describe::command(&proposal.data.0)));
            format!("Propose {ballot} {all}")
        }
        Forwarded::Read { ballot, mode, ids } => {
            let mode = if *mode == ReadMode::Index { String::new() } else { format!("{mode:?} ").to_lowercase() };
            format!("Read {ballot} {mode}{}", list(ids, RequestId::to_string))
        }
        Forwarded::Admin { ballot, id, request: AdminRequest::ChangeMembership(target) } => {
            format!("ChangeMembership {ballot} {id} {}", describe::members(target))
        }
        Forwarded::Admin { ballot, id, request: AdminRequest::TransferLeadership(to) } => {
            let to = to.map_or("the most advanced".to_owned(), |node| node.to_string());
            format!("TransferLeadership {ballot} {id} to {to}")
        }
        Forwarded::Admin { ballot, id, request: AdminRequest::SwitchEngine(to) } => {
            format!("SwitchEngine {ballot} {id} to {to}")
        }
        Forwarded::Reject { rejected } => {
            format!("Reject {}", list(rejected, |Rejected { id, reason }| format!("{id}: {reason}")))
        }
        Forwarded::ReadIndex { ready } => {
            format!("ReadIndex {}", list(ready, |ready| format!("{} at {}", ready.id, ready.index)))
        }
    }
}

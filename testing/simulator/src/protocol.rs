//! What the simulator needs from an engine beyond the [`Engine`] trait: descriptions of its messages and what they
//! claim.

mod any_engine;
mod any_message;
pub(crate) mod describe;
pub(crate) mod entry_data;
mod general;
mod invariant;
mod paxos;
mod quepaxa;
mod raft;
mod switchable;
mod variation;

use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

use consensus_api::{
    Ballot, BallotRange, Engine, EngineName, Era, Input, LogId, LogIndex, Membership, MonoTime, NodeId, ReadMode,
    Rejected, RequestId, Role, SharedEntry,
};
use engine_core::forwarding::{AdminRequest, Forwarded};
use engine_core::local_reads::LocalReadsMessage;
use engine_core::probe::Probe;
use engine_core::{EngineMessage, ProtocolEngine};

pub(crate) use any_engine::{AnyCore, EngineKind, Recovery};
pub use any_message::{AnyMessage, DescribedMessage};
pub use general::General;
pub(crate) use invariant::Invariants;
pub use invariant::{Invariant, InvariantError, Sending};
pub use switchable::Switching;

/// The protocol whose invariants an engine satisfies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// Only what `consensus-api` promises: agreement, durability, linearizability and progress. A value counts as chosen when
    /// a node commits it, and a membership change takes effect in the next slot.
    General,
    /// All ballots of a round are one epoch, and a leader may remove the end of a log.
    Raft,
    /// Each ballot is an epoch, and a value is chosen once a quorum has accepted it under one ballot.
    Paxos,
    /// Entries of the log begin the epochs, and ballots do not show which value is chosen.
    QuePaxa,
}

/// The family of each era and whether it is leaderless, by the [position](Era::position) of the era's engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Families([(Family, bool); 3]);

impl Families {
    /// Returns the families of an engine that never switches.
    pub const fn always(family: Family) -> Families {
        Families([(family, false); 3])
    }

    /// Works like [`always`](Self::always), and demands that every node with a quorum serves writes even without a leader.
    pub const fn leaderless(family: Family) -> Families {
        Families([(family, true); 3])
    }

    pub(crate) fn is_leaderless(self, era: Era) -> bool {
        self.0[usize::from(era.position)].1
    }

    pub(crate) fn of(self, era: Era) -> Family {
        self.0[usize::from(era.position)].0
    }

    pub(crate) fn is_raft(self, era: Era) -> bool {
        self.of(era) == Family::Raft
    }

    pub(crate) fn is_quepaxa(self, era: Era) -> bool {
        self.of(era) == Family::QuePaxa
    }

    pub(crate) fn is_general(self, era: Era) -> bool {
        self.of(era) == Family::General
    }

    /// Returns whether only the nodes' commit indexes show what is chosen, because the ballots on their disks do not.
    pub(crate) fn reports_decisions(self, era: Era) -> bool {
        self.is_quepaxa(era) || self.is_general(era)
    }

    /// Returns whether any era [reports its decisions](Self::reports_decisions).
    pub(crate) fn may_report_decisions(self) -> bool {
        self.contains(Family::QuePaxa) || self.contains(Family::General)
    }

    /// Returns whether an acceptor must keep each slot under a ballot that never decreases.
    pub(crate) fn keeps_slots(self, era: Era) -> bool {
        matches!(self.of(era), Family::Paxos | Family::QuePaxa)
    }

    pub(crate) fn contains(self, family: Family) -> bool {
        self.0.iter().any(|(it, _)| *it == family)
    }

    /// Returns the ballot's epoch, which has at most one leader. An epoch is a single ballot, or in Raft all ballots of
    /// a round.
    pub(crate) fn epoch_of(self, ballot: Ballot) -> Ballot {
        if self.is_raft(ballot.era()) { Ballot { round: ballot.round, ..Ballot::ZERO } } else { ballot }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DurableClaims {
    /// The sender has voted in, promised or accepted this ballot. In Raft, a ballot without a node claims only the
    /// term.
    pub ballot: Option<Ballot>,
    pub entries: Vec<EntryClaim>,
    pub promised_slots: Option<PromisedSlots>,
    /// The slots among `entries` whose register is stored as a slot state, in QuePaxa.
    pub slot_states: Vec<LogIndex>,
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

/// The names of messages that enlarge the model checker's search, although the protocol decides values without them.
#[derive(Clone, Copy, Debug)]
pub struct UnmodelledMessages {
    /// These messages are never delivered.
    pub always: &'static [&'static str],
    /// These messages are delivered only with `--all-messages`.
    pub by_default: &'static [&'static str],
}

impl UnmodelledMessages {
    const NONE: Self = Self { always: &[], by_default: &[] };
    const BUILT_IN: Self = Self { always: &["HeartbeatReply"], by_default: &["Heartbeat", "Nack", "Propose"] };
}

/// An engine that the simulator can run, check and describe.
pub trait SimulatedEngine: Engine<Message: Clone + Eq + Hash + Sync> {
    /// The invariants that this engine does not satisfy by design. Each is given by the name that starts its violation
    /// message.
    const SKIPPED_CHECKS: &'static [&'static str] = &[];

    /// The invariants that apply to this engine, or to the first era if the engine can switch.
    const FAMILY: Family;

    /// The family of each era.
    const FAMILIES: Families = Families::always(Self::FAMILY);

    /// The messages that the model checker leaves out.
    const UNMODELLED: UnmodelledMessages = UnmodelledMessages::NONE;

    /// Checks a message against the protocol's own [`Invariant`], with [`Sending::check`].
    fn check_sent(_message: &Self::Message, _sending: Sending<'_>) -> Result<(), InvariantError> {
        Ok(())
    }

    /// Requests a membership change. A leader proposes it without asking the voters, if the engine allows that. The model and
    /// scenarios that deliver each message by hand need this, because their subject is the protocol.
    fn change_unconfirmed(&mut self, now: MonoTime, id: RequestId, target: Arc<Membership>) {
        self.step(now, Input::ChangeMembership { id, target, is_forced: true });
    }

    /// Returns a short description of the message. The first word is the message's name.
    fn describe(message: &Self::Message) -> String;

    /// Returns what must be on the sender's disk before the message is sent.
    fn claims(message: &Self::Message) -> DurableClaims;

    /// Returns whether the message is a vote or a promise, which only voters may give.
    fn is_vote(message: &Self::Message) -> bool;

    /// Returns the log entries in the message. They may not be durable anywhere yet.
    fn carried_entries(message: &Self::Message) -> Option<CarriedEntries<'_>>;

    /// Returns the size in bytes of the largest value in the message.
    fn largest_value_bytes(message: &Self::Message) -> usize {
        largest_entry_bytes(Self::carried_entries(message))
    }

    fn can_switch() -> bool {
        Self::ENGINES.can_switch()
    }

    /// The engine's name in reports and after `--engine`.
    fn label() -> EngineName {
        if Self::can_switch() { EngineName::new("switch") } else { Self::ENGINES.name() }
    }

    fn name(message: &Self::Message) -> String {
        Self::describe(message).split(' ').next().unwrap_or_default().to_owned()
    }
}

/// The same as [`SimulatedEngine`], for the messages of a protocol inside [`ProtocolEngine`].
pub trait DescribedProtocol: consensus_api::Protocol<Message: Clone + Eq + Hash + Sync> {
    const SKIPPED_CHECKS: &'static [&'static str] = &[];
    const FAMILY: Family;

    /// The family of each era.
    const FAMILIES: Families = Families::always(Self::FAMILY);

    /// The messages that the model checker leaves out.
    const UNMODELLED: UnmodelledMessages = UnmodelledMessages::NONE;

    /// Checks a message against the protocol's own [`Invariant`], with [`Sending::check`].
    fn check_sent(_message: &Self::Message, _sending: Sending<'_>) -> Result<(), InvariantError> {
        Ok(())
    }

    fn describe(message: &Self::Message) -> String;
    fn claims(message: &Self::Message) -> DurableClaims;
    fn is_vote(message: &Self::Message) -> bool;
    fn carried_entries(message: &Self::Message) -> Option<CarriedEntries<'_>>;

    fn largest_value_bytes(message: &Self::Message) -> usize {
        largest_entry_bytes(Self::carried_entries(message))
    }
}

impl<P: DescribedProtocol> SimulatedEngine for ProtocolEngine<P> {
    const SKIPPED_CHECKS: &'static [&'static str] = P::SKIPPED_CHECKS;

    const FAMILY: Family = P::FAMILY;

    const FAMILIES: Families = P::FAMILIES;
    const UNMODELLED: UnmodelledMessages = P::UNMODELLED;

    fn check_sent(message: &Self::Message, sending: Sending<'_>) -> Result<(), InvariantError> {
        if let EngineMessage::Protocol(message) = message { P::check_sent(message, sending) } else { Ok(()) }
    }

    fn change_unconfirmed(&mut self, now: MonoTime, id: RequestId, target: Arc<Membership>) {
        self.step(now, Input::Tick);
        if self.status().role == Role::Leader {
            self.change_without_confirmation(id, target);
        } else {
            self.step(now, Input::ChangeMembership { id, target, is_forced: true });
        }
    }

    fn describe(message: &Self::Message) -> String {
        match message {
            EngineMessage::Protocol(message) => P::describe(message),
            EngineMessage::Forwarded(forwarded) => describe_forwarded(forwarded),
            EngineMessage::Probe(Probe::Request(request)) if request.is_routine => "Measure".to_owned(),
            EngineMessage::Probe(Probe::Request(_)) => "Probe".to_owned(),
            EngineMessage::Probe(Probe::Clock(_)) => "Clock".to_owned(),
            EngineMessage::Probe(Probe::Confirm(index)) => format!("Confirm {index}"),
            EngineMessage::Probe(Probe::Confirmed(index)) => format!("Confirmed {index}"),
            EngineMessage::Probe(Probe::Trial { .. }) => "Trial".to_owned(),
            EngineMessage::Probe(Probe::TakeOver) => "TakeOver".to_owned(),
            EngineMessage::Probe(Probe::PaddingRequest { bytes }) => format!("PaddingRequest {bytes}"),
            EngineMessage::Probe(Probe::Padding { data, .. }) => format!("Padding {}", data.len()),
            EngineMessage::Probe(Probe::PaddingArrived { bytes, .. }) => format!("PaddingArrived {bytes}"),
            EngineMessage::Probe(Probe::Report(report)) if report.request.is_routine => "Measurement".to_owned(),
            EngineMessage::Probe(Probe::Report(report)) => format!("ProbeReport {}", report.ballot),
            EngineMessage::Acknowledgement(ack) => {
                format!("DirectAck {} {}..{}", ack.run.ballot, ack.run.first, ack.run.last)
            }
            EngineMessage::LocalReads(LocalReadsMessage::Subscribe) => "Subscribe".to_owned(),
            EngineMessage::LocalReads(LocalReadsMessage::Position(it)) => format!("Position last={}", it.last.index),
        }
    }

    fn claims(message: &Self::Message) -> DurableClaims {
        match message {
            EngineMessage::Protocol(message) => P::claims(message),
            EngineMessage::Acknowledgement(ack) => {
                let BallotRange { last, ballot, .. } = ack.run;
                let ballot = match P::FAMILIES.of(ballot.era()) {
                    Family::Raft => ClaimedBallot::LeaderOf(ballot),
                    // A later request of the same sync may have replaced the entry by another value of the same round.
                    Family::QuePaxa => ClaimedBallot::AtLeast(Ballot::new(ballot.round, NodeId::NONE)),
                    Family::Paxos | Family::General => ClaimedBallot::AtLeast(ballot),
                };
                DurableClaims { entries: vec![EntryClaim { index: last, ballot }], ..DurableClaims::nothing() }
            }
            EngineMessage::Forwarded(_) | EngineMessage::Probe(_) | EngineMessage::LocalReads(_) => {
                DurableClaims::nothing()
            }
        }
    }

    fn is_vote(message: &Self::Message) -> bool {
        matches!(message, EngineMessage::Protocol(message) if P::is_vote(message))
    }

    fn carried_entries(message: &Self::Message) -> Option<CarriedEntries<'_>> {
        match message {
            EngineMessage::Protocol(message) => P::carried_entries(message),
            _ => None,
        }
    }

    fn largest_value_bytes(message: &Self::Message) -> usize {
        match message {
            EngineMessage::Protocol(message) => P::largest_value_bytes(message),
            _ => 0,
        }
    }
}

fn largest_entry_bytes(carried: Option<CarriedEntries<'_>>) -> usize {
    carried.into_iter().flat_map(|carried| carried.entries).map(|entry| entry.payload_bytes()).max().unwrap_or(0)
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
        Forwarded::Admin { ballot, id, request: AdminRequest::ChangeMembership { target, .. } } => {
            format!("ChangeMembership {ballot} {id} {}", describe::members(target))
        }
        Forwarded::Admin { ballot, id, request: AdminRequest::TransferLeadership(to) } => {
            let to = to.map_or("the most advanced".to_owned(), |node| node.to_string());
            format!("TransferLeadership {ballot} {id} to {to}")
        }
        Forwarded::Admin { ballot, id, request: AdminRequest::SwitchEngine(to) } => {
            format!("SwitchEngine {ballot} {id} to {to}")
        }
        Forwarded::Query { ballot, commands } => {
            format!("ProposalQuery {ballot} {}", list(commands, |(id, _)| id.to_string()))
        }
        Forwarded::Report { ballot, missing, .. } => {
            format!("ProposalReport {ballot} missing=[{}]", list(missing, RequestId::to_string))
        }
        Forwarded::Reject { rejected } | Forwarded::RejectProposals { rejected } => {
            format!("Reject {}", list(rejected, |Rejected { id, reason }| format!("{id}: {reason}")))
        }
        Forwarded::ReadIndex { ready } => {
            format!("ReadIndex {}", list(ready, |ready| format!("{} at {}", ready.id, ready.index)))
        }
    }
}

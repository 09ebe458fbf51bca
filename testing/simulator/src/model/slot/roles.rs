//! Runs the shipped register and proposer. Their states are interned, and each call runs once for each input.

use std::panic::{AssertUnwindSafe, catch_unwind};

use consensus_api::{LogTime, Membership, NodeId, Payload};
use engine_quepaxa::proposal::{Priority, Proposal, Rank, Step, Value, ValueId};
use engine_quepaxa::register::{Register, Summary};
use engine_quepaxa::slot_proposer::{Outcome, SlotProposer};

use crate::model::Scope;
use crate::model::changes::founders;
use crate::model::interner::{Interner, Memo};

pub(super) const RECORDERS: usize = 3;

pub(super) const FIRST_STEP: u8 = Step::FIRST.0 as u8;

type Number = u32;

/// A value, named after the process that introduces it. The value's log time encodes this name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ValueName {
    pub(super) node: u8,
    pub(super) boot: u8,
}

impl ValueName {
    fn of(value: &Value) -> ValueName {
        let [node, boot, ..] = value.log_time.millis.to_le_bytes();
        ValueName { node, boot }
    }

    fn value(self) -> Value {
        let millis = u64::from(u16::from_le_bytes([self.node, self.boot]));
        Value { log_time: LogTime { millis }, payload: Payload::Tick }
    }
}

/// An interned register, with the properties that the search reads in every state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct RegisterRef {
    number: Number,
    summary: Number,
    pub(super) step: u8,
    pub(super) favourite: ValueName,
}

impl RegisterRef {
    /// Returns the response to a request of the step `asked`.
    pub(super) fn response(self, asked: u8) -> Response {
        Response { asked, summary: self.summary }
    }
}

/// An interned proposer that has no responses. They are stored with the recorders, which keeps these interchangeable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct ProposerRef {
    number: Number,
    pub(super) step: u8,
    pub(super) has_leader_priority: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Response {
    asked: u8,
    summary: Number,
}

/// The responses that a proposer has counted in its current step, by recorder.
pub(super) type Counted = [Option<Response>; RECORDERS];

/// The effect of a response on a proposer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Effect {
    Ignored,
    Counted,
    NextStep(ProposerRef),
    Decided(ValueName),
    Panicked,
}

pub(super) struct Roles {
    voters: Membership,
    registers: Interner<Register>,
    summaries: Interner<Summary>,
    proposers: Interner<SlotProposer>,
    records: Memo<(Option<Number>, Number, u8), RegisterRef>,
    joins: Memo<Number, ProposerRef>,
    effects: Memo<(Number, Counted, usize, Response), Effect>,
}

impl Roles {
    pub(super) fn new() -> Roles {
        Roles {
            voters: founders(&Scope { nodes: RECORDERS as u8, ..Scope::default() }),
            registers: Interner::new(),
            summaries: Interner::new(),
            proposers: Interner::new(),
            records: Memo::new(),
            joins: Memo::new(),
            effects: Memo::new(),
        }
    }

    /// Returns a proposer in the first step, with its own value.
    pub(super) fn start(&self, name: ValueName, leads: bool) -> ProposerRef {
        let id = ValueId::Proposer { node: NodeId(name.node.into()), boot: name.boot.into() };
        let own = Proposal { rank: Rank { priority: Priority(1), id }, value: name.value() };
        let proposal = if leads { Proposal::of_leader(own.value) } else { own };
        self.intern_proposer(SlotProposer::new(Step::FIRST, proposal))
    }

    /// Returns a proposer that continues from the register's summary.
    pub(super) fn join(&self, register: RegisterRef) -> ProposerRef {
        self.joins.get_or_compute(register.summary as usize, register.summary, || {
            let summary = self.summaries.value(register.summary);
            self.intern_proposer(SlotProposer::new(summary.step, summary.first.clone()))
        })
    }

    /// Returns the register after the proposer's request, for which the proposer has drawn `priority`.
    pub(super) fn record(&self, before: Option<RegisterRef>, proposer: ProposerRef, priority: u8) -> RegisterRef {
        let before = before.map(|register| register.number);
        let spread = before.unwrap_or_default() as usize;
        self.records.get_or_compute(spread, (before, proposer.number, priority), || {
            let (step, proposal) = self.request(proposer, priority);
            let Some(before) = before else { return self.intern_register(Register::new(step, proposal)) };
            let mut register = Register::clone(&self.registers.value(before));
            register.record(step, &proposal);
            self.intern_register(register)
        })
    }

    /// Returns the effect of a response from the recorder at position `from`.
    pub(super) fn respond(&self, proposer: ProposerRef, counted: Counted, from: usize, response: Response) -> Effect {
        self.effects.get_or_compute(response.summary as usize, (proposer.number, counted, from, response), || {
            let proposer = SlotProposer::clone(&self.proposers.value(proposer.number));
            // The copy of the proposer is dropped after a panic.
            let effect = catch_unwind(AssertUnwindSafe(|| self.replay(proposer, counted, from, response)));
            effect.unwrap_or(Effect::Panicked)
        })
    }

    /// Gives the proposer its earlier responses and then the new response.
    fn replay(&self, mut proposer: SlotProposer, counted: Counted, from: usize, response: Response) -> Effect {
        for (recorder, earlier) in counted.into_iter().enumerate() {
            if let Some(earlier) = earlier {
                assert_eq!(self.deliver(&mut proposer, recorder, earlier), Outcome::Waiting);
            }
        }
        let before = proposer.clone();
        match self.deliver(&mut proposer, from, response) {
            Outcome::Waiting if proposer == before => Effect::Ignored,
            Outcome::Waiting => Effect::Counted,
            Outcome::NextStep => Effect::NextStep(self.intern_proposer(proposer)),
            Outcome::Decided(proposal) => Effect::Decided(ValueName::of(&proposal.value)),
        }
    }

    fn deliver(&self, proposer: &mut SlotProposer, from: usize, response: Response) -> Outcome {
        let summary = Summary::clone(&self.summaries.value(response.summary));
        proposer.on_response(NodeId(from as u64 + 1), Step(response.asked.into()), summary, self.voters.quorums())
    }

    fn request(&self, proposer: ProposerRef, priority: u8) -> (Step, Proposal) {
        let proposer = self.proposers.value(proposer.number);
        (proposer.step(), proposer.request(Priority(priority.into())))
    }

    fn intern_register(&self, register: Register) -> RegisterRef {
        let (summary, favourite) = (register.summary(), ValueName::of(&register.favourite().value));
        let step = summary.step.0 as u8;
        RegisterRef {
            number: self.registers.number(register),
            summary: self.summaries.number(summary),
            step,
            favourite,
        }
    }

    fn intern_proposer(&self, proposer: SlotProposer) -> ProposerRef {
        let (step, has_leader_priority) = (proposer.step().0 as u8, proposer.proposal().has_leader_priority());
        ProposerRef { number: self.proposers.number(proposer), step, has_leader_priority }
    }

    /// The number of distinct states of registers and proposers.
    pub(super) fn local_states(&self) -> usize {
        self.registers.len() + self.proposers.len()
    }

    /// The descriptions of all distinct summaries.
    pub(super) fn summaries(&self) -> Vec<String> {
        (0..).take(self.summaries.len()).map(|number| describe_summary(&self.summaries.value(number))).collect()
    }

    pub(super) fn describe_request(&self, proposer: ProposerRef, priority: u8) -> String {
        let (step, proposal) = self.request(proposer, priority);
        format!("{} in step {}", describe_proposal(&proposal), step.0)
    }
}

fn describe_summary(summary: &Summary) -> String {
    let previous = summary.previous.as_ref().map_or("none".to_owned(), describe_proposal);
    format!("step={} first={} previous={previous}", summary.step.0, describe_proposal(&summary.first))
}

/// Formats a proposal as its priority, and the node and boot count that name its value.
fn describe_proposal(proposal: &Proposal) -> String {
    let ValueName { node, boot } = ValueName::of(&proposal.value);
    let priority = if proposal.has_leader_priority() { "H".to_owned() } else { proposal.rank.priority.0.to_string() };
    format!("({priority}, value {node}/{boot})")
}

//! A recorder's state for one slot: the paper's interval summary register (Tennage et al., SOSP 2023, §4.2).

use serde::{Deserialize, Serialize};

use crate::proposal::{Proposal, Rank, Step, Value, ValueId};

/// What a recorder has seen in one slot and epoch. A slot without a request has no register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Register {
    step: Step,
    first: Proposal,
    // The greatest proposal of this step, unless that is `first`.
    better: Option<Proposal>,
    previous: Option<Proposal>,
}

/// A recorder's response to a request. It never contains the greatest proposal of the current step.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Summary {
    /// The highest step that the recorder has seen.
    pub step: Step,
    /// The first proposal that it has received in that step.
    pub first: Proposal,
    /// The greatest proposal that it has received in the step before. Only phases 2 and 3 need and report it.
    pub previous: Option<Proposal>,
}

impl Register {
    /// Creates the register of a slot whose first request has arrived.
    pub fn new(step: Step, proposal: Proposal) -> Register {
        Register { step, first: proposal, better: None, previous: None }
    }

    /// Records a proposal, and returns whether the register has changed. Repeating a request changes nothing.
    pub fn record(&mut self, step: Step, proposal: &Proposal) -> bool {
        if !self.takes(step, proposal.rank) {
            return false;
        }
        if step == self.step {
            self.better = Some(proposal.clone());
        } else {
            let previous = (step == self.step.next() && step.phase() >= 2).then(|| self.best().clone());
            *self = Register { previous, ..Register::new(step, proposal.clone()) };
        }
        true
    }

    /// Returns whether a request would change the register. Only such a request needs its value.
    pub(crate) fn takes(&self, step: Step, rank: Rank) -> bool {
        step > self.step || step == self.step && rank.outranks(self.best().rank)
    }

    /// Returns the response to a request. It may be sent once this state of the register is durable.
    pub fn summary(&self) -> Summary {
        Summary { step: self.step, first: self.first.clone(), previous: self.previous.clone() }
    }

    fn best(&self) -> &Proposal {
        self.better.as_ref().unwrap_or(&self.first)
    }

    /// Returns the proposal whose value the recorder stores as the slot's entry.
    ///
    /// Once a value is decided, it is the favourite of a majority for ever. On the fast path that majority has the
    /// leader's proposal, and no other proposal reaches a later step. Otherwise the majority has the decided proposal
    /// as the greatest of phase 2, keeps it as `previous` in phase 3, and later rounds carry no other value. So a
    /// decided entry is on a majority of disks, and these nodes apply it without another write.
    pub fn favourite(&self) -> &Proposal {
        let previous = self.previous.as_ref().filter(|_| self.step.phase() == 3);
        previous.filter(|previous| previous.outranks(self.best())).unwrap_or(self.best())
    }

    /// Returns whether the register holds only the leader's proposal of the fast path. The slot's entry then describes
    /// it completely.
    pub fn is_fast(&self) -> bool {
        self.step == Step::FIRST && self.first.has_leader_priority()
    }

    /// Returns the step and the proposal with which a proposer at this node joins the slot. It helps to decide a value
    /// that is already there, instead of competing with a value of its own.
    pub(crate) fn starting_point(&self) -> (Step, Proposal) {
        (self.step, if self.step == Step::FIRST { self.best() } else { &self.first }.clone())
    }

    /// Returns the proposals in the register.
    pub(crate) fn proposals(&self) -> impl Iterator<Item = &Proposal> {
        std::iter::once(&self.first).chain(&self.better).chain(&self.previous)
    }
}

/// A register without the value of its favourite, which is the slot's entry. Unless proposals compete, it has no value
/// at all, so a step writes only a few bytes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoredRegister {
    step: Step,
    first: Rank,
    better: Option<Rank>,
    previous: Option<Rank>,
    /// The name of the value in the slot's entry.
    pub(crate) favourite: ValueId,
    other_values: Vec<(ValueId, Value)>,
}

impl From<&Register> for StoredRegister {
    fn from(register: &Register) -> StoredRegister {
        let (favourite, mut other_values) = (register.favourite().rank.id, Vec::new());
        for Proposal { rank, value } in register.proposals() {
            if rank.id != favourite && other_values.iter().all(|(id, _)| *id != rank.id) {
                other_values.push((rank.id, value.clone()));
            }
        }
        let rank = |proposal: &Option<Proposal>| proposal.as_ref().map(|proposal| proposal.rank);
        let (better, previous) = (rank(&register.better), rank(&register.previous));
        StoredRegister { step: register.step, first: register.first.rank, better, previous, favourite, other_values }
    }
}

impl StoredRegister {
    /// Completes the register with the value of the slot's entry. Returns `None` if another value is missing.
    pub(crate) fn restore(&self, in_entry: &Value) -> Option<Register> {
        let proposal = |rank: Rank| {
            let other = || self.other_values.iter().find(|(id, _)| *id == rank.id).map(|(_, value)| value);
            let value = if rank.id == self.favourite { in_entry } else { other()? };
            Some(Proposal { rank, value: value.clone() })
        };
        let optional = |rank: Option<Rank>| rank.map_or(Some(None), |rank| proposal(rank).map(Some));
        let (first, better) = (proposal(self.first)?, optional(self.better)?);
        Some(Register { step: self.step, first, better, previous: optional(self.previous)? })
    }

    /// Returns the size of the values that are not in the slot's entry.
    pub(crate) fn value_bytes(&self) -> usize {
        self.other_values.iter().map(|(_, value)| value.size_bytes()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proposal::tests::{proposal, value};

    /// Returns a register whose first proposal in this step is (3, 1), and whose greatest is (8, 2).
    fn contested(step: u64) -> Register {
        let mut register = Register::new(Step(step), proposal(3, 1));
        assert!(register.record(Step(step), &proposal(8, 2)));
        register
    }

    #[test]
    fn a_summary_reports_the_first_proposal_and_not_the_greatest() {
        assert_eq!(contested(4).summary(), Summary { step: Step(4), first: proposal(3, 1), previous: None });
    }

    #[test]
    fn repeated_lower_and_old_requests_change_nothing() {
        let mut register = contested(5);
        for (step, request) in [(5, proposal(8, 2)), (5, proposal(7, 3)), (4, proposal(9, 3))] {
            assert!(!register.record(Step(step), &request));
            assert_eq!(register, contested(5));
        }
    }

    #[test]
    fn previous_is_the_greatest_proposal_of_the_directly_preceding_step() {
        let greatest = || Some(proposal(8, 2));
        for (from, to, previous) in [(5, 6, greatest()), (6, 7, greatest()), (4, 6, None), (5, 7, None), (5, 10, None)]
        {
            let mut register = contested(from);
            assert!(register.record(Step(to), &proposal(1, 3)));
            assert_eq!(register.summary(), Summary { step: Step(to), first: proposal(1, 3), previous });
        }
    }

    #[test]
    fn the_favourite_of_phase_2_outlasts_a_lower_proposal_in_phase_3() {
        let mut register = contested(5);
        register.record(Step(6), &proposal(3, 1));
        assert_eq!(*register.favourite(), proposal(3, 1));
        register.record(Step(6), &proposal(8, 2));
        register.record(Step(7), &proposal(3, 1));
        assert_eq!(*register.favourite(), proposal(8, 2));
    }

    #[test]
    fn a_register_is_fast_only_if_the_leader_was_first_in_the_first_step() {
        let leaders = Proposal::of_leader(value(1));
        assert!(Register::new(Step::FIRST, leaders.clone()).is_fast());
        assert!(!Register::new(Step(5), leaders.clone()).is_fast());
        let mut late = contested(4);
        late.record(Step::FIRST, &leaders);
        assert!(!late.is_fast());
    }

    #[test]
    fn a_stored_register_is_restored_unchanged() {
        let mut register = contested(5);
        register.record(Step(6), &proposal(1, 3));
        register.record(Step(6), &proposal(2, 1));
        let stored = StoredRegister::from(&register);
        assert_eq!(stored.value_bytes(), value(2).size_bytes() + value(3).size_bytes());
        assert_eq!(stored.restore(&value(1)), Some(register));
    }
}

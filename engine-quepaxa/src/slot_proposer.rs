//! A proposer's state for one slot (Tennage et al., SOSP 2023, §4.2).
//!
//! | phase | with the responses of a majority |
//! | --- | --- |
//! | 0 | In the first round, decide if every `first` has the leader's priority. Otherwise adopt the greatest `first`. |
//! | 1 | Continue: this step has spread the proposal. |
//! | 2 | Decide if the proposal is the greatest `previous`. |
//! | 3 | Adopt the greatest `previous`. |
//!
//! **Safety.** A proposer that decides in phase 2 has seen that a majority recorded nothing greater in phase 1, so
//! nothing greater reaches phase 2. It has spread its proposal to a majority in phase 2, so every phase 3 adopts it,
//! and later rounds carry no other value. On the fast path a majority has the leader's proposal as `first`, so every
//! phase 0 adopts it.
//!
//! **Termination.** A round decides with a probability of at least one half if the network cannot see the priorities.

use std::collections::BTreeMap;

use consensus_api::{NodeId, Quorums};

use crate::proposal::{Priority, Proposal, Rank, Step};
use crate::register::Summary;

/// Drives one slot to a decision. The state is not durable: after a restart a node is a new proposer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SlotProposer {
    step: Step,
    proposal: Proposal,
    responses: BTreeMap<NodeId, Summary>,
}

/// The effect of a response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The step needs more responses.
    Waiting,
    /// A new step has begun. Send its [request](SlotProposer::request) to all recorders.
    NextStep,
    /// The slot has decided this proposal's value.
    Decided(Proposal),
}

impl SlotProposer {
    /// Begins in [`Step::FIRST`] with any value, or continues from the step and the `first` of a recorder. The proposal
    /// may have [`Priority::LEADER`] only if the leader has given it that priority.
    pub fn new(step: Step, proposal: Proposal) -> SlotProposer {
        SlotProposer { step, proposal, responses: BTreeMap::new() }
    }

    /// Returns the current step.
    pub fn step(&self) -> Step {
        self.step
    }

    /// Returns the current proposal.
    pub fn proposal(&self) -> &Proposal {
        &self.proposal
    }

    /// Returns whether the recorder has responded in the current step.
    pub fn has_response(&self, recorder: NodeId) -> bool {
        self.responses.contains_key(&recorder)
    }

    /// Returns the proposal to send to one recorder. Phase 0 gives it the priority `random`, which must be below the
    /// leader's and should differ between recorders. The leader's proposal keeps its priority in the first step.
    pub fn request(&self, random: Priority) -> Proposal {
        assert!(random < Priority::LEADER, "the leader's priority is reserved");
        let is_fast_path = self.step == Step::FIRST && self.proposal.has_leader_priority();
        let priority = if self.step.phase() == 0 && !is_fast_path { random } else { self.proposal.rank.priority };
        Proposal { rank: Rank { priority, ..self.proposal.rank }, value: self.proposal.value.clone() }
    }

    /// Processes a recorder's response to the request of the step `asked`.
    ///
    /// # Panics
    /// If a majority in phase 2 or 3 has seen nothing in the step before, which the first proposer to reach this step
    /// has completed with a majority.
    pub fn on_response(&mut self, from: NodeId, asked: Step, summary: Summary, quorums: Quorums<'_>) -> Outcome {
        if asked != self.step {
            return Outcome::Waiting;
        }
        if summary.step > self.step {
            *self = SlotProposer::new(summary.step, summary.first);
            return Outcome::NextStep;
        }
        self.responses.entry(from).or_insert(summary);
        if !quorums.reached(|node| self.has_response(node)) {
            return Outcome::Waiting;
        }
        self.finish_step()
    }

    fn finish_step(&mut self) -> Outcome {
        let responses = std::mem::take(&mut self.responses);
        let firsts = || responses.values().map(|summary| &summary.first);
        let previous = || responses.values().filter_map(|summary| summary.previous.as_ref());
        match self.step.phase() {
            0 if self.step == Step::FIRST && firsts().all(Proposal::has_leader_priority) => {
                return Outcome::Decided(greatest(firsts()).clone());
            }
            0 => self.proposal = greatest(firsts()).clone(),
            1 => {}
            2 if self.proposal.rank == greatest(previous()).rank => return Outcome::Decided(self.proposal.clone()),
            2 => {}
            _ => self.proposal = greatest(previous()).clone(),
        }
        self.step = self.step.next();
        Outcome::NextStep
    }
}

fn greatest<'a>(proposals: impl Iterator<Item = &'a Proposal>) -> &'a Proposal {
    let greatest = proposals.reduce(|best, next| if next.outranks(best) { next } else { best });
    greatest.unwrap_or_else(|| panic!("a majority of recorders has forgotten the previous step"))
}

#[cfg(test)]
mod tests {
    use consensus_api::Membership;

    use super::*;
    use crate::proposal::tests::{proposal, value};
    use crate::register::Register;

    /// Delivers a response of one of three recorders.
    fn respond(proposer: &mut SlotProposer, from: u64, asked: Step, summary: Summary) -> Outcome {
        let members = Membership { voters: (1..=3).map(NodeId).collect(), ..Membership::default() };
        proposer.on_response(NodeId(from), asked, summary, members.quorums())
    }

    fn summary(step: u64, first: Proposal, previous: Option<Proposal>) -> Summary {
        Summary { step: Step(step), first, previous }
    }

    /// Lets node 2 propose with the priorities 7, 9 and 3, after the leader's proposal has reached only recorder 1.
    /// Returns the step and the proposal of the decision.
    fn decide_with(majority: [u64; 2]) -> (Step, Proposal) {
        let mut registers = BTreeMap::from([(1, Register::new(Step::FIRST, Proposal::of_leader(value(1))))]);
        let mut proposer = SlotProposer::new(Step::FIRST, proposal(1, 2));
        for step in (4..8).map(Step) {
            for recorder in majority {
                let request = proposer.request(Priority([7, 9, 3][recorder as usize - 1]));
                let register = registers.entry(recorder).or_insert_with(|| Register::new(step, request.clone()));
                register.record(step, &request);
                if let Outcome::Decided(decided) = respond(&mut proposer, recorder, step, register.summary()) {
                    return (step, decided);
                }
            }
        }
        panic!("a single proposer has not decided in the first round")
    }

    #[test]
    fn a_proposer_decides_the_value_of_a_failed_leader_if_its_majority_reports_it() {
        assert_eq!(decide_with([1, 2]), (Step(6), Proposal::of_leader(value(1))));
        assert_eq!(decide_with([2, 3]), (Step(6), proposal(9, 2)));
    }

    #[test]
    fn the_fast_path_needs_the_leaders_proposal_as_the_first_at_a_majority() {
        let leaders = Proposal::of_leader(value(1));
        let mut proposer = SlotProposer::new(Step::FIRST, leaders.clone());
        for _ in 0..2 {
            assert_eq!(respond(&mut proposer, 1, Step(4), summary(4, leaders.clone(), None)), Outcome::Waiting);
        }
        assert_eq!(respond(&mut proposer.clone(), 2, Step(4), summary(4, proposal(9, 2), None)), Outcome::NextStep);
        assert_eq!(respond(&mut proposer, 2, Step(4), summary(4, leaders.clone(), None)), Outcome::Decided(leaders));
    }

    #[test]
    fn the_leaders_priority_lasts_for_one_round() {
        let request = |step| SlotProposer::new(Step(step), Proposal::of_leader(value(1))).request(Priority(5));
        assert!((4..8).all(|step| request(step).has_leader_priority()));
        assert_eq!(request(8).rank.priority, Priority(5));
    }

    #[test]
    fn a_response_to_an_earlier_step_is_ignored() {
        let mut proposer = SlotProposer::new(Step(5), proposal(1, 1));
        assert_eq!(respond(&mut proposer, 1, Step(4), summary(5, proposal(2, 2), None)), Outcome::Waiting);
        assert!(!proposer.has_response(NodeId(1)));
    }

    #[test]
    fn a_proposer_catches_up_with_a_recorder_in_a_later_step() {
        let mut proposer = SlotProposer::new(Step(5), proposal(9, 1));
        respond(&mut proposer, 1, Step(5), summary(5, proposal(9, 1), None));
        assert_eq!(respond(&mut proposer, 2, Step(5), summary(7, proposal(2, 2), None)), Outcome::NextStep);
        assert_eq!(proposer, SlotProposer::new(Step(7), proposal(2, 2)));
    }

    /// Proposal (3, 1) may hide a proposal (2, 2) that reaches phase 2. That takes three outcomes of phase 0, and so
    /// five recorders: a model with three recorders cannot show it.
    #[test]
    fn phase_2_does_not_decide_if_its_value_was_recorded_with_a_higher_priority() {
        let mut proposer = SlotProposer::new(Step(6), proposal(1, 1));
        respond(&mut proposer, 1, Step(6), summary(6, proposal(1, 1), Some(proposal(1, 1))));
        let higher = summary(6, proposal(1, 1), Some(proposal(3, 1)));
        assert_eq!(respond(&mut proposer, 2, Step(6), higher), Outcome::NextStep);
        assert_eq!(proposer, SlotProposer::new(Step(7), proposal(1, 1)));
    }

    #[test]
    fn phase_3_adopts_the_greatest_previous_even_if_it_is_lower() {
        let mut proposer = SlotProposer::new(Step(7), proposal(9, 1));
        respond(&mut proposer, 1, Step(7), summary(7, proposal(9, 1), Some(proposal(2, 2))));
        assert_eq!(respond(&mut proposer, 2, Step(7), summary(7, proposal(9, 1), None)), Outcome::NextStep);
        assert_eq!(proposer, SlotProposer::new(Step(8), proposal(2, 2)));
    }
}

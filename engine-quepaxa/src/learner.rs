//! Extends the decided prefix, from whichever source knows the next slot.
//!
//! | source | what it knows |
//! | --- | --- |
//! | the leader's open slots | a majority has recorded the leader's proposal |
//! | this node's proposer, or a `Decided` from another | the decision of one slot |
//! | the progress in any message | a run of slots has decided the leader's values |
//! | pages from [catch-up](crate::catch_up) | the decisions of many slots |
//!
//! A decision above the prefix is provisional: it is void if an earlier slot ends the epoch. Decisions wait for no
//! write, because the registers of a majority determine them.

use std::collections::BTreeMap;

use consensus_api::ballot_index::BallotRange;
use consensus_api::{Ballot, LogIndex, NodeId};

use crate::QuePaxaProtocol;
use crate::log::{Decision, Slot};
use crate::message::{Body, Page};
use crate::proposal::{Proposal, Value, ValueId};
use crate::proposer::DRIVEN_SLOTS_MAX;

/// What this node knows about slots above the decided prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Learner {
    // The decisions of the current epoch.
    decisions: BTreeMap<LogIndex, Decision>,
    // The decisions of this node that its peers have not been told yet. They belong to the current epoch.
    unannounced: Vec<(LogIndex, ValueId)>,
    // The latest run that a peer has reported.
    leader_run: Option<BallotRange>,
    /// Pages that have arrived before an earlier page, by their first slot.
    pub(crate) pages: BTreeMap<LogIndex, Page>,
}

impl Learner {
    /// Returns the values that are decided above the prefix and below `slot`.
    pub(crate) fn values_below(&self, slot: LogIndex) -> impl Iterator<Item = &Value> {
        self.decisions.range(..slot).map(|(_, decision)| &decision.value)
    }

    /// Returns the value of a slot that is decided above the prefix.
    pub(crate) fn value_at(&self, slot: LogIndex) -> Option<&Value> {
        self.decisions.get(&slot).map(|decision| &decision.value)
    }

    /// Forgets the decisions of an epoch that has ended below them.
    pub(crate) fn end_epoch(&mut self) {
        self.decisions.clear();
        self.unannounced.clear();
    }
}

impl QuePaxaProtocol {
    /// Records a decision of this node, and announces it.
    pub(crate) fn decide(&mut self, slot: LogIndex, proposal: Proposal) {
        self.learner.unannounced.push((slot, proposal.rank.id));
        self.learn(slot, proposal);
    }

    fn learn(&mut self, slot: LogIndex, Proposal { rank, value }: Proposal) {
        self.proposer.finish(slot);
        let decision = Decision { value, is_leaders: rank.id == ValueId::Leader };
        let known = self.learner.decisions.entry(slot).or_insert_with(|| decision.clone());
        assert!(known.value == decision.value, "{slot} has decided two values");
    }

    /// Learns the decisions whose values are in this node's registers. Catch-up fetches the others.
    pub(crate) fn on_decided(&mut self, epoch: Ballot, slots: Vec<(LogIndex, ValueId)>) {
        let last = self.log.decided_through().0 + self.config.limits.uncommitted_entries_max as u64 + DRIVEN_SLOTS_MAX;
        for (slot, id) in slots.into_iter().filter(|(slot, _)| slot.0 <= last) {
            if epoch == self.log.epoch()
                && let Slot::Recorded(register) = self.log.slot(slot, epoch)
                && let Some(proposal) = register.proposals().find(|proposal| proposal.rank.id == id)
            {
                self.learn(slot, proposal.clone());
            }
        }
    }

    pub(crate) fn on_leader_run(&mut self, run: BallotRange) {
        self.log.decide_run(run);
        if self.learner.leader_run.is_none_or(|known| known.last < run.last) {
            self.learner.leader_run = Some(run);
        }
    }

    /// Extends the prefix as far as possible, and tells the other parts of this node.
    pub(crate) fn advance_prefix(&mut self) {
        let mut announcement = Vec::new();
        loop {
            let (epoch, is_progressing) = (self.log.epoch(), self.advance_once());
            if !self.learner.unannounced.is_empty() {
                announcement.push((epoch, std::mem::take(&mut self.learner.unannounced)));
            }
            if self.log.epoch() != epoch {
                self.enter_epoch();
            } else if !is_progressing {
                break;
            }
        }
        self.on_prefix_advanced();
        for (epoch, slots) in announcement {
            self.broadcast(&Body::Decided(epoch, slots));
        }
    }

    /// Returns whether the prefix may grow further. Stops at the end of an epoch.
    fn advance_once(&mut self) -> bool {
        let next = self.log.decided_through().next();
        while self.learner.decisions.first_entry().filter(|first| *first.key() < next).map(|it| it.remove()).is_some() {
        }
        if let Some(decision) = self.learner.decisions.remove(&next) {
            self.decide_next(decision);
            return true;
        }
        self.decide_open_slots()
            || self.learn_early_page()
            || self.learner.leader_run.is_some_and(|run| self.log.decide_run(run))
    }

    fn decide_next(&mut self, decision: Decision) {
        if let Some(leader) = &mut self.leader {
            leader.close_next(self.log.decided_through().next(), &decision.value);
        }
        self.log.decide_next(decision);
    }

    /// Learns the first page if no gap is left below it. Returns whether it has used a page.
    fn learn_early_page(&mut self) -> bool {
        let (epoch, next) = (self.log.epoch(), self.log.decided_through().next());
        let Some(first) = self.learner.pages.first_entry().filter(|first| *first.key() <= next) else { return false };
        match first.remove_entry() {
            (first, Page::Entries(entries)) => {
                for entry in entries.iter().skip((next.0 - first.0) as usize) {
                    assert_eq!(entry.ballot.round, epoch.round, "{} was decided in another epoch", entry.index);
                    self.decide_next(Decision {
                        value: Value::of(entry),
                        is_leaders: entry.ballot.node != NodeId::NONE,
                    });
                    if self.log.epoch() != epoch {
                        self.learner.pages.insert(first, Page::Entries(entries.clone()));
                        break;
                    }
                }
            }
            (_, Page::Held(run)) => drop(self.log.decide_run(run)),
            (_, Page::Compacted) => {}
        }
        true
    }

    fn on_prefix_advanced(&mut self) {
        let decided_through = self.log.decided_through();
        if std::mem::replace(&mut self.handled_through, decided_through) == decided_through {
            return;
        }
        self.proposer.finish_through(decided_through);
        self.sent_values.forget_through(decided_through);
        if let Some(leader) = &mut self.leader {
            leader.close_through(decided_through);
        }
        self.complete_commands();
        self.catch_up.on_progress();
    }
}

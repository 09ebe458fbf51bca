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

use consensus_api::{Ballot, BallotRange, Limits, LogIndex, NodeId, Rollback, WriteId};

use crate::QuePaxaProtocol;
use crate::log::Decision;
use crate::message::{Body, LearnRequest, Page};
use crate::proposal::{Proposal, Value, ValueId};
use crate::proposer::DRIVEN_SLOTS_MAX;
use crate::slot_runs::SlotRuns;
use crate::values::is_large;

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
    pub(crate) rollback: Option<Rollback>,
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

    /// Returns the runs of decisions that are too large to be fetched again. A small run is cheaper than
    /// the further page that skipping it would take.
    pub(crate) fn large_runs(&self) -> Vec<BallotRange> {
        let sizes = Vec::from_iter(self.decisions.iter().map(|(slot, it)| (*slot, it.value.payload.size_bytes())));
        let runs = sizes.chunk_by(|(slot, _), (next, _)| slot.next() == *next);
        runs.filter(|run| run.iter().any(|(_, bytes)| is_large(*bytes)))
            .map(|run| BallotRange { first: run[0].0, last: run[run.len() - 1].0, ballot: LearnRequest::KNOWN })
            .collect()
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
        self.learn(slot, proposal.rank.id, proposal.value);
    }

    fn learn(&mut self, slot: LogIndex, id: ValueId, value: Value) {
        self.proposer.finish(slot);
        let decision = Decision { value, id: Some(id) };
        let known = self.learner.decisions.entry(slot).or_insert_with(|| decision.clone());
        if known.value != decision.value {
            self.learner.rollback = Some(Rollback::OfPeer(slot));
        }
    }

    /// Learns the decisions whose values this node has, while there is memory for them. Catch-up fetches the others.
    pub(crate) fn on_decided(&mut self, epoch: Ballot, slots: &SlotRuns<ValueId>) {
        let Limits { uncommitted_entries_max, uncommitted_bytes_max, .. } = self.config.limits;
        let next = self.log.decided_through().next();
        let end = LogIndex(next.0 + uncommitted_entries_max as u64 + DRIVEN_SLOTS_MAX);
        let mut bytes: usize = self.learner.values_below(end).map(Value::size_bytes).sum();
        for (slot, id) in slots.iter().filter(|(slot, _)| (next..end).contains(slot)) {
            if epoch == self.log.epoch()
                && (slot == next || bytes < uncommitted_bytes_max)
                && let Some(value) = self.named_value(slot, epoch, *id)
            {
                bytes += value.size_bytes();
                self.learn(slot, *id, value);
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
        announcement.into_iter().for_each(|(epoch, slots)| self.announce(epoch, &slots));
        self.on_prefix_advanced();
    }

    /// Tells all connected peers the decisions of this node.
    fn announce(&mut self, epoch: Ballot, decisions: &[(LogIndex, ValueId)]) {
        let (me, connected) = (self.config.node, self.changes.connected());
        for peer in connected.members.keys().filter(|node| **node != me) {
            for (lane, slots) in self.messages_of((*peer, epoch), decisions.to_vec(), |_| None) {
                self.send_on(lane, *peer, WriteId(0), Body::Decided(epoch, slots));
            }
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
                    if entry.ballot.round != epoch.round {
                        self.learner.rollback = Some(Rollback::OfPeer(entry.index));
                        return false;
                    }
                    let id = (entry.ballot.node != NodeId::NONE).then_some(ValueId::Leader);
                    self.decide_next(Decision { value: Value::of(entry), id });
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
        let handled_through = std::mem::replace(&mut self.handled_through, decided_through);
        if handled_through == decided_through {
            return;
        }
        self.release_large_commands(handled_through.next(), decided_through);
        // The time of a fetch is no step. From a slow leader, it would raise the hedging delay above that leader's latency.
        if let Some(began_at) =
            self.proposer.step_began_at(decided_through).filter(|_| self.catch_up.source().is_none())
        {
            self.delay.observe_unfinished_step(began_at, self.now);
        }
        self.proposer.finish_through(decided_through);
        self.values.forget_through(decided_through);
        if let Some(leader) = &mut self.leader {
            leader.close_through(decided_through);
        }
        self.complete_commands();
        self.catch_up.on_progress();
    }
}

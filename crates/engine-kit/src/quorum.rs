//! Collects the responses to the two phases of Paxos (Lamport, "Paxos Made Simple", 2001, §2.2). Rules may use these types.

use std::collections::{BTreeMap, BTreeSet};

use consensus_api::{Ballot, LogIndex, NodeId};
use serde::{Deserialize, Serialize};

use crate::context::{Context, Rules};
use crate::value::{Value, ValueId, Vote};

/// One part of an acceptor's response to a Prepare. There is a part for each vote, since all votes may not fit into a packet.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Promise {
    /// The promised ballot.
    pub ballot: Ballot,
    // Tells the parts apart from those of the response to a duplicated Prepare, which may list other slots.
    response: u64,
    committed: LogIndex,
    vote_count: usize,
    vote: Option<Vote>,
}

impl Promise {
    /// Returns the parts that report this node's votes in the selected slots.
    pub fn parts<R: Rules>(cx: &mut Context<R>, ballot: Ballot, selects: impl Fn(LogIndex) -> bool) -> Vec<Promise> {
        let response = cx.random.next_u64();
        let votes = Vec::from_iter(cx.votes().filter(|vote| selects(vote.slot)));
        let part = |vote| Promise { ballot, response, committed: cx.committed(), vote_count: votes.len(), vote };
        (0..votes.len().max(1)).map(|position| part(votes.get(position).copied().cloned())).collect()
    }
}

/// The promises for one ballot.
#[derive(Debug, Default)]
pub struct Promises {
    partial: BTreeMap<(NodeId, u64), BTreeMap<LogIndex, Vote>>,
    complete: BTreeMap<NodeId, BTreeMap<LogIndex, Vote>>,
    committed: LogIndex,
}

impl Promises {
    /// Adds a part, and returns the number of acceptors whose promises are complete.
    pub fn add(&mut self, from: NodeId, part: Promise) -> usize {
        let votes = self.partial.entry((from, part.response)).or_default();
        votes.extend(part.vote.map(|vote| (vote.slot, vote)));
        if votes.len() == part.vote_count {
            self.complete.insert(from, std::mem::take(votes));
            self.committed = self.committed.max(part.committed);
        }
        self.complete.len()
    }

    /// Returns the highest commit index of these acceptors. **Propose nothing up to it**: the votes in those slots were not
    /// reported. The kit fetches their decisions.
    pub fn committed(&self) -> LogIndex {
        self.committed
    }

    /// Returns the last slot that is committed or has a vote.
    pub fn last_slot(&self) -> LogIndex {
        self.complete.values().filter_map(|votes| votes.keys().next_back().copied()).fold(self.committed, Ord::max)
    }

    /// Returns the values of all votes with the highest ballot in a slot, one for each acceptor.
    pub fn highest(&self, slot: LogIndex) -> impl Iterator<Item = &Value> {
        let votes = self.complete.values().filter_map(move |votes| votes.get(&slot));
        let highest = votes.clone().map(|vote| vote.ballot).max();
        votes.filter(move |vote| Some(vote.ballot) == highest).map(|vote| &vote.value)
    }
}

/// Counts the acceptors of a proposer's latest proposal in each slot.
#[derive(Debug, Default)]
pub struct Acknowledgements(BTreeMap<LogIndex, (Ballot, ValueId, BTreeSet<NodeId>)>);

impl Acknowledgements {
    /// Begins to count for a proposal, and forgets the slots through the commit index.
    pub fn begin<R: Rules>(&mut self, cx: &Context<R>, proposal: &Vote) {
        while let Some(first) = self.0.first_entry().filter(|first| *first.key() <= cx.committed()) {
            first.remove();
        }
        self.0.insert(proposal.slot, (proposal.ballot, proposal.value.id(), BTreeSet::new()));
    }

    /// Counts an acceptor. Returns the id of the chosen value if this acceptor completes a quorum of this size.
    pub fn add(&mut self, from: NodeId, slot: LogIndex, ballot: Ballot, quorum: usize) -> Option<ValueId> {
        let (_, id, acceptors) = self.0.get_mut(&slot).filter(|(proposed, ..)| *proposed == ballot)?;
        (acceptors.insert(from) && acceptors.len() == quorum).then_some(*id)
    }
}

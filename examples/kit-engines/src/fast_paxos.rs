//! Fast Paxos (Lamport, "Fast Paxos", Distributed Computing, 2006, §3).
//!
//! ```text
//!   once for each coordinator   Prepare ──▶ Promise ──▶ Any
//!   for each slot               Propose, from any node ──▶ Voted, to all ──a fast quorum agrees──▶ decided
//!   after a collision           Accept, from the coordinator ──▶ Voted, to all ──a majority──▶ decided
//! ```
//!
//! In a *fast* round an acceptor votes for the first value that reaches it, so a command needs no detour through a leader. Two
//! proposals for one slot may split the votes. The coordinator then takes these votes as the promises for the next round,
//! which is *classic* (coordinated recovery, §3.2). That is safe only if no round lies between the two. So each coordinator owns
//! pairs of rounds: an even round is fast, the next odd round is classic, and one promise covers both.
//!
//! The proposers are the nodes, not the clients. While no fast quorum runs, each slot takes both rounds.

use std::collections::BTreeMap;

use engine_kit::{
    Ballot, Context, EngineInfo, LogIndex, MonoTime, NodeId, Promise, Promises, Rules, Value, ValueId, Vote,
};
use serde::{Deserialize, Serialize};

use crate::multi_paxos::promise;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    Prepare(Ballot),
    Promise(Promise),
    Any(Any),
    /// A proposal repeats the `Any`, for acceptors that have restarted.
    Propose(LogIndex, Value, Any),
    /// Phase 2a of a classic round.
    Accept(Vote),
    Voted(LogIndex, Ballot, ValueId),
    Rejected(Ballot),
}

/// The permission to vote for any value in a fast round, in the slots after `after`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Any {
    ballot: Ballot,
    after: LogIndex,
}

#[derive(Debug, Default)]
pub struct FastPaxos {
    any: Option<Any>,
    /// The fast round that this process coordinates, and its promises until they are a majority.
    own: Option<(Ballot, Option<Promises>)>,
    slots: BTreeMap<LogIndex, Slot>,
}

/// What a learner has seen of an open slot.
#[derive(Debug, Default)]
struct Slot {
    values: Vec<Value>,
    /// The highest round with a vote, when this node saw its first vote, and its votes.
    ballot: Ballot,
    since: MonoTime,
    votes: BTreeMap<NodeId, ValueId>,
}

type Cx = Context<FastPaxos>;

fn fast(ballot: Ballot) -> Ballot {
    Ballot::new(ballot.round & !1, ballot.node)
}

fn classic(ballot: Ballot) -> Ballot {
    Ballot::new(ballot.round | 1, ballot.node)
}

/// Returns the smallest size at which two fast quorums and a majority share an acceptor: 3 of 3, 4 of 5, 6 of 7.
fn fast_quorum(cx: &Cx) -> usize {
    (2 * cx.voters().len() - cx.majority()) / 2 + 1
}

/// Returns the value with the most votes, and their number. If a fast quorum may have chosen a value, that value has more
/// than half of the votes of any majority. So this is the coordinator's rule of figure 2.
fn most_frequent(votes: impl Iterator<Item = ValueId>) -> Option<(ValueId, usize)> {
    let mut counts = BTreeMap::new();
    votes.for_each(|id| *counts.entry(id).or_insert(0) += 1);
    counts.into_iter().max_by_key(|(_, count)| *count)
}

impl Slot {
    fn value(&self, id: ValueId) -> Option<Value> {
        self.values.iter().find(|value| value.id() == id).cloned()
    }
}

impl Rules for FastPaxos {
    type Message = Message;
    /// The fast round of the promised pair.
    type State = Ballot;

    const INFO: EngineInfo = EngineInfo { appends_at_any_node: true, ..EngineInfo::new("fast") };

    fn propose(&mut self, cx: &mut Cx, value: Value) -> Option<LogIndex> {
        let any = self.any.filter(|any| any.ballot == *cx.state() && cx.coordinator() == Some(any.ballot.node))?;
        let slot = cx.awaited().max(any.after).next();
        cx.broadcast_unsynced(Message::Propose(slot, value, any));
        Some(slot)
    }

    fn receive(&mut self, cx: &mut Cx, from: NodeId, message: Message) {
        match message {
            Message::Prepare(ballot) if promise(cx, ballot) => {
                Promise::parts(cx, ballot, |_| true).into_iter().for_each(|part| cx.send(from, Message::Promise(part)));
            }
            Message::Accept(proposal) if promise(cx, fast(proposal.ballot)) => vote(cx, proposal),
            Message::Prepare(_) | Message::Accept(_) => cx.send(from, Message::Rejected(*cx.state())),
            Message::Promise(part) => self.on_promise(cx, from, part),
            Message::Any(any) => self.on_any(cx, any),
            Message::Propose(slot, value, any) => {
                self.on_any(cx, any);
                let state = self.slots.entry(slot).or_default();
                state.values.extend(state.value(value.id()).is_none().then_some(value));
                self.vote_fast(cx, slot);
                self.learn(cx, slot);
            }
            Message::Voted(slot, ballot, id) => {
                let state = self.slots.entry(slot).or_default();
                if ballot > state.ballot {
                    (state.ballot, state.since, state.votes) = (ballot, cx.now(), BTreeMap::new());
                }
                if ballot == state.ballot {
                    state.votes.insert(from, id);
                    self.learn(cx, slot);
                }
            }
            Message::Rejected(ballot) => _ = promise(cx, ballot),
        }
    }

    /// Phase 1a, in this node's next pair of rounds.
    fn recover(&mut self, cx: &mut Cx) {
        let (count, position) = (cx.voters().len() as u64, cx.voters().partition_point(|node| *node < cx.me()) as u64);
        let pair = (cx.state().round / 2 / count + 1) * count + position;
        let ballot = Ballot::new(2 * pair, cx.me());
        promise(cx, ballot);
        self.own = Some((ballot, Some(Promises::default())));
        cx.broadcast(Message::Prepare(ballot));
    }

    fn poll(&mut self, cx: &mut Cx) {
        self.slots.retain(|slot, _| !cx.is_decided(*slot));
        match self.own {
            _ if !cx.is_coordinator() => self.own = None,
            Some((ballot, _)) if ballot == *cx.state() => self.resolve_collisions(cx, ballot),
            _ => self.recover(cx),
        }
    }
}

/// Phase 2b.
fn vote(cx: &mut Cx, vote: Vote) {
    let voted = Message::Voted(vote.slot, vote.ballot, vote.value.id());
    if cx.accept(vote) {
        cx.broadcast(voted);
    }
}

impl FastPaxos {
    /// Once a majority has promised, finishes the used slots in the classic round, and opens the fast round for the others.
    fn on_promise(&mut self, cx: &mut Cx, from: NodeId, part: Promise) {
        let Some((ballot, promises)) = self.own.as_mut().filter(|(ballot, _)| *ballot == part.ballot) else { return };
        let Some(promises) = promises.take_if(|promises| promises.add(from, part) >= cx.majority()) else { return };
        let after = promises.last_slot().max(cx.awaited());
        for slot in cx.open_slots(promises.committed(), after) {
            let best = most_frequent(promises.highest(slot).map(Value::id)).map(|(id, _)| id);
            let value =
                promises.highest(slot).find(|value| Some(value.id()) == best).cloned().unwrap_or_else(Value::noop);
            cx.broadcast_unsynced(Message::Accept(Vote { slot, ballot: classic(*ballot), value }));
        }
        cx.broadcast_unsynced(Message::Any(Any { ballot: *ballot, after }));
    }

    fn on_any(&mut self, cx: &mut Cx, any: Any) {
        if promise(cx, any.ballot) && self.any.replace(any) != Some(any) {
            self.slots.keys().for_each(|slot| self.vote_fast(cx, *slot));
        }
    }

    /// Votes for the first proposal of a slot, once in each fast round.
    fn vote_fast(&self, cx: &mut Cx, slot: LogIndex) {
        if let Some(Any { ballot, .. }) = self.any.filter(|any| any.ballot == *cx.state() && slot > any.after)
            && cx.vote(slot).is_none_or(|held| held.ballot < ballot)
            && let Some(value) = self.slots[&slot].values.first().cloned()
        {
            vote(cx, Vote { slot, ballot, value });
        }
    }

    fn learn(&self, cx: &mut Cx, slot: LogIndex) {
        let state = &self.slots[&slot];
        let quorum = if state.ballot == fast(state.ballot) { fast_quorum(cx) } else { cx.majority() };
        if let Some((id, _)) = most_frequent(state.votes.values().copied()).filter(|(_, count)| *count >= quorum) {
            match state.value(id) {
                Some(value) => cx.decide(slot, value),
                None => cx.decide_id(slot, id),
            }
        }
    }

    /// Starts the classic round in each slot that a majority has voted in, and that a fast quorum cannot decide in time.
    fn resolve_collisions(&mut self, cx: &mut Cx, ballot: Ballot) {
        let majority = cx.majority();
        for (slot, state) in self.slots.iter_mut().filter(|(_, it)| it.ballot == ballot && it.votes.len() >= majority) {
            let Some((id, count)) = most_frequent(state.votes.values().copied()) else { continue };
            let missing = cx.voters().iter().filter(|node| !state.votes.contains_key(node) && !cx.is_suspected(**node));
            let is_late = cx.now().since(state.since) >= cx.config().timing.election_timeout / 2;
            if (count + missing.count() < fast_quorum(cx) || is_late)
                && let Some(value) = state.value(id)
            {
                (state.ballot, state.votes) = (classic(ballot), BTreeMap::new());
                cx.broadcast_unsynced(Message::Accept(Vote { slot: *slot, ballot: state.ballot, value }));
            }
        }
    }
}

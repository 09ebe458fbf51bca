//! Mencius (Mao, Junqueira and Marzullo, "Mencius: Building Efficient Replicated State Machines for WANs", OSDI 2008, §4).
//!
//! ```text
//!   slot    1        2      3        4         5
//!   owner   B        C      A        B         C
//!           suggest  skip   suggest  suggest   revoked by the coordinator, because C is suspected
//! ```
//!
//! The voters own the slots in turn. Each slot is an instance of Paxos whose round 0 belongs to its owner, and in which the other
//! nodes may introduce only a no-op. So an owner can *skip* its slot without a quorum: no other value can ever be chosen there.
//!
//! Unlike in the paper, skips are sent at once, and slots are committed in order. An owner whose next slots are revoked gives its
//! commands to the coordinator, instead of making all nodes skip to the end of those slots.

use std::collections::BTreeMap;

use engine_kit::{
    Acknowledgements, Ballot, Context, EngineInfo, EngineOption, LogIndex, NodeId, OptionKind, Promise, Promises,
    Rules, Value, ValueId, Vote,
};
use serde::{Deserialize, Serialize};

pub const REVOKED_TURNS: EngineOption = EngineOption {
    name: "revoked-turns",
    help: "The coordinator keeps at least this many future slots of a suspected node revoked (β).",
    kind: OptionKind::Number { default: 16, min: 1, max: 1024 },
    must_agree: false,
};

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Phase 2a. In round 0, this is the owner's suggestion.
    Propose(Vote),
    Accept(LogIndex, Ballot),
    Learn(LogIndex, ValueId),
    Skip(LogIndex),
    /// Phase 1 for the slots of this owner.
    Prepare(NodeId, Revocation),
    Promise(NodeId, Promise),
    Rejected(NodeId, Revocation),
}

/// A ballot for all slots of one owner up to a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Revocation {
    ballot: Ballot,
    through: LogIndex,
}

#[derive(Debug, Default)]
pub struct Mencius {
    /// This node has used all its slots up to here.
    used_through: LogIndex,
    acks: Acknowledgements,
    /// This node's latest revocation of each owner, with its promises until they are a majority.
    revocations: BTreeMap<NodeId, (Revocation, Option<Promises>)>,
}

type Cx = Context<Mencius>;

fn owner(voters: &[NodeId], slot: LogIndex) -> NodeId {
    voters[(slot.0 % voters.len() as u64) as usize]
}

fn open_slots_of(cx: &Cx, node: NodeId, after: LogIndex, through: LogIndex) -> Vec<LogIndex> {
    cx.open_slots(after, through).into_iter().filter(|slot| owner(cx.voters(), *slot) == node).collect()
}

fn promised(cx: &Cx, owner: NodeId) -> Revocation {
    cx.state().get(&owner).copied().unwrap_or_default()
}

/// Raises the promise for an owner's slots. Returns false if a higher ballot is promised.
fn promise(cx: &mut Cx, owner: NodeId, new: Revocation) -> bool {
    let old = promised(cx, owner);
    if new.ballot > old.ballot {
        cx.state_mut().insert(owner, Revocation { through: new.through.max(old.through), ..new });
    }
    new.ballot >= old.ballot
}

impl Rules for Mencius {
    type Message = Message;
    /// The promise for each owner's slots.
    type State = BTreeMap<NodeId, Revocation>;

    const INFO: EngineInfo = EngineInfo {
        appends_at_any_node: true,
        has_implicit_noops: true,
        options: &[REVOKED_TURNS],
        ..EngineInfo::new("mencius")
    };

    /// Rule 1: suggests the value in this node's next slot.
    fn propose(&mut self, cx: &mut Cx, value: Value) -> Option<LogIndex> {
        let revoked = promised(cx, cx.me()).through;
        if revoked > cx.awaited() && !cx.is_coordinator() {
            return None;
        }
        self.skip_through(cx, revoked);
        let slot = self.next_slot(cx);
        self.use_slot(cx, slot, value);
        Some(slot)
    }

    fn receive(&mut self, cx: &mut Cx, from: NodeId, message: Message) {
        match message {
            Message::Propose(vote) => on_propose(cx, from, vote),
            Message::Accept(slot, ballot) => {
                if let Some(id) = self.acks.add(from, slot, ballot, cx.majority()) {
                    cx.broadcast_unsynced(Message::Learn(slot, id));
                }
            }
            Message::Learn(slot, id) => cx.decide_id(slot, id),
            Message::Skip(slot) => cx.decide(slot, Value::noop()),
            Message::Prepare(node, revocation) if promise(cx, node, revocation) => {
                let voters = cx.voters().to_vec();
                for part in Promise::parts(cx, revocation.ballot, |slot| owner(&voters, slot) == node) {
                    cx.send(from, Message::Promise(node, part));
                }
            }
            Message::Prepare(node, _) => cx.send(from, Message::Rejected(node, promised(cx, node))),
            Message::Promise(node, part) => self.on_promise(cx, from, node, part),
            Message::Rejected(node, revocation) => _ = promise(cx, node, revocation),
        }
    }

    fn recover(&mut self, cx: &mut Cx) {
        for node in cx.voters().to_vec() {
            if !open_slots_of(cx, node, cx.committed(), cx.awaited()).is_empty() {
                self.revoke(cx, node, cx.awaited());
            }
        }
    }

    fn poll(&mut self, cx: &mut Cx) {
        // Rule 2: no command waits for a slot that this node has left unused.
        self.skip_through(cx, cx.awaited());
        if cx.is_coordinator() {
            self.revoke_suspected(cx);
        } else {
            self.revocations.clear();
        }
    }
}

/// Phase 2b: votes unless the slot has a promise or a vote with a higher ballot.
fn on_propose(cx: &mut Cx, from: NodeId, vote: Vote) {
    let Vote { slot, ballot, .. } = vote;
    let node = owner(cx.voters(), slot);
    let revocation = promised(cx, node);
    if slot <= revocation.through && ballot < revocation.ballot {
        return cx.send(from, Message::Rejected(node, revocation));
    }
    if cx.vote(slot).is_none_or(|held| held.ballot <= ballot || held.is_decided()) && cx.accept(vote) {
        cx.send(from, Message::Accept(slot, ballot));
    }
}

impl Mencius {
    /// Returns this node's first unused slot.
    fn next_slot(&mut self, cx: &mut Cx) -> LogIndex {
        loop {
            let slot = self.used_through.max(cx.committed()).next();
            if owner(cx.voters(), slot) == cx.me() {
                match cx.vote(slot).cloned() {
                    None => return slot,
                    // The node has used the slot before a restart, but may not have told the others.
                    Some(vote) if vote.ballot.round == 0 => self.use_slot(cx, slot, vote.value),
                    Some(_) => {}
                }
            }
            self.used_through = slot;
        }
    }

    fn skip_through(&mut self, cx: &mut Cx, last: LogIndex) {
        while let Some(slot) = Some(self.next_slot(cx)).filter(|slot| *slot <= last) {
            self.use_slot(cx, slot, Value::noop());
        }
    }

    /// Suggests a value, or skips the slot with a no-op. The message waits for the owner's disk: after a restart, the owner
    /// could otherwise put a second value into round 0.
    fn use_slot(&mut self, cx: &mut Cx, slot: LogIndex, value: Value) {
        let vote = Vote { slot, ballot: Ballot::new(0, cx.me()), value };
        self.used_through = slot;
        self.acks.begin(cx, &vote);
        cx.accept(vote.clone());
        let message = if vote.value.is_noop() { Message::Skip(slot) } else { Message::Propose(vote) };
        cx.broadcast(message);
    }

    /// Rule 3 with optimisation 3: revokes the slots of suspected nodes in advance, 2β turns at a time.
    fn revoke_suspected(&mut self, cx: &mut Cx) {
        let margin = cx.config().options.number(&REVOKED_TURNS) * cx.voters().len() as u64;
        for node in Vec::from_iter(cx.voters().iter().copied().filter(|node| cx.is_suspected(*node))) {
            let is_due = self.revocations.get(&node).is_none_or(|(last, _)| {
                let is_finished = || open_slots_of(cx, node, cx.committed(), last.through).is_empty();
                last.ballot < promised(cx, node).ballot || last.through.0 < cx.awaited().0 + margin && is_finished()
            });
            if is_due && cx.awaited() > cx.committed() {
                self.revoke(cx, node, LogIndex(cx.awaited().0 + 2 * margin));
            }
        }
    }

    /// Phase 1a. It also covers the slots of earlier revocations, whose proposals the new ballot preempts.
    fn revoke(&mut self, cx: &mut Cx, node: NodeId, through: LogIndex) {
        let old = promised(cx, node);
        let revocation =
            Revocation { ballot: Ballot::new(old.ballot.round + 1, cx.me()), through: through.max(old.through) };
        promise(cx, node, revocation);
        self.revocations.insert(node, (revocation, Some(Promises::default())));
        cx.broadcast(Message::Prepare(node, revocation));
    }

    /// Once a majority has promised, proposes the owner's suggestion where it may have been chosen, and elsewhere a no-op.
    fn on_promise(&mut self, cx: &mut Cx, from: NodeId, node: NodeId, part: Promise) {
        let Some((Revocation { ballot, through }, promises)) = self.revocations.get_mut(&node) else { return };
        let is_majority = |promises: &mut Promises| part.ballot == *ballot && promises.add(from, part) >= cx.majority();
        let Some(promises) = promises.take_if(is_majority) else { return };
        for slot in open_slots_of(cx, node, promises.committed(), *through) {
            let value = promises.highest(slot).next().cloned().unwrap_or_else(Value::noop);
            let proposal = Vote { slot, ballot: *ballot, value };
            self.acks.begin(cx, &proposal);
            cx.broadcast_unsynced(Message::Propose(proposal));
        }
    }
}

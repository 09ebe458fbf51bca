//! Plain Multi-Paxos (Lamport, "Paxos Made Simple", 2001, §2.2 and §3).
//!
//! ```text
//!   once for each leader   Prepare ──▶ Promise, with the acceptor's votes
//!   for each slot          Accept ──▶ Accepted ──a majority──▶ Commit
//! ```
//!
//! The kit's coordinator is the leader. An acceptor stores its votes, and one promise for all slots.

use engine_kit::{
    Acknowledgements, Ballot, Context, EngineInfo, LogIndex, NodeId, Promise, Promises, Rules, Value, ValueId, Vote,
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    Prepare(Ballot),
    Promise(Promise),
    Accept(Vote),
    Accepted(LogIndex, Ballot),
    Commit(LogIndex, ValueId),
    /// The acceptor has promised this higher ballot.
    Rejected(Ballot),
}

/// The volatile state of a node. Only a leader has any.
#[derive(Debug, Default)]
pub struct MultiPaxos {
    ballot: Ballot,
    phase: Phase,
    acks: Acknowledgements,
    /// The Accepts and Commits that are to reach all acceptors.
    outbox: Vec<Message>,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Following,
    Preparing(Promises),
    Leading {
        last_slot: LogIndex,
    },
}

/// Rules that contain Multi-Paxos. Their durable state is the promised ballot.
pub trait PaxosRules: Rules<State = Ballot, Message: From<Message>> {}

impl PaxosRules for MultiPaxos {}

impl Rules for MultiPaxos {
    type Message = Message;
    type State = Ballot;

    const INFO: EngineInfo = EngineInfo::new("plain");

    fn propose(&mut self, cx: &mut Context<Self>, value: Value) -> Option<LogIndex> {
        self.append(cx, value)
    }

    fn receive(&mut self, cx: &mut Context<Self>, from: NodeId, message: Message) {
        self.handle(cx, from, message);
    }

    fn recover(&mut self, cx: &mut Context<Self>) {
        self.prepare(cx);
    }

    fn poll(&mut self, cx: &mut Context<Self>) {
        // The ballot is durable already, so the leader's disk works in parallel with the other disks.
        self.take_requests(cx).into_iter().for_each(|request| cx.broadcast_unsynced(request));
    }
}

/// Raises the acceptor's promise. Returns false if it has promised a higher ballot.
pub(crate) fn promise<R: Rules<State = Ballot>>(cx: &mut Context<R>, ballot: Ballot) -> bool {
    if ballot > *cx.state() {
        *cx.state_mut() = ballot;
    }
    ballot == *cx.state()
}

/// Phase 2b: votes unless a higher ballot is promised. Returns the response, which must wait for the disk.
pub(crate) fn accept<R: PaxosRules>(cx: &mut Context<R>, vote: Vote) -> Option<Message> {
    let Vote { slot, ballot, .. } = vote;
    if !promise(cx, ballot) {
        return Some(Message::Rejected(*cx.state()));
    }
    cx.accept(vote).then_some(Message::Accepted(slot, ballot))
}

impl MultiPaxos {
    /// Phase 1a. The leader promises first, so that it cannot use the ballot again after a restart.
    pub(crate) fn prepare<R: PaxosRules>(&mut self, cx: &mut Context<R>) {
        self.ballot = Ballot::new(cx.state().round + 1, cx.me());
        self.phase = Phase::Preparing(Promises::default());
        promise(cx, self.ballot);
        cx.broadcast(Message::Prepare(self.ballot).into());
    }

    pub(crate) fn handle<R: PaxosRules>(&mut self, cx: &mut Context<R>, from: NodeId, message: Message) {
        match message {
            // Phase 1b.
            Message::Prepare(ballot) if promise(cx, ballot) => {
                for part in Promise::parts(cx, ballot, |_| true) {
                    cx.send(from, Message::Promise(part).into());
                }
            }
            Message::Prepare(_) => cx.send(from, Message::Rejected(*cx.state()).into()),
            Message::Promise(part) => self.on_promise(cx, from, part),
            Message::Accept(vote) => {
                if let Some(response) = accept(cx, vote) {
                    cx.send(from, response.into());
                }
            }
            Message::Accepted(slot, ballot) => {
                let chosen = self.acks.add(from, slot, ballot, cx.majority());
                self.outbox.extend(chosen.map(|id| Message::Commit(slot, id)));
            }
            Message::Commit(slot, id) => cx.decide_id(slot, id),
            Message::Rejected(ballot) => _ = promise(cx, ballot),
        }
    }

    /// Once a majority has promised, proposes the highest vote of each open slot, and fills the gaps with no-ops.
    fn on_promise<R: PaxosRules>(&mut self, cx: &mut Context<R>, from: NodeId, part: Promise) {
        let Phase::Preparing(promises) = &mut self.phase else { return };
        if part.ballot != self.ballot || promises.add(from, part) < cx.majority() {
            return;
        }
        let promises = std::mem::take(promises);
        let last_slot = promises.last_slot().max(cx.awaited());
        self.phase = Phase::Leading { last_slot };
        for slot in cx.open_slots(promises.committed(), last_slot) {
            self.request_votes(cx, slot, promises.highest(slot).next().cloned().unwrap_or_else(Value::noop));
        }
    }

    /// Proposes a value in the next free slot.
    pub(crate) fn append<R: PaxosRules>(&mut self, cx: &Context<R>, value: Value) -> Option<LogIndex> {
        let Phase::Leading { last_slot } = &mut self.phase else { return None };
        let slot = cx.committed().max(*last_slot).next();
        *last_slot = slot;
        self.request_votes(cx, slot, value);
        Some(slot)
    }

    /// Phase 2a.
    fn request_votes<R: PaxosRules>(&mut self, cx: &Context<R>, slot: LogIndex, value: Value) {
        let proposal = Vote { slot, ballot: self.ballot, value };
        self.acks.begin(cx, &proposal);
        self.outbox.push(Message::Accept(proposal));
    }

    /// Leads as long as this node coordinates, and returns the requests for all acceptors.
    pub(crate) fn take_requests<R: PaxosRules>(&mut self, cx: &mut Context<R>) -> Vec<Message> {
        if !cx.is_coordinator() {
            self.phase = Phase::Following;
        } else if matches!(self.phase, Phase::Following) || *cx.state() > self.ballot {
            self.prepare(cx);
        }
        std::mem::take(&mut self.outbox)
    }
}

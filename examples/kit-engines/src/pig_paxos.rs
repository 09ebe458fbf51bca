//! PigPaxos (Charapko, Ailijiang and Demirbas, "PigPaxos: Devouring the Communication Bottlenecks in Distributed Consensus",
//! SIGMOD 2021).
//!
//! ```text
//!   leader ──Relay──▶ a random member of each group ──Relayed──▶ the whole group
//!          ◀─Votes───                               ◀─Voted─────
//! ```
//!
//! The decisions are those of [Multi-Paxos](crate::multi_paxos), but the leader exchanges messages with only one node of each
//! group. It draws new relays for each batch, so no follower becomes the next bottleneck.
//!
//! Two things differ from the paper. Phase 1 is not relayed. And after a stall, the leader sends directly for a while instead of
//! drawing relays again, because the followers may be partitioned from each other.

use std::collections::{BTreeMap, BTreeSet};

use engine_kit::{Ballot, Context, EngineInfo, EngineOption, LogIndex, MonoTime, NodeId, OptionKind, Rules, Value};
use serde::{Deserialize, Serialize};

use crate::multi_paxos::{self, Message as Paxos, MultiPaxos, PaxosRules};

pub const RELAY_GROUPS: EngineOption = EngineOption {
    name: "relay-groups",
    help: "The number of groups into which a leader divides its followers.",
    kind: OptionKind::Number { default: 2, min: 1, max: 31 },
    must_agree: false,
};

/// After a stall, the leader uses no relays for this many election timeouts.
const DIRECT_TIMEOUTS: u32 = 20;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    Direct(Paxos),
    /// Asks a relay to pass an Accept or a Commit to this group, which includes the relay.
    Relay(Paxos, Vec<NodeId>),
    Relayed(Paxos),
    Voted(LogIndex, Ballot),
    /// Tells the leader which members of a group have voted.
    Votes(LogIndex, Ballot, BTreeSet<NodeId>),
}

impl From<Paxos> for Message {
    fn from(message: Paxos) -> Message {
        Message::Direct(message)
    }
}

#[derive(Debug, Default)]
pub struct PigPaxos {
    paxos: MultiPaxos,
    direct_until: MonoTime,
    /// The proposals for which this node is collecting the votes of its group.
    rounds: BTreeMap<(LogIndex, Ballot), Round>,
}

#[derive(Debug)]
struct Round {
    group_size: usize,
    voted: BTreeSet<NodeId>,
    deadline: MonoTime,
}

impl PaxosRules for PigPaxos {}

impl Rules for PigPaxos {
    type Message = Message;
    type State = Ballot;

    const INFO: EngineInfo = EngineInfo { options: &[RELAY_GROUPS], ..EngineInfo::new("pigpaxos") };

    fn propose(&mut self, cx: &mut Context<Self>, value: Value) -> Option<LogIndex> {
        self.paxos.append(cx, value)
    }

    fn receive(&mut self, cx: &mut Context<Self>, from: NodeId, message: Message) {
        match message {
            Message::Relay(request, group) => self.relay(cx, &request, group),
            Message::Relayed(Paxos::Accept(vote)) => {
                let leader = vote.ballot.node;
                match multi_paxos::accept(cx, vote) {
                    Some(Paxos::Accepted(slot, ballot)) => cx.send(from, Message::Voted(slot, ballot)),
                    Some(rejection) => cx.send(leader, rejection.into()),
                    None => {}
                }
            }
            Message::Direct(message) | Message::Relayed(message) => self.paxos.handle(cx, from, message),
            Message::Voted(slot, ballot) => match self.rounds.get_mut(&(slot, ballot)) {
                Some(round) => _ = round.voted.insert(from),
                // The leader may still need a vote that has missed the relay's deadline.
                None => cx.send_unsynced(ballot.node, Message::Votes(slot, ballot, [from].into())),
            },
            Message::Votes(slot, ballot, voters) => {
                voters.into_iter().for_each(|voter| self.paxos.handle(cx, voter, Paxos::Accepted(slot, ballot)));
            }
        }
    }

    fn recover(&mut self, cx: &mut Context<Self>) {
        self.direct_until = cx.now() + cx.config().timing.election_timeout * DIRECT_TIMEOUTS;
        self.paxos.prepare(cx);
    }

    fn poll(&mut self, cx: &mut Context<Self>) {
        let requests = self.paxos.take_requests(cx);
        if cx.now() < self.direct_until {
            requests.into_iter().for_each(|request| cx.broadcast_unsynced(request.into()));
        } else if !requests.is_empty() {
            send_through_relays(cx, requests);
        }
        self.rounds.retain(|&(slot, ballot), round| {
            let is_over = round.voted.len() >= round.group_size || cx.now() >= round.deadline;
            if is_over {
                cx.send_unsynced(ballot.node, Message::Votes(slot, ballot, std::mem::take(&mut round.voted)));
            }
            !is_over
        });
    }
}

/// Divides the followers into groups of consecutive ids, and sends the requests to one working member of each group.
fn send_through_relays(cx: &mut Context<PigPaxos>, requests: Vec<Paxos>) {
    let followers = Vec::from_iter(cx.voters().iter().copied().filter(|node| *node != cx.me()));
    let count = cx.config().options.number(&RELAY_GROUPS) as usize;
    for number in 0..count {
        let group = &followers[followers.len() * number / count..followers.len() * (number + 1) / count];
        let working = Vec::from_iter(group.iter().filter(|node| !cx.is_suspected(**node)));
        if let Some(relay) = working.get(cx.random_below(working.len())).copied().or(group.first()) {
            requests
                .iter()
                .for_each(|request| cx.send_unsynced(*relay, Message::Relay(request.clone(), group.to_vec())));
        }
    }
    requests.into_iter().for_each(|request| cx.send_unsynced(cx.me(), request.into()));
}

impl PigPaxos {
    fn relay(&mut self, cx: &mut Context<Self>, request: &Paxos, group: Vec<NodeId>) {
        if let Paxos::Accept(vote) = request {
            let group_size = group.iter().filter(|node| !cx.is_suspected(**node)).count();
            let deadline = cx.now() + cx.config().timing.heartbeat_interval;
            self.rounds.entry((vote.slot, vote.ballot)).or_insert(Round {
                group_size,
                voted: BTreeSet::new(),
                deadline,
            });
        }
        group.into_iter().for_each(|member| cx.send_unsynced(member, Message::Relayed(request.clone())));
    }
}

//! The interface between a protocol and the kit: the [`Rules`] that the kit calls, and the [`Context`] that they call.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::hash::Hash;

use consensus_api::{EngineConfig, EngineInfo, LogIndex, MonoTime, NodeId, SeededRandom, WriteId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::link::QUEUED_MAX;
use crate::peers::Peers;
use crate::slots::Slots;
use crate::value::{Value, ValueId, Vote};

/// How a fixed set of voters decides the values of slots.
///
/// The rules run only at voters. `Self` is their volatile state, which begins as its default after each restart. After a
/// membership change, and when a new coordinator has committed its first entry, the durable state and the undecided slots begin anew too.
///
/// Safety must survive lost, duplicated and reordered messages. Progress needs no retries: the kit retransmits messages, copies
/// decisions between nodes, and calls [`recover`](Self::recover) if that is not enough.
pub trait Rules: Default + Debug + Send + 'static {
    /// The messages between voters. Each may carry at most one [`Value`]; the kit combines messages into packets.
    type Message: Clone + Debug + Eq + Hash + Serialize + DeserializeOwned + Send + Sync;
    /// What a voter stores besides its votes, such as its promises. Each change writes all of it, so keep it small.
    type State: Default + Debug + Serialize + DeserializeOwned + Send;

    /// Describes the engine. The kit reads `name`, `options`, `appends_at_any_node` and `has_implicit_noops`.
    const INFO: EngineInfo;

    /// Proposes a value in exactly one slot above the commit index, and returns that slot. If another value is decided there,
    /// the kit proposes the value again. Before a value is decided, a majority must have [accepted](Context::accept) it.
    ///
    /// After `None`, the coordinator tries again later, and any other node gives the value to the coordinator.
    fn propose(&mut self, cx: &mut Context<Self>, value: Value) -> Option<LogIndex>;

    /// Handles a message from a voter, which may be this node.
    fn receive(&mut self, cx: &mut Context<Self>, from: NodeId, message: Self::Message);

    /// Decides the open slots through [`Context::awaited`], whatever has happened to their proposers. The kit calls this at the
    /// coordinator when commands have waited for an election timeout without any commit, and again after longer and longer waits.
    fn recover(&mut self, cx: &mut Context<Self>);

    /// Reacts to the time and to changes of the context. It runs after each batch of inputs, at least once per heartbeat
    /// interval, and again until the node sends no more messages to itself. Like all messages, those may arrive later.
    fn poll(&mut self, _cx: &mut Context<Self>) {}
}

/// What the [`Rules`] can see and do at one voter.
#[derive(Debug)]
pub struct Context<R: Rules> {
    pub(crate) config: EngineConfig,
    pub(crate) now: MonoTime,
    pub(crate) voters: Vec<NodeId>,
    pub(crate) coordinator: Option<NodeId>,
    pub(crate) peers: Peers,
    pub(crate) slots: Slots,
    pub(crate) state: R::State,
    /// Whether the next write must contain the hard state.
    pub(crate) is_state_changed: bool,
    /// The messages that wait for a write, and the messages that may leave.
    pub(crate) held: VecDeque<(WriteId, NodeId, R::Message)>,
    pub(crate) ready: VecDeque<(NodeId, R::Message)>,
    pub(crate) persisted: WriteId,
    pub(crate) random: SeededRandom,
}

impl<R: Rules> Context<R> {
    /// Returns this node's id.
    pub fn me(&self) -> NodeId {
        self.config.node
    }

    /// Returns the voters in the order of their ids.
    pub fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    /// Returns the size of the smallest majority of the voters.
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Returns the node that coordinates, as far as this node knows. Two nodes may both name themselves for a while, so
    /// safety must not depend on it.
    pub fn coordinator(&self) -> Option<NodeId> {
        self.coordinator
    }

    /// Returns whether this node is the [coordinator](Self::coordinator).
    pub fn is_coordinator(&self) -> bool {
        self.coordinator == Some(self.me())
    }

    /// Returns whether a node has been unreachable for an election timeout, or lags by two. This is only a hint.
    pub fn is_suspected(&self, node: NodeId) -> bool {
        node != self.me() && !self.peers.is_current(node, self.now)
    }

    /// Returns the time on this node's clock.
    pub fn now(&self) -> MonoTime {
        self.now
    }

    /// Returns this node's settings, including its timeouts and the values of the options.
    pub fn config(&self) -> &EngineConfig {
        &self.config
    }

    /// Returns a random number below `bound`, which depends only on the node's seed.
    pub fn random_below(&mut self, bound: usize) -> usize {
        self.random.below(bound as u64) as usize
    }

    /// Returns the commit index. The slots through it are decided, and the rules no longer see their votes.
    pub fn committed(&self) -> LogIndex {
        self.slots.commit
    }

    /// Returns the last slot that is committed, or in which some node is known to have seen a command. Clients wait until all
    /// slots through it are decided.
    pub fn awaited(&self) -> LogIndex {
        self.slots.awaited.max(self.slots.commit)
    }

    /// Returns the undecided slots after `after` and through `through`.
    pub fn open_slots(&self, after: LogIndex, through: LogIndex) -> Vec<LogIndex> {
        (after.max(self.committed()).0 + 1..=through.0).map(LogIndex).filter(|slot| !self.is_decided(*slot)).collect()
    }

    /// Returns whether this node knows the decision of a slot.
    pub fn is_decided(&self, slot: LogIndex) -> bool {
        self.slots.is_decided(slot)
    }

    /// Returns this node's last vote in a slot above the commit index. A decision replaces it, as [`Vote::DECIDED`].
    pub fn vote(&self, slot: LogIndex) -> Option<&Vote> {
        self.slots.votes.get(&slot)
    }

    /// Returns the [votes](Self::vote) of all slots above the commit index, in order.
    pub fn votes(&self) -> impl Iterator<Item = &Vote> {
        self.slots.votes.values()
    }

    /// Stores a vote in place of the slot's earlier vote, without comparing their ballots. Returns false, and stores nothing,
    /// if the slot is committed or another value is decided there. Do not acknowledge the vote then.
    ///
    /// # Panics
    /// If the ballot names no node, or its round is 2³² or more.
    pub fn accept(&mut self, vote: Vote) -> bool {
        self.slots.accept(vote)
    }

    /// Records the decision of a slot at this node.
    ///
    /// # Panics
    /// If the slot is above the commit index, and another value is decided there.
    pub fn decide(&mut self, slot: LogIndex, value: Value) {
        self.slots.decide(slot, value);
    }

    /// Records a decision by the id of its value. It takes effect once this node has accepted that value, or at once for a no-op.
    pub fn decide_id(&mut self, slot: LogIndex, id: ValueId) {
        self.slots.decide_id(slot, id);
    }

    /// Returns the durable state.
    pub fn state(&self) -> &R::State {
        &self.state
    }

    /// Returns the durable state for a change, which the next write stores.
    pub fn state_mut(&mut self) -> &mut R::State {
        self.is_state_changed = true;
        &mut self.state
    }

    /// Sends a message once the state and all votes so far are on this node's disk. `to` may be this node.
    pub fn send(&mut self, to: NodeId, message: R::Message) {
        let write = if self.is_state_changed { self.slots.writer.next_write() } else { self.slots.writer.dependency() };
        if write <= self.persisted {
            self.send_unsynced(to, message);
        } else if self.held.len() < QUEUED_MAX {
            self.held.push_back((write, to, message));
        }
    }

    /// Sends a message without waiting for the disk. The message must stay true if this node loses its latest writes.
    pub fn send_unsynced(&mut self, to: NodeId, message: R::Message) {
        self.ready.push_back((to, message));
    }

    /// [Sends](Self::send) a message to all voters, including this node.
    pub fn broadcast(&mut self, message: R::Message) {
        (0..self.voters.len()).for_each(|position| self.send(self.voters[position], message.clone()));
    }

    /// Sends a message to all voters, including this node, [without waiting for the disk](Self::send_unsynced).
    pub fn broadcast_unsynced(&mut self, message: R::Message) {
        self.ready.extend(self.voters.iter().map(|voter| (*voter, message.clone())));
    }

    /// Releases the messages that have waited for this write.
    pub(crate) fn on_persisted(&mut self, write: WriteId) {
        self.persisted = write;
        self.slots.writer.persisted(write);
        let count = self.held.partition_point(|(after, ..)| *after <= write);
        self.ready.extend(self.held.drain(..count).map(|(_, to, message)| (to, message)));
    }
}

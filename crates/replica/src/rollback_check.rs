//! Keeps an old copy of a store out of the cluster, for any engine and transport. `spec/Rollback.tla` has the rule. This
//! module reads no clock and does no I/O.
//!
//! **The guarantee.** An engine never gets a message of a store that lacks something which this node has seen of it, nor
//! of a node that has worked with such a store. Only a store that went back in time stops.
//!
//! ```text
//!   start ─▶ greet the members ─▶ all answer, or enough after a wait ─▶ store the new run ─▶ exchange messages
//!                └ a member has seen more of this store ─▶ stop
//! ```
//!
//! - Every message carries a [`VersionVector`], which tells how far the sender knows each member's [history](crate::history). A
//!   message whose stamp the receiver cannot explain waits until the two nodes have exchanged their whole histories.
//! - Every write to the log stores the current stamp in the same batch, so evidence costs no sync. A node that has
//!   nothing to write hands the stamp to the operating system, which keeps it through a crash of the process.
//! - A node announces only what its disk has synced, so no crash can make it look like an old copy.
//! - A start that no quorum has checked is not recorded, so further starts cannot push evidence out of a history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus_api::{EngineConfig, Membership, MonoTime, NodeId, StoreId, WriteId};
use serde::{Deserialize, Serialize};

use crate::history::{Comparison, Histories, Run, VersionVector};

/// The first byte of a [`Greeting`], which uses the control lane so that no snapshot delays it.
pub(crate) const GREETING_TAG: u8 = 0xe3;
/// How long a starting node that could go ahead still waits for the other members. Any of them may have the only evidence,
/// and nodes that are started together need different times to open their stores.
const STRAGGLER_WAIT: Duration = Duration::from_secs(2);

/// All that a node knows of the stores' histories.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Greeting {
    histories: Histories,
    /// Whether the sender takes part in the cluster.
    is_admitted: bool,
    /// The id of the sender's run, if it wants an answer.
    question: Option<u64>,
    /// The question that this greeting answers.
    answer: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The node waits for answers, at most until this time.
    Waiting {
        until: MonoTime,
    },
    /// The node's new run is on its way to the disk, and no peer may learn of it yet.
    Storing,
    Admitted,
}

/// What the driver must do for the check.
#[derive(Debug, Default)]
pub(crate) struct Output {
    pub(crate) greetings: Vec<(NodeId, Greeting)>,
    /// The histories to store durably. Report the completion to [`RollbackCheck::on_runs_stored`].
    pub(crate) runs: Option<Histories>,
    /// The stamp to store, which needs no sync of its own.
    pub(crate) stamp: Option<VersionVector>,
}

#[derive(Debug)]
pub(crate) struct RollbackCheck {
    node: NodeId,
    /// This node's store, or `None` if it keeps no history. The node then only checks the other stores.
    store: Option<StoreId>,
    /// The random id of this start.
    run: u64,
    /// Whether the log syncs its writes. If not, the node announces only its starts.
    is_synced: bool,
    /// The minimum time between two questions to one peer, and between two stamps that are stored without a write.
    interval: Duration,
    histories: Histories,
    phase: Phase,
    /// The last write that was handed to the log, and the last write that is durable.
    written: WriteId,
    persisted: WriteId,
    answered: BTreeSet<NodeId>,
    has_admitted_peer: bool,
    to_ask: BTreeSet<NodeId>,
    /// The peers that get no further question before `ask_again_at`.
    asked: BTreeSet<NodeId>,
    ask_again_at: MonoTime,
    /// The questions to answer.
    to_answer: BTreeMap<NodeId, u64>,
    /// Whether the members have yet to hear of this node's new run.
    must_announce: bool,
    has_unstored_run: bool,
    runs_in_flight: usize,
    has_unstored_stamp: bool,
    store_stamp_at: MonoTime,
}

impl RollbackCheck {
    /// Starts with the stored histories, which are `None` if the log keeps none. `run` must be random.
    pub(crate) fn new(config: &EngineConfig, stored: Option<Histories>, is_synced: bool, run: u64) -> RollbackCheck {
        let store = config.store.filter(|_| stored.is_some());
        RollbackCheck {
            node: config.node,
            store,
            run,
            is_synced,
            interval: config.timing.heartbeat_interval,
            histories: stored.unwrap_or_default(),
            phase: store.map_or(Phase::Admitted, |_| Phase::Waiting { until: MonoTime::NEVER }),
            written: WriteId(0),
            persisted: WriteId(0),
            answered: BTreeSet::new(),
            has_admitted_peer: false,
            to_ask: BTreeSet::new(),
            asked: BTreeSet::new(),
            ask_again_at: MonoTime::default(),
            to_answer: BTreeMap::new(),
            must_announce: false,
            has_unstored_run: false,
            runs_in_flight: 0,
            has_unstored_stamp: false,
            store_stamp_at: MonoTime::default(),
        }
    }

    /// Returns whether this node's store has a history.
    pub(crate) fn has_history(&self) -> bool {
        self.store.is_some()
    }

    /// Returns whether the members may still find this node to be an old copy before it begins.
    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.phase, Phase::Waiting { .. })
    }

    /// Returns the stamp for a message, or `None` if this node may not send yet.
    pub(crate) fn stamp(&self, members: &Membership) -> Option<VersionVector> {
        (self.phase == Phase::Admitted).then(|| self.histories.stamp(self.store, members))
    }

    /// Returns the stamp that must be stored together with this write.
    pub(crate) fn on_write(&mut self, write: WriteId, members: &Membership) -> VersionVector {
        self.written = write;
        self.stamp_to_store(members)
    }

    /// Returns a stamp that counts all writes so far. The log stores it only together with them or after them.
    pub(crate) fn stamp_to_store(&mut self, members: &Membership) -> VersionVector {
        self.has_unstored_stamp = false;
        let mut stamp = self.histories.stamp(self.store, members);
        if let Some(own) = stamp.0.iter_mut().find(|run| run.id == self.run && !self.is_waiting()) {
            own.writes = self.promised(self.written);
        }
        stamp
    }

    fn promised(&self, write: WriteId) -> u64 {
        if self.is_synced { write.0 } else { 0 }
    }

    pub(crate) fn on_persisted(&mut self, write: WriteId) {
        self.persisted = write;
        if let Some(store) = self.store.filter(|_| !self.is_waiting()) {
            self.histories.set_writes(store, self.promised(write));
        }
    }

    /// Returns whether this node takes part from now on.
    pub(crate) fn on_runs_stored(&mut self) -> bool {
        self.runs_in_flight -= 1;
        let is_admitted = self.phase == Phase::Storing && self.runs_in_flight == 0;
        if is_admitted {
            (self.phase, self.must_announce) = (Phase::Admitted, true);
        }
        is_admitted
    }

    /// Returns whether a message with this stamp may be used. Otherwise asks its sender for its histories.
    pub(crate) fn accepts(&mut self, from: NodeId, stamp: &VersionVector) -> bool {
        let is_accepted = self.phase == Phase::Admitted && self.histories.explains(self.store, stamp);
        if is_accepted {
            self.has_unstored_stamp |= self.histories.advance(stamp);
        } else {
            self.to_ask.insert(from);
        }
        is_accepted
    }

    /// Compares a peer's histories, and adopts them if they agree. A peer gets its answer either way.
    pub(crate) fn on_greeting(&mut self, from: NodeId, greeting: Greeting, members: &Membership) -> Comparison {
        let Greeting { histories, is_admitted, question, answer } = greeting;
        self.to_answer.extend(question.map(|run| (from, run)));
        let comparison = self.histories.compare(self.store, &histories);
        if comparison == Comparison::Agrees {
            self.has_unstored_run |= self.histories.merge(self.store, members, histories);
            self.has_unstored_stamp = true;
            self.has_admitted_peer |= is_admitted;
            if answer.is_none() {
                // The peer is reachable now, so a question that was lost while it was down is repeated at once.
                self.asked.remove(&from);
            }
            if answer == Some(self.run) {
                self.to_ask.remove(&from);
                self.answered.extend(self.is_waiting().then_some(from));
            }
        }
        comparison
    }

    /// Returns when [`RollbackCheck::poll`] must be called next.
    pub(crate) fn deadline(&self) -> MonoTime {
        let ask_at = match self.phase {
            Phase::Waiting { until } => until.min(self.ask_again_at),
            Phase::Admitted if !self.to_ask.is_empty() => self.ask_again_at,
            Phase::Storing | Phase::Admitted => MonoTime::NEVER,
        };
        if self.has_unstored_stamp { ask_at.min(self.store_stamp_at) } else { ask_at }
    }

    /// Returns what is due. Call it after each batch of inputs.
    pub(crate) fn poll(&mut self, now: MonoTime, members: &Membership) -> Output {
        self.end_wait_if_due(now, members);
        let mut output = Output::default();
        if std::mem::take(&mut self.has_unstored_run) {
            self.runs_in_flight += 1;
            output.runs = Some(self.histories.clone());
        }
        if output.runs.is_some() || self.has_unstored_stamp && now >= self.store_stamp_at {
            self.store_stamp_at = now + self.interval;
            output.stamp = Some(self.stamp_to_store(members));
        }
        if self.phase != Phase::Storing {
            output.greetings = self.greetings(now, members);
        }
        output
    }

    /// Begins the new run once all members have answered, or some time after enough of them have.
    fn end_wait_if_due(&mut self, now: MonoTime, members: &Membership) {
        let (Phase::Waiting { mut until }, Some(store)) = (self.phase, self.store) else { return };
        let has_answered = |node| node == self.node || self.answered.contains(&node);
        // The members that this node knows may be gone, but then a quorum of later members has admitted its peer.
        if self.has_admitted_peer || members.quorums().reached(has_answered) {
            until = until.min(now + STRAGGLER_WAIT);
        }
        if now < until && !members.members.keys().copied().all(has_answered) {
            self.phase = Phase::Waiting { until };
            return;
        }
        self.histories.begin_run(self.node, store, Run { id: self.run, writes: self.promised(self.persisted) });
        (self.phase, self.has_unstored_run) = (Phase::Storing, true);
    }

    fn greetings(&mut self, now: MonoTime, members: &Membership) -> Vec<(NodeId, Greeting)> {
        if self.is_waiting() {
            self.to_ask.extend(members.peers_of(self.node).filter(|peer| !self.answered.contains(peer)));
        } else if self.to_ask.is_empty() && self.to_answer.is_empty() && !self.must_announce {
            return Vec::new();
        }
        if now >= self.ask_again_at {
            self.asked.clear();
            self.ask_again_at = now + self.interval;
        }
        let questions: BTreeSet<NodeId> = self.to_ask.difference(&self.asked).copied().collect();
        self.to_ask.retain(|peer| !questions.contains(peer));
        self.asked.extend(&questions);
        let answers = std::mem::take(&mut self.to_answer);
        let mut peers: BTreeSet<NodeId> = questions.iter().chain(answers.keys()).copied().collect();
        if std::mem::take(&mut self.must_announce) {
            peers.extend(members.peers_of(self.node));
        }
        let greeting = |peer| Greeting {
            histories: self.histories.bounded(self.store, members),
            is_admitted: self.phase == Phase::Admitted,
            question: questions.contains(&peer).then_some(self.run),
            answer: answers.get(&peer).copied(),
        };
        peers.into_iter().map(|peer| (peer, greeting(peer))).collect()
    }
}

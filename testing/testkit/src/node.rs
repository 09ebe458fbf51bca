//! A single node with a protocol under test. It executes no effect by itself: a test syncs writes, delivers messages
//! and advances the clock. The disk loses unsynced writes.
//!
//! ```text
//!   step ──▶ engine ──take──▶ write ──▶ unsynced ──sync──▶ disk, then Persisted
//!                       └───▶ messages ──▶ held until their write is synced ──▶ outbox
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{
    AppliedMembership, Ballot, Data, DuplicateFilter, Engine, EngineConfig, EngineStatus, Entry, Input, Limits, LogId,
    LogIndex, LogRead, LogTime, Member, Membership, MonoTime, NodeId, Outgoing, Payload, Protocol, ReadReady,
    Recovered, RecoveredLog, Rejected, Rejection, RequestId, Role, SendSnapshot, SharedEntry, StoreId, Timing, Write,
    WriteId, WriteQuorum, encode_ballot,
};
use engine_core::forwarding::Forwarded;
use engine_core::protocol_engine::{EngineMessage, ProtocolEngine};

/// The durable state of a node.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The encoded hard state, or `None` if none was written.
    pub hard_state: Option<Bytes>,
    /// The highest commit index that was written.
    pub commit: LogIndex,
    /// The entries of the log, by index.
    pub entries: BTreeMap<LogIndex, SharedEntry>,
    /// The slot states, by index.
    pub slot_states: BTreeMap<LogIndex, Bytes>,
    /// The last trimmed entry.
    pub base: LogId,
    /// The index of the last applied entry in the durable tables.
    pub applied: LogIndex,
    /// The members in the tables as of the last trim or snapshot. `None` means the founders.
    pub members: Option<AppliedMembership>,
    /// The hedged commands that have taken effect up to `base`.
    pub duplicates: DuplicateFilter,
}

impl Disk {
    /// Creates a disk with these entries and this commit index, and with `promised` as its hard state.
    pub fn of(entries: impl IntoIterator<Item = SharedEntry>, promised: Ballot, commit: u64) -> Disk {
        let entries = entries.into_iter().map(|entry| (entry.index, entry)).collect();
        Disk { hard_state: Some(encode_ballot(promised)), entries, commit: LogIndex(commit), ..Disk::default() }
    }

    /// Makes a write durable.
    pub fn apply(&mut self, write: &Write) {
        self.hard_state = write.hard_state.clone().or(self.hard_state.take());
        if let Some(from) = write.remove_from {
            self.entries.split_off(&from);
            self.slot_states.split_off(&from);
        }
        self.entries.extend(write.entries.iter().map(|entry| (entry.index, entry.clone())));
        for (index, state) in &write.slot_states {
            match state {
                Some(state) => self.slot_states.insert(*index, state.clone()),
                None => self.slot_states.remove(index),
            };
        }
        self.commit = self.commit.max(write.commit.unwrap_or_default());
    }

    /// Removes the entries and slot states up to and including `base`.
    pub fn trim(&mut self, base: LogId) {
        self.duplicates = self.duplicates_at(base.index);
        self.entries = self.entries.split_off(&base.index.next());
        self.slot_states = self.slot_states.split_off(&base.index.next());
        self.base = base;
    }

    /// Returns the recovered state for an engine that starts from this disk. Its tail has only the last three entries,
    /// so the engine must read older entries from the log.
    pub fn recovered(&self, founders: Membership) -> Recovered {
        let mut log = RecoveredLog {
            hard_state: self.hard_state.clone(),
            commit: self.commit,
            tail: self.entries.values().rev().take(3).rev().cloned().collect(),
            slot_states: self.slot_states.clone().split_off(&self.commit.max(self.base.index).next()),
            ..RecoveredLog::default()
        };
        self.entries.values().for_each(|entry| log.add(entry));
        Recovered {
            base: self.base,
            applied: LogId { index: self.applied, ballot: log.ballots.get(self.applied).unwrap_or(self.base.ballot) },
            log_time: LogTime::default(),
            membership: self.applied_members(Arc::new(founders)),
            duplicates: self.duplicates_at(self.applied),
            log,
        }
    }

    /// Returns the members in the tables, which include every membership and leader entry up to `applied`.
    pub fn applied_members(&self, founders: Arc<Membership>) -> AppliedMembership {
        let mut members = self.members.clone().unwrap_or_else(|| AppliedMembership::initial(founders));
        let since = members.since;
        for (index, entry) in self.entries.range(..=self.applied).filter(|(index, _)| **index > since) {
            match &entry.payload {
                Payload::Membership { membership, .. } => {
                    members.apply(*index, membership);
                }
                Payload::Leader(epoch) => members.epoch = Some(*epoch),
                _ => {}
            }
        }
        members
    }

    /// Returns the hedged commands that have taken effect up to `index`, which must not be below the base.
    pub fn duplicates_at(&self, index: LogIndex) -> DuplicateFilter {
        let mut duplicates = self.duplicates.clone();
        for (_, entry) in self.entries.range(..=index) {
            duplicates.admit(entry.index, &entry.payload);
        }
        duplicates
    }

    /// Returns the requested entries up to the request's byte limit. The first entry is returned even if it exceeds the
    /// limit.
    pub fn read(&self, request: LogRead) -> Vec<SharedEntry> {
        if request.first > request.last {
            return Vec::new();
        }
        let mut bytes = 0;
        let fits = |entry: &&SharedEntry| {
            let is_first = bytes == 0;
            bytes += entry.size_bytes();
            is_first || bytes <= request.bytes_max
        };
        self.entries.range(request.first..=request.last).map(|(_, entry)| entry).take_while(fits).cloned().collect()
    }
}

/// A protocol with its disk and its pending effects.
pub struct ProtocolNode<P: Protocol> {
    /// The engine under test.
    pub engine: ProtocolEngine<P>,
    /// The engine's configuration. A change takes effect at the next [`restart`](Self::restart).
    pub config: EngineConfig,
    /// The founders of the cluster.
    pub members: Membership,
    /// The time that is passed to each step. It starts at 1 s.
    pub now: MonoTime,
    /// The state that survives a restart.
    pub disk: Disk,
    /// The writes that the engine has issued and the test has not synced yet, oldest first.
    pub unsynced: VecDeque<Write>,
    /// The last durable write.
    pub durable: WriteId,
    /// The messages that wait for a write to become durable.
    pub held: Vec<Outgoing<EngineMessage<P::Message>>>,
    /// The messages that may be sent.
    pub outbox: Vec<Outgoing<EngineMessage<P::Message>>>,
    /// The committed entries that the engine has emitted and the test has not applied yet.
    pub committed: Vec<SharedEntry>,
    /// The index of the last applied entry. The disk's tables may lag behind.
    pub applied: LogIndex,
    /// The reads for which the engine has reported a read index.
    pub reads_ready: Vec<ReadReady>,
    /// The requests that the engine has rejected.
    pub rejected: Vec<Rejected>,
    /// The engine's log reads that have not been served yet.
    pub log_read: Vec<LogRead>,
    /// The engine's requests to send a snapshot.
    pub snapshots: Vec<SendSnapshot>,
    /// The peers that the engine last asked to be connected to.
    pub connected_peers: Arc<Membership>,
}

impl<P: Protocol> ProtocolNode<P> {
    /// Creates node `id` of a cluster with voters 1 to 3, with a blank disk.
    pub fn blank(id: u64) -> ProtocolNode<P> {
        ProtocolNode::on(config(id), voters(&[1, 2, 3]), Disk::default())
    }

    /// Creates node `id` of a cluster with voters 1 to 3, with this disk.
    pub fn with_disk(id: u64, disk: Disk) -> ProtocolNode<P> {
        ProtocolNode::on(config(id), voters(&[1, 2, 3]), disk)
    }

    /// Creates a node with these initial members and this disk.
    ///
    /// # Panics
    /// If the engine cannot recover from the disk.
    pub fn on(config: EngineConfig, members: Membership, disk: Disk) -> ProtocolNode<P> {
        let now = MonoTime::from_micros(1_000_000);
        let engine = Engine::recover(config.clone(), disk.recovered(members.clone()), now)
            .expect("the engine accepts its own disk");
        let connected_peers = ProtocolEngine::status(&engine).membership;
        ProtocolNode {
            engine,
            config,
            members,
            now,
            applied: disk.applied,
            disk,
            unsynced: VecDeque::new(),
            durable: WriteId(0),
            held: Vec::new(),
            outbox: Vec::new(),
            committed: Vec::new(),
            reads_ready: Vec::new(),
            rejected: Vec::new(),
            log_read: Vec::new(),
            snapshots: Vec::new(),
            connected_peers,
        }
    }

    /// Returns the node's id.
    pub fn id(&self) -> NodeId {
        self.config.node
    }

    /// Steps the engine and takes its effects.
    pub fn step(&mut self, input: Input<EngineMessage<P::Message>>) {
        self.engine.step(self.now, input);
        self.take();
    }

    /// Moves the engine's effects into the node's fields.
    pub fn take(&mut self) {
        let effects = self.engine.take_effects();
        self.unsynced.extend(effects.write);
        self.held.extend(effects.messages);
        self.release();
        self.committed.extend(effects.committed.into_iter().flat_map(consensus_api::Record::into_entries));
        self.reads_ready.extend(effects.reads_ready);
        self.rejected.extend(effects.rejected);
        self.log_read.extend(effects.log_read);
        self.snapshots.extend(effects.snapshots);
        self.connected_peers = effects.connected_peers.unwrap_or_else(|| self.connected_peers.clone());
    }

    fn release(&mut self) {
        let durable = self.durable;
        let (free, held): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.held).into_iter().partition(|outgoing| outgoing.after <= durable);
        self.outbox.extend(free);
        self.held = held;
    }

    /// Delivers a protocol message from node `from`.
    pub fn receive(&mut self, from: u64, message: P::Message) {
        self.receive_any(from, EngineMessage::Protocol(message));
    }

    /// Delivers a forwarded request or its response.
    pub fn receive_forwarded(&mut self, from: u64, forwarded: Forwarded) {
        self.receive_any(from, EngineMessage::Forwarded(forwarded));
    }

    /// Delivers any kind of engine message from node `from`.
    pub fn receive_any(&mut self, from: u64, message: EngineMessage<P::Message>) {
        self.step(Input::Message { from: NodeId(from), message });
    }

    /// Proposes a small command. `sequence` is the sequence number of the request's id.
    pub fn propose(&mut self, sequence: u64) {
        self.step(Input::Propose { id: self.request(sequence), data: Data::from("value") });
    }

    /// Requests a membership change to `target`. A leader proposes it without asking the voters whether they work.
    /// `sequence` is the sequence number of the request's id.
    pub fn change(&mut self, sequence: u64, target: Membership) {
        let (id, target) = (self.request(sequence), Arc::new(target));
        self.engine.step(self.now, Input::Tick);
        if self.role() != Role::Leader {
            return self.step(Input::ChangeMembership { id, target, is_forced: true });
        }
        self.engine.change_without_confirmation(id, target);
        self.take();
    }

    /// Requests a leadership transfer to node `to`, or to a node of the engine's choice if `to` is `None`. `sequence`
    /// is the sequence number of the request's id.
    pub fn transfer(&mut self, sequence: u64, to: Option<u64>) {
        self.step(Input::TransferLeadership { id: self.request(sequence), to: to.map(NodeId) });
    }

    fn request(&self, sequence: u64) -> RequestId {
        RequestId { origin: self.id(), boot: self.config.boot, sequence }
    }

    /// Completes the oldest `count` writes, and tells the engine that they are durable.
    ///
    /// # Panics
    /// If fewer than `count` writes are unsynced.
    pub fn sync_some(&mut self, count: usize) {
        for write in self.unsynced.drain(..count) {
            self.disk.apply(&write);
            self.durable = write.id;
        }
        self.release();
        self.step(Input::Persisted { write: self.durable });
    }

    /// Completes all writes, including the writes that the engine issues in response.
    pub fn sync(&mut self) {
        while !self.unsynced.is_empty() {
            self.sync_some(self.unsynced.len());
        }
    }

    /// Serves the engine's log reads.
    pub fn serve_log_reads(&mut self) {
        for request in std::mem::take(&mut self.log_read) {
            let entries = self.disk.read(request);
            self.step(Input::EntriesRead { id: request.id, entries });
        }
    }

    /// Applies all committed entries durably.
    pub fn apply(&mut self) {
        let Some(last) = self.committed.drain(..).next_back() else { return };
        self.applied = last.index;
        self.disk.applied = last.index;
        self.step(Input::Applied { through: last.index });
    }

    /// Trims the log up to and including `base`, and tells the engine.
    pub fn trim(&mut self, base: LogId) {
        self.disk.members = Some(self.disk.applied_members(Arc::new(self.members.clone())));
        self.disk.trim(base);
        self.step(Input::Trimmed { base });
    }

    /// Installs a snapshot that covers everything up to `base`.
    pub fn install(&mut self, base: LogId, membership: AppliedMembership) {
        self.install_with(base, membership, DuplicateFilter::default());
    }

    /// Works like [`install`](Self::install), for a snapshot in which hedged commands have taken effect.
    pub fn install_with(&mut self, base: LogId, membership: AppliedMembership, duplicates: DuplicateFilter) {
        self.disk.trim(base);
        self.disk.duplicates = duplicates.clone();
        self.disk.members = Some(membership.clone());
        (self.disk.applied, self.applied) = (base.index, base.index);
        self.committed.clear();
        self.step(Input::SnapshotInstalled { base, log_time: LogTime::default(), membership, duplicates });
    }

    /// Advances the clock by `millis` milliseconds without a tick.
    pub fn advance_clock(&mut self, millis: u64) {
        self.now = self.now + Duration::from_millis(millis);
    }

    /// Advances the clock by `millis` milliseconds, and ticks.
    pub fn tick(&mut self, millis: u64) {
        self.advance_clock(millis);
        self.step(Input::Tick);
    }

    /// Completes the oldest `synced` writes, loses the other writes and all pending effects, and starts the engine
    /// again with another boot id.
    ///
    /// # Panics
    /// If fewer than `synced` writes are unsynced.
    pub fn restart(&mut self, synced: usize) {
        for write in self.unsynced.drain(..synced) {
            self.disk.apply(&write);
        }
        let mut config = self.config.clone();
        (config.boot, config.seed) = (config.boot + 1, config.seed + 100);
        let now = self.now;
        *self = ProtocolNode::on(config, self.members.clone(), self.disk.clone());
        self.now = now.max(self.now);
    }

    /// Takes the messages that may be sent, each with its receiver's id.
    pub fn sent_any(&mut self) -> Vec<(u64, EngineMessage<P::Message>)> {
        std::mem::take(&mut self.outbox).into_iter().map(|outgoing| (outgoing.to.0, outgoing.message)).collect()
    }

    /// Takes the messages that may be sent. Returns the protocol messages, each with its receiver's id, and discards
    /// the other messages.
    pub fn sent(&mut self) -> Vec<(u64, P::Message)> {
        let of_protocol = |(to, message)| match message {
            EngineMessage::Protocol(message) => Some((to, message)),
            _ => None,
        };
        self.sent_any().into_iter().filter_map(of_protocol).collect()
    }

    /// Works like [`sent`](Self::sent), but returns only the messages to `peer`. Messages to other nodes are discarded.
    pub fn sent_to(&mut self, peer: u64) -> Vec<P::Message> {
        self.sent().into_iter().filter(|(to, _)| *to == peer).map(|(_, message)| message).collect()
    }

    /// Takes the reasons of all rejections.
    pub fn rejections(&mut self) -> Vec<Rejection> {
        std::mem::take(&mut self.rejected).into_iter().map(|rejected| rejected.reason).collect()
    }

    /// Returns the engine's current status.
    pub fn status(&self) -> EngineStatus {
        self.engine.status()
    }

    /// Returns the node's current role.
    pub fn role(&self) -> Role {
        self.status().role
    }

    /// Returns the node's ballot: its term and vote in Raft, or its promised ballot in Multi-Paxos.
    pub fn ballot(&self) -> Ballot {
        self.status().ballot
    }

    /// Returns the commit index.
    pub fn commit(&self) -> u64 {
        self.status().commit_index.0
    }

    /// Returns the index of the last entry in the log, which may not be durable yet.
    pub fn last(&self) -> u64 {
        self.status().last_index.0
    }

    /// Returns the membership in the engine's status.
    pub fn membership(&self) -> Membership {
        Membership::clone(&self.status().membership)
    }

    /// Returns the ids in [`connected_peers`](Self::connected_peers), in ascending order.
    pub fn connected_ids(&self) -> Vec<u64> {
        self.connected_peers.members.keys().map(|node| node.0).collect()
    }
}

/// Returns a heartbeat interval of 10 ms and an election timeout of 100 ms, with pre-vote and check-quorum and without
/// leases.
pub fn timing() -> Timing {
    Timing::default().with(|timing| {
        timing.heartbeat_interval = Duration::from_millis(10);
        timing.election_timeout = Duration::from_millis(100);
        timing.pre_vote = true;
        timing.check_quorum = true;
        timing.lease = None;
    })
}

/// Returns the configuration of node `id` at its first boot, with [`timing`], default limits and majority quorums.
pub fn config(id: u64) -> EngineConfig {
    EngineConfig {
        node: NodeId(id),
        store: None,
        boot: 1,
        seed: id,
        timing: timing(),
        limits: Limits::default(),
        write_quorum: WriteQuorum::Majority,
        options: Default::default(),
        first_engine: None,
    }
}

/// Returns a membership in which these nodes are the voters.
pub fn voters(ids: &[u64]) -> Membership {
    let member = |id: u64| Member { address: format!("node-{id}:1"), store: StoreId(u128::from(id)), priority: 0 };
    Membership::of_voters(ids.iter().map(|id| (NodeId(*id), member(*id))))
}

/// Returns a membership with this version, these voters and these learners.
pub fn members(version: u64, voting: &[u64], learning: &[u64]) -> Membership {
    let mut membership = Membership { version, ..voters(voting) };
    membership.learners = learning.iter().copied().map(NodeId).collect();
    membership.members.extend(voters(learning).members);
    membership
}

/// Returns the ballot with this round and node.
pub fn ballot(round: u64, node: u64) -> Ballot {
    Ballot::new(round, NodeId(node))
}

/// Returns a command entry that node `leader` has proposed in this round.
pub fn entry(index: u64, round: u64, leader: u64) -> SharedEntry {
    let id = RequestId { origin: NodeId(leader), boot: round, sequence: index };
    let payload = Payload::Command { id, data: Data::from("value") };
    Arc::new(Entry { index: LogIndex(index), ballot: ballot(round, leader), log_time: LogTime::default(), payload })
}

/// Returns a membership entry that node `leader` has proposed in this round.
pub fn config_entry(index: u64, round: u64, leader: u64, membership: Membership) -> SharedEntry {
    let id = RequestId { origin: NodeId(leader), boot: 1, sequence: 1_000 + index };
    let payload = Payload::Membership { id, membership: Arc::new(membership) };
    Arc::new(Entry { payload, ..Entry::clone(&entry(index, round, leader)) })
}

/// Returns the id of the entry at `index` that node `leader` has proposed in this round.
pub fn log_id(index: u64, round: u64, leader: u64) -> LogId {
    LogId { index: LogIndex(index), ballot: ballot(round, leader) }
}

/// Returns the id of a request from the first boot of node `origin`.
pub fn request(origin: u64, sequence: u64) -> RequestId {
    RequestId { origin: NodeId(origin), boot: 1, sequence }
}

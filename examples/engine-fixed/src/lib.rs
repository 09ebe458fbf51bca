//! The smallest correct protocol: one leader forever. **Not for production**: while that node is down nothing is
//! committed, and if its disk is lost, so is the cluster.
//!
//! It is the worked example of `docs/engines.md`, and a baseline for benchmarks. Why it is correct:
//!
//! - only one node appends, and it sends an entry once its own disk holds it. So every other log is a prefix of its
//!   log, after any crash of any node, and nothing is ever overwritten;
//! - an entry is committed once a majority has it on disk; followers acknowledge durable entries;
//! - no other node commits anything, so the leader's commit index is always the latest, and a read needs no quorum.
//!
//! All of it relies on the leader's disk: with `--no-sync` a power loss there breaks it, and an assertion stops the
//! node that notices. The leader stores a higher ballot at each start, so that followers send their commands again.

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus_api::{
    Ballot, EngineConfig, EngineError, EngineInfo, EngineStatus, Entries, Entry, Lane, Leadership, LogIndex, LogRead,
    LogReadId, LogTime, Membership, MonoTime, NodeId, Outgoing, Payload, Protocol, ProtocolInput, ProtocolOutput,
    ReadState, Recovered, Rejection, Role, SendSnapshot, SharedEntry, WriteId, decode_ballot, encode_ballot,
};
use engine_core::ProtocolEngine;
use engine_core::entry_cache::EntryCache;
use engine_core::log_writer::LogWriter;
use serde::{Deserialize, Serialize};

pub type FixedLeader = ProtocolEngine<FixedLeaderProtocol>;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// The leader sends consecutive entries that its disk holds, and its commit index. A heartbeat has no entries.
    Append { ballot: Ballot, entries: Entries, commit: LogIndex },
    /// A follower tells the leader that its disk holds everything up to `through`.
    Ack { ballot: Ballot, through: LogIndex },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FixedLeaderProtocol {
    config: EngineConfig,
    now: MonoTime,
    membership: Arc<Membership>,
    // The first voter.
    leader: NodeId,
    ballot: Ballot,
    // The write that stores the leader's ballot. No message may name the ballot before that write is durable.
    ballot_write: WriteId,
    // The log contains the entries after `base`, up to `last`.
    base: LogIndex,
    commit: LogIndex,
    last: LogIndex,
    cache: EntryCache,
    writer: LogWriter,
    // The last entry that the leader found on its disk. An earlier boot may have acknowledged it.
    recovered_through: LogIndex,
    peers: BTreeMap<NodeId, Peer>,
    heartbeat_at: MonoTime,
    last_read: LogReadId,
    // When the leader last sent a message to this follower.
    last_contact: Option<MonoTime>,
    ack_pending: bool,
    output: ProtocolOutput<Message>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Peer {
    acked: LogIndex,
    /// The next entry to send; `None` until the peer has responded to a heartbeat.
    next: Option<LogIndex>,
    /// When the oldest entry in flight was sent, or the last new acknowledgement arrived.
    progress_at: MonoTime,
    pending_read: Option<LogReadId>,
}

/// The maximum number of entries in flight to one peer.
const IN_FLIGHT_MAX: u64 = 1024;

impl Protocol for FixedLeaderProtocol {
    type Message = Message;

    const ENGINES: &'static [EngineInfo] = &[EngineInfo {
        ignored_options: &["inflight-messages-max", "crash-hints", "replace-slow-leader", "slow-disk-handover"],
        ..EngineInfo::new("fixed")
    }];

    fn recover(config: EngineConfig, mut recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        let membership = recovered.membership.latest.clone();
        let leader = membership.all_voters().next().unwrap_or(NodeId::NONE);
        let (base, applied) = (recovered.base.index, recovered.applied.index);
        recovered.log.ballots.trim(base);
        let runs = &recovered.log.ballots;
        let (last, commit) = (runs.last().unwrap_or(base), recovered.log.commit.max(applied));
        let stored = decode_ballot(recovered.log.hard_state.as_deref())?;
        let is_foreign = (stored != Ballot::ZERO && stored.node != leader)
            || runs.iter_from(base).any(|run| run.ballot.node != leader);
        if is_foreign || commit > last || applied < base || runs.first_hole(base.next()) <= last {
            let reason = format!("it holds {base} to {last}, of which {applied} are applied and {commit} committed");
            return Err(EngineError::Log { reason });
        }
        let mut cache = EntryCache::default();
        recovered.log.tail.into_iter().filter(|entry| entry.index > base).for_each(|entry| cache.insert(entry));
        let mut node = FixedLeaderProtocol {
            now,
            peers: membership.peers_of(config.node).map(|peer| (peer, Peer::default())).collect(),
            leader,
            ballot: Ballot::ZERO,
            ballot_write: WriteId(0),
            base,
            commit,
            last,
            cache,
            writer: LogWriter::default(),
            recovered_through: last,
            heartbeat_at: now,
            last_read: LogReadId::default(),
            last_contact: None,
            ack_pending: false,
            output: ProtocolOutput { connected_peers: Some(membership.clone()), ..ProtocolOutput::default() },
            membership,
            config,
        };
        if node.leads() {
            node.ballot = Ballot::new(stored.round + 1, leader);
            node.writer.set_hard_state(encode_ballot(node.ballot));
            node.ballot_write = node.writer.dependency();
            // A leader that is a majority by itself commits everything on its disk.
            node.advance_commit();
        }
        Ok(node)
    }

    fn step(&mut self, now: MonoTime, input: ProtocolInput<Message>) {
        self.now = now;
        self.last_contact = self.last_contact.filter(|at| now < *at + self.config.timing.election_timeout);
        match input {
            ProtocolInput::Message { from, message: Message::Append { ballot, entries, commit } } => {
                self.on_append(from, ballot, entries, commit);
            }
            ProtocolInput::Message { from, message: Message::Ack { ballot, through } } => {
                self.on_ack(from, ballot, through)
            }
            // No other node commits anything, so the leader does not need to ask its peers.
            ProtocolInput::ReadIndex { context, .. } => {
                let index = self.commit.max(self.recovered_through);
                self.output.read_states.push(ReadState { context, index });
            }
            ProtocolInput::Persisted { write } => {
                self.writer.persisted(write);
                self.advance_commit();
            }
            ProtocolInput::EntriesRead { id, entries } => self.on_entries_read(id, entries),
            ProtocolInput::SnapshotInstalled { base, .. } | ProtocolInput::Trimmed { base } => {
                self.base = self.base.max(base.index);
                (self.commit, self.last) = (self.commit.max(self.base), self.last.max(self.base));
                self.cache.evict(0, self.base.next());
            }
            // The other inputs concern elections.
            _ => {}
        }
    }

    fn append(&mut self, payload: Payload, log_time: LogTime) -> Result<(), Rejection> {
        let limits = &self.config.limits;
        let bytes_max = limits.cache_bytes_max + limits.uncommitted_bytes_max;
        if self.last.0 - self.commit.0 >= limits.uncommitted_entries_max as u64 || self.cache.size_bytes() >= bytes_max
        {
            return Err(Rejection::Busy);
        }
        let index = self.last.next();
        self.put(SharedEntry::new(Entry { index, ballot: self.ballot, log_time, payload }));
        Ok(())
    }

    fn take_output(&mut self) -> ProtocolOutput<Message> {
        if self.leads() {
            self.replicate();
        } else if std::mem::take(&mut self.ack_pending) {
            // The acknowledgement waits for the latest write, which makes everything up to `last` durable.
            let (after, ack) = (self.writer.dependency(), Message::Ack { ballot: self.ballot, through: self.last });
            self.output.messages.push(Outgoing { to: self.leader, lane: Lane::Replication, after, message: ack });
        }
        (self.output.commit_index, self.output.write) = (self.commit, self.writer.take(self.commit));
        self.cache.evict(self.config.limits.cache_bytes_max, self.writer.first_volatile().unwrap_or(self.last.next()));
        std::mem::take(&mut self.output)
    }

    fn deadline(&self) -> MonoTime {
        if self.leads() {
            return self.heartbeat_at;
        }
        self.last_contact.map_or(MonoTime::NEVER, |at| at + self.config.timing.election_timeout)
    }

    fn leadership(&self) -> Leadership {
        let role = match self.config.is_voter_in(&self.membership) {
            true if self.leads() => Role::Leader,
            true => Role::Follower,
            false => Role::Learner,
        };
        Leadership::new(role, (self.leads() || self.last_contact.is_some()).then_some(self.leader), self.ballot)
    }

    fn status(&self) -> EngineStatus {
        let Leadership { role, leader, ballot, .. } = self.leadership();
        EngineStatus {
            role,
            leader,
            ballot,
            commit_index: self.commit,
            last_index: self.last,
            base_index: self.base,
            membership: self.membership.clone(),
            is_changing: false,
            progress: self.peers.iter().filter(|_| self.leads()).map(|(node, peer)| (*node, peer.acked)).collect(),
        }
    }

    fn is_active(&self, _: NodeId) -> bool {
        // Leadership is never transferred.
        false
    }
}

impl FixedLeaderProtocol {
    /// Returns whether this node leads. It must not lead with a different disk than the members know, because that disk
    /// would lack entries that it has sent.
    fn leads(&self) -> bool {
        self.config.node == self.leader && self.config.is_voter_in(&self.membership)
    }

    fn put(&mut self, entry: SharedEntry) {
        self.last = entry.index;
        self.cache.insert(entry.clone());
        self.writer.put(entry);
    }

    /// Everything up to this index is on this node's disk.
    fn durable(&self) -> LogIndex {
        self.writer.first_volatile().map_or(self.last, LogIndex::previous)
    }

    fn on_append(&mut self, from: NodeId, ballot: Ballot, entries: Entries, commit: LogIndex) {
        if from != self.leader || ballot < self.ballot {
            return;
        }
        (self.ballot, self.last_contact, self.ack_pending) = (ballot, Some(self.now), true);
        for entry in &entries {
            if let Some(current) = self.cache.get(entry.index) {
                assert!(current == *entry, "two entries at {}", entry.index);
            }
            // An entry that does not follow yet will be sent again.
            if entry.index == self.last.next() {
                self.put(entry.clone());
            }
        }
        self.commit = self.commit.max(commit.min(self.last));
    }

    fn on_ack(&mut self, from: NodeId, ballot: Ballot, through: LogIndex) {
        let Some(peer) = self.peers.get_mut(&from).filter(|_| ballot == self.ballot) else { return };
        assert!(through <= self.last, "{from} acknowledged {through}, which was never sent");
        if through > peer.acked {
            (peer.acked, peer.progress_at) = (through, self.now);
        }
        peer.next = Some(peer.next.unwrap_or_default().max(peer.acked.next()));
        self.advance_commit();
    }

    fn advance_commit(&mut self) {
        if self.leads() {
            let (me, durable) = (self.config.node, self.durable());
            let acked = |node| self.peers.get(&node).map_or(LogIndex::ZERO, |peer| peer.acked);
            let held = self.membership.quorums().highest(|node| if node == me { durable } else { acked(node) });
            self.commit = self.commit.max(held);
        }
    }

    fn replicate(&mut self) {
        let is_due = self.now >= self.heartbeat_at;
        if is_due {
            self.heartbeat_at = self.now + self.config.timing.heartbeat_interval;
        }
        for node in self.peers.keys().copied().collect::<Vec<_>>() {
            self.send_entries(node);
            if is_due {
                self.send_append(node, Entries::default());
            }
        }
    }

    /// Sends the entries that the peer lacks, as far as this node's disk holds them.
    fn send_entries(&mut self, node: NodeId) {
        let (durable, limits) = (self.durable(), &self.config.limits);
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if peer.next.is_none_or(|next| next == peer.acked.next()) {
            peer.progress_at = self.now;
        } else if self.now.since(peer.progress_at) >= self.config.timing.election_timeout {
            // The entries in flight are lost. The next acknowledgement shows where to continue.
            (peer.next, peer.pending_read) = (None, None);
        }
        let Some(next) = peer.next.filter(|next| *next <= durable && peer.pending_read.is_none()) else { return };
        if next <= self.base {
            peer.next = None;
            return self.output.snapshots.push(SendSnapshot { to: node, at_least: self.base });
        }
        let last = durable.min(LogIndex(peer.acked.0 + IN_FLIGHT_MAX));
        let entries = self.cache.run(next, last, limits.message_bytes_max);
        if let Some(sent) = entries.last() {
            peer.next = Some(sent.index.next());
            self.send_append(node, entries);
        } else if next <= last {
            self.last_read = LogReadId(self.last_read.0 + 1);
            peer.pending_read = Some(self.last_read);
            self.output.log_read.push(LogRead {
                id: self.last_read,
                first: next,
                last,
                bytes_max: limits.message_bytes_max,
            });
        }
    }

    fn on_entries_read(&mut self, id: LogReadId, entries: Vec<SharedEntry>) {
        let Some((node, peer)) = self.peers.iter_mut().find(|(_, peer)| peer.pending_read == Some(id)) else { return };
        peer.pending_read = None;
        let (node, next) = (*node, peer.next);
        if let Some(sent) = entries.last().filter(|_| entries.first().map(|entry| entry.index) == next) {
            peer.next = Some(sent.index.next());
            self.send_append(node, entries.into());
        }
    }

    fn send_append(&mut self, to: NodeId, entries: Entries) {
        let lane = if entries.is_empty() { Lane::Control } else { Lane::Replication };
        let message = Message::Append { ballot: self.ballot, entries, commit: self.commit };
        self.output.messages.push(Outgoing { to, lane, after: self.ballot_write, message });
    }
}

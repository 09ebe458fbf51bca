//! [raft-rs](https://github.com/tikv/raft-rs), TiKV's Raft, as a [`Protocol`]. For experiments, and the second worked
//! example of `docs/engines.md`.
//!
//! ```text
//!   step, append ──▶ RawNode ──Ready──▶ write, messages, read states      ready.rs
//!                       │ Storage
//!                       ▼
//!                 SequentialLog ──not cached──▶ log reads, snapshots      storage.rs, catch_up.rs
//! ```
//!
//! | the library | this crate |
//! | --- | --- |
//! | reads its log synchronously | reports older entries as temporarily unavailable, and issues a log read |
//! | draws timeouts from the thread's generator | replaces them before each tick with timeouts from the seed |
//! | sends snapshots in its messages | leaves that to the driver, and restarts the library after an installation |
//! | sends a message for each proposal | appends without sending, and broadcasts once for each output |
//! | drops reads at a new leader, and may serve stale reads at a removed leader | holds these reads back |
//! | relies on a stored commit index for its members | takes a change in the log as proof of the previous commit |
//!
//! The library elects no leader if a sync takes longer than an election timeout. After a membership change, it needs a
//! majority of the old voters until the new voters know that the change is committed.
//!
//! The library elects, replicates, commits, confirms reads and transfers leadership. It limits the messages in flight
//! by number only, so `inflight_bytes_max` has no effect. Its leases count ticks, which a paused process misses, so they
//! are not offered.

mod catch_up;
mod election;
mod membership;
mod message;
mod ready;
mod storage;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;

use consensus_api::{
    Ballot, EngineConfig, EngineError, EngineInfo, EngineStatus, Entry, Leadership, LogIndex, LogReadId, LogTime,
    Membership, MonoTime, NodeId, Payload, Protocol, ProtocolInput, ProtocolOutput, Recovered, Rejection, Role,
    SeededRandom, WriteId,
};
use engine_core::ProtocolEngine;
use engine_core::sequential_log::SequentialLog;
use raft::{INVALID_ID, RawNode, StateRole};

pub use crate::message::{Kind, Message};
use crate::storage::Storage;

pub type RaftRs = ProtocolEngine<RaftRsProtocol>;

pub struct RaftRsProtocol {
    config: EngineConfig,
    now: MonoTime,
    node: RawNode<Storage>,
    random: SeededRandom,
    tick_at: MonoTime,
    timeout_ticks: usize,
    is_disk_stalled: bool,
    // When each peer last responded to this leader.
    responded_at: BTreeMap<NodeId, MonoTime>,
    // Writes in flight, each with the number of the last `Ready` that it completes.
    readies: VecDeque<(WriteId, u64)>,
    has_unsent_entries: bool,
    // The contexts of reads that the library cannot take yet.
    waiting_reads: Vec<u64>,
    // Log reads in flight, by their first index.
    log_reads: BTreeMap<LogIndex, LogReadId>,
    last_log_read: LogReadId,
    connected_peers: Option<Arc<Membership>>,
    output: ProtocolOutput<Message>,
}

impl Protocol for RaftRsProtocol {
    type Message = Message;

    const ENGINES: &'static [EngineInfo] = &[EngineInfo {
        has_terms: true,
        options: &[engine_core::PRE_VOTE, engine_core::CHECK_QUORUM],
        ignored_options: &["crash-hints"],
        ..EngineInfo::new("raft-rs")
    }];

    fn recover(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        let mut protocol = RaftRsProtocol {
            now,
            node: Storage::recover(config.node, recovered)?.start(&config)?,
            random: SeededRandom::new(config.seed),
            tick_at: now + config.timing.heartbeat_interval,
            timeout_ticks: election::election_ticks(&config.timing),
            is_disk_stalled: false,
            responded_at: BTreeMap::new(),
            readies: VecDeque::new(),
            has_unsent_entries: false,
            waiting_reads: Vec::new(),
            log_reads: BTreeMap::new(),
            last_log_read: LogReadId::default(),
            connected_peers: None,
            output: ProtocolOutput::default(),
            config,
        };
        protocol.report_peers();
        Ok(protocol)
    }

    fn step(&mut self, now: MonoTime, input: ProtocolInput<Message>) {
        self.now = now;
        match input {
            ProtocolInput::Tick
            | ProtocolInput::SuspectLeader { .. }
            | ProtocolInput::ResumeLeadership
            | ProtocolInput::Stored { .. }
            | ProtocolInput::Clock { .. } => {}
            ProtocolInput::DiskStalled { is_stalled } => {
                self.is_disk_stalled = is_stalled;
                return;
            }
            ProtocolInput::Message { from, message } => self.on_message(from, message),
            ProtocolInput::ReadIndex { context, .. } => self.waiting_reads.push(context),
            ProtocolInput::Campaign => self.campaign(),
            ProtocolInput::StepDown => self.node.raft.become_follower(self.ballot().round, INVALID_ID),
            ProtocolInput::Persisted { write } => {
                self.node.mut_store().log.persisted(write);
                self.report_persisted();
            }
            ProtocolInput::EntriesRead { id, entries } => self.on_entries_read(id, entries),
            ProtocolInput::SnapshotInstalled { base, membership, .. } => self.on_snapshot_installed(base, membership),
            ProtocolInput::Trimmed { base } => self.on_trimmed(base),
        }
        if now >= self.tick_at {
            self.tick();
            self.request_snapshots();
        }
    }

    fn append(&mut self, payload: Payload, log_time: LogTime) -> Result<(), Rejection> {
        let (raft, limits) = (&self.node.raft, &self.config.limits);
        if !self.leads() || raft.lead_transferee.is_some() {
            return Err(Rejection::NotLeader { leader: raft.lead_transferee.map(NodeId) });
        }
        let uncommitted = raft.raft_log.last_index() - raft.raft_log.committed;
        let bytes = self.log().cache().size_bytes() + raft.raft_log.unstable.entries_size;
        if uncommitted >= limits.uncommitted_entries_max as u64
            || bytes >= limits.cache_bytes_max + limits.uncommitted_bytes_max
        {
            return Err(Rejection::Busy);
        }
        match payload {
            Payload::Membership { id, membership } => self.begin_change(id, &membership, log_time),
            payload => self.append_entry(payload, log_time),
        }
        Ok(())
    }

    fn take_output(&mut self) -> ProtocolOutput<Message> {
        self.process_readies();
        self.request_entries();
        let log = &mut self.node.mut_store().log;
        self.output.take(log.take_write(self.config.limits.cache_bytes_max), log.commit())
    }

    fn deadline(&self) -> MonoTime {
        self.tick_at
    }

    fn leadership(&self) -> Leadership {
        let is_removed = self.leads() && !self.is_voter();
        Leadership { is_removed, ..Leadership::new(self.role(), self.leader(), self.ballot()) }
    }

    fn status(&self) -> EngineStatus {
        let raft = &self.node.raft;
        let peers = raft.prs().iter().filter(|(id, _)| self.leads() && **id != raft.id);
        EngineStatus {
            role: self.role(),
            leader: self.leader(),
            ballot: self.ballot(),
            commit_index: LogIndex(raft.raft_log.committed),
            last_index: LogIndex(raft.raft_log.last_index()),
            base_index: self.log().base().index,
            membership: self.members().clone(),
            is_changing: self.node.store().configs.has_uncommitted() || self.members().is_joint(),
            progress: peers.map(|(id, progress)| (NodeId(*id), LogIndex(progress.matched))).collect(),
        }
    }

    fn is_active(&self, peer: NodeId) -> bool {
        self.responded_at.get(&peer).is_some_and(|at| self.now.since(*at) < self.config.timing.election_timeout)
    }

    fn changeable_members(&self) -> Result<Arc<Membership>, Rejection> {
        if !self.node.raft.apply_to_current_term() {
            return Err(Rejection::NotReady);
        }
        if self.node.raft.has_pending_conf() || self.members().is_joint() {
            return Err(Rejection::ChangePending);
        }
        Ok(self.members().clone())
    }

    fn transfer_leadership(&mut self, to: NodeId) -> Result<(), Rejection> {
        self.node.transfer_leader(to.0);
        Ok(())
    }
}

impl RaftRsProtocol {
    fn role(&self) -> Role {
        match self.node.raft.state {
            _ if self.leads() => Role::Leader,
            StateRole::Follower if self.is_voter() => Role::Follower,
            StateRole::Follower => Role::Learner,
            _ => Role::Candidate,
        }
    }

    fn leader(&self) -> Option<NodeId> {
        let leader = NodeId(self.node.raft.leader_id);
        (leader != NodeId::NONE && (leader != self.config.node || self.leads())).then_some(leader)
    }

    fn ballot(&self) -> Ballot {
        Ballot::new(self.node.raft.term, NodeId(self.node.raft.vote))
    }

    fn log(&self) -> &SequentialLog {
        &self.node.store().log
    }

    /// Appends without sending, so that all entries of one output share a message. `RawNode::propose` would send a
    /// message for each entry.
    fn append_entry(&mut self, payload: Payload, log_time: LogTime) {
        let index = LogIndex(self.node.raft.raft_log.last_index() + 1);
        let entry = message::to_library(&Entry { index, ballot: self.ballot(), log_time, payload });
        let is_appended = self.node.raft.append_entry(&mut [entry]);
        assert!(is_appended, "raft-rs has no limit of its own");
        self.has_unsent_entries = true;
    }
}

/// Implemented by hand, because `RawNode` does not implement `Debug`.
impl fmt::Debug for RaftRsProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftRsProtocol")
            .field("status", &self.status())
            .field("log", self.log())
            .finish_non_exhaustive()
    }
}

//! [OmniPaxos](https://omnipaxos.com) (Ng, Haridi and Carbone, EuroSys 2023) as a [`Protocol`], for experiments.
//!
//! The library elects (Ballot Leader Election), replicates and decides (Sequence Paxos). It expects more from its
//! environment than an engine is given, and this crate fills the gaps:
//!
//! | the library | this crate | in |
//! | --- | --- | --- |
//! | counts the leader's copy as soon as it is appended | shows it an acknowledgement once the leader's disk holds the entries too | `leader.rs` |
//! | has no linearizable reads, and repeats no lost last message | sends heartbeats | `leader.rs` |
//! | needs two nodes | commits what a single node's disk holds | `leader.rs` |
//! | stores the round of its last accept | takes the ballot of the last entry; each leader appends a no-op | `storage.rs` |
//! | expects ordered links | drops messages that do not fit the log | `inbound.rs` |
//! | sends all that a peer lacks in one message | sends decided entries in pages, or a snapshot | `catch_up.rs` |
//!
//! Membership changes, leadership transfers, leases and quorum reads are not offered. The library has no flow control,
//! so the limits on messages in flight have no effect; at most 2 MiB, or one command, are undecided.

mod catch_up;
mod inbound;
mod leader;
mod message;
mod outbound;
mod storage;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use consensus_api::{
    Ballot, EngineConfig, EngineError, EngineInfo, EngineStatus, Entry, Leadership, LogReadId, LogTime, Membership,
    MonoTime, NodeId, Payload, Protocol, ProtocolInput, ProtocolOutput, Recovered, Rejection, Role,
};
use engine_core::ProtocolEngine;
use engine_core::sequential_log::SequentialLog;

use crate::leader::Leader;
use crate::message::Voters;
pub use crate::message::{LogState, Message, Suffix};
use crate::storage::{Library, Paxos};

pub type OmniPaxos = ProtocolEngine<OmniPaxosProtocol>;

/// Bounds the undecided entries and a [`Suffix`], which must fit in one frame of the transport.
const SUFFIX_BYTES_MAX: usize = 2 << 20;

pub struct OmniPaxosProtocol {
    config: EngineConfig,
    now: MonoTime,
    membership: Arc<Membership>,
    voters: Voters,
    log: SequentialLog,
    // This is `None` until the undecided entries are cached, on a non-voter, and on a single voter.
    library: Option<Library>,
    leader: Option<Leader>,
    // The last heartbeat from a leader.
    heard: Option<(Ballot, MonoTime)>,
    tick_at: MonoTime,
    fetched_at: Option<MonoTime>,
    is_disk_stalled: bool,
    // The log read in flight for each node, including this one.
    log_reads: BTreeMap<NodeId, LogReadId>,
    last_log_read: LogReadId,
    output: ProtocolOutput<Message>,
}

impl Protocol for OmniPaxosProtocol {
    type Message = Message;

    const ENGINES: &'static [EngineInfo] = &[EngineInfo {
        options: &[engine_core::CHECK_QUORUM],
        ignored_options: &["inflight-messages-max", "crash-hints", "replace-slow-leader", "slow-disk-handover"],
        ..EngineInfo::new("omni")
    }];

    fn recover(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        let membership = recovered.membership.latest.clone();
        let mut protocol = OmniPaxosProtocol {
            now,
            voters: Voters(membership.all_voters().collect()),
            log: SequentialLog::recover(&recovered)?,
            library: None,
            leader: None,
            heard: None,
            tick_at: now + config.timing.heartbeat_interval,
            fetched_at: None,
            is_disk_stalled: false,
            log_reads: BTreeMap::new(),
            last_log_read: LogReadId::default(),
            output: ProtocolOutput { connected_peers: Some(membership.clone()), ..ProtocolOutput::default() },
            membership,
            config,
        };
        protocol.restart();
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
            // A node whose disk hangs is silent, so that the others elect a leader without it.
            ProtocolInput::Message { .. } | ProtocolInput::Campaign if self.is_disk_stalled => {}
            ProtocolInput::Message { from, message } => self.on_message(from, message),
            ProtocolInput::ReadIndex { context, .. } => self.on_read(context),
            ProtocolInput::Campaign => self.call(Paxos::try_become_leader),
            ProtocolInput::StepDown => self.restart(),
            ProtocolInput::Persisted { write } => {
                self.log.persisted(write);
                self.count_durable_copies();
            }
            ProtocolInput::EntriesRead { id, entries } => self.on_entries_read(id, entries),
            ProtocolInput::SnapshotInstalled { base, .. } => {
                self.log.install(base);
                self.restart();
            }
            ProtocolInput::Trimmed { base } => self.log.trim(base),
        }
        if now >= self.tick_at {
            self.tick();
        }
    }

    fn append(&mut self, payload: Payload, log_time: LogTime) -> Result<(), Rejection> {
        let Some(leader) = &self.leader else { return Err(Rejection::NotLeader { leader: None }) };
        let (last, limits) = (self.log.last().index, &self.config.limits);
        let entry = Entry { index: last.next(), ballot: self.ballot(), log_time, payload };
        let undecided = (last.0 - self.log.commit().0) as usize;
        let fits = leader.undecided_bytes + entry.size_bytes() <= limits.uncommitted_bytes_max.min(SUFFIX_BYTES_MAX);
        if undecided >= limits.uncommitted_entries_max || (undecided > 0 && !fits) {
            return Err(Rejection::Busy);
        }
        self.append_entry(entry);
        Ok(())
    }

    fn take_output(&mut self) -> ProtocolOutput<Message> {
        self.send_library_messages();
        self.send_heartbeats();
        self.output.take(self.log.take_write(self.config.limits.cache_bytes_max), self.log.commit())
    }

    fn deadline(&self) -> MonoTime {
        self.leader.as_ref().map_or(self.tick_at, |leader| self.tick_at.min(leader.reads.deadline()))
    }

    fn leadership(&self) -> Leadership {
        Leadership::new(self.role(), self.leader(), self.ballot())
    }

    fn status(&self) -> EngineStatus {
        EngineStatus {
            role: self.role(),
            leader: self.leader(),
            ballot: self.ballot(),
            commit_index: self.log.commit(),
            last_index: self.log.last().index,
            base_index: self.log.base().index,
            membership: self.membership.clone(),
            is_changing: false,
            progress: self.leader.as_ref().map(Leader::progress).unwrap_or_default(),
        }
    }

    fn is_active(&self, peer: NodeId) -> bool {
        let responded_at = self.leader.as_ref().and_then(|leader| leader.responded_at(peer));
        responded_at.is_some_and(|at| self.now.since(at) < self.config.timing.election_timeout)
    }
}

impl OmniPaxosProtocol {
    fn role(&self) -> Role {
        match self.leader() {
            Some(leader) if leader == self.config.node => Role::Leader,
            _ if !self.config.is_voter_in(&self.membership) => Role::Learner,
            _ if self.ballot().node == self.config.node => Role::Candidate,
            _ => Role::Follower,
        }
    }

    fn leader(&self) -> Option<NodeId> {
        let leads = self.leader.is_some() && self.log.is_durable(self.log.ballot_write());
        (leads || self.heard.is_some_and(|(ballot, _)| ballot == self.ballot())).then_some(self.ballot().node)
    }

    fn ballot(&self) -> Ballot {
        self.log.ballot()
    }

    /// Advances the library's clock. A tick is one heartbeat interval. Ticks that a paused process has missed are
    /// skipped.
    fn tick(&mut self) {
        let timing = &self.config.timing;
        self.tick_at = (self.tick_at + timing.heartbeat_interval).max(self.now + timing.heartbeat_interval / 2);
        self.heard = self.heard.filter(|(_, at)| self.now.since(*at) < timing.election_timeout);
        self.tick_leader();
        if !self.is_disk_stalled {
            self.call(Paxos::tick);
            self.send_library_messages();
        }
    }
}

/// Implemented by hand, because the library's types do not implement `Debug`.
impl fmt::Debug for OmniPaxosProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OmniPaxosProtocol")
            .field("status", &self.status())
            .field("log", &self.log)
            .finish_non_exhaustive()
    }
}

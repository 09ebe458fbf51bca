//! Multi-Paxos as a pure state machine (Lamport, "Paxos Made Simple", 2001).
//!
//! # From the paper to the code
//!
//! | rule | source | function | file |
//! | --- | --- | --- | --- |
//! | Phase 1a: choose a ballot | §2.2 | `campaign`, `next_ballot` | `election.rs` |
//! | Phase 1a: one Prepare for all open slots | §3 | `send_prepare` | `prepare_phase.rs` |
//! | Phase 1b: promise | §2.2 | `on_prepare`, `promise` | `election.rs` |
//! | Phase 1b: report the accepted values | §2.2 | `respond_to_prepare` | `prepare_phase.rs` |
//! | A quorum of promises makes a leader | §2.2 | `on_promise`, `try_to_lead` | `prepare_phase.rs` |
//! | Take the value of the highest ballot, or a no-op for a gap | §2.2, §3 | `inherit`, `select` | `inherited.rs` |
//! | Phase 2a: propose | §2.2 | `propose_next`, `replicate` | `replication.rs` |
//! | Phase 2b: accept unless a higher ballot is promised | §2.2 | `on_accept` | `follower.rs` |
//! | A value that a quorum has accepted is chosen | §2.3 | `on_accepted`, `advance_chosen` | `replication.rs` |
//! | Learning a chosen value | §2.3 | `learn_chosen` | `follower.rs` |
//! | Timeouts select one proposer | §2.4 | `check_election_timer` | `election.rs` |
//! | A configuration takes effect α slots later | §3 | `activate_configs`, `propose_noops` | `membership.rs` |
//!
//! Pre-vote, leases and leadership transfer follow the Raft thesis, as in `engine-raft`. What neither text has is in
//! `extensions/`, or is an [option](options).
//!
//! # Overview
//!
//! [`MultiPaxos`] has no clock, disk or network. A driver feeds it all pending inputs, then carries out the effects.
//! The `replica` crate is such a driver. This is a minimal driver loop for a single-node cluster:
//!
//! ```
//! use testkit::node::{Disk, config, request, voters};
//! use consensus_api::{Data, Engine, Input, MonoTime};
//! use engine_multipaxos::MultiPaxos;
//!
//! let (mut disk, mut applied, mut now) = (Disk::default(), Vec::new(), MonoTime::default());
//! let mut paxos = MultiPaxos::recover(config(1), disk.recovered(voters(&[1])), now)?;
//! let mut proposals = (1..).map(|sequence| Input::Propose { id: request(1, sequence), data: Data::from("x = 1") });
//! let mut inputs = vec![Input::Tick]; // Also: messages of peers, reads, membership changes.
//! while applied.is_empty() {
//!     inputs.drain(..).for_each(|input| paxos.step(now, input));
//!     let effects = paxos.take_effects();
//!     if let Some(write) = effects.write {
//!         disk.apply(&write);
//!         inputs.push(Input::Persisted { write: write.id });
//!     }
//!     for message in effects.messages {
//!         // Send it once the write `message.after` is durable.
//!     }
//!     for entry in effects.committed.into_iter().flat_map(|record| record.into_entries()) {
//!         inputs.push(Input::Applied { through: entry.index });
//!         applied.push(entry);
//!     }
//!     inputs.extend(proposals.next());
//!     now = paxos.deadline().max(now);
//! }
//! # Ok::<(), consensus_api::EngineError>(())
//! ```
//!
//! # The protocol
//!
//! The hard state is the promised ballot and the last [`NewLeader`]; an entry's ballot is the ballot under which this node accepted it. Unlike
//! Raft on the same log:
//!
//! - each slot is accepted and chosen by itself, in any order, and only applied in order;
//! - any node may be elected, whatever its log contains: a quorum's promises show what may have been chosen;
//! - a new leader re-proposes the slots that may not be chosen yet under its own ballot, so a slot's ballot rises while
//!   its value stays;
//! - a ballot belongs to one node, so votes are never split: the higher ballot wins;
//! - a change of voters takes effect α slots after its entry ([`options::RECONFIGURATION_WINDOW`]), any number of
//!   members may change at once, and one quorum decides each slot.
//!
//! Limitations: at most α slots are open, and α must be the same at every node for the lifetime of the cluster. A
//! change of voters takes up to α no-ops, which are one record. If all voters change at once, the old voters must run
//! until the new voters know of the change ([`EngineStatus::is_changing`] at the leader).
//!
//! Request forwarding, deduplication, read batching and the apply order are the same for all protocols: see
//! [`ProtocolEngine`].
//!
//! # Source files
//!
//! ```text
//! election.rs            timeouts, pre-vote, campaign, stepping down
//! prepare_phase.rs       phase 1 for all open slots, and proposing them again
//! promises.rs            who has promised what
//! inherited.rs           which slots the promises show to be chosen, and which values to propose again
//! new_leader.rs          voiding the values that a new leader has passed over
//! replication.rs         the leader: phase 2
//! open_slots.rs          who has accepted what
//! follower.rs            the follower: accepts values, acknowledges them
//! catch_up.rs            fetching values from other nodes
//! log_reads.rs           sending values to other nodes
//! reads.rs               ReadIndex and leases
//! membership.rs          configurations, each in force from a slot on
//! prepare_new_config.rs  phase 1 with the voters of a new configuration
//! transfer.rs            leadership transfer
//! snapshot.rs            log compaction
//! recovery.rs            restart
//! projection.rs          the state that is compared with the specification
//! role.rs · log.rs · message.rs · options.rs
//! extensions/
//!   direct_acks.rs       commits what a quorum has acknowledged to this node
//!   quorum_reads.rs      reads without a leader
//! ```

#![warn(missing_docs)]

mod catch_up;
mod election;
mod extensions;
mod follower;
mod inherited;
mod log;
mod log_reads;
mod membership;
pub mod message;
mod new_leader;
mod open_slots;
pub mod options;
mod prepare_new_config;
mod prepare_phase;
mod projection;
mod promises;
mod reads;
mod recovery;
mod replication;
mod role;
mod snapshot;
mod transfer;

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus_api::{
    Ballot, EngineConfig, EngineError, EngineInfo, EngineStatus, Leadership, LogIndex, LogTime, Membership, MonoTime,
    NodeId, Outgoing, Payload, Protocol, ProtocolInput, ProtocolOutput, QuorumView, ReadMode, Recovered, Rejection,
    WriteId,
};
use engine_core::leader_transfer::Transfer;
use engine_core::quorum_reads::QuorumReads;
use engine_core::{ElectionGuard, ProtocolEngine};

use crate::catch_up::CatchUp;
use crate::inherited::CollectedValues;
use crate::log::Log;
use crate::log_reads::LogReads;
use crate::membership::{ActiveConfigs, RemovedPeer};
pub use crate::message::Message;
use crate::message::NewLeader;
use crate::options::Options;
use crate::role::{FollowerState, RecordedConfig, RoleState};

/// The Multi-Paxos engine: [`MultiPaxosProtocol`] combined with the logic that all protocols share.
pub type MultiPaxos = ProtocolEngine<MultiPaxosProtocol>;

/// The Multi-Paxos state of one node. Drivers use it through [`MultiPaxos`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MultiPaxosProtocol {
    config: EngineConfig,
    options: Options,
    now: MonoTime,
    // The configurations as of the last `update_membership`.
    active: ActiveConfigs,
    recorded: RecordedConfig,
    // The first slot that the latest voters decide, or a later slot if this node has not seen each change by itself.
    voters_from: LogIndex,
    removed_peers: BTreeMap<NodeId, RemovedPeer>,
    // The last reported set of peers.
    connected_peers: Arc<Membership>,
    // The promised ballot.
    ballot: Ballot,
    // The write that makes `ballot` durable.
    ballot_write: WriteId,
    // The last stored fact of a leader, and the write that makes it durable.
    new_leader: NewLeader,
    new_leader_write: WriteId,
    persisted: WriteId,
    // The highest round of any known ballot. The next campaign uses a higher round.
    round_seen: u64,
    log: Log,
    role: RoleState,
    follower: FollowerState,
    guard: ElectionGuard,
    // When this node's grants to leaders before the current leader expire.
    earlier_grants_expire_at: MonoTime,
    quorum_reads: QuorumReads,
    catch_up: Option<CatchUp>,
    // The round of the last `LearnQuery`.
    learn_round: u64,
    // The sources that were replaced for their silence, and the query round of their last request. Their pages may be on
    // their way until they report on a later round.
    silent_sources: BTreeMap<NodeId, u64>,
    collected: CollectedValues,
    // The number of pre-votes that this node has started since it last knew a leader.
    pre_votes: u32,
    log_reads: LogReads,
    // When a snapshot was last requested for each peer.
    snapshots_requested: BTreeMap<NodeId, MonoTime>,
    output: ProtocolOutput<Message>,
}

impl Protocol for MultiPaxosProtocol {
    type Message = Message;

    const ENGINES: &'static [EngineInfo] = &[EngineInfo {
        reads: &[ReadMode::Index, ReadMode::Lease, ReadMode::Log, ReadMode::Quorum, ReadMode::Local],
        options: options::ALL,
        has_flexible_quorums: true,
        has_independent_slots: true,
        has_leader_ballots: true,
        ..EngineInfo::new("paxos")
    }];

    fn recover(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<MultiPaxosProtocol, EngineError> {
        MultiPaxosProtocol::from_recovered(config, recovered, now)
    }

    fn step(&mut self, now: MonoTime, input: ProtocolInput<Message>) {
        if now > self.now {
            self.now = now;
            self.check_quorum();
        }
        match input {
            ProtocolInput::Tick | ProtocolInput::Clock { .. } => {}
            ProtocolInput::DiskStalled { is_stalled } => return self.guard.set_disk_stalled(is_stalled),
            ProtocolInput::ResumeLeadership => return self.resume_leadership(),
            ProtocolInput::Message { from, message } => self.on_message(from, message),
            ProtocolInput::ReadIndex { context, mode } => self.on_read_index(context, mode),
            ProtocolInput::Campaign => self.campaign(true, None),
            ProtocolInput::SuspectLeader { campaigns, .. } => self.suspect_leader(campaigns),
            ProtocolInput::StepDown => self.become_follower(None),
            ProtocolInput::Stored { run } => self.on_stored(run),
            ProtocolInput::Persisted { write } => self.on_persisted(write),
            ProtocolInput::EntriesRead { id, entries } => self.on_entries_read(id, entries),
            ProtocolInput::SnapshotInstalled { base, membership, .. } => self.on_snapshot_installed(base, membership),
            ProtocolInput::Trimmed { base } => self.on_trimmed(base),
        }
        self.check_election_timer();
        self.check_catch_up_timer();
        self.check_resend_timer();
        self.update_membership();
        self.check_transfer_timer();
        self.check_heartbeat_timer();
    }

    fn append(&mut self, payload: Payload, log_time: LogTime) -> Result<(), Rejection> {
        if !matches!(self.role, RoleState::Leader(_)) {
            return Err(Rejection::NotLeader { leader: self.leader() });
        }
        // A leader has no slot until it is established, or while a membership change fills the window.
        if !self.is_established() || !self.may_propose() {
            return Err(Rejection::Busy);
        }
        self.propose_next(payload, log_time);
        Ok(())
    }

    fn take_output(&mut self) -> ProtocolOutput<Message> {
        self.acknowledge_new_leader();
        self.acknowledge();
        // This runs after the proposals of clients, which take the free slots first.
        self.propose_noops();
        // Quorum reads may propose no-ops, which `replicate` sends.
        self.run_quorum_reads();
        self.announce_leader();
        let write = self.log.take_write();
        self.replicate(write.as_ref());
        self.log.evict(self.config.limits.cache_bytes_max, matches!(self.role, RoleState::Leader(_)));
        self.send_learn_requests();
        self.output.take(write, self.log.chosen_through())
    }

    fn deadline(&self) -> MonoTime {
        let of_role = match &self.role {
            RoleState::Leader(leader) => {
                let transfer = leader.transfer.as_ref().map_or(MonoTime::NEVER, Transfer::deadline);
                let next_round = if leader.activity.is_suspended() { MonoTime::NEVER } else { leader.reads.deadline() };
                leader.heartbeat_at.min(leader.commit_notice.deadline()).min(transfer).min(next_round)
            }
            RoleState::Candidate(candidate) if self.is_single_voter() => {
                candidate.resend_at.max(self.guard.lease_grant.expires_at())
            }
            RoleState::Candidate(candidate) => candidate.resend_at.min(self.election_deadline()),
            _ => self.election_deadline(),
        };
        let of_reads = self.quorum_reads.deadline(self.config.timing.heartbeat_interval);
        of_role.min(of_reads).min(self.removed_peers_deadline()).min(self.catch_up_deadline())
    }

    fn leadership(&self) -> Leadership {
        let (is_suspended, is_removed) = (self.is_suspended_leader(), self.is_removed_leader());
        Leadership { role: self.role(), leader: self.leader(), ballot: self.ballot, is_suspended, is_removed }
    }

    fn status(&self) -> EngineStatus {
        let progress = match &self.role {
            RoleState::Leader(leader) if !self.is_suspended_leader() => {
                leader.peers.iter().map(|(peer, it)| (*peer, it.chosen_through)).collect()
            }
            _ => BTreeMap::new(),
        };
        EngineStatus {
            role: self.role(),
            leader: self.leader(),
            ballot: self.ballot,
            commit_index: self.log.chosen_through(),
            last_index: self.log.last_index(),
            base_index: self.log.base().index,
            membership: self.current().clone(),
            is_changing: self.is_changing(),
            progress,
        }
    }

    fn is_active(&self, peer: NodeId) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        let is_active =
            |progress: &role::Progress| progress.has_responded && !progress.is_inactive(self.now, &self.config.timing);
        leader.peers.get(&peer).is_some_and(is_active)
    }

    fn quorum_view(&self) -> Option<QuorumView<'_>> {
        Some(self.view_of_log())
    }

    fn changeable_members(&self) -> Result<Arc<Membership>, Rejection> {
        self.check_changeable().map(|()| self.latest().clone())
    }

    fn transfer_leadership(&mut self, to: NodeId) -> Result<(), Rejection> {
        self.begin_transfer(to);
        Ok(())
    }
}

impl MultiPaxosProtocol {
    fn on_message(&mut self, from: NodeId, message: Message) {
        if self.declines_leader(from, &message) {
            return;
        }
        match message {
            Message::PreVote(request) => self.on_pre_vote(from, request),
            Message::PreVoteReply(reply) => self.on_pre_vote_reply(from, reply),
            Message::Prepare(prepare) => self.on_prepare(from, prepare),
            Message::Promise(promise) => self.on_promise(from, promise),
            Message::Accept(accept) => self.on_accept(from, accept),
            Message::Accepted(reply) => self.on_accepted(from, reply),
            Message::AcceptQuery(query) => self.on_accept_query(from, query),
            Message::AcceptReport(report) => self.on_accept_report(from, report),
            Message::Heartbeat(heartbeat) => self.on_heartbeat(from, heartbeat),
            Message::HeartbeatReply(reply) => self.on_heartbeat_reply(from, reply),
            Message::Nack(nack) => self.on_nack(nack),
            Message::LearnRequest(request) => self.on_learn_request(from, request),
            Message::Learned(learned) => self.on_learned(from, learned),
            Message::LearnQuery(query) => self.on_learn_query(from, query),
            Message::LearnReport(report) => self.on_learn_report(from, report),
            Message::ReadQuery(query) => self.on_read_query(from, query),
            Message::ReadReport(report) => self.on_read_report(from, report),
            Message::TimeoutNow(request) => self.on_timeout_now(from, request),
            Message::NewLeader(new_leader) => self.on_new_leader(from, new_leader),
            Message::NewLeaderAck(ballot) => self.on_new_leader_ack(from, ballot),
        }
    }

    fn on_persisted(&mut self, write: WriteId) {
        self.log.writer.persisted(write);
        self.persisted = self.persisted.max(write);
        self.count_own_promise();
        self.count_own_new_leader(write);
        self.count_own_accepts();
    }

    /// Sends a message that depends on no write.
    fn send(&mut self, to: NodeId, message: Message) {
        self.send_after(to, WriteId(0), message);
    }

    /// Sends a message that depends on this node's current state, once that is durable.
    fn send_durable(&mut self, to: NodeId, message: Message) {
        self.send_after(to, self.log.dependency(), message);
    }

    fn send_after(&mut self, to: NodeId, after: WriteId, message: Message) {
        self.output.messages.push(Outgoing { to, lane: message.lane(), after, message });
    }
}

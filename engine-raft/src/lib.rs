//! Raft as a pure state machine (Ongaro & Ousterhout 2014, "the paper"; Ongaro 2014, "the thesis").
//!
//! # From the paper to the code
//!
//! | rule | source | function | file |
//! | --- | --- | --- | --- |
//! | A silent leader causes an election | §5.2 | `check_election_timer` | `election.rs` |
//! | A candidate raises its term and requests votes | §5.2 | `campaign`, `request_votes` | `election.rs` |
//! | The receiver of RequestVote | figure 2 | `on_request_vote` | `election.rs` |
//! | Only an up-to-date log gets a vote | §5.4.1 | `is_up_to_date` | `election.rs` |
//! | A majority of votes makes a leader | §5.2 | `count_vote`, `become_leader` | `election.rs` |
//! | A higher term makes a follower | §5.1 | `advance_term`, `accept_leader` | `election.rs` |
//! | The leader appends and sends entries | §5.3 | `append_entry`, `replicate` | `replication.rs` |
//! | The receiver of AppendEntries | figure 2 | `on_append`, `accept` | `follower.rs` |
//! | After a rejection, `nextIndex` goes back | §5.3 | `back_off` | `conflict.rs` |
//! | Only entries of the current term are committed by counting | §5.4.2 | `advance_commit` | `replication.rs` |
//! | Joint consensus | §6 | `append_membership`, `leave_joint_config` | `membership.rs` |
//! | InstallSnapshot | §7 | `request_snapshot`, `on_snapshot_installed` | `snapshot.rs` |
//! | Read-only requests | §8; thesis §6.4 | `on_read_index` | `reads.rs` |
//! | Pre-vote | thesis §9.6 | `start_pre_vote`, `on_pre_vote` | `election.rs` |
//! | Leadership transfer | thesis §3.10 | `begin_transfer`, `on_timeout_now` | `transfer.rs` |
//!
//! What neither text has is in `extensions/`.
//!
//! # Overview
//!
//! [`Raft`] has no clock, disk or network. A driver feeds it all pending inputs, then carries out the effects. The
//! `replica` crate is such a driver. This is a minimal driver loop for a single-node cluster:
//!
//! ```
//! use testkit::node::{Disk, config, request, voters};
//! use consensus_api::{Data, Engine, Input, MonoTime};
//! use engine_raft::Raft;
//!
//! let (mut disk, mut applied, mut now) = (Disk::default(), Vec::new(), MonoTime::default());
//! let mut raft = Raft::recover(config(1), disk.recovered(voters(&[1])), now)?;
//! let mut proposals = (1..).map(|sequence| Input::Propose { id: request(1, sequence), data: Data::from("x = 1") });
//! let mut inputs = vec![Input::Tick]; // Also: messages of peers, reads, membership changes.
//! while applied.is_empty() {
//!     inputs.drain(..).for_each(|input| raft.step(now, input));
//!     let effects = raft.take_effects();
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
//!     now = raft.deadline().max(now);
//! }
//! # Ok::<(), consensus_api::EngineError>(())
//! ```
//!
//! # The protocol
//!
//! Raft's term is the round of a [`Ballot`], and only rounds are compared. The ballot in the hard state is (term,
//! vote), an entry's ballot is (term, leader). Unlike Multi-Paxos on the same log:
//!
//! - a follower accepts entries only after the entry that precedes them in the leader's log (log matching);
//! - only a node whose log is up to date is elected, so uncommitted entries flow from leaders to followers alone;
//! - an entry keeps the term in which it was first appended, and is committed only through an entry of the current
//!   term;
//! - the last configuration in a node's log is in force there, committed or not.
//!
//! Request forwarding, deduplication, read batching and the apply order are the same for all protocols: see
//! [`ProtocolEngine`].
//!
//! # Source files
//!
//! ```text
//! election.rs       timeouts, pre-vote, votes, stepping down
//! replication.rs    the leader: sends entries, advances the commit index
//! follower.rs       the follower: accepts entries, acknowledges them
//! conflict.rs       finds where two logs differ
//! log_reads.rs      the pending reads of entries that have left the cache
//! reads.rs          ReadIndex and leases
//! membership.rs     configurations and how they change
//! transfer.rs       leadership transfer
//! snapshot.rs       log compaction
//! recovery.rs       restart
//! role.rs · log.rs · message.rs · options.rs
//! extensions/
//!   direct_acks.rs       commits what a quorum has acknowledged to this node
//!   early_appends.rs     appends that wait for a gap to close
//!   quorum_reads.rs      reads without the leader
//!   catch_up.rs          fetches committed entries from any peer, for such reads
//!   learner_campaign.rs  a learner whose log blocks every election
//!   unknown_voter.rs     a candidate that an outdated node does not know
//! ```

#![warn(missing_docs)]

mod conflict;
mod election;
mod extensions;
mod follower;
mod log;
mod log_reads;
mod membership;
pub mod message;
pub mod options;
mod reads;
mod recovery;
mod replication;
mod role;
mod snapshot;
mod transfer;

use std::sync::Arc;

use consensus_api::{
    Ballot, EngineConfig, EngineError, EngineInfo, EngineStatus, Leadership, LogId, LogIndex, LogTime, Membership,
    MonoTime, NodeId, Outgoing, Payload, Protocol, ProtocolInput, ProtocolOutput, QuorumView, ReadMode, Recovered,
    Rejection, Rollback, WriteId,
};
use engine_core::leader_transfer::Transfer;
use engine_core::quorum_reads::QuorumReads;
use engine_core::{ElectionGuard, ProtocolEngine};

use crate::extensions::catch_up::CatchUp;
use crate::log::Log;
use crate::log_reads::LogReads;
pub use crate::message::Message;
use crate::options::Options;
use crate::role::{FollowerState, RoleState};

/// The Raft engine: [`RaftProtocol`] combined with the logic that all protocols share.
pub type Raft = ProtocolEngine<RaftProtocol>;

/// The Raft state of one node. Drivers use it through [`Raft`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RaftProtocol {
    config: EngineConfig,
    options: Options,
    now: MonoTime,
    // The configuration in force: the last one in the log.
    membership: Arc<Membership>,
    // The last reported set of peers, and whether it must be recomputed.
    connected_peers: Arc<Membership>,
    peers_changed: bool,
    // The current term, and this node's vote in that term.
    ballot: Ballot,
    // The write that makes `ballot` durable.
    ballot_write: WriteId,
    persisted: WriteId,
    log: Log,
    role: RoleState,
    follower: FollowerState,
    rollback: Option<Rollback>,
    guard: ElectionGuard,
    // The requests for its vote that this node has refused as a learner, since it last heard from a leader.
    refusals: u32,
    quorum_reads: QuorumReads,
    catch_up: CatchUp,
    log_reads: LogReads,
    output: ProtocolOutput<Message>,
}

impl Protocol for RaftProtocol {
    type Message = Message;

    const ENGINES: &'static [EngineInfo] = &[EngineInfo {
        reads: &[ReadMode::Index, ReadMode::Lease, ReadMode::Log, ReadMode::Quorum, ReadMode::Local],
        options: options::ALL,
        has_flexible_quorums: true,
        has_terms: true,
        ..EngineInfo::new("raft")
    }];

    fn recover(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<RaftProtocol, EngineError> {
        RaftProtocol::from_recovered(config, recovered, now)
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
            ProtocolInput::SuspectLeader { leader, campaigns } => self.suspect_leader(leader, campaigns),
            ProtocolInput::StepDown => self.become_follower(None),
            ProtocolInput::Stored { run } => self.on_stored(run),
            ProtocolInput::Persisted { write } => self.on_persisted(write),
            ProtocolInput::EntriesRead { id, entries } => self.on_entries_read(id, entries),
            ProtocolInput::SnapshotInstalled { base, membership, .. } => self.on_snapshot_installed(base, membership),
            ProtocolInput::Trimmed { base } => self.on_trimmed(base),
        }
        self.update_membership();
        self.check_election_timer();
        self.check_heartbeat_timer();
        self.check_transfer_timer();
    }

    fn append(&mut self, payload: Payload, log_time: LogTime) -> Result<(), Rejection> {
        let RoleState::Leader(_) = &self.role else { return Err(Rejection::NotLeader { leader: self.leader() }) };
        if !self.has_capacity() {
            return Err(Rejection::Busy);
        }
        match payload {
            Payload::Membership { id, membership } => self.append_membership(id, &membership, log_time),
            payload => self.append_entry(payload, log_time),
        }
        Ok(())
    }

    fn take_output(&mut self) -> ProtocolOutput<Message> {
        self.acknowledge();
        self.run_quorum_reads();
        let write = self.log.take_write();
        self.replicate(write.as_ref());
        self.report_peers();
        self.log.evict(self.config.limits.cache_bytes_max);
        self.output.take(write, self.log.commit())
    }

    fn deadline(&self) -> MonoTime {
        let of_role = match &self.role {
            RoleState::Leader(leader) => {
                let transfer = leader.transfer.as_ref().map_or(MonoTime::NEVER, Transfer::deadline);
                let next_round = if leader.activity.is_suspended() { MonoTime::NEVER } else { leader.reads.deadline() };
                leader.heartbeat_at.min(leader.commit_notice.deadline()).min(transfer).min(next_round)
            }
            RoleState::Candidate { resend_at, .. } if self.is_single_voter() => {
                (*resend_at).max(self.guard.lease_grant.expires_at())
            }
            RoleState::Candidate { resend_at, .. } => self.election_deadline().min(*resend_at),
            _ if !self.is_voter() && self.leader().is_some() => self.guard.timer.deadline(),
            _ if self.is_eligible() => self.election_deadline(),
            _ => MonoTime::NEVER,
        };
        of_role.min(self.quorum_reads.deadline(self.config.timing.heartbeat_interval))
    }

    fn leadership(&self) -> Leadership {
        let (is_suspended, is_removed) = (self.is_suspended_leader(), self.is_removed_leader());
        Leadership { role: self.role(), leader: self.leader(), ballot: self.ballot, is_suspended, is_removed }
    }

    fn status(&self) -> EngineStatus {
        let progress = match &self.role {
            RoleState::Leader(leader) if !self.is_suspended_leader() => {
                leader.peers.iter().map(|(peer, it)| (*peer, it.match_index)).collect()
            }
            _ => Default::default(),
        };
        EngineStatus {
            role: self.role(),
            leader: self.leader(),
            ballot: self.ballot,
            commit_index: self.log.commit(),
            last_index: self.log.last_index(),
            base_index: self.log.base().index,
            membership: self.membership.clone(),
            is_changing: self.is_changing(),
            progress,
        }
    }

    fn rollback(&self) -> Option<Rollback> {
        self.rollback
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

    fn committed_at_most(&self, last: LogId) -> LogIndex {
        self.report_of(last)
    }

    fn changeable_members(&self) -> Result<Arc<Membership>, Rejection> {
        self.check_changeable().map(|()| self.membership.clone())
    }

    fn transfer_leadership(&mut self, to: NodeId) -> Result<(), Rejection> {
        self.begin_transfer(to);
        Ok(())
    }
}

impl RaftProtocol {
    fn on_message(&mut self, from: NodeId, message: Message) {
        match message {
            Message::PreVote(request) => self.on_pre_vote(from, request),
            Message::PreVoteReply(reply) => self.on_pre_vote_reply(from, reply),
            Message::RequestVote(request) => self.on_request_vote(from, request),
            Message::Vote(vote) => self.on_vote(from, vote),
            Message::Append(append) => self.on_append(from, append),
            Message::AppendReply(reply) => self.on_append_reply(from, reply),
            Message::Heartbeat(heartbeat) => self.on_heartbeat(from, heartbeat),
            Message::HeartbeatReply(reply) => self.on_heartbeat_reply(from, reply),
            Message::Nack(nack) => self.on_nack(nack),
            Message::ReadQuery(query) => self.on_read_query(from, query),
            Message::ReadReport(report) => self.on_read_report(from, report),
            Message::Fetch(fetch) => self.on_fetch(from, fetch),
            Message::Fetched(fetched) => self.on_fetched(from, fetched),
            Message::TimeoutNow(request) => self.on_timeout_now(from, request),
        }
        self.accept_early_appends();
    }

    fn on_persisted(&mut self, write: WriteId) {
        self.log.writer.persisted(write);
        self.persisted = self.persisted.max(write);
        self.count_own_vote();
        self.count_own_copy();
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

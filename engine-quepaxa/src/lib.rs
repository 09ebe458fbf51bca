//! QuePaxa as a pure state machine (Tennage et al., "QuePaxa: Escaping the Tyranny of Timeouts in Consensus", SOSP
//! 2023).
//!
//! # From the paper to the code
//!
//! | rule | source | function | file |
//! | --- | --- | --- | --- |
//! | The interval summary register | §4.2 | `record`, `summary` | `register.rs` |
//! | The recorder's `record` operation | §4.2 | `on_record` | `recorder.rs` |
//! | Random priorities in phase 0 | §4.2 | `request` | `slot_proposer.rs` |
//! | The four phases of a round | §4.2 | `finish_step` | `slot_proposer.rs` |
//! | A proposer catches up with a later step | §4.2 | `on_response` | `slot_proposer.rs` |
//! | The leader's fast path | §4.2 | `propose_run`, `decide_open_slots` | `replication.rs` |
//! | Any node drives a slot | §4.2 | `run_proposer`, `on_recorded` | `proposer.rs` |
//! | Hedging instead of a timeout | §5 | `check_hedge_timer` | `hedging.rs` |
//! | A faster node becomes the leader, by the rule of all engines | §5 | `begin_transfer` | `transfer.rs` |
//!
//! What the paper does not have is in `extensions/`.
//!
//! # Overview
//!
//! [`QuePaxa`] has no clock, disk or network. A driver feeds it all pending inputs, then carries out the effects; the
//! `replica` crate is such a driver.
//!
//! # The protocol
//!
//! Each slot is a consensus instance of its own. Every node is a *recorder*, which keeps a register for each slot, and
//! a *proposer*, which sends requests to all recorders and waits for a majority. Unlike Raft and Multi-Paxos on the same
//! log:
//!
//! - any node can decide a slot, in three round trips and three syncs if little competes. Proposers do not block each
//!   other: random priorities select one value, and no election is needed;
//! - the leader only has a faster way, of one round trip and one sync, because its proposals have the highest priority;
//! - a node gives a command to the leader, and proposes it itself if it is not decided within the hedging delay. No
//!   value of that delay is unsafe or prevents progress;
//! - the log names the leader, and a change of the leader or of the members takes effect in the next slot.
//!
//! The paper assumes that a crashed node never returns and that the members are fixed. `log.rs` and
//! `membership.rs` explain what this engine adds for restarts and changes.
//!
//! Limitations: quorums are majorities, and every linearizable read asks a majority. Termination assumes that the
//! network cannot see the priorities, which the transport's encryption ensures.
//!
//! # What is synced before what
//!
//! - A recorder responds only after its register is synced, also to the proposer of its own node.
//! - Proposals wait for no write, so the leader sends an entry while it syncs its own copy.
//! - A decision is announced without another sync, because the registers of a majority determine it.
//!
//! # Source files
//!
//! ```text
//! proposal.rs        steps, priorities and values
//! register.rs        a recorder's state for one slot
//! slot_proposer.rs   a proposer's state for one slot: the four phases
//! recorder.rs        requests and responses, for many slots
//! proposer.rs        driving many slots
//! learner.rs         extending the decided prefix
//! values.rs          naming a value instead of sending it
//! replication.rs     the leader: the fast path
//! open_slots.rs      who has recorded what
//! hedging.rs         this node's commands
//! hedging_delay.rs   how long a command waits for the leader
//! latency.rs         round trips, and what this node could achieve without the leader
//! election.rs        claiming the leadership, and epochs
//! catch_up.rs        fetching values from other nodes
//! log_reads.rs       sending values to other nodes
//! membership.rs      configurations
//! transfer.rs        leadership transfer
//! snapshot.rs        log compaction
//! recovery.rs        restart
//! role.rs · log.rs · message.rs · slot_runs.rs · options.rs
//! extensions/
//!   direct_acks.rs       commits what a quorum has acknowledged to this node
//!   helping.rs           proposing the leader's commands that hedges have displaced
//!   large_commands.rs    sending a large command only once
//!   quorum_reads.rs      linearizable reads
//! ```

#![warn(missing_docs)]

mod catch_up;
mod election;
mod extensions;
mod hedging;
mod hedging_delay;
mod latency;
mod learner;
mod log;
mod log_reads;
mod membership;
pub mod message;
mod open_slots;
pub mod options;
pub mod proposal;
mod proposer;
mod recorder;
mod recovery;
pub mod register;
mod replication;
mod role;
pub mod slot_proposer;
pub mod slot_runs;
mod snapshot;
mod transfer;
mod values;

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus_api::{
    Ballot, EngineConfig, EngineError, EngineInfo, EngineStatus, Lane, Leadership, LogIndex, LogReadId, LogTime,
    Membership, MonoTime, NodeId, Outgoing, Payload, Protocol, ProtocolInput, ProtocolOutput, QuorumView, ReadMode,
    Recovered, Rejection, RequestId, Rollback, Serial, WriteId,
};
use engine_core::ProtocolEngine;
use engine_core::detector::DiskActivity;
use engine_core::quorum_reads::QuorumReads;

use crate::catch_up::CatchUp;
use crate::election::Election;
use crate::extensions::helping::Displaced;
use crate::extensions::large_commands::LargeCommands;
use crate::hedging::Commands;
use crate::hedging_delay::HedgingDelay;
use crate::learner::Learner;
use crate::log::Log;
use crate::log_reads::ServedRequest;
use crate::membership::Changes;
use crate::message::Body;
pub use crate::message::Message;
use crate::proposal::Value;
use crate::proposer::Proposer;
use crate::recorder::{Origin, Recorder};
use crate::replication::Leader;
use crate::role::Peer;
use crate::values::Values;

/// The QuePaxa engine: [`QuePaxaProtocol`] combined with the logic that all protocols share.
pub type QuePaxa = ProtocolEngine<QuePaxaProtocol>;

/// The QuePaxa state of one node. Drivers use it through [`QuePaxa`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct QuePaxaProtocol {
    config: EngineConfig,
    now: MonoTime,
    persisted: WriteId,
    // The latest epoch that is known to have begun. The log's epoch is earlier while this node lags.
    ballot: Ballot,
    log: Log,
    // The decided prefix as of the last `advance_prefix`.
    handled_through: LogIndex,
    recorder: Recorder,
    proposer: Proposer,
    learner: Learner,
    values: Values,
    large_commands: LargeCommands,
    leader: Option<Leader>,
    commands: Commands,
    // When the node was last isolated, while its proposer waits for the leader to decide a fence.
    fence_wait: Option<MonoTime>,
    displaced: Displaced,
    delay: HedgingDelay,
    election: Election,
    disk: DiskActivity,
    is_disk_stalled: bool,
    // The timestamp for a command that this node proposes now.
    log_time: LogTime,
    changes: Changes,
    peers: BTreeMap<NodeId, Peer>,
    // Until then, the leader of `ballot` is assumed to work.
    leader_expires_at: MonoTime,
    // The last epoch whose leader has shown that it leads.
    leader_heard_in: Ballot,
    heartbeat_at: MonoTime,
    // The number of the last `Query`.
    queries: u64,
    quorum_reads: QuorumReads,
    // A slot that reads wait for and that this node does not drive yet, and since when.
    read_wait: Option<(LogIndex, MonoTime)>,
    catch_up: CatchUp,
    served: BTreeMap<NodeId, ServedRequest>,
    last_log_read: LogReadId,
    // When a snapshot was last requested for each peer.
    snapshots_requested: BTreeMap<NodeId, MonoTime>,
    output: ProtocolOutput<Message>,
}

impl Protocol for QuePaxaProtocol {
    type Message = Message;

    const ENGINES: &'static [EngineInfo] = &[EngineInfo {
        reads: &[ReadMode::Index, ReadMode::Log, ReadMode::Quorum, ReadMode::Local],
        options: options::ALL,
        appends_at_any_node: true,
        has_independent_slots: true,
        ..EngineInfo::new("quepaxa")
    }];

    fn recover(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<QuePaxaProtocol, EngineError> {
        QuePaxaProtocol::from_recovered(config, recovered, now)
    }

    fn step(&mut self, now: MonoTime, input: ProtocolInput<Message>) {
        self.now = self.now.max(now);
        match input {
            ProtocolInput::Tick | ProtocolInput::ResumeLeadership => {}
            ProtocolInput::DiskStalled { is_stalled } => {
                self.is_disk_stalled = is_stalled;
                return;
            }
            ProtocolInput::Clock { log_time } => {
                self.log_time = log_time;
                return;
            }
            ProtocolInput::Message { from, message } => self.on_message(from, message),
            ProtocolInput::ReadIndex { context, .. } => self.quorum_reads.push(context),
            ProtocolInput::Campaign => self.campaign(),
            ProtocolInput::SuspectLeader { .. } => self.suspect_leader(),
            ProtocolInput::StepDown => self.on_step_down(),
            ProtocolInput::Stored { run } => self.on_stored(run),
            ProtocolInput::Persisted { write } => self.on_persisted(write),
            ProtocolInput::EntriesRead { id, entries } => self.on_entries_read(id, entries),
            ProtocolInput::SnapshotInstalled { base, membership, duplicates } => {
                self.on_snapshot_installed(base, membership, &duplicates);
                self.advance_prefix();
            }
            ProtocolInput::Trimmed { base } => self.on_trimmed(base),
        }
        self.update_membership();
    }

    fn append(&mut self, payload: Payload, log_time: LogTime) -> Result<(), Rejection> {
        let payload = match payload {
            Payload::Command { id, data } if id.origin == self.config.node => {
                return self.append_command(id, data, log_time);
            }
            payload => payload,
        };
        let leader = self.leader.as_mut().filter(|leader| leader.last_value.is_none());
        let leader = leader.ok_or(Rejection::NotLeader { leader: None })?;
        if !leader.has_capacity(&self.config.limits) {
            return Err(Rejection::Busy);
        }
        leader.enqueue(Value { log_time, payload });
        Ok(())
    }

    fn take_output(&mut self) -> ProtocolOutput<Message> {
        self.propose_all();
        self.send_run_response();
        self.replicate();
        self.check_transfer_timer();
        self.load_deferred();
        self.run_catch_up();
        self.serve_learn_requests();
        self.run_quorum_reads();
        self.update_membership();
        self.check_heartbeat_timer();
        let write = self.log.take_write(self.config.limits.cache_bytes_max);
        write.iter().for_each(|write| self.disk.record_write(write.id, self.now));
        self.output.take(write, self.log.decided_through())
    }

    fn deadline(&self) -> MonoTime {
        let of_role = match &self.leader {
            Some(leader) => leader.deadline(self.now),
            None => self.hedge_deadline().min(self.election_deadline()),
        };
        let of_reads = self.quorum_reads.deadline(self.read_query_interval()).min(self.read_wait_deadline());
        of_role.min(of_reads).min(self.heartbeat_deadline()).min(self.catch_up.deadline(self.now))
    }

    fn leadership(&self) -> Leadership {
        Leadership::new(self.role(), self.leader(), self.ballot)
    }

    fn status(&self) -> EngineStatus {
        let config = self.log.config();
        let prefix_of = |node| (node, self.peers.get(&node).map_or(LogIndex::ZERO, |peer| peer.decided_through));
        let progress = self.leads().then(|| config.peers_of(self.config.node).map(prefix_of).collect());
        EngineStatus {
            role: self.role(),
            leader: self.leader(),
            ballot: self.ballot,
            commit_index: self.log.decided_through(),
            last_index: self.log.last_index(),
            base_index: self.log.base().index,
            membership: config.clone(),
            is_changing: self.is_changing(),
            progress: progress.unwrap_or_default(),
        }
    }

    fn rollback(&self) -> Option<Rollback> {
        self.learner.rollback
    }

    fn is_active(&self, peer: NodeId) -> bool {
        self.has_responded(peer, self.config.timing.election_timeout)
    }

    fn quorum_view(&self) -> Option<QuorumView<'_>> {
        Some(self.view_of_log())
    }

    fn changeable_members(&self) -> Result<Arc<Membership>, Rejection> {
        self.check_changeable().map(|()| self.log.config().clone())
    }

    fn transfer_leadership(&mut self, to: NodeId) -> Result<(), Rejection> {
        self.begin_transfer(to)
    }

    fn abandon_commands(&mut self, ids: &[RequestId], fence: RequestId) {
        self.replace_by_fence(ids, fence);
    }

    fn undecided_commands(&self) -> Vec<(RequestId, Serial)> {
        self.commands.serials()
    }

    /// Serves [`ReadMode::Index`] as a quorum read. A node that is isolated keeps the mode, so that the read is rejected
    /// for lack of a leader, as with the other protocols.
    fn read_mode(&self, mode: ReadMode) -> Option<ReadMode> {
        match mode {
            ReadMode::Index if self.leader().is_some() || self.is_connected() => Some(ReadMode::Quorum),
            ReadMode::Lease => None,
            mode => Some(mode),
        }
    }
}

impl QuePaxaProtocol {
    fn on_message(&mut self, from: NodeId, message: Message) {
        self.observe_peer(from, &message);
        let Message { boot, progress, mut body, omitted } = message;
        if let Err(lacking) = self.restore_large_commands(&mut body, &omitted) {
            return self.send(from, Body::Lacks(lacking));
        }
        let lane = body.lane();
        if let Some(run) = progress.leader_run {
            self.on_leader_run(run);
        }
        match body {
            Body::RecordRun(entries) => self.on_record_run(from, progress.epoch, &entries),
            Body::RunRecorded(response) => self.on_run_recorded(from, response),
            Body::Record(requests) => self.on_record(Origin { node: from, boot, epoch: progress.epoch }, &requests),
            Body::Recorded(recorded) => self.on_recorded(from, recorded),
            Body::Missing(epoch, steps) => self.on_missing(from, epoch, &steps),
            Body::Decided(epoch, slots) => self.on_decided(epoch, &slots),
            Body::Query(nonce) => self.on_query(from, nonce),
            Body::Report(nonce) => self.on_report(from, nonce),
            Body::Forward(values) => self.on_forward(from, values),
            Body::ForwardQuery(ids) => self.on_forward_query(from, ids),
            Body::ForwardReport(missing) => self.on_forward_report(from, missing),
            Body::TimeoutNow => self.on_timeout_now(from, progress),
            Body::Claim(boot) => self.on_claim(from, boot, progress),
            Body::Heartbeat(state, sent_at_micros) => {
                self.on_node_state(from, progress.epoch, state);
                self.send(from, Body::HeartbeatReply(self.node_state(), sent_at_micros));
                self.send_heartbeats_with_reply(from);
            }
            Body::HeartbeatReply(state, sent_at_micros) => {
                self.on_node_state(from, progress.epoch, state);
                self.on_round_trip(from, self.now.since(MonoTime::from_micros(sent_at_micros)));
            }
            Body::LearnRequest(request) => self.on_learn_request(from, request),
            Body::Learned(learned) => self.on_learned(from, learned),
            Body::ReadQuery(nonce) => self.on_read_query(from, nonce),
            Body::ReadReport(report) => self.on_read_report(from, report),
            Body::Lacks(ids) => self.large_commands.on_lacks(from, &ids),
        }
        self.advance_prefix();
        self.note_gap(progress.decided_through, lane);
    }

    fn on_persisted(&mut self, write: WriteId) {
        self.log.writer.persisted(write);
        self.disk.record_persisted(write, self.now);
        self.persisted = self.persisted.max(write);
        if let Some(leader) = &mut self.leader {
            leader.on_persisted(self.config.node, write);
            self.advance_prefix();
        }
    }

    /// Proposes everything that is due. A response of this node's own recorder may decide a slot and make more due.
    fn propose_all(&mut self) {
        self.update_fence_wait();
        self.leader.iter_mut().for_each(Leader::begin_slice);
        loop {
            self.query_late_commands();
            self.send_commands();
            self.check_hedge_timer();
            self.check_read_wait_timer();
            self.check_election_timer();
            self.propose_queued();
            if !self.run_proposer() {
                return;
            }
            self.advance_prefix();
        }
    }

    /// Sends a message that depends on no write.
    fn send(&mut self, to: NodeId, body: Body) {
        self.send_on(body.lane(), to, WriteId(0), body);
    }

    /// Sends a message that depends on this node's registers, once they are durable.
    fn send_durable(&mut self, to: NodeId, body: Body) {
        self.send_on(body.lane(), to, self.log.writer.dependency(), body);
    }

    fn send_on(&mut self, lane: Lane, to: NodeId, after: WriteId, mut body: Body) {
        let (omitted, lane) = self.omit_large_commands(to, lane, &mut body);
        let message = Message { boot: self.config.boot, progress: self.log.progress(), body, omitted };
        self.output.messages.push(Outgoing { to, lane, after, message });
    }
}

//! Implements [`Protocol`] for any [`Rules`]: dispatches the inputs, and runs the rules before each output.

mod catch_up;
mod commands;
mod election;
mod epoch;
mod inbox;
mod membership;
mod proposals;
mod reads;
mod recovery;
mod replication;
mod stall;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{
    EngineConfig, EngineError, EngineInfo, EngineOption, EngineStatus, Leadership, LogIndex, LogRead, LogReadId,
    LogTime, Membership, MonoTime, NodeId, Outgoing, Payload, Protocol, ProtocolInput, ProtocolOutput, ReadMode,
    Recovered, Rejection, RequestId, Serial, WriteId,
};
use engine_core::detector::DiskActivity;
use engine_core::quorum_reads::QuorumReads;

use self::catch_up::CatchUp;
pub use self::commands::COORDINATOR_FALLBACK;
use self::commands::Commands;
use self::election::Election;
use self::inbox::Inbox;
use self::membership::Members;
use self::proposals::Proposals;
use self::stall::StallTimer;
use crate::context::{Context, Rules};
use crate::link::{Link, batch_bytes_max};
use crate::message::{Body, Item, Message};
use crate::value::Value;

/// The maximum number of options of a protocol, with the option that the kit adds.
const OPTIONS_MAX: usize = 32;

/// A [`Protocol`] that decides its slots by the rules `R`.
#[derive(Debug)]
pub struct Kit<R: Rules> {
    rules: R,
    cx: Context<R>,
    members: Members,
    // The commit index at which the rules have begun.
    rules_since: LogIndex,
    election: Election,
    commands: Commands,
    proposals: Proposals,
    links: BTreeMap<NodeId, Link<Item<R::Message>>>,
    inbox: Inbox<R::Message>,
    catch_up: CatchUp,
    reads: QuorumReads,
    stall: StallTimer,
    disk: DiskActivity,
    // The size of the entries in each write in flight, and their sum.
    unsynced: VecDeque<(WriteId, usize)>,
    unsynced_bytes: usize,
    // The log read that loads the open slots after a restart. The node neither votes nor reports until it has them all.
    loading: Option<LogRead>,
    // The last trimmed index.
    base: LogIndex,
    // Whether a StopSign is committed, so that all later slots are void.
    has_stopped: bool,
    heartbeat_at: MonoTime,
    heartbeat_count: u64,
    read_count: u64,
    output: ProtocolOutput<Message<R::Message>>,
}

impl<R: Rules> Protocol for Kit<R> {
    type Message = Message<R::Message>;

    const ENGINES: &'static [EngineInfo] = &[EngineInfo {
        reads: &[ReadMode::Index, ReadMode::Quorum, ReadMode::Log],
        has_flexible_quorums: false,
        has_independent_slots: true,
        has_terms: false,
        ignored_options: &[consensus_api::INFLIGHT_MESSAGES_MAX.name],
        options: Self::OPTIONS.split_at(R::INFO.options.len() + R::INFO.appends_at_any_node as usize).0,
        ..R::INFO
    }];

    fn recover(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        Kit::from_disk(config, recovered, now)
    }

    fn step(&mut self, now: MonoTime, input: ProtocolInput<Self::Message>) {
        if now > self.cx.now {
            (self.cx.now, self.cx.slots.stored_in_step) = (now, 0);
        }
        match input {
            ProtocolInput::Clock { log_time } => return self.proposals.log_time = log_time,
            ProtocolInput::DiskStalled { is_stalled } => return self.election.is_disk_stalled = is_stalled,
            ProtocolInput::Tick | ProtocolInput::ResumeLeadership | ProtocolInput::Stored { .. } => {}
            ProtocolInput::Message { from, message } => self.on_message(from, message),
            ProtocolInput::ReadIndex { context, .. } => self.reads.push(context),
            ProtocolInput::Campaign => self.claim(),
            ProtocolInput::SuspectLeader { leader, campaigns } => self.on_suspicion(leader, campaigns),
            ProtocolInput::StepDown => self.step_down(),
            ProtocolInput::Persisted { write } => self.on_persisted(write),
            ProtocolInput::EntriesRead { id, entries } => match self.loading.take_if(|read| read.id == id) {
                Some(read) => self.on_loaded(&entries, read.last),
                None => self.on_page_read(id, entries),
            },
            ProtocolInput::SnapshotInstalled { base, membership, duplicates } => {
                self.on_snapshot(base.index, membership, &duplicates)
            }
            ProtocolInput::Trimmed { base } => self.base = self.base.max(base.index),
        }
        self.update_election();
        if self.cx.now >= self.heartbeat_at {
            self.on_heartbeat_interval();
        }
    }

    fn append(&mut self, payload: Payload, log_time: LogTime) -> Result<(), Rejection> {
        self.on_append(Value::new(payload, log_time))
    }

    fn take_output(&mut self) -> ProtocolOutput<Self::Message> {
        if self.loading.is_none() {
            self.run_rules();
            self.flush_links();
            self.update_reads();
        }
        self.store_state();
        let commit = self.cx.committed();
        let write = self.cx.slots.writer.take(commit);
        if let Some(write) = &write {
            self.disk.record_write(write.id, self.cx.now);
            self.unsynced.push_back((write.id, write.entries.size_bytes()));
            self.unsynced_bytes += write.entries.size_bytes();
        }
        self.output.take(write, commit)
    }

    fn deadline(&self) -> MonoTime {
        let next_step = if self.inbox.is_empty() { MonoTime::NEVER } else { self.cx.now + Duration::from_micros(1) };
        let next_round = if self.loading.is_none() { self.reads.overlap_deadline() } else { MonoTime::NEVER };
        self.heartbeat_at.min(self.election.deadline()).min(next_step).min(next_round)
    }

    fn leadership(&self) -> Leadership {
        let leadership = Leadership::new(self.role(), self.cx.coordinator, self.election.ballot);
        Leadership { is_removed: self.cx.is_coordinator() && !self.is_voter(), ..leadership }
    }

    fn status(&self) -> EngineStatus {
        let Leadership { role, leader, ballot, .. } = self.leadership();
        let peers = self.config().members.keys().filter(|node| self.cx.is_coordinator() && **node != self.cx.me());
        EngineStatus {
            role,
            leader,
            ballot,
            commit_index: self.cx.committed(),
            last_index: self.cx.slots.last().max(self.loading.map_or(LogIndex::ZERO, |read| read.last)),
            base_index: self.base,
            membership: self.config().clone(),
            is_changing: self.is_changing(),
            progress: peers.map(|node| (*node, self.cx.peers.stored(*node))).collect(),
        }
    }

    fn is_active(&self, peer: NodeId) -> bool {
        self.cx.peers.is_reachable(peer, self.cx.now)
    }

    fn changeable_members(&self) -> Result<Arc<Membership>, Rejection> {
        if self.awaits_epoch() {
            return Err(Rejection::NotReady);
        }
        if self.is_changing() { Err(Rejection::ChangePending) } else { Ok(self.config().clone()) }
    }

    fn transfer_leadership(&mut self, to: NodeId) -> Result<(), Rejection> {
        self.begin_transfer(to);
        Ok(())
    }

    fn undecided_commands(&self) -> Vec<(RequestId, Serial)> {
        self.commands.serials()
    }

    fn abandon_commands(&mut self, ids: &[RequestId], fence: RequestId) {
        self.replace_by_fence(ids, fence);
    }

    /// The rules may decide without the coordinator, so its commit index is no read index.
    fn read_mode(&self, mode: ReadMode) -> Option<ReadMode> {
        match mode {
            ReadMode::Index | ReadMode::Quorum => Some(ReadMode::Quorum),
            ReadMode::Log => Some(ReadMode::Log),
            ReadMode::Lease | ReadMode::Local => None,
        }
    }
}

impl<R: Rules> Kit<R> {
    /// The options of the rules, followed by the kit's option. A constant cannot have a length that depends on `R`.
    const OPTIONS: &'static [EngineOption; OPTIONS_MAX] = &{
        assert!(R::INFO.options.len() < OPTIONS_MAX, "the rules have too many options");
        let mut all = [COORDINATOR_FALLBACK; OPTIONS_MAX];
        all.split_at_mut(R::INFO.options.len()).0.copy_from_slice(R::INFO.options);
        all
    };

    fn on_message(&mut self, from: NodeId, Message { version, body }: Message<R::Message>) {
        self.cx.peers.record_contact(from, self.cx.now);
        match body {
            Body::Heartbeat(heartbeat) => self.on_heartbeat(from, version, heartbeat),
            Body::Fetch { request, first } => self.on_fetch(from, request, first),
            _ if self.loading.is_some() => {}
            Body::Fetched { request, entries } => self.on_fetched(request, &entries),
            _ if version != self.version() => {}
            Body::PreVote { round } => self.on_pre_vote(from, round),
            Body::PreVoteGranted { round } => self.on_pre_vote_granted(from, round),
            Body::TimeoutNow { ballot } if ballot == self.election.ballot => self.claim(),
            Body::TimeoutNow { .. } => {}
            Body::Link(frame) => self.on_frame(from, frame),
            Body::ForwardReport(missing) => _ = self.commands.on_missing(missing),
            Body::ReadQuery { boot, round } => self.on_read_query(from, boot, round),
            Body::ReadReport { boot, round, last } => self.on_read_report(from, (boot, round), last),
        }
    }

    fn on_persisted(&mut self, write: WriteId) {
        let stores_change = self.cx.persisted < self.members.write && self.members.write <= write;
        self.cx.on_persisted(write);
        self.disk.record_persisted(write, self.cx.now);
        let count = self.unsynced.partition_point(|(id, _)| *id <= write);
        let was_behind = self.is_disk_behind();
        self.unsynced_bytes -= self.unsynced.drain(..count).map(|(_, bytes)| bytes).sum::<usize>();
        if self.unsynced.is_empty() {
            self.cx.slots.stored_in_step = 0;
        }
        if was_behind && self.catch_up.is_far_behind {
            self.fetch();
        }
        if stores_change {
            self.send_heartbeats();
        }
    }

    fn on_heartbeat_interval(&mut self) {
        self.heartbeat_at = self.cx.now + self.cx.config.timing.heartbeat_interval;
        self.cx.peers.sample(self.stored(), self.cx.now);
        self.update_connections();
        self.send_heartbeats();
        self.send_pre_votes();
        self.check_links();
        self.query_late_commands();
        self.check_catch_up();
        self.check_stall();
    }

    /// Returns whether the rules run at this node now.
    fn runs_rules(&self) -> bool {
        self.loading.is_none() && !self.has_stopped && self.is_voter()
    }

    /// Returns whether the voters that satisfy the condition are a majority.
    fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.config().quorums().reached(counts)
    }

    fn send(&mut self, to: NodeId, body: Body<R::Message>) {
        let (lane, version) = (body.lane(), self.version());
        self.output.messages.push(Outgoing { to, lane, after: WriteId(0), message: Message { version, body } });
    }

    fn send_to_voters(&mut self, body: &Body<R::Message>) {
        let me = self.cx.me();
        self.cx.voters.clone().into_iter().filter(|to| *to != me).for_each(|to| self.send(to, body.clone()));
    }

    fn read_log(&mut self, first: LogIndex, last: LogIndex) -> LogRead {
        self.read_count += 1;
        let read =
            LogRead { id: LogReadId(self.read_count), first, last, bytes_max: batch_bytes_max(&self.cx.config.limits) };
        self.output.log_read.push(read);
        read
    }
}

//! Tests of [`ProtocolEngine`], with a scripted protocol.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::sync::Arc;
use std::time::Duration;

use consensus_api::{
    AppliedMembership, Ballot, Data, DuplicateFilter, Engine, EngineConfig, EngineError, EngineInfo, EngineStatus,
    Entry, Era, Input, Leadership, LogId, LogIndex, LogTime, Membership, MonoTime, NodeId, Payload, Protocol,
    ProtocolInput, ProtocolOutput, ReadMode, ReadReady, ReadState, Recovered, Rejected, Rejection, RequestId, Role,
    Serial, SharedEntry,
};
use engine_core::EngineMessage;
use engine_core::forwarding::{AdminRequest, Forwarded, Proposal};
use engine_core::log_writer::LogWriter;
use serde::{Deserialize, Serialize};
use testkit::node::{Disk, ProtocolNode, ballot, config, members, request, voters};

/// A protocol that changes its leader, commit index and read index on request. With `KEEPS`, it keeps the commands of any
/// node, and decides them all when it gets a snapshot.
#[derive(Debug)]
struct Scripted<const KEEPS: bool = false> {
    config: EngineConfig,
    now: MonoTime,
    members: Arc<Membership>,
    ballot: Ballot,
    leads_until: MonoTime,
    last: LogIndex,
    writer: LogWriter,
    batches: Vec<(u64, ReadMode)>,
    undecided: Vec<(RequestId, Serial)>,
    output: ProtocolOutput<Script>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Script {
    SetLeader(Ballot),
    SetLast(LogIndex),
    Commit(LogIndex),
    /// The oldest batch of reads has this index.
    ConfirmRead(LogIndex),
}

impl<const KEEPS: bool> Protocol for Scripted<KEEPS> {
    type Message = Script;
    const ENGINES: &'static [EngineInfo] = &[EngineInfo {
        reads: &[ReadMode::Index, ReadMode::Lease, ReadMode::Log],
        appends_at_any_node: KEEPS,
        ..EngineInfo::new("scripted")
    }];

    fn recover(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        Ok(Scripted {
            now,
            members: recovered.membership.latest,
            ballot: Ballot::new(config.boot, NodeId::NONE),
            leads_until: MonoTime::NEVER,
            last: recovered.log.ballots.last().unwrap_or_default(),
            writer: LogWriter::default(),
            batches: Vec::new(),
            undecided: Vec::new(),
            output: ProtocolOutput::default(),
            config,
        })
    }

    fn step(&mut self, now: MonoTime, input: ProtocolInput<Script>) {
        self.now = now;
        if now >= self.leads_until {
            self.ballot = Ballot::new(self.ballot.round, NodeId::NONE);
        }
        match input {
            // Leads for one election timeout, as without a quorum.
            ProtocolInput::Campaign => {
                self.ballot = Ballot::new(self.ballot.round + 1, self.config.node);
                self.leads_until = now + self.config.timing.election_timeout;
            }
            ProtocolInput::Message { message: Script::SetLeader(ballot), .. } => {
                (self.ballot, self.leads_until) = (ballot, MonoTime::NEVER);
            }
            ProtocolInput::Message { message: Script::SetLast(index), .. } => self.last = index,
            ProtocolInput::Message { message: Script::Commit(index), .. } => self.output.commit_index = index,
            ProtocolInput::Message { message: Script::ConfirmRead(index), .. } => {
                self.output.read_states.push(ReadState { context: self.batches.remove(0).0, index });
            }
            ProtocolInput::ReadIndex { context, mode } => self.batches.push((context, mode)),
            ProtocolInput::SnapshotInstalled { .. } => self.undecided.clear(),
            ProtocolInput::StepDown => self.ballot.node = NodeId::NONE,
            _ => {}
        }
    }

    fn append(&mut self, payload: Payload, log_time: LogTime) -> Result<(), Rejection> {
        if self.last.0 >= self.config.limits.uncommitted_entries_max as u64 {
            return Err(Rejection::Busy);
        }
        if KEEPS && let Payload::Command { id, .. } = payload {
            self.undecided.push((id, Serial { number: id.sequence - 1, pending_from: 0, after: self.last }));
            return Ok(());
        }
        self.last = self.last.next();
        self.writer.put(SharedEntry::new(Entry { index: self.last, ballot: self.ballot, log_time, payload }));
        Ok(())
    }

    fn take_output(&mut self) -> ProtocolOutput<Script> {
        self.output.write = self.writer.take(self.output.commit_index);
        let next = ProtocolOutput { commit_index: self.output.commit_index, ..ProtocolOutput::default() };
        std::mem::replace(&mut self.output, next)
    }

    fn deadline(&self) -> MonoTime {
        self.leads_until
    }

    fn leadership(&self) -> Leadership {
        let role = if self.ballot.node == self.config.node { Role::Leader } else { Role::Follower };
        Leadership::new(role, Some(self.ballot.node).filter(|node| *node != NodeId::NONE), self.ballot)
    }

    fn status(&self) -> EngineStatus {
        EngineStatus {
            role: self.leadership().role,
            leader: self.leadership().leader,
            ballot: self.ballot,
            commit_index: self.output.commit_index,
            last_index: self.last,
            base_index: LogIndex::ZERO,
            membership: self.members.clone(),
            is_changing: false,
            progress: [(NodeId(2), LogIndex(1)), (NodeId(3), LogIndex(2))].into(),
        }
    }

    fn undecided_commands(&self) -> Vec<(RequestId, Serial)> {
        self.undecided.clone()
    }

    fn is_active(&self, peer: NodeId) -> bool {
        peer == NodeId(2) || peer == NodeId(3)
    }

    fn transfer_leadership(&mut self, _: NodeId) -> Result<(), Rejection> {
        Ok(())
    }
}

type Tested = ProtocolNode<Scripted>;

fn leader() -> Tested {
    let mut node = Tested::blank(1);
    node.step(Input::Campaign);
    node
}

/// Node 2 with leader 1.
fn follower() -> Tested {
    let mut node = Tested::blank(2);
    node.receive(1, Script::SetLeader(ballot(5, 1)));
    node
}

fn commit(node: &mut Tested) {
    node.sync();
    node.receive(3, Script::Commit(LogIndex(node.last())));
}

fn forwarded(node: &mut Tested) -> Vec<(u64, Forwarded)> {
    let forwarded = |(to, message)| match message {
        EngineMessage::Forwarded(forwarded) => Some((to, forwarded)),
        _ => None,
    };
    node.sent_any().into_iter().filter_map(forwarded).collect()
}

fn proposal(ballot: Ballot, sequence: u64) -> Forwarded {
    attempt(ballot, sequence, false)
}

fn attempt(ballot: Ballot, sequence: u64, is_repeated: bool) -> Forwarded {
    let (id, serial) = (request(2, sequence), Serial { number: sequence - 1, ..Serial::default() });
    Forwarded::Propose { ballot, proposals: vec![Proposal { id, data: Data::from("value"), serial, is_repeated }] }
}

fn query(ballot: Ballot, ids: &[RequestId]) -> Forwarded {
    let commands = ids.iter().map(|id| (*id, Serial { number: id.sequence - 1, ..Serial::default() })).collect();
    Forwarded::Query { ballot, commands }
}

fn proposal_rejection(sequence: u64, reason: Rejection) -> Forwarded {
    Forwarded::RejectProposals { rejected: vec![Rejected { id: request(2, sequence), reason }] }
}

fn rejection(sequence: u64, reason: Rejection) -> (u64, Forwarded) {
    (2, Forwarded::Reject { rejected: vec![Rejected { id: request(2, sequence), reason }] })
}

// Proposals.

#[test]
fn a_forwarded_proposal_is_appended_once() {
    let mut node = leader();
    let ballot = node.ballot();
    node.receive_forwarded(2, proposal(ballot, 1));
    node.receive_forwarded(2, proposal(ballot, 1));
    assert_eq!((node.last(), forwarded(&mut node)), (1, vec![]));
}

#[test]
fn a_copy_that_arrives_after_the_leader_stepped_down_is_not_rejected() {
    let mut node = leader();
    let ballot = node.ballot();
    node.receive_forwarded(2, proposal(ballot, 1));
    node.advance_clock(101);
    node.receive_forwarded(2, proposal(ballot, 1));
    assert_eq!((node.role(), forwarded(&mut node)), (Role::Follower, vec![]), "the next leader may commit it");
    node.receive_forwarded(2, proposal(ballot, 2));
    assert_eq!(
        forwarded(&mut node),
        [(2, proposal_rejection(2, Rejection::NotLeader { leader: None }))],
        "the first copy may be rejected"
    );
}

#[test]
fn a_copy_that_arrives_after_a_restart_is_ignored() {
    let mut node = leader();
    let ballot = node.ballot();
    node.receive_forwarded(2, proposal(ballot, 1));
    node.sync();
    node.restart(0);
    node.step(Input::Campaign);
    node.receive_forwarded(2, proposal(ballot, 1));
    assert_eq!((node.last(), forwarded(&mut node)), (1, vec![]));
}

/// Installs a snapshot of the first era that ends with the first command of node 2, at index 3.
fn install_first_command(node: &mut ProtocolNode<Scripted<true>>) {
    let mut duplicates = DuplicateFilter::default();
    let contained = Payload::Hedged { id: request(2, 1), data: Data::from("value"), serial: Serial::default() };
    assert!(duplicates.admit(LogIndex(3), &contained));
    let (base, membership) =
        (LogId { index: LogIndex(3), ballot: ballot(5, 1) }, AppliedMembership::initial(Arc::new(node.membership())));
    node.step(Input::SnapshotInstalled { base, log_time: LogTime::default(), membership, duplicates });
}

fn enter(era: Era) -> Script {
    Script::SetLeader(ballot(era.first_ballot().round, 1))
}

fn lost_with_its_era(sequence: u64) -> Rejected {
    Rejected { id: request(2, sequence), reason: Rejection::NotLeader { leader: Some(NodeId(1)) } }
}

/// The protocol decides the second command above the StopSign of its era, so that command is never emitted.
#[test]
fn the_end_of_an_era_rejects_exactly_the_commands_that_a_snapshot_has_lacked() {
    let mut node = ProtocolNode::<Scripted<true>>::blank(2);
    node.receive(1, Script::SetLeader(ballot(5, 1)));
    node.propose(1);
    node.propose(2);
    install_first_command(&mut node);
    node.receive(1, enter(Era::FIRST.next(0)));
    assert_eq!(node.rejected, [lost_with_its_era(2)]);
}

/// Each era numbers its commands from zero, so the snapshot's filter has seen the number of the new command.
#[test]
fn a_late_snapshot_of_an_earlier_era_leaves_a_command_pending() {
    let mut node = ProtocolNode::<Scripted<true>>::blank(2);
    node.receive(1, enter(Era::FIRST.next(0)));
    node.receive(1, Script::SetLast(LogIndex(4)));
    node.propose(1);
    install_first_command(&mut node);
    node.receive(1, enter(Era::FIRST.next(0).next(0)));
    assert_eq!(node.rejected, [lost_with_its_era(1)]);
}

#[test]
fn a_follower_forwards_a_proposal_to_each_new_leader() {
    let mut node = follower();
    node.propose(1);
    assert_eq!(forwarded(&mut node), [(1, proposal(ballot(5, 1), 1))]);
    node.receive(1, Script::SetLeader(Ballot::new(5, NodeId::NONE)));
    node.receive(1, Script::SetLeader(ballot(5, 1)));
    assert_eq!(forwarded(&mut node), []);
    node.receive(1, Script::SetLeader(ballot(6, 3)));
    assert_eq!(forwarded(&mut node), [(3, attempt(ballot(6, 3), 1, true))]);
    node.receive_forwarded(3, proposal_rejection(1, Rejection::Busy));
    assert_eq!(node.rejections(), [], "the old leader may have appended it");
    node.step(Input::Campaign);
    assert_eq!(node.last(), 1);
}

#[test]
fn the_rejection_of_a_single_attempt_is_definite() {
    let mut node = follower();
    node.propose(1);
    node.receive_forwarded(1, proposal_rejection(1, Rejection::Busy));
    assert_eq!(node.rejections(), [Rejection::Busy]);
    node.step(Input::Campaign);
    assert_eq!(node.last(), 0);
}

#[test]
fn a_follower_repeats_a_proposal_only_after_the_leader_has_reported_it_missing() {
    let (mut node, ballot, ids) = (follower(), ballot(5, 1), vec![request(2, 1), request(2, 2)]);
    (1..=2).for_each(|sequence| node.propose(sequence));
    forwarded(&mut node);
    node.advance_clock(100);
    node.receive(1, Script::SetLeader(ballot));
    assert_eq!(forwarded(&mut node), [(1, query(ballot, &ids))]);
    for _ in 0..2 {
        node.receive_forwarded(1, Forwarded::Report { ballot, committed: vec![ids[0]], missing: vec![ids[1]] });
    }
    assert_eq!(forwarded(&mut node), [(1, attempt(ballot, 2, true))]);
}

#[test]
fn a_leader_appends_a_rejected_proposal_only_if_its_origin_repeats_it() {
    let mut node = leader();
    let (ballot, ids) = (node.ballot(), vec![request(2, 1)]);
    node.transfer(1, Some(3));
    node.receive_forwarded(2, proposal(ballot, 1));
    node.receive(3, Script::SetLeader(ballot));
    node.tick(100);
    node.receive_forwarded(2, proposal(ballot, 1));
    node.receive_forwarded(2, query(ballot, &ids));
    assert_eq!(forwarded(&mut node).pop(), Some((2, Forwarded::Report { ballot, committed: vec![], missing: ids })));
    (0..2).for_each(|_| node.receive_forwarded(2, attempt(ballot, 1, true)));
    assert_eq!(node.last(), 1);
}

#[test]
fn a_leader_appends_one_slice_of_repeated_proposals_for_each_completed_write() {
    let mut node = leader();
    let ballot = node.ballot();
    (1..=300).for_each(|sequence| node.receive_forwarded(2, attempt(ballot, sequence, true)));
    assert_eq!(node.last(), 256);
    node.sync();
    assert_eq!(node.last(), 300);
}

#[test]
fn proposals_over_a_limit_are_rejected() {
    let mut settings = config(1);
    (settings.limits.uncommitted_entries_max, settings.limits.command_bytes_max) = (1, 100);
    let mut node = Tested::on(settings, voters(&[1, 2, 3]), Disk::default());
    node.propose(1);
    node.step(Input::Campaign);
    node.propose(2);
    node.propose(3);
    node.step(Input::Propose { id: request(1, 4), data: Data::from(vec![0; 101]) });
    assert_eq!(
        node.rejections(),
        [Rejection::NoLeader, Rejection::Busy, Rejection::TooLarge { bytes: 101, limit: 100 }]
    );
}

// Reads.

#[test]
fn reads_of_one_mode_share_a_batch() {
    let mut node = leader();
    for (sequence, mode) in [(1, ReadMode::Index), (2, ReadMode::Lease), (3, ReadMode::Index)] {
        node.engine.step(node.now, Input::Read { id: request(1, sequence), mode });
    }
    node.take();
    let modes: Vec<ReadMode> = node.engine.protocol().batches.iter().map(|(_, mode)| *mode).collect();
    assert_eq!(modes, [ReadMode::Index, ReadMode::Lease]);
    node.receive(3, Script::ConfirmRead(LogIndex(7)));
    let ready = |sequence| ReadReady { id: request(1, sequence), index: LogIndex(7) };
    assert_eq!(node.reads_ready, [ready(1), ready(3)]);
}

#[test]
fn a_forwarded_read_is_served_or_rejected_at_its_origin() {
    let mut node = leader();
    let ballot = node.ballot();
    let read = |sequence| Forwarded::Read { ballot, mode: ReadMode::Index, ids: vec![request(2, sequence)] };
    node.receive_forwarded(2, read(1));
    node.receive(3, Script::ConfirmRead(LogIndex(4)));
    let ready = vec![ReadReady { id: request(2, 1), index: LogIndex(4) }];
    assert_eq!(forwarded(&mut node), [(2, Forwarded::ReadIndex { ready })]);
    node.receive_forwarded(2, read(2));
    node.receive(3, Script::SetLeader(self::ballot(9, 3)));
    assert_eq!(forwarded(&mut node), [rejection(2, Rejection::NotLeader { leader: Some(NodeId(3)) })]);
}

#[test]
fn a_follower_repeats_an_outstanding_read() {
    let mut node = follower();
    node.step(Input::Read { id: request(2, 1), mode: ReadMode::Lease });
    let read = (1, Forwarded::Read { ballot: ballot(5, 1), mode: ReadMode::Lease, ids: vec![request(2, 1)] });
    assert_eq!(forwarded(&mut node), std::slice::from_ref(&read));
    node.advance_clock(100);
    node.receive(1, Script::SetLeader(ballot(5, 1)));
    assert_eq!(forwarded(&mut node), [read]);
    let ready = vec![ReadReady { id: request(2, 1), index: LogIndex(3) }];
    node.receive_forwarded(1, Forwarded::ReadIndex { ready: ready.clone() });
    node.receive_forwarded(1, Forwarded::ReadIndex { ready: ready.clone() });
    assert_eq!(node.reads_ready, ready, "once");
}

#[test]
fn an_unsupported_mode_is_rejected_and_a_log_read_is_an_empty_command() {
    for mut node in [leader(), follower()] {
        node.step(Input::Read { id: request(node.id().0, 1), mode: ReadMode::Quorum });
        assert!(matches!(&node.rejections()[..], [Rejection::Unsupported { what }] if what.contains("quorum")));
    }
    let mut node = leader();
    node.step(Input::Read { id: request(1, 1), mode: ReadMode::Log });
    assert!(matches!(&node.unsynced[0].entries[0].payload, Payload::Hedged { data, .. } if data.0.is_empty()));
}

#[test]
fn reads_over_the_limit_are_rejected() {
    let mut settings = config(1);
    settings.limits.reads_max = 2;
    let mut node = Tested::on(settings, voters(&[1, 2, 3]), Disk::default());
    node.step(Input::Campaign);
    (1..=3).for_each(|sequence| node.step(Input::Read { id: request(1, sequence), mode: ReadMode::Index }));
    assert_eq!(node.rejections(), [Rejection::Busy]);
    node.receive(3, Script::ConfirmRead(LogIndex(4)));
    node.step(Input::Read { id: request(1, 4), mode: ReadMode::Index });
    assert_eq!(node.rejections(), []);
}

// Log time.

fn ticks(node: &Tested) -> usize {
    let entries = node.unsynced.iter().flat_map(|write| &write.entries).chain(node.disk.entries.values());
    entries.filter(|entry| entry.payload == Payload::Tick).count()
}

#[test]
fn an_idle_leader_ticks_when_asked_and_the_log_time_advances() {
    let mut node = follower();
    node.step(Input::SetTickInterval { every: Some(Duration::from_millis(30)) });
    node.tick(60);
    assert_eq!(ticks(&node), 0, "a follower does not tick");
    node.step(Input::Campaign);
    assert_eq!(ticks(&node), 1, "the interval has passed");
    node.propose(1);
    commit(&mut node);
    assert!(node.engine.deadline() <= node.now + Duration::from_millis(30));
    node.tick(29);
    assert_eq!(ticks(&node), 1);
    node.tick(1);
    node.tick(30);
    assert_eq!(ticks(&node), 2, "there is no further tick before this one is committed");
    node.sync();
    let time = |index| node.disk.entries[&LogIndex(index)].log_time.millis;
    assert_eq!(time(3), time(2) + 30);
}

/// Clients cannot renew their sessions, because the leader rejects writes during a transfer.
#[test]
fn the_log_time_does_not_advance_during_failed_transfers() {
    let mut node = leader();
    node.receive(3, Script::SetLeader(node.ballot()));
    node.step(Input::SetTickInterval { every: Some(Duration::from_millis(30)) });
    for attempt in 0..5 {
        node.propose(2 * attempt + 1);
        commit(&mut node);
        node.transfer(2 * attempt + 2, Some(3));
        node.tick(100);
        assert_eq!(node.rejections(), [Rejection::TransferFailed { to: Some(NodeId(3)) }]);
    }
    node.sync();
    let times: Vec<u64> = node.disk.entries.values().map(|entry| entry.log_time.millis).collect();
    assert_eq!(times, vec![0; 5 + ticks(&node)]);
}

#[test]
fn the_log_time_follows_real_time_while_nothing_is_committed() {
    let mut node = leader();
    node.receive(3, Script::SetLeader(node.ballot()));
    node.step(Input::SetTickInterval { every: Some(Duration::from_millis(30)) });
    for sequence in 1..=5 {
        node.propose(sequence);
        node.tick(25);
    }
    node.sync();
    let times: Vec<u64> = node.disk.entries.values().map(|entry| entry.log_time.millis).collect();
    assert_eq!(times, [0, 25, 50, 75, 100].map(|millis| times[0] + millis));
}

#[test]
fn a_busy_leader_does_not_tick() {
    let mut node = leader();
    node.step(Input::SetTickInterval { every: Some(Duration::from_millis(20)) });
    for sequence in 1..=5 {
        node.propose(sequence);
        commit(&mut node);
        node.tick(15);
    }
    node.step(Input::SetTickInterval { every: None });
    node.tick(20);
    assert_eq!(ticks(&node), 0);
}

// Admin requests.

#[test]
fn requests_are_rejected_during_a_transfer_and_its_failure_is_reported() {
    let mut node = leader();
    let ballot = node.ballot();
    let transfer = |sequence, to| {
        let request = AdminRequest::TransferLeadership(Some(NodeId(to)));
        Forwarded::Admin { ballot, id: self::request(2, sequence), request }
    };
    node.receive_forwarded(2, transfer(1, 9));
    assert_eq!(forwarded(&mut node), [rejection(1, Rejection::NotAVoter { node: NodeId(9) })]);
    node.receive_forwarded(2, transfer(2, 3));
    node.propose(1);
    node.change(2, voters(&[1, 2]));
    node.transfer(3, Some(2));
    let elsewhere = || Rejection::NotLeader { leader: Some(NodeId(3)) };
    assert_eq!(node.rejections(), [elsewhere(), elsewhere(), elsewhere()]);
    node.tick(99);
    assert_eq!(forwarded(&mut node), []);
    // Without a quorum it would step down now.
    node.receive(3, Script::SetLeader(ballot));
    node.tick(1);
    assert_eq!(forwarded(&mut node), [rejection(2, Rejection::TransferFailed { to: Some(NodeId(3)) })]);
    node.propose(4);
    assert_eq!((node.rejections(), node.last()), (vec![], 1));
}

#[test]
fn the_most_up_to_date_voter_is_the_default_successor() {
    let mut node = leader();
    node.transfer(1, None);
    node.propose(2);
    assert_eq!(node.rejections(), [Rejection::NotLeader { leader: Some(NodeId(3)) }], "3 has a longer log than 2");
    let mut alone = Tested::on(config(1), voters(&[1]), Disk::default());
    alone.step(Input::Campaign);
    alone.transfer(1, None);
    assert_eq!(alone.rejections(), [Rejection::TransferFailed { to: None }]);
}

#[test]
fn a_leader_whose_disk_hangs_tries_one_successor_after_the_other() {
    let mut node = leader();
    let ballot = node.ballot();
    node.receive(3, Script::SetLeader(ballot));
    node.propose(1);
    node.tick(400);
    node.propose(2);
    assert_eq!((node.rejections(), node.last()), (vec![], 2), "nothing is committed without this disk");
    node.receive(3, Script::Commit(LogIndex(1)));
    for successor in [3, 2, 3] {
        node.receive(3, Script::Commit(LogIndex(node.last())));
        assert!(node.engine.deadline() <= node.now + Duration::from_millis(400));
        node.tick(399);
        node.propose(3);
        assert_eq!(node.rejections(), [], "it continues for four election timeouts");
        node.tick(1);
        node.propose(4);
        assert_eq!(node.rejections(), [Rejection::NotLeader { leader: Some(NodeId(successor)) }]);
    }
    node.sync();
    node.tick(10_000);
    node.propose(5);
    assert_eq!(node.rejections(), []);
}

#[test]
fn a_leader_whose_disk_hangs_waits_for_slow_followers_but_not_forever() {
    // When the last entry is committed, and when the transfer then ends, in election timeouts.
    for (committed_after, expected) in [(0, 1), (1, 4), (3, 8), (100, 12)] {
        let mut node = leader();
        node.receive(3, Script::SetLeader(node.ballot()));
        node.propose(1);
        node.propose(2);
        node.receive(3, Script::Commit(LogIndex(1)));
        node.tick(400);
        let ended_after = (0..20).find(|timeouts| {
            if *timeouts == committed_after {
                node.receive(3, Script::Commit(LogIndex(2)));
            }
            node.tick(100);
            node.propose(3);
            node.rejections().is_empty()
        });
        assert_eq!(ended_after.map(|timeouts| timeouts + 1), Some(expected));
        node.tick(300);
        node.propose(4);
        assert_eq!(node.rejections(), [Rejection::NotLeader { leader: Some(NodeId(2)) }], "node 3 has had its turn");
    }
}

#[test]
fn a_protocol_without_membership_changes_rejects_them() {
    let mut node = leader();
    node.change(1, members(0, &[1, 2, 3], &[4]));
    assert!(matches!(&node.rejections()[..], [Rejection::Unsupported { .. }]));
}

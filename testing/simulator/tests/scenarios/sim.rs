//! The test harness of the scenarios: a world with short methods for common actions and questions. Any violated
//! invariant fails the test.
//!
//! In a [manual](Sim::new) world nothing is delivered or written unless the scenario says so. In a
//! [running](Sim::running) one, links and disks work with small delays.

pub(crate) mod members;
mod queries;
pub(crate) mod sessions;

use std::marker::PhantomData;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{Data, Limits, NodeId, ReadMode, RequestId, Timing};
use engine_multipaxos::MultiPaxos;
use engine_quepaxa::QuePaxa;
use engine_raft::Raft;
use kv_machine::{Command, Expect, SessionId};
use replica::SnapshotSettings;
use replica::transfer::TransferSettings;
use simulator::faults::plan::{Fault, PlannedFault};
use simulator::trace::{Event, Packet};
use simulator::world::{LinkFaults, PacketFilter, Response, SpanUs, Survivors};
use simulator::{Family, SimulatedEngine, Switching, Violation, World, WorldConfig};

pub(crate) const ONE: NodeId = NodeId(1);
pub(crate) const TWO: NodeId = NodeId(2);
pub(crate) const THREE: NodeId = NodeId(3);
pub(crate) const FOUR: NodeId = NodeId(4);
pub(crate) const FIVE: NodeId = NodeId(5);

/// More rounds of messages than this count as an endless exchange.
const EXCHANGES_MAX: u32 = 100;

/// The engines' names for corresponding messages.
pub(crate) trait MessageNames: SimulatedEngine {
    const PRE_VOTE_REPLY: &str;
    /// Requests a vote or a promise.
    const VOTE_REQUEST: &str;
    const VOTE: &str;
    /// Replicates entries.
    const APPEND: &str;
    const APPEND_REPLY: &str;
    const HEARTBEAT: &str = "Heartbeat";
    const HEARTBEAT_REPLY: &str = "HeartbeatReply";
    const NACK: &str = "Nack";
    /// Passes a command to the leader.
    const FORWARD: &str = "Propose";
    /// Asks a peer to confirm a read in the default mode.
    const READ_QUERY: &str = Self::HEARTBEAT;
    const READ_REPLY: &str = Self::HEARTBEAT_REPLY;
    /// Whether an entry of the log names the leader. A campaign then proposes that entry instead of raising a ballot,
    /// and a new leader has already committed all earlier entries.
    const LOG_NAMES_LEADER: bool = matches!(Self::FAMILY, Family::QuePaxa);

    /// Whether the sender of this `PRE_VOTE_REPLY` stands by its leader.
    fn rejects_candidate(description: &str) -> bool {
        description.contains("rejected")
    }
}

impl MessageNames for Raft {
    const PRE_VOTE_REPLY: &str = "PreVoteReply";
    const VOTE_REQUEST: &str = "RequestVote";
    const VOTE: &str = "Vote";
    const APPEND: &str = "Append";
    const APPEND_REPLY: &str = "AppendReply";
}

impl MessageNames for MultiPaxos {
    const PRE_VOTE_REPLY: &str = "PreVoteReply";
    const VOTE_REQUEST: &str = "Prepare";
    const VOTE: &str = "Promise";
    const APPEND: &str = "Accept";
    const APPEND_REPLY: &str = "Accepted";
}

/// A node becomes the leader through the slow path.
impl MessageNames for QuePaxa {
    const PRE_VOTE_REPLY: &str = "HeartbeatReply";
    const VOTE_REQUEST: &str = "Record";
    const VOTE: &str = "Recorded";
    const APPEND: &str = "RecordRun";
    const APPEND_REPLY: &str = "RunRecorded";
    const NACK: &str = "HeartbeatReply";
    const FORWARD: &str = "Forward";
    const READ_QUERY: &str = "ReadQuery";
    const READ_REPLY: &str = "ReadReport";

    fn rejects_candidate(description: &str) -> bool {
        !description.contains("leaderless")
    }
}

/// In the first era.
impl MessageNames for Switching {
    const PRE_VOTE_REPLY: &str = MultiPaxos::PRE_VOTE_REPLY;
    const VOTE_REQUEST: &str = MultiPaxos::VOTE_REQUEST;
    const VOTE: &str = MultiPaxos::VOTE;
    const APPEND: &str = MultiPaxos::APPEND;
    const APPEND_REPLY: &str = MultiPaxos::APPEND_REPLY;
}

pub(crate) struct Sim<P: MessageNames> {
    pub(crate) world: World,
    history: Vec<Event>,
    responses: Vec<Response>,
    engine: PhantomData<P>,
    faults: u64,
    /// The session that was opened last.
    session: SessionId,
}

/// Panics if an invariant is violated.
#[track_caller]
pub(crate) fn no_violation<T>(result: Result<T, Violation>) -> T {
    result.unwrap_or_else(|violation| panic!("{violation}"))
}

pub(crate) fn election_timeouts(count: u32) -> Duration {
    Timing::default().election_timeout * count
}

fn matching(from: NodeId, to: NodeId, kind: &str) -> PacketFilter {
    PacketFilter { from: Some(from), to: Some(to), kind: Some(kind.to_owned()), nth: None }
}

fn between(from: NodeId, to: NodeId) -> PacketFilter {
    PacketFilter { from: Some(from), to: Some(to), ..PacketFilter::default() }
}

fn encoded(command: &Command) -> Bytes {
    command.encode().expect("is small")
}

/// Settings with a snapshot after this many entries, small chunks and short timeouts.
pub(crate) fn frequent_snapshots(entries: u64) -> SnapshotSettings {
    let transfer = TransferSettings {
        chunk_bytes: 100,
        window_bytes: 400,
        bytes_per_second: 1 << 20,
        offer_timeout: Duration::from_millis(100),
        peer_timeout: Duration::from_secs(2),
        sender_timeout: Duration::from_millis(500),
        cooldown: Duration::from_millis(100),
        keep_log_for: Duration::from_secs(1),
    };
    SnapshotSettings::on_demand().with(|settings| {
        settings.entries = entries;
        settings.tail_entries = 0;
        settings.transfer = transfer;
    })
}

impl<P: MessageNames> Sim<P> {
    pub(crate) fn with(config: WorldConfig) -> Sim<P> {
        let mut world = no_violation(World::new::<P>(config));
        world.record_responses();
        Sim {
            world,
            history: Vec::new(),
            responses: Vec::new(),
            engine: PhantomData,
            faults: 0,
            session: sessions::SESSION,
        }
    }

    /// A manual world without a leader.
    pub(crate) fn new(nodes: u64) -> Sim<P> {
        Sim::with(WorldConfig { nodes, ..WorldConfig::default() })
    }

    /// A manual world that node 1 leads, with nothing pending.
    pub(crate) fn led_by_one(nodes: u64, limits: Limits) -> Sim<P> {
        let mut sim = Sim::with(WorldConfig { nodes, limits, ..WorldConfig::default() });
        sim.campaign(ONE);
        sim.stabilize();
        assert!(sim.leads(ONE));
        sim
    }

    /// A world with link and disk delays.
    pub(crate) fn running_with(config: WorldConfig) -> Sim<P> {
        let links = LinkFaults { delay: SpanUs::new(100, 1000), ..LinkFaults::default() };
        Sim::with(WorldConfig { links, sync: SpanUs::new(100, 1000), local: SpanUs::new(10, 100), ..config })
    }

    /// As [`Sim::running_with`]; the seed decides the delays.
    pub(crate) fn running(nodes: u64, seed: u64) -> Sim<P> {
        Sim::running_with(WorldConfig { nodes, seed, ..WorldConfig::default() })
    }

    /// A running world that node 1 leads, in which snapshots trim the whole log.
    pub(crate) fn with_short_logs(config: WorldConfig) -> Sim<P> {
        let SnapshotSettings { entries, bytes, transfer, .. } = config.snapshots.clone();
        let is_chosen = transfer != TransferSettings::default();
        let transfer = if is_chosen { transfer } else { frequent_snapshots(1).transfer };
        let snapshots = SnapshotSettings::default().with(|settings| {
            settings.entries = entries;
            settings.bytes = bytes;
            settings.tail_entries = 0;
            settings.transfer = transfer;
        });
        let mut sim = Sim::running_with(WorldConfig { snapshots, trace_max: 1_000_000, ..config });
        sim.campaign(ONE);
        sim.run(1);
        assert!(sim.leads(ONE));
        sim
    }

    /// A running world that node 1 leads.
    pub(crate) fn running_under_one(nodes: u64, seed: u64) -> Sim<P> {
        let mut sim = Sim::running(nodes, seed);
        sim.campaign(ONE);
        sim.run(1);
        assert!(sim.leads(ONE));
        sim
    }
}

impl<P: MessageNames> Sim<P> {
    /// Appends to a key, so that a write that is applied twice shows.
    pub(crate) fn append(&mut self, node: NodeId, key: &'static str, suffix: &'static str) -> RequestId {
        let command = Command::Append { key: key.into(), suffix: suffix.into(), expect: Expect::Any };
        no_violation(self.world.propose(node, encoded(&command))).expect("the node runs")
    }

    pub(crate) fn put(&mut self, node: NodeId, key: String, value: Vec<u8>) -> RequestId {
        let (key, value) = (Data::from(key.into_bytes()), Data::from(value));
        let command = Command::Put { key, value, expect: Expect::Any };
        no_violation(self.world.propose(node, encoded(&command))).expect("the node runs")
    }

    pub(crate) fn read(&mut self, node: NodeId, key: &str) -> RequestId {
        self.read_by(node, key, ReadMode::Index)
    }

    pub(crate) fn read_by(&mut self, node: NodeId, key: &str, mode: ReadMode) -> RequestId {
        no_violation(self.world.read_key(node, key.as_bytes().to_vec(), mode)).expect("the node runs")
    }

    pub(crate) fn campaign(&mut self, node: NodeId) {
        no_violation(self.world.campaign(node));
    }

    /// Completes the node's pending writes.
    pub(crate) fn write(&mut self, node: NodeId) {
        no_violation(self.world.persist(node, usize::MAX));
        no_violation(self.world.run_internal_events());
    }

    /// Delivers packets in flight, but not the replies to them.
    pub(crate) fn deliver(&mut self, from: NodeId, to: NodeId) -> usize {
        let count = no_violation(self.world.deliver_matching(&between(from, to)));
        no_violation(self.world.run_internal_events());
        count
    }

    pub(crate) fn deliver_kind(&mut self, from: NodeId, to: NodeId, kind: &str) -> usize {
        let count = no_violation(self.world.deliver_matching(&matching(from, to, kind)));
        no_violation(self.world.run_internal_events());
        count
    }

    pub(crate) fn drop_packets(&mut self, from: NodeId, to: NodeId) -> usize {
        self.world.drop_matching(&between(from, to))
    }

    pub(crate) fn drop_all_packets(&mut self) {
        self.world.drop_matching(&PacketFilter::default());
    }

    pub(crate) fn duplicate(&mut self, from: NodeId, to: NodeId, kind: &str) -> usize {
        self.world.duplicate_matching(&matching(from, to, kind))
    }

    pub(crate) fn take_packets(&mut self, from: NodeId, to: NodeId, kind: &str) -> Vec<Packet> {
        self.world.take_matching(&matching(from, to, kind))
    }

    /// Delivers packets that were taken out of the network.
    #[track_caller]
    pub(crate) fn deliver_held(&mut self, packets: Vec<Packet>) {
        for packet in packets {
            let (from, to, kind) = (packet.from, packet.to, packet.message.name());
            let before = self.received(from, to, &kind);
            no_violation(self.world.deliver_held(packet));
            no_violation(self.world.run_internal_events());
            assert_eq!(self.received(from, to, &kind), before + 1, "{kind} has not arrived");
        }
    }

    /// Starts a campaign whose messages are lost.
    pub(crate) fn campaign_unheard(&mut self, candidate: NodeId) {
        self.campaign(candidate);
        self.write(candidate);
        self.world.drop_matching(&PacketFilter { from: Some(candidate), ..PacketFilter::default() });
    }

    /// Elects a node with the votes of these voters alone. The first messages as the leader are in flight.
    #[track_caller]
    pub(crate) fn elect(&mut self, candidate: NodeId, voters: &[NodeId]) {
        self.campaign(candidate);
        let round_trips = if P::LOG_NAMES_LEADER { EXCHANGES_MAX } else { 1 };
        let is_elected = (0..round_trips).any(|_| {
            self.collect_votes(candidate, voters);
            self.leads(candidate)
        });
        assert!(is_elected, "{candidate} was not elected by {voters:?}");
    }

    /// Lets a node take over, and stops before it has committed any entry. So it is elected, unless the election itself
    /// would commit the earlier entries. In that case its first requests as a candidate are in flight.
    #[track_caller]
    pub(crate) fn begin_takeover(&mut self, candidate: NodeId, voters: &[NodeId]) {
        if P::LOG_NAMES_LEADER { self.campaign(candidate) } else { self.elect(candidate, voters) }
    }

    /// Completes one round trip between a candidate and these voters. Its requests to other nodes are lost.
    fn collect_votes(&mut self, candidate: NodeId, voters: &[NodeId]) {
        self.write(candidate);
        for voter in voters {
            self.deliver(candidate, *voter);
            self.write(*voter);
        }
        let canvass = Some(P::VOTE_REQUEST.to_owned());
        self.world.drop_matching(&PacketFilter { from: Some(candidate), kind: canvass, ..PacketFilter::default() });
        for voter in voters {
            self.deliver(*voter, candidate);
        }
    }

    /// Makes the leader send `READ_QUERY` to its peers. A heartbeat is sent regularly, and a query only for a read.
    pub(crate) fn start_read_round(&mut self, leader: NodeId) {
        if P::READ_QUERY == P::HEARTBEAT {
            self.elapse(1);
        } else {
            self.read(leader, "unused");
        }
    }

    /// Delivers all messages among these nodes, with their writes, until none is left.
    #[track_caller]
    pub(crate) fn exchange(&mut self, nodes: &[NodeId]) {
        let round = |sim: &mut Sim<P>| {
            let mut delivered = 0;
            for from in nodes {
                sim.write(*from);
                for to in nodes.iter().filter(|to| *to != from) {
                    delivered += sim.deliver(*from, *to);
                }
            }
            if delivered == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        let ended = (0..EXCHANGES_MAX).try_for_each(|_| round(self)).is_break();
        assert!(ended, "{nodes:?} exchange messages endlessly");
    }

    pub(crate) fn stabilize(&mut self) {
        no_violation(self.world.stabilize());
    }

    /// Runs for this many election timeouts.
    pub(crate) fn run(&mut self, timeouts: u32) {
        self.run_for(election_timeouts(timeouts));
    }

    pub(crate) fn run_for(&mut self, span: Duration) {
        no_violation(self.world.run_until(self.world.now() + span));
    }

    /// Lets heartbeat intervals pass for the nodes' timers, without deliveries.
    pub(crate) fn elapse(&mut self, intervals: u32) {
        no_violation(self.world.elapse(Timing::default().heartbeat_interval * intervals));
    }

    /// Flushes the tables, takes a snapshot and trims the log.
    pub(crate) fn take_snapshot(&mut self, node: NodeId) {
        no_violation(self.world.flush_tables(node));
        self.world.request_snapshot(node);
        self.run_for(Duration::from_millis(20));
    }

    /// Runs the events inside the nodes.
    pub(crate) fn run_internal(&mut self) {
        no_violation(self.world.run_internal_events());
        no_violation(self.world.elapse(Duration::from_millis(2)));
    }

    pub(crate) fn links(&self) -> LinkFaults {
        LinkFaults { delay: SpanUs::new(100, 1000), ..LinkFaults::default() }
    }

    /// Crashes a node, which loses all unsynced data.
    pub(crate) fn crash(&mut self, node: NodeId) {
        no_violation(self.world.crash(node, Survivors::default()));
    }

    pub(crate) fn restart(&mut self, node: NodeId) {
        no_violation(self.world.restart(node));
    }

    /// Cuts both directions between two nodes.
    pub(crate) fn disconnect(&mut self, one: NodeId, other: NodeId) {
        self.world.cut(one, other);
        self.world.cut(other, one);
    }

    /// Partitions a node from all others.
    pub(crate) fn isolate(&mut self, node: NodeId) {
        for other in self.world.ids().into_iter().filter(|other| *other != node) {
            self.disconnect(node, other);
        }
    }

    /// Injects a fault, which lasts until [`World::remove_fault`].
    #[track_caller]
    pub(crate) fn inject(&mut self, fault: Fault, seed: u64) -> PlannedFault {
        let (at, duration) = (Duration::ZERO, Duration::ZERO);
        let planned = PlannedFault { number: self.faults, at, duration, fault, seed, required: false };
        self.faults += 1;
        assert!(no_violation(self.world.inject(&planned)), "{fault:?} has no effect");
        planned
    }
}

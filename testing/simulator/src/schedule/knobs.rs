//! The parameters of a run, drawn from its seed.

use std::time::Duration;

use consensus_api::{
    EngineOption, EngineOptions, LeaseTiming, Limits, NodeId, OptionKind, OptionValue, ReadMode, SeededRandom, Timing,
    WriteQuorum,
};
use engine_core::direct_acks::DIRECT_ACKS;
use engine_multipaxos::options::RECONFIGURATION_WINDOW;
use engine_quepaxa::options::HEDGING_DELAY_US;
use replica::SnapshotSettings;
use replica::transfer::TransferSettings;

use crate::clients::operator::OperatorWorkload;
use crate::clients::{SessionWorkload, Workload};
use crate::faults::Profile;
use crate::faults::plan::Failover;
use crate::protocol::EngineKind;
use crate::schedule::Case;
use crate::trace::Counts;
use crate::world::{CpuCost, LinkFaults, SpanUs, WallClocks, WorldConfig};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Knobs {
    pub nodes: u64,
    pub spare_nodes: u64,
    /// The operator that changes members, if there is one.
    pub operator: Option<OperatorWorkload>,
    pub election_timeout_ms: u64,
    pub heartbeats: u64,
    pub pre_vote: bool,
    pub check_quorum: bool,
    pub limits: Limits,
    pub options: EngineOptions,
    pub write_quorum: WriteQuorum,
    pub links: LinkFaults,
    pub sync: SpanUs,
    pub local: SpanUs,
    pub cpu: CpuCost,
    /// The maximum clock drift, in parts per million.
    pub drift_ppm_max: u64,
    pub wall_clocks: WallClocks,
    pub without_direct_acks: Option<NodeId>,
    /// The leaders' leases, if any. No clock drifts beyond their bound.
    pub lease: Option<LeaseTiming>,
    pub batching_permille: u64,
    pub workload: Workload,
    /// During the faults, every node gets a write and a read in this interval, whether or not it responds.
    pub steady_load_interval: Option<Duration>,
    /// Whether snapshots are taken and logs trimmed automatically.
    pub takes_snapshots: bool,
    pub snapshots: SnapshotSettings,
    /// The bytes of recent changes that state machines keep for watches.
    pub history_bytes: u64,
    pub corrupt_chunks_permille: u64,
    /// The chance, in permille, that a snapshot is requested when a digest is compared.
    pub snapshot_requests_permille: u64,
    /// The average interval between comparisons of digests and flushes of tables.
    pub maintenance_interval_ms: u64,
    pub unguarded: bool,
    /// Whether the run has the service client, the fast path and the reference model of the store.
    pub has_service_workload: bool,
}

const NODES_MAX: u64 = 7;

/// How often an event has occurred.
pub(super) type EventCount = fn(&Counts) -> u64;

impl Knobs {
    /// Draws the knobs. They depend only on the seed and the profile, so they are the same for all engines.
    pub fn draw(case: &Case) -> Knobs {
        let mut random = SeededRandom::new(case.seed.wrapping_mul(0x2545_f491_4f6c_dd1d) ^ 0x6b6e_6f62);
        let random = &mut random;
        let nodes = one_of(random, [1, 2, 3, 3, 3, 3, 3, 3, 5, 5]);
        let election_timeout_ms = 100 + random.below(200);
        let mut knobs = Knobs {
            nodes,
            spare_nodes: 0,
            operator: None,
            election_timeout_ms,
            heartbeats: 4 + random.below(6),
            pre_vote: random.below(5) > 0,
            check_quorum: random.below(5) > 0,
            limits: limits(random),
            options: EngineOptions::default(),
            write_quorum: WriteQuorum::Majority,
            links: links(random),
            sync: one_of(random, [SpanUs::new(0, 0), SpanUs::new(100, 1000), SpanUs::new(100, 20_000)]),
            local: one_of(random, [SpanUs::new(0, 0), SpanUs::new(0, 500), SpanUs::new(0, 5_000)]),
            cpu: CpuCost::default(),
            drift_ppm_max: one_of(random, [0, 100, 10_000]),
            wall_clocks: WallClocks::default(),
            without_direct_acks: None,
            lease: None,
            batching_permille: one_of(random, [0, 100, 500]),
            workload: workload(random, election_timeout_ms),
            steady_load_interval: None,
            takes_snapshots: random.below(4) > 0,
            snapshots: SnapshotSettings::on_demand(),
            history_bytes: one_of(random, [0, 1_000, 20_000]),
            corrupt_chunks_permille: 0,
            snapshot_requests_permille: 0,
            maintenance_interval_ms: one_of(random, [100, 500]),
            unguarded: case.unguarded,
            has_service_workload: case.profile == Profile::Service,
        };
        if case.profile != Profile::Swarm {
            // The profile's faults need at least three nodes.
            knobs.nodes = one_of(random, [3, 3, 5]);
        }
        if case.profile == Profile::Calm {
            knobs.links = LinkFaults { loss_permille: 0, duplicate_permille: 0, ..knobs.links };
        }
        if case.profile == Profile::Stall {
            knobs.draw_fast_cluster(random);
        }
        knobs.nodes = case.nodes.unwrap_or(knobs.nodes);
        if case.profile == Profile::Quorum {
            knobs.nodes = case.nodes.unwrap_or(one_of(random, [3, 4, 5, 5]));
            let size = one_of(random, [1, 2, 2, 2, 3, 4]).min(knobs.nodes);
            knobs.write_quorum = WriteQuorum::from_size(u8::try_from(size).ok());
        }
        knobs.snapshots = snapshots(random, knobs.takes_snapshots, election_timeout_ms);
        knobs.corrupt_chunks_permille = one_of(random, [0, 0, 20, 100]);
        knobs.snapshot_requests_permille = one_of(random, [0, 0, 20, 100]);
        knobs.draw_reads(random, case.profile);
        knobs.draw_operator(random, case);
        if random.below(8) == 0 {
            knobs.cpu = cpu_cost(one_of(random, [5, 50, 200]));
        }
        if case.profile == Profile::Failover {
            knobs.draw_failover(random, case);
        }
        if case.profile == Profile::Steady {
            knobs.draw_steady(random);
        }
        if knobs.has_service_workload {
            knobs.workload.mvcc_percent = one_of(random, [20, 50, 100]);
            // Historical reads need more history than watches do.
            knobs.history_bytes = one_of(random, [0, 1_000, 5_000, 20_000, 1 << 20]);
        }
        knobs
    }

    /// Draws the knobs and the options of an engine. An engine without leases gets index reads instead of lease reads,
    /// and an engine without flexible quorums gets majorities.
    pub(crate) fn draw_for(engine: EngineKind, case: &Case) -> Knobs {
        let options = engine.engines.options();
        let mut knobs = Knobs::draw(case).with_options(case.seed, &options);
        if !engine.engines.first().reads.contains(&ReadMode::Lease) {
            knobs.lease = None;
            let lease_reads = knobs.workload.reads.iter_mut().filter(|mode| **mode == ReadMode::Lease);
            lease_reads.for_each(|mode| *mode = ReadMode::Index);
        }
        if !engine.engines.first().has_flexible_quorums {
            knobs.write_quorum = WriteQuorum::Majority;
        }
        if options.iter().any(|option| option.name == HEDGING_DELAY_US.name) {
            // Most runs adapt the delay. With a tiny delay, nearly every command is proposed twice.
            let choices = [0, 0, 0, 0, 0, 1, 200, 1000 * knobs.election_timeout_ms];
            let delay_us = one_of(&mut SeededRandom::new(case.seed ^ 0x0068_6564_6765), choices);
            knobs.options.set(&HEDGING_DELAY_US, OptionValue::Number(delay_us));
        }
        case.with.into_iter().for_each(|option| knobs.switch_on(option, case.seed));
        knobs
    }

    /// Draws the Boolean options of an engine. Three quarters of the runs have all options on. An option's value
    /// depends only on the seed and the option's name, so a new option changes no other option.
    #[must_use]
    pub fn with_options(mut self, seed: u64, options: &[EngineOption]) -> Knobs {
        let mut random = SeededRandom::new(seed ^ 0x6f70_7469_6f6e);
        let (are_all_on, seed) = (random.below(4) > 0, random.next_u64());
        // These two are knobs of the timing, from which the fault injector learns which faults a cluster can survive.
        let is_knob = |name| [engine_core::PRE_VOTE.name, engine_core::CHECK_QUORUM.name].contains(&name);
        let is_drawn = |it: &&EngineOption| matches!(it.kind, OptionKind::Bool { .. }) && !is_knob(it.name);
        // Without the kit's fallback, a command may lose every race, so no run could demand progress.
        for option in
            options.iter().filter(is_drawn).filter(|it| ![DIRECT_ACKS.name, "coordinator-fallback"].contains(&it.name))
        {
            let seed =
                option.name.bytes().fold(seed, |seed, byte| SeededRandom::new(seed ^ u64::from(byte)).next_u64());
            self.options.set(option, OptionValue::Bool(are_all_on || SeededRandom::new(seed).below(2) == 0));
        }
        self
    }

    /// Draws a fast cluster with the default limits and α, and few clients: the planned bursts are its load.
    fn draw_failover(&mut self, random: &mut SeededRandom, case: &Case) {
        let failover = Failover::of_seed(case.seed);
        self.set_fast_cluster(random);
        (self.limits, self.options) = (Limits::default(), EngineOptions::default());
        self.limits.cache_bytes_max = one_of(random, [1 << 20, self.limits.cache_bytes_max]);
        self.local = SpanUs::new(0, 500);
        self.workload =
            Workload { clients: 3, think: Duration::from_millis(50), sessions: None, ..self.workload.clone() };
        // A snapshot would let a lagging member skip the large values, which the tables do not hold.
        self.takes_snapshots = false;
        (self.snapshots, self.snapshot_requests_permille) = (SnapshotSettings::on_demand(), 0);
        self.cpu = cpu_cost(match failover {
            Failover::LongTail | Failover::DefaultWindow => one_of(random, [50, 200, 200]),
            _ => one_of(random, [0, 5]),
        });
        match failover {
            Failover::DefaultWindow => {
                self.spare_nodes = 1;
                let (think, timeout) = (Duration::from_secs(1), Duration::from_secs(1));
                self.operator = Some(OperatorWorkload { think, timeout, replaces_disks: false });
                self.nodes = case.nodes.unwrap_or(3);
            }
            Failover::NoElectionQuorum => {
                self.nodes = case.nodes.unwrap_or(one_of(random, [4, 5, 5]));
                self.write_quorum = WriteQuorum::from_size(u8::try_from(self.nodes.min(2)).ok());
            }
            Failover::LongTail => self.nodes = case.nodes.unwrap_or(3),
            Failover::LaggingMember | Failover::LargeOpenValues => {}
        }
    }

    /// Draws a fast cluster with the default limits, which its steady load leaves far below its capacity.
    fn draw_steady(&mut self, random: &mut SeededRandom) {
        self.set_fast_cluster(random);
        (self.limits, self.local, self.cpu) = (Limits::default(), SpanUs::new(0, 500), CpuCost::default());
        self.workload =
            Workload { clients: 3, think: Duration::from_millis(100), sessions: None, ..self.workload.clone() };
        if random.below(2) == 0 {
            (self.links.delay, self.sync) = (SpanUs::new(20, 100), one_of(random, [SpanUs::new(20, 100), self.sync]));
        }
        self.steady_load_interval = Some(Duration::from_millis(one_of(random, [10, 20, 40, 40])));
        self.snapshots.entries = self.snapshots.entries.max(200);
        self.snapshots.bytes = self.snapshots.bytes.max(100_000);
    }

    /// Sets timeouts, links and disks with which a cluster responds at once while it has no faults.
    fn set_fast_cluster(&mut self, random: &mut SeededRandom) {
        self.election_timeout_ms = 100 + random.below(50);
        (self.pre_vote, self.check_quorum) = (true, true);
        self.links = LinkFaults { delay: SpanUs::new(100, 2000), in_order: true, ..LinkFaults::default() };
        self.sync = SpanUs::new(100, 1000);
    }

    fn set_window(&mut self, slots: u64) {
        self.options.set(&RECONFIGURATION_WINDOW, OptionValue::Number(slots));
    }

    /// Draws a cluster that responds at once when it has no faults, so that the long faults of the stall profile
    /// explain every delay.
    fn draw_fast_cluster(&mut self, random: &mut SeededRandom) {
        self.nodes = one_of(random, [1, 3, 3, 5]);
        self.set_fast_cluster(random);
        // A partitioned node soon lacks more slots than this.
        self.set_window(one_of(random, [4, 16, 4096]));
        if random.below(2) == 0 {
            // The lagging node then needs many messages to catch up, and no snapshot helps it.
            self.set_window(4);
            self.limits.message_bytes_max = ONE_ENTRY_BYTES;
            self.takes_snapshots = false;
        }
    }

    /// Gives some runs an operator and spare nodes. Runs that lose disks get neither, since a shrunken cluster could
    /// not tolerate the loss.
    fn draw_operator(&mut self, random: &mut SeededRandom, case: &Case) {
        let has_one = match case.profile {
            Profile::Members => true,
            Profile::Quorum => random.below(2) == 0,
            Profile::Disk | Profile::Stall | Profile::Failover | Profile::Steady => false,
            _ => random.below(3) == 0,
        };
        if !has_one {
            return;
        }
        if case.profile == Profile::Members && case.nodes.is_none() {
            self.nodes = one_of(random, [1, 1, 2, 3, 3, 3, 4, 5]);
        }
        let least = if self.nodes < 3 { 2 } else { 0 };
        let most = NODES_MAX.saturating_sub(self.nodes);
        self.spare_nodes = (least + random.below(most + 1)).min(most);
        self.set_window(one_of(random, [1, 2, 3, 4, 8, 16]));
        if let Some(sessions) = &mut self.workload.sessions {
            // A session expires only under a stable leader.
            sessions.sleeps_permille = 0;
        }
        let think_ms = one_of(random, [20, 100, 400]);
        self.operator = Some(OperatorWorkload {
            think: Duration::from_millis(think_ms),
            timeout: Duration::from_millis(self.election_timeout_ms * (1 + random.below(4))),
            replaces_disks: random.below(2) == 0,
        });
    }

    /// Draws the read settings. The lease profile and some other runs have leases. Without leases, clock drift is not
    /// limited.
    fn draw_reads(&mut self, random: &mut SeededRandom, profile: Profile) {
        let bound_ppm = one_of(random, [0, 200, 10_000, 50_000, 200_000]);
        let has_leases = match profile {
            Profile::Lease => true,
            Profile::Clock => false,
            _ => random.below(3) == 0,
        };
        if has_leases {
            self.lease = Some(LeaseTiming::default().with(|lease| lease.clock_drift_ppm = bound_ppm));
            self.drift_ppm_max = bound_ppm.into();
        }
        self.workload.reads = match profile {
            Profile::Lease => vec![ReadMode::Lease],
            _ if has_leases && random.below(2) == 0 => vec![ReadMode::Lease, ReadMode::Lease, ReadMode::Index],
            _ => one_of(random, MIXTURES).to_vec(),
        };
        if has_leases {
            // Some reads must reach a leader within its lease.
            self.workload.clients = self.workload.clients.max(3);
            self.workload.reads_percent = self.workload.reads_percent.max(40);
        }
    }

    /// Returns the events that a run with these knobs should have, besides the profile's faults.
    pub(super) fn wanted_events(&self, has_quorum_reads: bool) -> Vec<EventCount> {
        let mut events: Vec<EventCount> = Vec::new();
        if self.takes_snapshots {
            events.push(|counts| counts.snapshots_taken);
        }
        if self.lease.is_some() && self.nodes > 1 && self.workload.uses_mode(ReadMode::Lease) {
            events.push(|counts| counts.lease_reads);
        }
        if has_quorum_reads && self.workload.uses_mode(ReadMode::Quorum) {
            events.push(|counts| counts.quorum_reads);
        }
        if self.operator.is_some() {
            events.push(|counts| counts.members_changed);
            events.push(|counts| counts.transfers_done + counts.transfers_failed);
        }
        if let Some(sessions) = &self.workload.sessions {
            events.push(|counts| counts.sessions_opened);
            events.push(|counts| counts.duplicates);
            if sessions.sleeps_permille > 0 {
                events.push(|counts| counts.ticks);
                events.push(|counts| counts.sessions_expired);
            }
        }
        events
    }

    pub(super) fn world(&self, seed: u64, trace_max: usize) -> WorldConfig {
        let election_timeout = Duration::from_millis(self.election_timeout_ms);
        WorldConfig {
            nodes: self.nodes,
            spare_nodes: self.spare_nodes,
            seed,
            timing: Timing::default().with(|timing| {
                timing.heartbeat_interval = election_timeout / u32::try_from(self.heartbeats).unwrap_or(1);
                timing.election_timeout = election_timeout;
                timing.pre_vote = self.pre_vote;
                timing.check_quorum = self.check_quorum;
                timing.lease = self.lease;
            }),
            limits: self.limits.clone(),
            options: self.options.clone(),
            write_quorum: self.write_quorum,
            links: self.links,
            sync: self.sync,
            local: self.local,
            cpu: self.cpu,
            batching_permille: self.batching_permille,
            clock_offset_max: Duration::from_secs(1000),
            drift_ppm_max: self.drift_ppm_max,
            wall_clocks: self.wall_clocks,
            without_direct_acks: self.without_direct_acks,
            snapshots: self.snapshots.clone(),
            history_bytes: self.history_bytes,
            tables_lag: true,
            fast_path: self.has_service_workload,
            checks_store: self.has_service_workload,
            corrupt_chunks_permille: self.corrupt_chunks_permille,
            unguarded: self.unguarded,
            delivers_monitoring: true,
            sync_spike_every: if seed % 8 == 3 { 16 } else { 0 },
            commits_alone: None,
            trace_max,
        }
    }
}

/// Draws the snapshot settings. Most runs take a snapshot every few dozen entries and keep little log, so that lagging
/// nodes need a snapshot.
fn snapshots(random: &mut SeededRandom, takes: bool, election_timeout_ms: u64) -> SnapshotSettings {
    let election_timeout = Duration::from_millis(election_timeout_ms);
    let entries = one_of(random, [10, 20, 50, 200]);
    let bytes = one_of(random, [2_000, 100_000, u64::MAX]);
    let chunk_bytes: usize = one_of(random, [64, 500, 4000]);
    SnapshotSettings::default().with(|settings| {
        settings.entries = if takes { entries } else { u64::MAX };
        settings.bytes = if takes { bytes } else { u64::MAX };
        settings.tail_entries = one_of(random, [0, 0, 5, 50]);
        settings.transfer = TransferSettings {
            chunk_bytes,
            window_bytes: chunk_bytes as u64 * one_of(random, [1, 4, 32]),
            bytes_per_second: one_of(random, [100_000, 64 << 20]),
            offer_timeout: election_timeout,
            peer_timeout: election_timeout * 10,
            sender_timeout: election_timeout * 4,
            cooldown: election_timeout,
            keep_log_for: election_timeout * 10,
        };
    })
}

/// The clients' read modes. Most runs use the default.
const MIXTURES: [&[ReadMode]; 6] = [
    &[ReadMode::Index],
    &[ReadMode::Index],
    &[ReadMode::Log],
    &[ReadMode::Quorum],
    &[ReadMode::Quorum, ReadMode::Index],
    &[ReadMode::Index, ReadMode::Lease, ReadMode::Log, ReadMode::Quorum],
];

fn workload(random: &mut SeededRandom, election_timeout_ms: u64) -> Workload {
    let (clients, think_ms) = one_of(random, [(1, 2), (3, 10), (5, 20), (12, 40), (40, 150)]);
    Workload {
        clients,
        keys: one_of(random, [1, 3, 10]),
        think: Duration::from_millis(think_ms),
        timeout: Duration::from_millis(election_timeout_ms * (2 + random.below(4))),
        reads_percent: one_of(random, [10, 40, 80]),
        deletes: random.below(2) == 0,
        value_bytes_max: one_of(random, [1, 20, 300]),
        reads: vec![ReadMode::Index],
        stale_permille: one_of(random, [0, 0, 50]),
        mvcc_percent: 0,
        sessions: sessions(random),
    }
}

fn sessions(random: &mut SeededRandom) -> Option<SessionWorkload> {
    let (ttl_ms, sleeps_permille) = one_of(random, [(1_000, 5), (1_500, 2), (60_000, 0)]);
    let workload = SessionWorkload {
        window: 1 + random.below(8),
        ttl: Duration::from_millis(ttl_ms),
        retries_max: one_of(random, [1, 3, 10]),
        duplicates_permille: one_of(random, [20, 100, 300]),
        sleeps_permille,
    };
    (random.below(4) > 0).then_some(workload)
}

pub(super) fn one_of<T: Clone, const N: usize>(random: &mut SeededRandom, choices: [T; N]) -> T {
    choices[random.below(N as u64) as usize].clone()
}

/// Returns a CPU cost at which a mebibyte costs as much as 50 records.
fn cpu_cost(per_record_us: u64) -> CpuCost {
    let per_record = Duration::from_micros(per_record_us);
    CpuCost { per_record, per_mebibyte: per_record * 50 }
}

/// With this limit each message carries one entry.
const ONE_ENTRY_BYTES: usize = 64;

fn limits(random: &mut SeededRandom) -> Limits {
    let message_bytes_max = one_of(random, [ONE_ENTRY_BYTES, ONE_ENTRY_BYTES, 2000, 1 << 20]);
    Limits::default().with(|limits| {
        limits.message_bytes_max = message_bytes_max;
        limits.command_bytes_max = one_of(random, [250, 1 << 20, 1 << 20]);
        limits.inflight_bytes_max = one_of(random, [1000, 1 << 20]);
        limits.inflight_messages_max = one_of(random, [1, 4, 64]);
        limits.uncommitted_entries_max = one_of(random, [4, 64, 4096]);
        limits.uncommitted_bytes_max = one_of(random, [2000, 1 << 20]);
        limits.cache_bytes_max = one_of(random, [0, 1000, 1 << 20]);
        limits.unapplied_bytes_max = one_of(random, [200, 4000, 1 << 20]);
        limits.reads_max = one_of(random, [2, 64]);
    })
}

fn links(random: &mut SeededRandom) -> LinkFaults {
    LinkFaults {
        loss_permille: one_of(random, [0, 0, 10, 50, 150]),
        duplicate_permille: one_of(random, [0, 20, 200]),
        delay: one_of(
            random,
            [SpanUs::new(0, 0), SpanUs::new(50, 500), SpanUs::new(100, 10_000), SpanUs::new(0, 40_000)],
        ),
        tail_mean_us: one_of(random, [0, 0, 500, 5000]),
        spikes_permille: one_of(random, [0, 0, 5]),
        in_order: random.below(2) == 0,
        in_flight_max: one_of(random, [100, 10_000]),
        bytes_per_second: None,
    }
}

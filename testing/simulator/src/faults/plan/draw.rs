//! Draws a plan: first the required faults, each in its own time slot, then the optional faults. Each run uses only
//! some kinds of faults (swarm testing), since varied mixtures find more bugs than one mixture with varied details.

use std::time::Duration;

use clap::ValueEnum;
use consensus_api::{NodeId, SeededRandom};

use super::failover::links_with_rate;
use super::one_of;
use super::{
    Burst, CrashPoint, Degradation, FAULTS, Failover, Fault, FaultKind, FaultPlan, PlannedFault, RequiredFault, Target,
};
use crate::disk::{Damage, DiskFault};
use crate::faults::Profile;
use crate::network::{LinkFaults, Shape, SpanUs};

/// A kind of fault, the share of runs that have it (in permille), and its maximum count in a run.
type FaultOdds = (FaultKind, u64, u64);

/// All faults without permanent damage.
const SWARM: [FaultOdds; 25] = [
    (FaultKind::Crash, 800, 8),
    (FaultKind::CrashAll, 300, 2),
    (FaultKind::TornWrite, 300, 3),
    (FaultKind::Pause, 400, 4),
    (FaultKind::SlowNode, 300, 2),
    (FaultKind::SlowDisk, 300, 2),
    (FaultKind::SyncFails, 300, 2),
    (FaultKind::ReadsFail, 200, 2),
    (FaultKind::DiskFull, 200, 1),
    (FaultKind::Partition, 500, 5),
    (FaultKind::OneWayCut, 400, 4),
    (FaultKind::Clog, 300, 3),
    (FaultKind::LinkFaults, 300, 2),
    (FaultKind::ClockDrift, 300, 3),
    (FaultKind::Campaign, 400, 12),
    (FaultKind::SnapshotCrash, 600, 6),
    (FaultKind::NoSnapshotSpace, 300, 2),
    (FaultKind::CorruptSnapshot, 400, 4),
    (FaultKind::HungDisk, 200, 2),
    (FaultKind::SlowDisks, 30, 1),
    (FaultKind::SlowLinks, 200, 2),
    (FaultKind::BlockedOutput, 200, 1),
    (FaultKind::SlowLink, 200, 2),
    (FaultKind::Burst, 200, 3),
    (FaultKind::Gradual, 200, 2),
];

const DISK: [FaultOdds; 16] = [
    (FaultKind::Crash, 900, 6),
    (FaultKind::CrashAll, 700, 3),
    (FaultKind::TornWrite, 700, 3),
    (FaultKind::SyncFails, 500, 2),
    (FaultKind::ReadsFail, 400, 2),
    (FaultKind::DiskFull, 400, 1),
    (FaultKind::SlowDisk, 500, 3),
    (FaultKind::CorruptRecord, 300, 1),
    (FaultKind::MisplacedRecord, 300, 1),
    (FaultKind::LostRecord, 300, 1),
    (FaultKind::Wipe, 300, 1),
    (FaultKind::OldCopy, 300, 1),
    (FaultKind::Campaign, 500, 6),
    (FaultKind::SnapshotCrash, 800, 8),
    (FaultKind::NoSnapshotSpace, 600, 3),
    (FaultKind::CorruptSnapshot, 600, 5),
];

const PARTITION: [FaultOdds; 11] = [
    (FaultKind::Partition, 1000, 6),
    (FaultKind::OneWayCut, 800, 4),
    (FaultKind::Clog, 600, 3),
    (FaultKind::LinkFaults, 600, 3),
    (FaultKind::Crash, 300, 1),
    (FaultKind::Campaign, 300, 6),
    (FaultKind::SnapshotCrash, 500, 3),
    (FaultKind::NoSnapshotSpace, 300, 1),
    (FaultKind::SlowLink, 200, 2),
    (FaultKind::Burst, 100, 3),
    (FaultKind::Gradual, 200, 2),
];

const CLOCK: [FaultOdds; 6] = [
    (FaultKind::ClockDrift, 1000, 6),
    (FaultKind::Pause, 800, 5),
    (FaultKind::SlowNode, 600, 3),
    (FaultKind::SlowDisk, 500, 2),
    (FaultKind::Crash, 300, 1),
    (FaultKind::Campaign, 300, 6),
];

const LEASE: [FaultOdds; 9] = [
    (FaultKind::ClockDrift, 1000, 6),
    (FaultKind::Pause, 1000, 6),
    (FaultKind::Campaign, 1000, 10),
    (FaultKind::Crash, 900, 6),
    (FaultKind::SlowNode, 400, 2),
    (FaultKind::Partition, 600, 4),
    (FaultKind::OneWayCut, 400, 3),
    (FaultKind::Clog, 500, 3),
    (FaultKind::SnapshotCrash, 300, 2),
];

const MEMBERS: [FaultOdds; 14] = [
    (FaultKind::Crash, 1000, 14),
    (FaultKind::CrashAll, 600, 3),
    (FaultKind::TornWrite, 300, 2),
    (FaultKind::Pause, 400, 3),
    (FaultKind::SlowNode, 200, 1),
    (FaultKind::SlowDisk, 200, 1),
    (FaultKind::SyncFails, 200, 1),
    (FaultKind::Partition, 700, 5),
    (FaultKind::OneWayCut, 500, 4),
    (FaultKind::Clog, 300, 2),
    (FaultKind::LinkFaults, 300, 2),
    (FaultKind::Wipe, 300, 1),
    (FaultKind::Campaign, 500, 8),
    (FaultKind::SnapshotCrash, 500, 4),
];

/// The faults of the stall profile: the long required fault and few others, so that a majority is often healthy and
/// must serve.
const STALL: [FaultOdds; 9] = [
    (FaultKind::Crash, 500, 1),
    (FaultKind::Campaign, 300, 2),
    (FaultKind::BlockedOutput, 300, 1),
    (FaultKind::HungDisk, 150, 1),
    (FaultKind::SlowLinks, 150, 1),
    (FaultKind::Partition, 150, 1),
    (FaultKind::Pause, 150, 1),
    (FaultKind::SlowLink, 150, 1),
    (FaultKind::Gradual, 150, 1),
];

/// The rates of slow links, in bytes per second.
const SLOW_RATES: [u64; 3] = [20_000, 50_000, 200_000];
/// The shapes of slow links: all links of one member, its links in one direction, or a single link.
const SLOW_SHAPES: [Shape; 5] = [Shape::Isolate, Shape::NoInbound, Shape::NoOutbound, Shape::Pair, Shape::OneWay];

/// The required fault of the stall profile outlasts the time within which healthy nodes must serve.
const STALL_MIN: Duration = Duration::from_secs(5);

fn optional_faults(profile: Profile) -> &'static [FaultOdds] {
    match profile {
        Profile::Calm | Profile::Failover | Profile::Steady => &[],
        Profile::Swarm | Profile::Service => &SWARM,
        Profile::Disk => &DISK,
        Profile::Partition => &PARTITION,
        Profile::Clock => &CLOCK,
        Profile::Lease => &LEASE,
        Profile::Members | Profile::Quorum => &MEMBERS,
        Profile::Stall => &STALL,
    }
}

/// Returns the faults that a profile requires and that are possible with this many nodes.
pub(super) fn required_faults(profile: Profile, nodes: u64) -> Vec<RequiredFault> {
    let all: &[&'static [FaultKind]] = match profile {
        Profile::Calm => &[],
        Profile::Swarm => &[&[FaultKind::Crash]],
        Profile::Disk => &[
            &[FaultKind::SyncFails],
            &[FaultKind::ReadsFail],
            &[FaultKind::DiskFull],
            &[FaultKind::TornWrite],
            &[FaultKind::SnapshotCrash],
            &[FaultKind::NoSnapshotSpace],
            &[FaultKind::CrashAll],
            &[
                FaultKind::CorruptRecord,
                FaultKind::MisplacedRecord,
                FaultKind::LostRecord,
                FaultKind::Wipe,
                FaultKind::OldCopy,
            ],
        ],
        Profile::Partition => &[
            &[FaultKind::Partition],
            &[FaultKind::OneWayCut],
            &[FaultKind::Clog],
            &[FaultKind::LinkFaults],
            &[FaultKind::SnapshotCrash],
        ],
        Profile::Clock => &[&[FaultKind::ClockDrift], &[FaultKind::Pause], &[FaultKind::SlowNode]],
        Profile::Lease => &[&[FaultKind::ClockDrift], &[FaultKind::Pause], &[FaultKind::Campaign], &[FaultKind::Crash]],
        Profile::Members => &[&[FaultKind::Crash], &[FaultKind::CrashAll]],
        Profile::Quorum | Profile::Service => &[&[FaultKind::Crash], &[FaultKind::Partition]],
        Profile::Failover => &[&[FaultKind::Pause, FaultKind::Crash, FaultKind::Campaign]],
        Profile::Steady => &[&[FaultKind::Gradual, FaultKind::Partition, FaultKind::OneWayCut]],
        Profile::Stall if nodes == 1 => &[&[FaultKind::Pause, FaultKind::HungDisk]],
        Profile::Stall => &[&[
            FaultKind::HungDisk,
            FaultKind::SlowDisks,
            FaultKind::SlowLinks,
            FaultKind::Partition,
            FaultKind::Pause,
        ]],
    };
    let possible = |any: &&&'static [FaultKind]| any.iter().all(|kind| is_possible(*kind, nodes));
    all.iter().filter(possible).map(|any| RequiredFault(any)).collect()
}

fn is_possible(kind: FaultKind, nodes: u64) -> bool {
    match kind {
        kind if kind.is_permanent() => nodes >= 3,
        FaultKind::Partition | FaultKind::OneWayCut | FaultKind::Clog | FaultKind::SlowLink | FaultKind::Gradual => {
            nodes >= 2
        }
        _ => true,
    }
}

impl FaultPlan {
    /// Draws a plan. The plan does not depend on the engine.
    pub fn draw(seed: u64, profile: Profile, nodes: u64) -> FaultPlan {
        let mut random = SeededRandom::new(seed.wrapping_mul(0x9e6c_63d0_876a_68ee) ^ 0x706c_616e);
        let mut drawing = PlanBuilder { random: &mut random, profile, nodes, faults: Vec::new() };
        match profile {
            Profile::Failover => drawing.draw_failover(Failover::of_seed(seed)),
            Profile::Steady if nodes > 1 => drawing.draw_steady(),
            _ => drawing.draw_required(required_faults(profile, nodes)),
        }
        drawing.draw_optional(optional_faults(profile));
        let mut faults = drawing.faults;
        faults.sort_by_key(|planned| planned.at);
        for (planned, number) in faults.iter_mut().zip(0..) {
            planned.number = number;
        }
        let ends = faults.iter().map(|planned| planned.at + planned.duration);
        let duration = ends.fold(FAULTS, Duration::max);
        FaultPlan { profile, nodes, duration, faults }
    }
}

struct PlanBuilder<'a> {
    random: &'a mut SeededRandom,
    profile: Profile,
    nodes: u64,
    faults: Vec<PlannedFault>,
}

impl PlanBuilder<'_> {
    /// Draws the required faults in sequence, so that a stopped node is back before the next fault.
    fn draw_required(&mut self, mut required_faults: Vec<RequiredFault>) {
        let slot = FAULTS / u32::try_from(required_faults.len().max(1)).unwrap_or(1);
        // A single required fault shares the time with no other, so it may last longer.
        let duration_max = if required_faults.len() > 1 { slot / 2 } else { Duration::MAX };
        let duration_min = if self.profile == Profile::Stall { STALL_MIN } else { slot / 8 };
        let mut slot_begins = Duration::ZERO;
        while !required_faults.is_empty() {
            let RequiredFault(any) =
                required_faults.swap_remove(self.random.below(required_faults.len() as u64) as usize);
            let kind = one_of(self.random, any);
            let at = slot_begins + self.up_to(slot / 4);
            let duration = self.duration(kind).clamp(duration_min, duration_max);
            self.add(at, duration, kind, true);
            slot_begins += slot;
        }
    }

    fn draw_failover(&mut self, failover: Failover) {
        let preparation = failover.preparation(self.nodes, self.random).into_iter().map(|fault| (fault, false));
        for ((at, duration, fault), required) in preparation.chain([(failover.interruption(self.random), true)]) {
            self.faults.push(PlannedFault { number: 0, at, duration, fault, seed: self.random.next_u64(), required });
        }
    }

    /// Draws one fault that lasts for the whole plan. Most of these faults hit the leader.
    fn draw_steady(&mut self) {
        let target = if self.random.below(2) == 0 { Target::Leader } else { self.target() };
        let random = &mut *self.random;
        let fault = match random.below(6) {
            0 => Fault::Partition(target, one_of(random, Shape::value_variants())),
            1 | 2 => Fault::Partition(target, one_of(random, &[Shape::Pair, Shape::Chain, Shape::Star])),
            _ => Fault::Gradual(target, degradation(random)),
        };
        let (at, seed) = (Duration::ZERO, random.next_u64());
        self.faults.push(PlannedFault { number: 0, at, duration: FAULTS, fault, seed, required: true });
    }

    fn draw_optional(&mut self, optional_faults: &[FaultOdds]) {
        for (kind, permille, times_max) in optional_faults {
            if self.random.below(1000) >= *permille || !is_possible(*kind, self.nodes) {
                continue;
            }
            for _ in 0..1 + self.random.below(*times_max) {
                let at = self.up_to(FAULTS);
                let duration = self.duration(*kind);
                self.add(at, duration, *kind, false);
            }
        }
    }

    fn add(&mut self, at: Duration, duration: Duration, kind: FaultKind, required: bool) {
        let fault = self.fault(kind);
        let seed = self.random.next_u64();
        self.faults.push(PlannedFault { number: 0, at, duration, fault, seed, required });
    }

    fn up_to(&mut self, most: Duration) -> Duration {
        Duration::from_micros(self.random.below(u64::try_from(most.as_micros()).unwrap_or(u64::MAX)))
    }

    /// Draws a duration from a millisecond to several election timeouts, or to dozens of timeouts in the stall profile.
    fn duration(&mut self, kind: FaultKind) -> Duration {
        if matches!(kind, FaultKind::Campaign | FaultKind::Wipe | FaultKind::Burst) {
            return Duration::ZERO;
        }
        if kind == FaultKind::SlowDisks {
            // An election takes several syncs, and may need several tries.
            return Duration::from_secs(12) + self.up_to(Duration::from_secs(3));
        }
        let most_ms = match self.profile {
            Profile::Stall => one_of(self.random, &[2000, 6000, 6000]),
            _ => one_of(self.random, &[20, 200, 200, 1000]),
        };
        Duration::from_millis(1) + self.up_to(Duration::from_millis(most_ms))
    }

    fn fault(&mut self, kind: FaultKind) -> Fault {
        const TWO_WAY: [Shape; 8] = [
            Shape::Minority,
            Shape::Majority,
            Shape::Isolate,
            Shape::Chain,
            Shape::Ring,
            Shape::Bridge,
            Shape::Split,
            Shape::Pair,
        ];
        const ONE_WAY: [Shape; 3] = [Shape::NoInbound, Shape::NoOutbound, Shape::OneWay];
        let target = self.target();
        let random = &mut *self.random;
        match kind {
            FaultKind::Crash => Fault::Crash(target, one_of(random, CrashPoint::all().0)),
            FaultKind::CrashAll => Fault::CrashAll(target, one_of(random, CrashPoint::all().0)),
            FaultKind::TornWrite => Fault::TornWrite(target),
            FaultKind::Pause => Fault::Pause(target),
            FaultKind::SlowNode => Fault::SlowNode(target, one_of(random, &[3, 10, 30])),
            FaultKind::SlowDisk => Fault::SlowDisk(target, one_of(random, &[3, 10, 100])),
            FaultKind::SyncFails => Fault::Disk(target, DiskFault::SyncFails),
            FaultKind::ReadsFail => Fault::Disk(target, DiskFault::ReadsFail),
            FaultKind::DiskFull => Fault::Disk(target, DiskFault::Full),
            FaultKind::CorruptRecord => Fault::Damage(target, Damage::Corrupt),
            FaultKind::MisplacedRecord => Fault::Damage(target, Damage::Misplaced),
            FaultKind::LostRecord => Fault::Damage(target, Damage::Lost),
            FaultKind::Wipe => Fault::Wipe(target),
            // One follower reaches a quorum but not the leader, and no election resolves that.
            FaultKind::Partition if self.profile == Profile::Stall && random.below(2) == 0 => {
                Fault::Partition(Target::Leader, Shape::Pair)
            }
            FaultKind::Partition => Fault::Partition(target, one_of(random, &TWO_WAY)),
            FaultKind::OneWayCut => Fault::Partition(target, one_of(random, &ONE_WAY)),
            FaultKind::Clog => Fault::Clog(target, one_of(random, Shape::value_variants())),
            FaultKind::LinkFaults => Fault::LinkFaults(link_faults(random)),
            FaultKind::ClockDrift => Fault::ClockDrift(target, drift_ppm(random)),
            FaultKind::Campaign => Fault::Campaign(target),
            FaultKind::SnapshotCrash => Fault::Crash(target, one_of(random, CrashPoint::all().1)),
            FaultKind::NoSnapshotSpace => Fault::NoSnapshotSpace(target),
            FaultKind::CorruptSnapshot => Fault::CorruptSnapshot(target),
            FaultKind::SlowDisks => Fault::SlowDisks(Duration::from_millis(one_of(random, &[150, 200, 300]))),
            FaultKind::HungDisk => Fault::HungDisk(one_of(random, &[Some(target), Some(target), Some(target), None])),
            FaultKind::SlowLinks => Fault::LinkFaults(links_with_rate(one_of(random, &SLOW_RATES))),
            FaultKind::SlowLink => Fault::SlowLink(target, one_of(random, &SLOW_SHAPES), one_of(random, &SLOW_RATES)),
            FaultKind::Burst => Fault::Burst(target, burst(random)),
            FaultKind::Gradual => Fault::Gradual(target, degradation(random)),
            FaultKind::OldCopy => Fault::OldCopy(target),
            FaultKind::BlockedOutput => Fault::BlockedOutput,
        }
    }

    /// Draws a target. Half of the faults hit the leader.
    fn target(&mut self) -> Target {
        match self.random.below(4) {
            0 => Target::Node(NodeId(1 + self.random.below(self.nodes))),
            1 => Target::Follower(self.random.below(self.nodes)),
            _ => Target::Leader,
        }
    }
}

fn drift_ppm(random: &mut SeededRandom) -> i64 {
    let ppm = one_of(random, &[500, 10_000, 50_000, 200_000]);
    if random.below(2) == 0 { ppm } else { -ppm }
}

fn link_faults(random: &mut SeededRandom) -> LinkFaults {
    LinkFaults {
        loss_permille: one_of(random, &[20, 100, 300]),
        duplicate_permille: one_of(random, &[20, 200, 500]),
        delay: one_of(random, &[SpanUs::new(0, 1000), SpanUs::new(100, 20_000)]),
        tail_mean_us: one_of(random, &[0, 1000, 10_000]),
        spikes_permille: one_of(random, &[0, 5, 30]),
        in_order: random.below(4) == 0,
        in_flight_max: one_of(random, &[50, 10_000]),
        bytes_per_second: None,
    }
}

fn degradation(random: &mut SeededRandom) -> Degradation {
    let shape = if random.below(2) == 0 { Shape::Isolate } else { one_of(random, &SLOW_SHAPES) };
    match random.below(5) {
        0 | 1 => Degradation::Delay(shape, Duration::from_millis(one_of(random, &[50, 200, 200]))),
        2 => Degradation::LossPermille(shape, one_of(random, &[300, 600, 1000])),
        3 => Degradation::BytesPerSecond(shape, one_of(random, &[5_000, 20_000])),
        _ => Degradation::Sync(Duration::from_millis(one_of(random, &[50, 200, 1000]))),
    }
}

fn burst(random: &mut SeededRandom) -> Burst {
    let (commands, value_bytes) = one_of(random, &[(100, 1), (8, 10_000), (3, 100_000), (1, 1_000_000)]);
    Burst { commands, value_bytes }
}

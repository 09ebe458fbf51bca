//! The plans of the failover profile. Each prepares a hard condition, and then interrupts the leader.

use std::time::Duration;

use consensus_api::SeededRandom;

use super::one_of;
use super::{Burst, CrashPoint, Fault, Target};
use crate::network::{LinkFaults, Shape, SpanUs};

/// The condition under which the leader is interrupted. It selects both the knobs and the faults of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failover {
    /// A member lacks megabytes, because its links are slow or because it was down.
    LaggingMember,
    /// All links are slow, and large values are open.
    LargeOpenValues,
    /// Thousands of entries are open, and each costs CPU time.
    LongTail,
    /// The members change with the default α, and each entry costs CPU time.
    DefaultWindow,
    /// So many nodes are down that the others are a write quorum, but no election quorum.
    NoElectionQuorum,
}

/// A fault with its start and its duration.
pub(super) type TimedFault = (Duration, Duration, Fault);

const MEBIBYTE: u32 = 1 << 20;
const INTERRUPTED_AT_MS: u64 = 3000;
/// The condition outlasts the interruption.
const ENDS_AT_MS: u64 = 5500;

impl Failover {
    pub fn of_seed(seed: u64) -> Failover {
        use Failover::{DefaultWindow, LaggingMember, LargeOpenValues, LongTail, NoElectionQuorum};
        let all = [LaggingMember, LaggingMember, LargeOpenValues, LongTail, DefaultWindow, NoElectionQuorum];
        one_of(&mut SeededRandom::new(seed ^ 0x6661_696c_6f76), &all)
    }

    /// The faults that prepare the condition.
    pub(super) fn preparation(self, nodes: u64, random: &mut SeededRandom) -> Vec<TimedFault> {
        match self {
            Failover::LaggingMember => lagging_member(nodes, random),
            Failover::LargeOpenValues => large_open_values(random),
            Failover::LongTail => {
                let burst = Burst { commands: one_of(random, &[1000, 2000, 4000]), value_bytes: 1 };
                let at_ms = INTERRUPTED_AT_MS - 50;
                vec![no_acknowledgements(at_ms), timed(at_ms, at_ms, Fault::Burst(Target::Leader, burst))]
            }
            Failover::DefaultWindow => Vec::new(),
            Failover::NoElectionQuorum => {
                let down = |nth| timed(0, ENDS_AT_MS, Fault::Crash(Target::Follower(nth), CrashPoint::Now));
                (0..2.min(nodes.saturating_sub(2))).map(down).collect()
            }
        }
    }

    /// The fault that interrupts the leader.
    pub(super) fn interruption(self, random: &mut SeededRandom) -> TimedFault {
        let (pause, crash) = (Fault::Pause(Target::Leader), Fault::Crash(Target::Leader, CrashPoint::Now));
        let fault = match self {
            Failover::NoElectionQuorum => one_of(random, &[pause, pause, Fault::Campaign(Target::Follower(2))]),
            _ => one_of(random, &[pause, crash]),
        };
        let duration_ms = if matches!(fault, Fault::Campaign(_)) { 0 } else { 400 + random.below(1000) };
        timed(INTERRUPTED_AT_MS, INTERRUPTED_AT_MS + duration_ms, fault)
    }
}

fn timed(from_ms: u64, until_ms: u64, fault: Fault) -> TimedFault {
    (Duration::from_millis(from_ms), Duration::from_millis(until_ms - from_ms), fault)
}

/// Returns lossless links with this rate, so that every packet arrives without a resend.
pub(super) fn links_with_rate(bytes_per_second: u64) -> LinkFaults {
    let delay = SpanUs::new(100, 1000);
    LinkFaults { delay, in_order: true, bytes_per_second: Some(bytes_per_second), ..LinkFaults::default() }
}

fn lagging_member(nodes: u64, random: &mut SeededRandom) -> Vec<TimedFault> {
    let member = Target::Follower(random.below(nodes));
    let shape = one_of(random, &[Shape::NoInbound, Shape::Isolate]);
    let mut faults = vec![timed(0, ENDS_AT_MS, Fault::SlowLink(member, shape, one_of(random, &[300_000, 1_250_000])))];
    if random.below(2) == 0 {
        faults.push(timed(0, INTERRUPTED_AT_MS - random.below(200), Fault::Crash(member, CrashPoint::Now)));
    }
    let value_bytes = one_of(random, &[MEBIBYTE / 16, MEBIBYTE / 4, MEBIBYTE]);
    let burst = Fault::Burst(Target::Leader, Burst { commands: MEBIBYTE / value_bytes, value_bytes });
    let times = (0..6 + random.below(10)).map(|_| 100 + random.below(INTERRUPTED_AT_MS - 100));
    faults.extend(times.map(|at_ms| timed(at_ms, at_ms, burst)));
    faults
}

/// The first value of a burst arrives just before the interruption. In half of the runs, one follower misses it.
fn large_open_values(random: &mut SeededRandom) -> Vec<TimedFault> {
    let rate = one_of(random, &[1_250_000, 2_500_000]);
    let burst = Burst { commands: one_of(random, &[1, 2]), value_bytes: MEBIBYTE };
    let arrives_at_ms = INTERRUPTED_AT_MS - 30;
    let sent_at_ms = arrives_at_ms - u64::from(MEBIBYTE) * 1000 / rate;
    let mut faults = vec![
        // The links stay slow for longer than the open values need.
        timed(0, 2 * ENDS_AT_MS, Fault::LinkFaults(links_with_rate(rate))),
        timed(sent_at_ms, sent_at_ms, Fault::Burst(Target::Leader, burst)),
        no_acknowledgements(arrives_at_ms - 10),
    ];
    if random.below(2) == 0 {
        faults.push(timed(
            arrives_at_ms - 10,
            INTERRUPTED_AT_MS + 400,
            Fault::Partition(Target::Leader, Shape::OneWay),
        ));
    }
    faults
}

/// The leader receives nothing until it is interrupted, so its entries stay open.
fn no_acknowledgements(from_ms: u64) -> TimedFault {
    timed(from_ms, INTERRUPTED_AT_MS + 400, Fault::Partition(Target::Leader, Shape::NoInbound))
}

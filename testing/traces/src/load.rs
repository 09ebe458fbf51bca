//! Adapts the run of a seed to what a model checker can follow, and to what the specifications describe.

use std::time::Duration;

use clap::ValueEnum;
use consensus_api::{OptionValue, ReadMode};
use engine_core::local_reads::LOCAL_READS_INTERVAL_MS;
use engine_multipaxos::options::{IMMEDIATE_CHANGES, RECONFIGURATION_WINDOW};
use simulator::faults::plan::{Fault, FaultPlan};
use simulator::schedule::Knobs;
use simulator::{Case, SimulatedEngine};

use crate::contention;

/// The pause between two operations of a light load, over all clients.
const THINK: Duration = Duration::from_millis(30);
const CLIENTS_MAX: u64 = 3;
const BURST_COMMANDS_MAX: u32 = 10;
const SNAPSHOT_ENTRIES_MAX: u64 = 20;
const WINDOW_SLOTS_MAX: u64 = 16;
/// Each report of a position is a tick of the protocol, and so a line.
const POSITION_INTERVAL_MS: u64 = 20;
const LOCAL_READS_PERCENT: u64 = 60;
/// QuePaxa omits a command of more than 1 KiB from later messages. The simulator's own values are smaller.
const LARGE_VALUE_BYTES_MAX: u64 = 3000;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Load {
    /// Few clients and heartbeats, so that the faults happen within a few thousand lines
    Light,
    /// The load that the seed draws, which gives tens of thousands of lines
    Full,
}

impl Load {
    pub(crate) fn draw<P: SimulatedEngine>(self, case: &Case) -> (Knobs, FaultPlan) {
        let (mut knobs, mut plan) = case.draw::<P>();
        // In the specifications, a node keeps its disk, and the disk keeps what it has synced.
        plan.faults.retain(|planned| !planned.fault.kind().is_permanent());
        knobs.operator.iter_mut().for_each(|operator| operator.replaces_disks = false);
        // The specification of Multi-Paxos has only the default of this option.
        knobs.options.set(&IMMEDIATE_CHANGES, OptionValue::Bool(true));
        if case.seed.is_multiple_of(3) {
            knobs.workload.value_bytes_max = LARGE_VALUE_BYTES_MAX;
        }
        if self == Load::Light {
            lighten(&mut knobs, &mut plan);
            if case.seed % 4 >= 2 {
                contention::add(case.seed, &mut knobs, &mut plan);
            }
        }
        (knobs, plan)
    }
}

fn lighten(knobs: &mut Knobs, plan: &mut FaultPlan) {
    knobs.heartbeats = 4;
    knobs.workload.clients = knobs.workload.clients.min(CLIENTS_MAX);
    knobs.workload.think = THINK * u32::try_from(knobs.workload.clients).unwrap_or(1);
    knobs.steady_load_interval = knobs.steady_load_interval.map(|_| 10 * THINK);
    if knobs.takes_snapshots {
        knobs.snapshots.entries = knobs.snapshots.entries.min(SNAPSHOT_ENTRIES_MAX);
        knobs.snapshots.tail_entries = knobs.snapshots.tail_entries.min(SNAPSHOT_ENTRIES_MAX / 4);
    }
    let window = knobs.options.number(&RECONFIGURATION_WINDOW).min(WINDOW_SLOTS_MAX);
    knobs.options.set(&RECONFIGURATION_WINDOW, OptionValue::Number(window));
    if knobs.workload.reads.contains(&ReadMode::Local) {
        favour_local_reads(knobs);
    }
    for planned in &mut plan.faults {
        if let Fault::Burst(_, burst) = &mut planned.fault {
            burst.commands = burst.commands.min(BURST_COMMANDS_MAX);
        }
    }
}

/// Spends the lines of a trace on reads, and not on positions.
fn favour_local_reads(knobs: &mut Knobs) {
    knobs.workload.reads_percent = LOCAL_READS_PERCENT;
    knobs.options.set(&LOCAL_READS_INTERVAL_MS, OptionValue::Number(POSITION_INTERVAL_MS));
}

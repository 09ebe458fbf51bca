//! What is measured, and the targets.

use std::collections::BTreeMap;

use benches::comparison::closed_loop::Workload;
use benches::comparison::results::Load;
use benches::comparison::units::Unit;

pub(crate) const VALUE_BYTES: u64 = 256;
pub(crate) const WATCHERS: u32 = 1000;

/// How the load reaches `kv-service`. Each API has its own table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Api {
    /// Each system with its own protocol and client
    Native,
    /// Both systems with the same gRPC client
    Etcd,
}

impl Api {
    /// Returns the workloads in the order in which they run.
    pub(crate) fn workloads(self) -> &'static [Workload] {
        match self {
            Api::Native => &WORKLOADS,
            Api::Etcd => &ETCD_API_WORKLOADS,
        }
    }

    pub(crate) fn figures(self) -> &'static [Figure] {
        match self {
            Api::Native => &FIGURES,
            Api::Etcd => &ETCD_API_FIGURES,
        }
    }
}

/// Large values come last, because they stay in memory and on disk.
pub(crate) const WORKLOADS: [Workload; 8] =
    [puts(1), puts(64), puts(256), puts(1000), gets(64), gets(256), gets(1000), LARGE_PUTS];

/// The workloads for etcd's API. The watch load runs after them.
const ETCD_API_WORKLOADS: [Workload; 5] = [puts(1), puts(64), puts(256), gets(64), gets(256)];

const LARGE_PUTS: Workload = Workload { value_bytes: 16 << 10, ..puts(64) };

pub(crate) const fn puts(clients: u64) -> Workload {
    Workload { gets: false, clients, value_bytes: VALUE_BYTES }
}

pub(crate) const fn gets(clients: u64) -> Workload {
    Workload { gets: true, ..puts(clients) }
}

/// All workloads on one cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Run {
    pub loads: BTreeMap<Workload, Load>,
    /// The watch load, whose operations are events that reached a watcher. It runs only for [`Api::Etcd`].
    pub watch: Load,
    /// The puts by gRPC that succeeded in all `loads`, with their warm-ups and the first put of each key.
    pub puts: u64,
    /// The share of all CPUs that other programs used just before.
    pub busy_before: f64,
    /// The operations in the histories, which were linearizable. Zero for loads by gRPC.
    pub checked_operations: u64,
}

/// A bound for a ratio of two figures.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Target {
    AtLeast(f64),
    AtMost(f64),
    Below(f64),
}

pub(crate) struct Figure {
    pub name: &'static str,
    pub unit: Unit,
    pub of: fn(&Run) -> f64,
    /// The target against etcd, or `None` for a figure that only explains other figures.
    pub against_etcd: Option<Target>,
    /// The target against the older build, or `None` if the figure is not compared with it.
    pub against_base: Option<Target>,
}

use Target::{AtLeast, AtMost, Below};

#[rustfmt::skip]
pub(crate) const FIGURES: [Figure; 14] = [
    figure("puts, 1 client: p50", Unit::Time, |run| run.p50_us(puts(1)), AtMost(0.45), Some(AtMost(0.5))),
    figure("puts, 1 client: processor time per put", Unit::Time, |run| nodes_cpu_us(&run.loads[&puts(1)]), AtMost(0.3), Some(AtMost(0.3))),
    figure("puts, 64 clients: rate", Unit::Rate, |run| run.rate(puts(64)), AtLeast(9.0), Some(AtLeast(2.0))),
    figure("puts, 64 clients: p99", Unit::Time, |run| run.p99_us(puts(64)), AtMost(0.12), None),
    figure("puts, 256 clients: rate", Unit::Rate, |run| run.rate(puts(256)), AtLeast(12.0), Some(AtLeast(2.7))),
    figure("puts, 256 clients: p99", Unit::Time, |run| run.p99_us(puts(256)), AtMost(0.15), None),
    figure("puts, 1,000 clients: rate", Unit::Rate, |run| run.rate(puts(1000)), AtLeast(12.0), Some(AtLeast(3.0))),
    figure("puts, 1,000 clients: p99", Unit::Time, |run| run.p99_us(puts(1000)), AtMost(0.2), None),
    figure("puts of 16 KiB, 64 clients: rate", Unit::Rate, |run| run.rate(LARGE_PUTS), AtLeast(4.0), None),
    figure("gets, 64 clients: rate", Unit::Rate, |run| run.rate(gets(64)), AtLeast(15.0), Some(AtLeast(1.3))),
    figure("gets, 256 clients: rate", Unit::Rate, |run| run.rate(gets(256)), AtLeast(15.0), Some(AtLeast(1.3))),
    figure("gets, 1,000 clients: rate", Unit::Rate, |run| run.rate(gets(1000)), AtLeast(15.0), Some(AtLeast(1.3))),
    figure("memory after the puts of 256 B", Unit::Bytes, |run| run.memory_bytes(puts(1000)), AtMost(0.5), Some(AtMost(0.25))),
    figure("written to disk per byte put", Unit::Count, Run::written_per_byte, Below(1.0), None),
];

#[rustfmt::skip]
const ETCD_API_FIGURES: [Figure; 20] = [
    figure("puts, 1 client: rate", Unit::Rate, |run| run.rate(puts(1)), AtLeast(1.5), None),
    figure("puts, 64 clients: rate", Unit::Rate, |run| run.rate(puts(64)), AtLeast(4.0), None),
    figure("puts, 256 clients: rate", Unit::Rate, |run| run.rate(puts(256)), AtLeast(5.0), None),
    figure("ranges, 64 clients: rate", Unit::Rate, |run| run.rate(gets(64)), AtLeast(4.0), None),
    figure("ranges, 256 clients: rate", Unit::Rate, |run| run.rate(gets(256)), AtLeast(4.0), None),
    figure("1,000 watchers: rate of events", Unit::Rate, |run| run.watch.rate_per_s, AtLeast(1.0), None),
    figure("memory after the puts", Unit::Bytes, |run| run.memory_bytes(puts(256)), AtMost(0.6), None),
    without_target("puts taken by then", Unit::Count, |run| run.puts as f64),
    without_target("nodes' time: puts, 1 client", Unit::Time, |run| nodes_cpu_us(&run.loads[&puts(1)])),
    without_target("nodes' time: puts, 64 clients", Unit::Time, |run| nodes_cpu_us(&run.loads[&puts(64)])),
    without_target("nodes' time: puts, 256 clients", Unit::Time, |run| nodes_cpu_us(&run.loads[&puts(256)])),
    without_target("nodes' time: ranges, 64 clients", Unit::Time, |run| nodes_cpu_us(&run.loads[&gets(64)])),
    without_target("nodes' time: ranges, 256 clients", Unit::Time, |run| nodes_cpu_us(&run.loads[&gets(256)])),
    without_target("nodes' time: events", Unit::Time, |run| nodes_cpu_us(&run.watch)),
    without_target("generator's time: puts, 1 client", Unit::Time, |run| generator_cpu_us(&run.loads[&puts(1)])),
    without_target("generator's time: puts, 64 clients", Unit::Time, |run| generator_cpu_us(&run.loads[&puts(64)])),
    without_target("generator's time: puts, 256 clients", Unit::Time, |run| generator_cpu_us(&run.loads[&puts(256)])),
    without_target("generator's time: ranges, 64 clients", Unit::Time, |run| generator_cpu_us(&run.loads[&gets(64)])),
    without_target("generator's time: ranges, 256 clients", Unit::Time, |run| generator_cpu_us(&run.loads[&gets(256)])),
    without_target("generator's time: events", Unit::Time, |run| generator_cpu_us(&run.watch)),
];

const fn without_target(name: &'static str, unit: Unit, of: fn(&Run) -> f64) -> Figure {
    Figure { name, unit, of, against_etcd: None, against_base: None }
}

const fn figure(
    name: &'static str,
    unit: Unit,
    of: fn(&Run) -> f64,
    against_etcd: Target,
    against_base: Option<Target>,
) -> Figure {
    Figure { name, unit, of, against_etcd: Some(against_etcd), against_base }
}

/// Returns the CPU time of the three nodes per operation.
pub(crate) fn nodes_cpu_us(load: &Load) -> f64 {
    load.costs.values().map(|cost| cost.cpu_s).sum::<f64>() * 1e6 / load.operations as f64
}

/// Returns the CPU time of the load generator per operation.
pub(crate) fn generator_cpu_us(load: &Load) -> f64 {
    load.generator_cpu_s * 1e6 / load.operations as f64
}

impl Run {
    fn rate(&self, workload: Workload) -> f64 {
        self.loads[&workload].rate_per_s
    }

    fn p50_us(&self, workload: Workload) -> f64 {
        self.loads[&workload].all.p50_us as f64
    }

    fn p99_us(&self, workload: Workload) -> f64 {
        self.loads[&workload].all.p99_us as f64
    }

    /// Returns resident memory of the three nodes at the end of a workload.
    fn memory_bytes(&self, workload: Workload) -> f64 {
        self.loads[&workload].costs.values().map(|cost| cost.memory_bytes as f64).sum()
    }

    /// Returns the bytes written to disk per byte put. It covers all small puts, because a store writes some of them
    /// to disk a second time, later and together.
    fn written_per_byte(&self) -> f64 {
        let small = |workload: &Workload| !workload.gets && workload.value_bytes == VALUE_BYTES;
        let loads = || self.loads.iter().filter(|(workload, _)| small(workload)).map(|(_, load)| load);
        let written: u64 = loads().flat_map(|load| load.costs.values()).map(|cost| cost.written_bytes).sum();
        let put: u64 = loads().map(|load| load.operations * VALUE_BYTES).sum();
        written as f64 / put as f64
    }
}

impl Target {
    pub(crate) fn is_met(self, ratio: f64) -> bool {
        match self {
            AtLeast(bound) => ratio >= bound,
            AtMost(bound) => ratio <= bound,
            Below(bound) => ratio < bound,
        }
    }
}

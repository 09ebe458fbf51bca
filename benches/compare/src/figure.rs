//! The figures that can be measured, each with its unit and its direction. `make reference` writes their doc comments
//! to `docs/reference/plans.md`.

use std::collections::BTreeMap;

use compare::units::Unit;
use serde::{Deserialize, Serialize};

pub(crate) type Figures = BTreeMap<Figure, f64>;

/// Every point records all figures that apply to it. Plans and results name a figure in snake case, such as `p50_us`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) enum Figure {
    /// The operations per second that succeeded within the window.
    ThroughputPerS,
    /// The mean latency of all operations.
    MeanUs,
    /// The median latency of all operations.
    P50Us,
    /// The 99th percentile of the latency of all operations.
    P99Us,
    /// The 99.9th percentile of the latency of all operations.
    P999Us,
    /// The highest latency of all operations.
    MaxUs,
    /// The mean latency of puts.
    PutMeanUs,
    /// The median latency of puts.
    PutP50Us,
    /// The 99th percentile of the latency of puts.
    PutP99Us,
    /// The median latency of gets.
    GetP50Us,
    /// The 99th percentile of the latency of gets.
    GetP99Us,
    /// With `kubernetes`, the median time from sending a write until the watch reports it.
    WatchP50Us,
    /// With `kubernetes`, the 99th percentile of the time from sending a write until the watch reports it.
    WatchP99Us,
    /// The longest time without an acknowledged write, or without a read if the load has no writes.
    PauseUs,
    /// 1 if a pause of over 250 ms reaches into the last 500 ms of the window, or if the change is not complete by its
    /// end. It needs an event. It is missing with `random_faults`, and if the last event is `delay`, `links`,
    /// `slow-disk`, `slow-minority` or `random-minority`, because the figures then describe the service during the
    /// fault.
    Unrecovered,
    /// The time until a handover, a membership change or a switch is complete, or until another node leads after
    /// `hang-disk`.
    ChangeUs,
    /// With `open_tail`, the time from the campaign to the first acknowledged put.
    FirstPutUs,
    /// The bytes that the surviving nodes exchanged. etcd does not have it.
    MovedBytes,
    /// The entries that the surviving nodes wrote again. etcd does not have it.
    RewrittenEntries,
    /// The entries that the nodes wrote to their logs. etcd does not have it.
    WrittenEntries,
    /// The number of times that a node became the leader. etcd does not have it.
    NewLeaders,
    /// The number of nodes that took a snapshot. etcd does not have it.
    NodesWithSnapshot,
    /// The CPU time of all nodes, per operation. It is missing if a node is killed.
    CpuPerOperationUs,
    /// The CPU time of the node that led when the load began, per operation. It is missing if a node is killed.
    LeaderCpuPerOperationUs,
    /// The CPU time of the leader's busiest thread, per operation. The report names that thread. It is missing if a
    /// node is killed.
    BusiestThreadCpuPerOperationUs,
    /// The CPU time of the load generators, per operation.
    GeneratorCpuPerOperationUs,
    /// The syncs of all logs, per operation. It is missing for etcd, and if a node is killed.
    SyncsPerOperation,
    /// The messages between the nodes, per operation. It is missing for etcd, and if a node is killed.
    MessagesPerOperation,
    /// The bytes between the nodes, per operation. It is missing for etcd, and if a node is killed.
    BytesPerOperation,
    /// The mean size of the UDP payloads between the nodes. etcd does not have it.
    DatagramBytes,
    /// The disk output of all nodes, per operation. It is missing if a node is killed.
    DiskBytesPerOperation,
    /// The disk output of all nodes, divided by the bytes of the values that were put. It needs a number as
    /// `value_bytes`. It is missing if a node is killed.
    DiskBytesPerBytePut,
    /// The resident memory of the surviving nodes at the end.
    MemoryBytes,
    /// The operations that succeeded within the window.
    Operations,
    /// The operations that failed, or that were due and did not start. Each counts in the latencies with `timeout_ms`.
    FailedOperations,
    /// The busy share of the busiest machine's CPUs.
    BusyShare,
    /// The connections that the load opened before its warm-up.
    Connections,
    /// The failed writes that may have taken effect.
    UnknownOperations,
    /// The share of the operations that took longer than `latency_bound_ms`, or failed.
    SlowShare,
    /// `new_leaders` as a rate. etcd does not have it.
    NewLeadersPerHour,
    /// In a simulation, the share of the window in which the engine's thread of the first leader was busy.
    EngineBusyShare,
    /// With `storage = "backup"`, the size of a backup after the window, relative to a backup before the deletion.
    BackupShare,
    /// With `storage = "install"`, the peak resident memory of a follower that installs a snapshot, relative to a plain
    /// restart.
    InstallMemoryRatio,
    /// The operations per second that began within the window, whatever their outcome.
    OfferedPerS,
    /// The time to a new leader, from the event `election`. A simulation measures it to 1 ms.
    ElectionUs,
}

/// The values of a figure that are better.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Lower,
    Higher,
    /// The figure only explains other figures.
    Neither,
}

impl Figure {
    /// Returns the name that plans and results use.
    pub(crate) fn name(self) -> String {
        serde_json::json!(self).as_str().unwrap_or_default().to_owned()
    }

    /// Returns the name in words, as it appears within a sentence.
    pub(crate) fn label(self) -> &'static str {
        self.describe().0
    }

    pub(crate) fn unit(self) -> Unit {
        self.describe().1
    }

    pub(crate) fn direction(self) -> Direction {
        self.describe().2
    }

    pub(crate) fn show(self, value: f64) -> String {
        self.unit().show(value)
    }

    /// Returns whether the figure is the maximum of a round. A mean of such figures would hide the worst round.
    pub(crate) fn is_maximum(self) -> bool {
        matches!(self, Figure::MaxUs | Figure::PauseUs)
    }

    /// Returns whether the figure counts rare events. Their rate is the arithmetic mean of the rounds.
    pub(crate) fn counts_rare_events(self) -> bool {
        matches!(self, Figure::SlowShare | Figure::NewLeadersPerHour)
    }

    /// Returns whether the window, and not the subject, decides the figure in a round without recovery.
    pub(crate) fn needs_recovery(self) -> bool {
        matches!(self.unit(), Unit::Time | Unit::Rate) || matches!(self, Figure::Operations | Figure::FailedOperations)
    }

    /// Returns whether a simulation has the figure. It has no processes, and its disks and links carry no real bytes.
    pub(crate) fn is_simulated(self) -> bool {
        !matches!(
            self,
            Figure::WatchP50Us
                | Figure::WatchP99Us
                | Figure::CpuPerOperationUs
                | Figure::LeaderCpuPerOperationUs
                | Figure::BusiestThreadCpuPerOperationUs
                | Figure::GeneratorCpuPerOperationUs
                | Figure::DatagramBytes
                | Figure::DiskBytesPerOperation
                | Figure::DiskBytesPerBytePut
                | Figure::MemoryBytes
                | Figure::BusyShare
                | Figure::BackupShare
                | Figure::InstallMemoryRatio
        )
    }

    fn describe(self) -> (&'static str, Unit, Direction) {
        use Direction::{Higher, Lower, Neither};
        match self {
            Figure::ThroughputPerS => ("throughput", Unit::Rate, Higher),
            Figure::OfferedPerS => ("offered load", Unit::Rate, Neither),
            Figure::MeanUs => ("mean latency", Unit::Time, Lower),
            Figure::P50Us => ("median latency", Unit::Time, Lower),
            Figure::P99Us => ("p99 latency", Unit::Time, Lower),
            Figure::P999Us => ("p99.9 latency", Unit::Time, Lower),
            Figure::MaxUs => ("highest latency", Unit::Time, Lower),
            Figure::PutMeanUs => ("mean latency of a put", Unit::Time, Lower),
            Figure::PutP50Us => ("median latency of a put", Unit::Time, Lower),
            Figure::PutP99Us => ("p99 latency of a put", Unit::Time, Lower),
            Figure::GetP50Us => ("median latency of a get", Unit::Time, Lower),
            Figure::GetP99Us => ("p99 latency of a get", Unit::Time, Lower),
            Figure::WatchP50Us => ("median delay of a watch", Unit::Time, Lower),
            Figure::WatchP99Us => ("p99 delay of a watch", Unit::Time, Lower),
            Figure::PauseUs => ("longest time without service", Unit::Time, Lower),
            Figure::Unrecovered => ("share of rounds without recovery", Unit::Count, Lower),
            Figure::ChangeUs => ("duration of the change", Unit::Time, Lower),
            Figure::ElectionUs => ("time to a new leader", Unit::Time, Lower),
            Figure::FirstPutUs => ("time to the first put", Unit::Time, Lower),
            Figure::MovedBytes => ("traffic between the nodes", Unit::Bytes, Lower),
            Figure::RewrittenEntries => ("number of rewritten entries", Unit::Count, Lower),
            Figure::WrittenEntries => ("number of entries written", Unit::Count, Neither),
            Figure::NewLeaders => ("number of new leaders", Unit::Count, Neither),
            Figure::NodesWithSnapshot => ("number of nodes that took a snapshot", Unit::Count, Neither),
            Figure::CpuPerOperationUs => ("CPU time per operation", Unit::Time, Lower),
            Figure::LeaderCpuPerOperationUs => ("leader's CPU time per operation", Unit::Time, Lower),
            Figure::BusiestThreadCpuPerOperationUs => ("busiest thread's CPU time per operation", Unit::Time, Lower),
            Figure::GeneratorCpuPerOperationUs => ("generator's CPU time per operation", Unit::Time, Neither),
            Figure::SyncsPerOperation => ("number of syncs per operation", Unit::Count, Lower),
            Figure::MessagesPerOperation => ("number of messages per operation", Unit::Count, Lower),
            Figure::BytesPerOperation => ("traffic per operation", Unit::Bytes, Lower),
            Figure::DatagramBytes => ("mean size of a datagram between the nodes", Unit::Bytes, Neither),
            Figure::DiskBytesPerOperation => ("disk output per operation", Unit::Bytes, Lower),
            Figure::DiskBytesPerBytePut => ("number of bytes written to disk per byte put", Unit::Count, Lower),
            Figure::MemoryBytes => ("memory of all nodes", Unit::Bytes, Lower),
            Figure::Operations => ("number of successful operations", Unit::Count, Higher),
            Figure::FailedOperations => ("number of failed operations", Unit::Count, Lower),
            Figure::BusyShare => ("busy share of the CPUs", Unit::Count, Neither),
            Figure::Connections => ("number of connections", Unit::Count, Neither),
            Figure::UnknownOperations => ("number of writes with an unknown outcome", Unit::Count, Lower),
            Figure::SlowShare => ("share of operations above the latency bound", Unit::Share, Lower),
            Figure::NewLeadersPerHour => ("number of new leaders per hour", Unit::Count, Lower),
            Figure::EngineBusyShare => ("busy share of the leader's engine thread", Unit::Share, Neither),
            Figure::BackupShare => ("share of the backup that remains", Unit::Share, Lower),
            Figure::InstallMemoryRatio => ("peak memory of an install relative to a restart", Unit::Count, Lower),
        }
    }
}

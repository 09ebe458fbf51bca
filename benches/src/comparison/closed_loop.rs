//! A closed loop on a cluster that does not change: each client starts its next operation when its previous operation
//! has completed.

use std::path::Path;

use local_cluster::LocalCluster;

use super::history_check::check_file;
use super::load_generator::{GeneratedLoad, LoadGenerator, command};
use super::results::{History, Load};
use super::sampling::Sampling;
use crate::BoxError;

pub use super::load_generator::preload;

/// The number of keys whose operations are recorded and checked.
pub const HISTORY_KEYS: u64 = 256;

/// Linearizable gets, or puts, of random keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Workload {
    pub gets: bool,
    /// The number of clients. Each client has one operation in flight.
    pub clients: u64,
    pub value_bytes: u64,
}

/// The settings that all workloads of a comparison share.
#[derive(Clone, Copy, Debug)]
pub struct ClosedLoop {
    /// The number of different keys.
    pub keys: u64,
    pub warmup_s: u32,
    /// The measured time.
    pub seconds: u32,
}

impl ClosedLoop {
    /// Runs `kv-service bench`, and returns the load with the nodes' costs, and the number of operations in the file
    /// `history`. Fails unless those operations are shown to be linearizable.
    pub async fn run(
        &self,
        workload: Workload,
        cluster: &LocalCluster,
        history: &Path,
    ) -> Result<(Load, u64), BoxError> {
        let mut command = command(cluster);
        command.arg("--history").arg(history);
        for (flag, number) in [
            ("--reads", if workload.gets { 100 } else { 0 }),
            ("--clients", workload.clients),
            ("--value-bytes", workload.value_bytes),
            ("--keys", self.keys),
            ("--history-keys", HISTORY_KEYS),
            ("--warmup", self.warmup_s.into()),
            ("--duration", self.seconds.into()),
        ] {
            command.args([flag, &number.to_string()]);
        }
        let generator = LoadGenerator::start(command, self.warmup_s + self.seconds, self.keys)?;
        let sampling = Sampling::of_processes(cluster.pids());
        let generated = generator.finish().await;
        let readings = sampling.finish().await?;
        let GeneratedLoad { mut load, from, to } = generated?;
        load.costs = readings.costs(from, to);
        match check_file(history)? {
            History::Linearizable { operations, .. } => Ok((load, operations)),
            History::NotLinearizable { why } => Err(format!("the history is not linearizable: {why}").into()),
            History::Undecided { why } => Err(format!("the history cannot be checked: {why}").into()),
            History::NotRecorded => Err("the load generator recorded no history".into()),
        }
    }
}

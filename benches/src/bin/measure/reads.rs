//! Reads in a closed loop without HTTP: throughput, latency and network traffic.
//!
//! All engines run the whole time and take turns round by round, so that drift of the machine affects them alike.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use benches::BoxError;
use benches::puts::Puts;
use benches::replicas::{Replicas, Settings};
use clap::Args;
use consensus_api::{LeaseTiming, ReadMode, ReplicatedLog, SeededRandom, Timing};
use hdrhistogram::Histogram;
use tokio::task::JoinSet;

const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 256;
const TIMEOUT: Duration = Duration::from_secs(10);
/// `None` reads without a barrier.
const MODES: [(&str, Option<ReadMode>); 5] = [
    ("index", Some(ReadMode::Index)),
    ("lease", Some(ReadMode::Lease)),
    ("log", Some(ReadMode::Log)),
    ("quorum", Some(ReadMode::Quorum)),
    ("stale", None),
];

#[derive(Args)]
pub(crate) struct Reads {
    /// Numbers of concurrent clients, one row for each
    #[arg(long, value_delimiter = ',', default_value = "1,64,256")]
    clients: Vec<u64>,
    /// The number of rounds; each measures every engine
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The time of a measurement in milliseconds, after a warm-up of a fifth of it
    #[arg(long, default_value_t = 1500)]
    millis: u64,
    /// The number of nodes
    #[arg(long, default_value_t = 3)]
    nodes: u64,
}

#[derive(Clone, Copy)]
struct Reading {
    at_leader: bool,
    mode: Option<ReadMode>,
    clients: u64,
}

/// Reads per second, p50 and p99 in microseconds, messages and bytes for each read.
type Round = [f64; 5];

impl Reads {
    pub(crate) async fn run(self, directory: &Path) -> Result<(), BoxError> {
        let mut clusters = Vec::new();
        for engine in ["raft", "paxos", "quepaxa"] {
            let mut settings = Settings::of(engine)?;
            let modes = kv_service::engines::catalog().info(settings.engine).map_or(&[][..], |engine| engine.reads);
            let lease = modes.contains(&ReadMode::Lease).then(LeaseTiming::default);
            settings.timing = Timing::default().with(|timing| timing.lease = lease);
            let cluster = Replicas::bootstrap(settings, &directory.join(engine), self.nodes).await?;
            let puts = Puts { keys: KEYS, value_bytes: VALUE_BYTES, in_flight: 64 };
            puts.write(&cluster.leader_log().await?, KEYS).await?;
            clusters.push((engine, modes, cluster));
        }
        println!(
            "{} nodes of each engine, {KEYS} keys of {VALUE_BYTES} B, no writes; {} rounds of {} ms; medians (range)",
            self.nodes, self.rounds, self.millis
        );
        println!("messages and bytes: sent by all nodes for each read, with heartbeats, without framing\n");
        println!("| clients | at | mode | engine | reads/s | p50 µs | p99 µs | messages | bytes |");
        println!("| --- | --- | --- | --- | --- | --- | --- | --- | --- |");
        for &clients in &self.clients {
            for (place, at_leader) in [("leader", true), ("follower", false)] {
                for (name, mode) in MODES {
                    let reading = Reading { at_leader, mode, clients };
                    let mut found: BTreeMap<&str, Vec<Round>> = BTreeMap::new();
                    for _ in 0..self.rounds {
                        for (engine, modes, cluster) in &clusters {
                            if mode.is_none_or(|mode| modes.contains(&mode)) {
                                let span = Duration::from_millis(self.millis);
                                reading.measure(cluster, span / 5).await?;
                                found.entry(engine).or_default().push(reading.measure(cluster, span).await?);
                            }
                        }
                    }
                    for (engine, rounds) in found.into_iter().rev() {
                        println!("| {clients} | {place} | {name} | {engine} | {} |", row(&rounds));
                    }
                }
            }
        }
        Ok(())
    }
}

fn row(rounds: &[Round]) -> String {
    let sorted = |column: usize| {
        let mut values: Vec<f64> = rounds.iter().map(|round| round[column]).collect();
        values.sort_by(f64::total_cmp);
        values
    };
    let [rates, p50, p99, messages, bytes] = [0, 1, 2, 3, 4].map(sorted);
    let (middle, last) = (rounds.len() / 2, rounds.len() - 1);
    format!(
        "{:.0} ({:.0}–{:.0}) | {:.0} | {:.0} | {:.3} | {:.1}",
        rates[middle], rates[0], rates[last], p50[middle], p99[middle], messages[middle], bytes[middle]
    )
}

impl Reading {
    /// Reads for this time, with all clients at the same node.
    async fn measure(self, cluster: &Replicas, span: Duration) -> Result<Round, BoxError> {
        let leader = cluster.leader().await?;
        let mut nodes = cluster.nodes().iter();
        let (_, node) =
            nodes.find(|(id, _)| (**id == leader) == self.at_leader).ok_or("a lone node has no follower")?;
        let (before, since) = (cluster.sent(), Instant::now());
        let mut readers = JoinSet::new();
        for client in 0..self.clients {
            let (replica, kv) = (node.replica.clone(), node.kv.clone());
            readers.spawn(async move {
                let (mut random, mut latency_us) = (SeededRandom::new(client), Histogram::<u64>::new(3)?);
                while since.elapsed() < span {
                    let begun = Instant::now();
                    match self.mode {
                        Some(mode) => {
                            replica.read_barrier(mode, TIMEOUT).await?;
                        }
                        // A stale read never waits, so yield to the other tasks.
                        None => tokio::task::yield_now().await,
                    }
                    let key = format!("key{:012}", random.below(KEYS));
                    kv.get(key.as_bytes())?.ok_or_else(|| format!("{key} was written, and is not there"))?;
                    latency_us.record(begun.elapsed().as_micros() as u64)?;
                }
                Ok::<_, BoxError>(latency_us)
            });
        }
        let mut latency_us = Histogram::<u64>::new(3)?;
        while let Some(reader) = readers.join_next().await {
            latency_us.add(reader??)?;
        }
        let (took, after) = (since.elapsed().as_secs_f64(), cluster.sent());
        let reads = latency_us.len().max(1) as f64;
        let at = |quantile| latency_us.value_at_quantile(quantile) as f64;
        let costs = [after.0 - before.0, after.1 - before.1].map(|count| count as f64 / reads);
        Ok([reads / took, at(0.5), at(0.99), costs[0], costs[1]])
    }
}

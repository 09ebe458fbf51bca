//! Measures the costs and benefits of taking and sending snapshots.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use benches::BoxError;
use benches::puts::{PutStats, Puts};
use benches::replicas::{BenchNode, Replicas, Settings, transport_pair};
use benches::transport_pair::OneWay;
use bytes::Bytes;
use clap::Args;
use consensus_api::{Lane, NodeId, ReadMode, ReplicatedLog, Timing};
use replica::SnapshotSettings;
use replica::transfer::TransferSettings;

const WAIT_MAX: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The duration of the baseline, which is long enough to compute quantiles.
const BASELINE: Duration = Duration::from_secs(5);
/// The bytes that a transfer sends at once.
const PIECE_BYTES: usize = 256 << 10;

#[derive(Args)]
pub(crate) struct Disk {
    /// The number of puts
    #[arg(long, default_value_t = 5_000_000)]
    puts: u64,
    /// The number of keys
    #[arg(long, default_value_t = 10_000)]
    keys: u64,
    /// The size of a value
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// The number of nodes
    #[arg(long, default_value_t = 3)]
    nodes: u64,
    /// Stop a follower first, and leave it down
    #[arg(long)]
    down: bool,
}

impl Disk {
    /// Disk and memory must have a bound, also while a follower is down.
    pub(crate) async fn run(self, engine: &str, directory: &Path) -> Result<(), BoxError> {
        const STEPS: u64 = 20;
        let mut cluster = Replicas::bootstrap(Settings::of(engine)?, directory, self.nodes).await?;
        let leader = cluster.leader().await?;
        if self.down {
            let follower = cluster.nodes().keys().find(|node| **node != leader).copied();
            cluster.stop(follower.ok_or("a lone node has no follower")?).await?;
        }
        let log = cluster.leader_log().await?;
        let puts = Puts { keys: self.keys, value_bytes: self.value_bytes, in_flight: 512 };
        let down = if self.down { ", a follower down" } else { "" };
        println!("{engine}, {} nodes, puts of {} B to {} keys{down}", self.nodes, self.value_bytes, self.keys);
        println!("disk: the largest data directory; memory: this process, with all nodes");
        println!("{:>12} {:>12} {:>10} {:>10} {:>10}", "puts", "puts/s", "disk MiB", "RSS MiB", "snapshot");
        for step in 1..=STEPS {
            let rate = puts.write(&log, self.puts / STEPS).await?.rate();
            let sizes = (1..=self.nodes).map(|node| disk_usage(&cluster.path(NodeId(node))));
            let disk = mib(sizes.collect::<Result<Vec<_>, _>>()?.into_iter().max().unwrap_or_default());
            let memory = mib(compare::machine::ProcessUse::read(std::process::id())?.memory_bytes);
            let (count, snapshot) = (self.puts / STEPS * step, log.status().snapshot_index.0);
            println!("{count:>12} {rate:>12.0} {disk:>10.1} {memory:>10.1} {snapshot:>10}");
        }
        Ok(())
    }
}

#[derive(Args)]
pub(crate) struct Restart {
    /// The lengths of the log, in entries
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 100_000, 1_000_000])]
    entries: Vec<u64>,
    /// The number of measurements of each start
    #[arg(long, default_value_t = 5)]
    starts: usize,
}

impl Restart {
    pub(crate) const ONLY: NodeId = NodeId(1);

    /// Returns the timing for measuring starts. With the defaults, a single voter would add an election timeout to each
    /// start.
    pub(crate) fn timing() -> Timing {
        let election_timeout = Duration::from_millis(2);
        Timing::default().with(|timing| {
            timing.election_timeout = election_timeout;
            timing.heartbeat_interval = election_timeout / 2;
        })
    }

    /// With snapshots, the time to start must not grow with the log.
    pub(crate) async fn run(self, engine: &str, directory: &Path) -> Result<(), BoxError> {
        println!("{engine}, one node, puts of 256 B to 10000 keys, stopped in order; median of {} starts", self.starts);
        println!("{:>10} {:>10} {:>12} {:>10}", "entries", "snapshots", "start ms", "MiB");
        for &entries in &self.entries {
            for (name, snapshots) in
                [("never", SnapshotSettings::on_demand()), ("default", SnapshotSettings::default())]
            {
                let directory = directory.join(format!("{name}{entries}"));
                let settings = Settings { snapshots, timing: Restart::timing(), ..Settings::of(engine)? };
                let mut cluster = Replicas::bootstrap(settings, &directory, 1).await?;
                let puts = Puts { keys: 10_000, value_bytes: 256, in_flight: 1024 };
                puts.write(&cluster.leader_log().await?, entries).await?;
                let mut took = Vec::new();
                for _ in 0..self.starts {
                    took.push(Restart::restart(&mut cluster).await?.as_secs_f64() * 1000.0);
                }
                took.sort_by(f64::total_cmp);
                let disk = mib(disk_usage(&cluster.path(Restart::ONLY))?);
                println!("{entries:>10} {name:>10} {:>12.1} {disk:>10.1}", took[took.len() / 2]);
                cluster.stop(Restart::ONLY).await?;
                fs::remove_dir_all(&directory)?;
            }
        }
        Ok(())
    }

    /// Returns the time from opening the data directory to the first linearizable read.
    pub(crate) async fn restart(cluster: &mut Replicas) -> Result<Duration, BoxError> {
        cluster.stop(Restart::ONLY).await?;
        let since = Instant::now();
        cluster.start(Restart::ONLY).await?.replica.read_barrier(ReadMode::Index, WAIT_MAX).await?;
        Ok(since.elapsed())
    }
}

#[derive(Args)]
pub(crate) struct Pause {
    /// The size of the tables, in MiB
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// The number of puts in flight
    #[arg(long, default_value_t = 64)]
    in_flight: u64,
    /// The number of nodes
    #[arg(long, default_value_t = 3)]
    nodes: u64,
    /// The number of measurements without and with a snapshot
    #[arg(long, default_value_t = 5)]
    rounds: usize,
}

impl Pause {
    pub(crate) async fn run(self, engine: &str, directory: &Path) -> Result<(), BoxError> {
        let settings = Settings { snapshots: SnapshotSettings::on_demand(), ..Settings::of(engine)? };
        let cluster = Replicas::bootstrap(settings, directory, self.nodes).await?;
        let log = cluster.leader_log().await?;
        let puts = fill(self.mib, &log, self.in_flight).await?;
        println!("{engine}, {} nodes, {} MiB of tables, {} puts in flight", self.nodes, self.mib, self.in_flight);
        head();
        for _ in 0..self.rounds {
            row("no snapshot", &puts.write_during(&log, tokio::time::sleep(BASELINE)).await?.0);
            let (stats, taken) = puts.write_during(&log, log.snapshot()).await?;
            taken?;
            row("snapshot", &stats);
        }
        println!("the data directory of node 1 takes {:.0} MiB", mib(disk_usage(&cluster.path(NodeId(1)))?));
        Ok(())
    }
}

#[derive(Args)]
pub(crate) struct Transfer {
    /// The size of the tables, in MiB
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// The number of transfers
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Puts in flight during a transfer at the default rate; 0 to send at any rate, without load
    #[arg(long, default_value_t = 0)]
    in_flight: u64,
}

impl Transfer {
    const LATE: NodeId = NodeId(3);

    pub(crate) async fn run(self, engine: &str, directory: &Path) -> Result<(), BoxError> {
        let defaults = TransferSettings::default();
        let bytes_per_second = if self.in_flight == 0 { u64::MAX } else { defaults.bytes_per_second };
        // Without a tail of the log, the node that was down needs the snapshot.
        let transfer = TransferSettings { bytes_per_second, keep_log_for: Duration::ZERO, ..defaults };
        let snapshots = SnapshotSettings::on_demand().with(|settings| {
            settings.tail_entries = 0;
            settings.transfer = transfer;
        });
        let mut cluster = Replicas::bootstrap(Settings { snapshots, ..Settings::of(engine)? }, directory, 3).await?;
        println!("{engine}, 3 nodes, {} MiB of tables", self.mib);
        for _ in 0..self.rounds {
            cluster.stop(Transfer::LATE).await?;
            let log = cluster.leader_log().await?;
            let puts = fill(self.mib, &log, self.in_flight.max(1)).await?;
            for node in cluster.nodes().values() {
                node.replica.snapshot().await?;
            }
            let files = newest_snapshot(&cluster.path(cluster.leader().await?).join("snapshots"))?;
            let bytes = files.iter().map(|file| Ok(file.metadata()?.len())).sum::<Result<u64, std::io::Error>>()?;
            let index = log.status().snapshot_index.0;
            if self.in_flight == 0 {
                println!("memory to memory: {:.0} MiB/s", copy(bytes, None, &[]).await?);
                println!(
                    "files to a synced file: {:.0} MiB/s",
                    copy(bytes, Some(&directory.join("copy")), &files).await?
                );
                let took = arrival(cluster.start(Transfer::LATE).await?, index).await?;
                println!("snapshot of {:.0} MiB: {:.0} MiB/s", mib(bytes), mib(bytes) / took.as_secs_f64());
            } else {
                head();
                row("no transfer", &puts.write_during(&log, tokio::time::sleep(2 * BASELINE)).await?.0);
                let late = cluster.start(Transfer::LATE).await?;
                let (stats, took) = puts.write_during(&log, arrival(late, index)).await?;
                took?;
                row("transfer", &stats);
            }
        }
        Ok(())
    }
}

/// Fills the tables, and returns puts that overwrite them.
async fn fill(mib: u64, log: &Arc<dyn ReplicatedLog>, in_flight: u64) -> Result<Puts, BoxError> {
    const VALUE_BYTES: usize = 1024;
    let puts = Puts { keys: (mib << 20) / VALUE_BYTES as u64, value_bytes: VALUE_BYTES, in_flight };
    Puts { in_flight: 512, ..puts }.write(log, puts.keys).await?;
    Ok(puts)
}

/// Returns the time until a node has applied an index.
async fn arrival(node: &BenchNode, index: u64) -> Result<Duration, BoxError> {
    let since = Instant::now();
    while node.replica.status().applied_index.0 < index {
        if since.elapsed() > WAIT_MAX {
            return Err("the snapshot does not arrive".into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(since.elapsed())
}

fn newest_snapshot(snapshots: &Path) -> Result<Vec<PathBuf>, BoxError> {
    let mut found: Vec<_> = fs::read_dir(snapshots)?.collect::<Result<_, _>>()?;
    found.sort_by_key(|snapshot| snapshot.metadata().and_then(|metadata| metadata.modified()).ok());
    let newest = found.pop().ok_or("there is no snapshot")?.path();
    Ok(fs::read_dir(newest)?.map(|file| file.map(|file| file.path())).collect::<Result<_, _>>()?)
}

/// Measures the baseline for a transfer, in MiB/s: it sends the same number of bytes over the same kind of connection,
/// without checksums. It reads from `files` or from memory, and either writes a file that is synced at the end or
/// discards the bytes.
async fn copy(bytes: u64, target: Option<&Path>, files: &[PathBuf]) -> Result<f64, BoxError> {
    let mut out = target.map(File::create).transpose()?;
    let synced = out.as_ref().map(File::try_clone).transpose()?;
    let mut connection = OneWay::new(transport_pair().await?, move |piece: Bytes| {
        if let Some(Err(error)) = out.as_mut().map(|out| out.write_all(&piece)) {
            panic!("the copy cannot be written: {error}");
        }
    });
    let since = Instant::now();
    for file in files {
        let mut file = File::open(file)?;
        loop {
            let mut piece = Vec::with_capacity(PIECE_BYTES);
            if Read::by_ref(&mut file).take(PIECE_BYTES as u64).read_to_end(&mut piece)? == 0 {
                break;
            }
            connection.send(Lane::Bulk, piece.into()).await?;
        }
    }
    if files.is_empty() {
        let piece = Bytes::from(vec![7; PIECE_BYTES]);
        for _ in 0..bytes / PIECE_BYTES as u64 {
            connection.send(Lane::Bulk, piece.clone()).await?;
        }
    }
    connection.flush().await?;
    synced.map_or(Ok(()), |file| file.sync_all())?;
    target.map_or(Ok(()), fs::remove_file)?;
    Ok(mib(bytes) / since.elapsed().as_secs_f64())
}

fn head() {
    println!("{:>12} {:>8} {:>10} {:>9} {:>9} {:>9}", "", "s", "puts/s", "p50 ms", "p99 ms", "max ms");
}

fn row(name: &str, stats: &PutStats) {
    let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| stats.quantile_ms(quantile));
    let (took, rate) = (stats.took.as_secs_f64(), stats.rate());
    println!("{name:>12} {took:>8.2} {rate:>10.0} {p50:>9.2} {p99:>9.2} {max:>9.2}");
}

/// Returns the space allocated to all files beneath a directory. Hard links count once.
fn disk_usage(directory: &Path) -> Result<u64, BoxError> {
    use std::os::unix::fs::MetadataExt;
    let (mut seen, mut bytes, mut left) = (BTreeSet::new(), 0, vec![directory.to_owned()]);
    while let Some(directory) = left.pop() {
        for entry in fs::read_dir(directory)? {
            // Files may be deleted meanwhile.
            let Ok((entry, found)) = entry.and_then(|entry| entry.metadata().map(|found| (entry, found))) else {
                continue;
            };
            if found.is_dir() {
                left.push(entry.path());
            } else if seen.insert(found.ino()) {
                bytes += found.blocks() * 512;
            }
        }
    }
    Ok(bytes)
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

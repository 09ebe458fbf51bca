//! `kv-service bench`: a load generator for a running cluster.
//!
//! ```text
//!   pacer ── start ──▶ worker × N ── operation ──▶ connections (native, HTTP, gRPC) ──▶ cluster
//!                        ▲    │                                                           │
//!   workload ── mix, ────┘    └── outcome ──▶ stats, timeline ──▶ report, --hdr ◀─────────┘
//!               keys, values                  history ──▶ --history
//!                                             expected ──▶ --check
//! ```
//!
//! In a *closed loop* a worker starts its next operation when the last one has ended. So a cluster that stalls gets fewer
//! requests, which flatters its slowest percentiles. In an *open loop* (`--rate`) each operation has an intended start, and its
//! latency counts from there.
//!
//! In both loops each client has its own connection, as separate programs have, unless `--connections` makes them share.
//!
//! One thread runs all workers, because the cluster usually shares the machine.

mod args;
mod cluster;
mod connections;
mod embedded;
mod etcd;
mod expected;
mod foreign;
mod history;
mod keys;
mod latencies;
mod outcome;
mod pacing;
mod report;
mod stats;
mod supervised;
mod timeline;
mod worker;
mod workload;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::ops::Range;
use std::time::{Duration, SystemTime};

use futures_util::future::LocalBoxFuture;
use runtime::time::Instant;
use runtime::time::{interval_at, sleep_until};
use rustix::time::{ClockId, clock_gettime};
use tokio::task::coop::unconstrained;

use crate::error::CliError;
use crate::stop::Stop;
use cluster::Cluster;
use connections::Connections;
use etcd::watchers::Watchers;
use history::History;
use keys::Keys;
use pacing::{Measured, Pacer, Phases, Schedule};
use report::Run;
use stats::{OutputFile, Stats};
use timeline::Timeline;
use worker::{WorkerPool, rng};
use workload::{Operation, Workload};

pub use args::BenchArgs;
pub use embedded::EmbeddedLoad;
pub use foreign::{ForeignClient, ForeignSystem};
pub use outcome::{Failure, Found, Stored};

/// Seeds of random numbers that belong to no worker.
const VALUES_RNG: u64 = u32::MAX as u64;
const ARRIVALS_RNG: u64 = VALUES_RNG - 1;

/// Runs the load and prints the report.
///
/// # Errors
/// Fails if the flags contradict each other, if no operation succeeds, or if a check finds a wrong response.
pub fn run(arguments: BenchArgs) -> LocalBoxFuture<'static, Result<(), CliError>> {
    // The caller's crate may be unoptimised, and an unboxed future would be compiled there.
    Box::pin(execute(arguments))
}

/// Works like [`run`], with the client of another system. The load consists of puts and gets.
///
/// # Errors
/// The errors of [`run`].
pub fn run_against(
    system: &'static dyn ForeignSystem,
    mut arguments: BenchArgs,
) -> LocalBoxFuture<'static, Result<(), CliError>> {
    (arguments.foreign, arguments.protocol) = (Some(system), Some(args::TargetApi::Foreign));
    run(arguments)
}

/// How long an interrupted run waits for its operations in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

async fn execute(arguments: BenchArgs) -> Result<(), CliError> {
    let mut generator = Generator::connect(arguments).await?;
    let mut stop = Stop::listen_in_terminal()?;
    let in_flight = generator.pool.in_flight.clone();
    let interrupted = async {
        stop.requested().await;
        // An abandoned put could arrive after the removal of its key.
        let _ = runtime::time::timeout(DRAIN_TIMEOUT, in_flight.write()).await;
    };
    let load = tokio::select! {
        biased;
        () = interrupted => None,
        load = async {
            generator.prepare().await?;
            generator.run().await
        } => Some(load?),
    };
    if !generator.arguments.keep_keys {
        remove_keys(&generator.pool, &mut stop).await;
    }
    generator.pool.connections.close().await;
    let load = load.ok_or_else(|| CliError::Failed("interrupted, so there is no report; run it again".to_owned()))?;
    generator.report(load, |run| run.print()).await?
}

/// The workers of a load, connected to their cluster.
struct Generator {
    arguments: BenchArgs,
    cluster: Cluster,
    pool: WorkerPool,
    /// The keys whose history is recorded.
    sampled: BTreeSet<u64>,
    log: Option<OutputFile>,
}

impl Generator {
    async fn connect(mut arguments: BenchArgs) -> Result<Generator, CliError> {
        arguments.check()?;
        let cluster = Cluster::discover(&arguments).await?;
        if arguments.protocol.is_none() && !cluster.reaches_a_member(arguments.connection.timeout / 2).await {
            eprintln!(
                "kv-service: using HTTP, because the members are unreachable at {}",
                cluster.native_addresses.join(", ")
            );
            arguments.protocol = Some(args::TargetApi::Http);
            arguments.check()?;
        }
        let keys = Keys::new(arguments.keys(), arguments.distribution());
        let sampled = match arguments.history {
            Some(_) => keys.sample(arguments.history_keys.into()),
            None => BTreeSet::new(),
        };
        let create_history = |path| History::create(path, &arguments.key_prefix, sampled.clone(), rand::random());
        let history = arguments.history.as_deref().map(create_history);
        let log = arguments.hdr.as_deref().map(OutputFile::create).transpose()?;
        let mut values_rng = rng(arguments.seed, VALUES_RNG);
        let pool = WorkerPool {
            size: arguments.in_flight(),
            clients: arguments.clients as usize,
            seed: arguments.seed,
            connections: Connections::open(&arguments, &cluster).await?,
            workload: Workload::new(arguments.mix(), keys, arguments.value_bytes, &mut values_rng),
            key_prefix: arguments.key_prefix.clone(),
            history: history.transpose()?.map(RefCell::new),
            expected: arguments.check.then(RefCell::default),
            retry_for: arguments.connection.timeout,
            in_flight: Default::default(),
            conflicts: Cell::new(0),
            on_operation: Box::new(|| ()),
        };
        Ok(Generator { arguments, cluster, pool, sampled, log })
    }

    /// Writes the keys that the load needs, and opens the sessions.
    async fn prepare(&self) -> Result<(), CliError> {
        let Generator { arguments, pool, sampled, .. } = self;
        // Reads must find every key, and the history needs the first value of each recorded key.
        if arguments.mix().reads() {
            pool.for_each("keys written", numbers(0..arguments.keys()), Operation::Put).await?;
        } else {
            pool.for_each("keys written", sampled.iter().copied(), Operation::Put).await?;
        }
        pool.connections.prepare(arguments.connections(), &pool.key_name(u64::MAX)).await;
        Ok(())
    }

    async fn run(&mut self) -> Result<Load, CliError> {
        run_load(&self.arguments, &self.pool, &self.sampled, self.log.take()).await
    }

    async fn report<T>(self, Load { pacer, mut stats, cpu_s }: Load, format: fn(Run<'_>) -> T) -> Result<T, CliError> {
        let Generator { arguments, cluster, pool, sampled, .. } = self;
        stats.finish()?;
        let recorded = pool.history.map(|history| history.into_inner().finish()).transpose()?;
        let measured_from = pacer.phases.measured_from;
        let measured = match arguments.measured() {
            Measured::For(time) => time,
            Measured::Count(_) => stats.last_end.saturating_duration_since(measured_from).max(Duration::from_micros(1)),
        };
        stats.timeline.finish(measured);
        let run = Run {
            arguments: &arguments,
            engine: cluster.engine.as_deref(),
            targets: cluster.describe(&arguments),
            measured_from_unix_us: unix_us(measured_from),
            seconds: measured.as_secs_f64(),
            cpu_s,
            not_started: pacer.missed_starts().await,
            conflicts: pool.conflicts.get(),
            history: recorded.map(|operations| (sampled.len(), operations)),
            wrong_response: pool.expected.and_then(|expected| expected.into_inner().wrong_response),
            stats,
        };
        Ok(format(run))
    }
}

/// A load that has ended.
struct Load {
    pacer: Pacer,
    stats: Stats,
    cpu_s: f64,
}

/// Runs the load, whose keys exist.
async fn run_load(
    arguments: &BenchArgs,
    pool: &WorkerPool,
    sampled: &BTreeSet<u64>,
    log: Option<OutputFile>,
) -> Result<Load, CliError> {
    let watchers = match (&pool.connections, arguments.watchers) {
        (Connections::Etcd(clients), Some(_)) => Some(Watchers::open(clients, pool.size, pool.key_name(0)).await?),
        _ => None,
    };
    if arguments.supervised {
        supervised::wait_for_start().await?;
    }

    let phases = Phases::new(Instant::now(), arguments.ramp_up, arguments.warmup, arguments.measured());
    let schedule = arguments.rate.map(|rate_per_s| {
        Schedule::new(rate_per_s, arguments.ramp_up, arguments.arrivals, rng(arguments.seed, ARRIVALS_RNG))
    });
    let pacer = Pacer::new(phases, schedule);
    let from = pacer.phases.measured_from;
    let stats = RefCell::new(Stats::new(from, Timeline::new(from, arguments.timeline, arguments.mix().writes()), log));
    let load = async {
        if let Some(watchers) = watchers {
            return watchers.run(&pool.workload, &pacer.phases, &stats).await;
        }
        let stagger = if arguments.rate.is_some() { Duration::ZERO } else { arguments.ramp_up };
        pool.run(&pacer, stagger, &stats).await;
        Ok(())
    };
    let cpu_s = measure(arguments, load, &pacer.phases, &stats).await?;
    // A last read of each recorded key shows the loss of an acknowledged write.
    pool.for_each("keys read", sampled.iter().copied(), Operation::Get).await?;
    Ok(Load { pacer, stats: stats.into_inner(), cpu_s })
}

/// Removes the keys of this run, until another Ctrl-C.
async fn remove_keys(pool: &WorkerPool, stop: &mut Stop) {
    let removed = tokio::select! {
        biased;
        removed = pool.for_each("keys removed", numbers(0..pool.workload.keys.count()), Operation::Delete) => {
            removed.map_err(|error| error.to_string())
        }
        _ = stop.requested() => Err("interrupted".to_owned()),
    };
    if let Err(reason) = removed {
        let prefix = &pool.key_prefix;
        eprintln!("kv-service: {reason}; remove the remaining keys with 'kv-service del --prefix {prefix}'");
    }
}

/// Returns the numbers of a range, which is never longer than memory, as an iterator that knows its length.
fn numbers(range: Range<u64>) -> impl ExactSizeIterator<Item = u64> {
    (range.start as usize..range.end as usize).map(|number| number as u64)
}

/// Runs the load; returns this process's CPU time within the measured time, in seconds.
async fn measure(
    arguments: &BenchArgs,
    load: impl Future<Output = Result<(), CliError>>,
    phases: &Phases,
    stats: &RefCell<Stats>,
) -> Result<f64, CliError> {
    let cpu_at_start = async {
        sleep_until(phases.measured_from).await;
        Ok(cpu_s())
    };
    let announce = async { if arguments.supervised { supervised::announce(phases).await } else { Ok(()) } };
    // All workers are one task. With the runtime's budget for a task, most of 1,000 ready workers would be polled in vain.
    let load = async { tokio::try_join!(cpu_at_start, announce, unconstrained(load)) };
    let shows_progress = arguments.progress || std::io::stderr().is_terminal();
    tokio::select! {
        biased;
        outcome = load => outcome.map(|(cpu_at_start, (), ())| cpu_s() - cpu_at_start),
        () = show_progress(phases, stats), if shows_progress => Ok(0.0),
    }
}

/// Prints a line on standard error for each second that is over. Does not return.
async fn show_progress(phases: &Phases, stats: &RefCell<Stats>) {
    // Print a little after each second, so that the second is complete.
    let first = phases.began + Duration::from_millis(1020);
    let mut seconds = interval_at(first, Duration::from_secs(1));
    loop {
        let now = seconds.tick().await;
        let mut stats = stats.borrow_mut();
        stats.close_seconds(Instant::now());
        let left = phases.measured_from.saturating_duration_since(now);
        if !left.is_zero() {
            eprintln!("measuring begins in {:.0} s", left.as_secs_f64().ceil());
        } else if let Some(second) = stats.seconds.last() {
            let (number, p99_ms) = (stats.seconds.len(), second.p99_us as f64 / 1000.0);
            eprintln!("{number:>4} s {:>8} ops/s   p99 {p99_ms:>9.3} ms   {} errors", second.operations, second.errors);
        }
    }
}

/// Returns the CPU time of this process so far, in seconds.
fn cpu_s() -> f64 {
    let taken = clock_gettime(ClockId::ProcessCPUTime);
    taken.tv_sec as f64 + taken.tv_nsec as f64 / 1e9
}

/// Returns a moment in the past, in microseconds since 1970.
fn unix_us(moment: Instant) -> u64 {
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    since_1970.saturating_sub(moment.elapsed()).as_micros() as u64
}

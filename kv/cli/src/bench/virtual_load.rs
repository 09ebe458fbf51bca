//! The load generator without its connections and its clock, for a simulation. It takes the flags of `kv-service bench`,
//! draws the same operations, and writes the same report. All times count from the start of the load.

use std::time::Duration;

use bytes::Bytes;
use clap::{Args, FromArgMatches};
use kv_client::protocol::Consistency;
use rand::rngs::SmallRng;
use runtime::time::Instant;
use serde_json::Value;

use super::args::BenchArgs;
use super::keys::{Keys, key_name};
use super::latencies::Ended;
use super::outcome::Failure;
use super::pacing::{Phases, Schedule};
use super::report::Run;
use super::stats::Stats;
use super::timeline::Timeline;
use super::worker::{PAUSE, rng};
use super::workload::{Operation, Workload};
use super::{ARRIVALS_RNG, VALUES_RNG};
use crate::error::CliError;

/// The clients of a load.
#[derive(Clone, Copy, Debug)]
pub struct LoadShape {
    /// The maximum number of operations in flight.
    pub workers: usize,
    /// Whether each operation starts at its own time, instead of when a worker is free.
    pub is_open: bool,
    /// Whether several clients share a connection.
    pub shares_connections: bool,
    /// The consistency of reads.
    pub consistency: Consistency,
    /// The time after which an operation fails.
    pub timeout: Duration,
    /// A worker's pause after a failure.
    pub failure_pause: Duration,
}

/// An operation that has started.
#[derive(Clone, Debug)]
pub struct Started {
    kind: &'static str,
    intended: Duration,
    sent: Duration,
    is_measured: bool,
    /// Whether the operation begins with a read.
    pub reads: bool,
    /// The key and the value that the operation then writes, if any.
    pub put: Option<(String, Bytes)>,
}

/// How an operation has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// It has succeeded.
    Done,
    /// It has had no effect.
    Rejected,
    /// It may have taken effect.
    Unknown,
}

/// The operations of a load, and the record of their outcomes.
pub struct VirtualLoad {
    arguments: BenchArgs,
    workload: Workload,
    random: SmallRng,
    schedule: Option<Schedule>,
    phases: Phases,
    stats: Stats,
}

impl VirtualLoad {
    /// Reads the flags of `kv-service bench`, which must include `--duration`.
    ///
    /// # Errors
    /// [`CliError::Usage`] if `kv-service bench` would reject the flags.
    pub fn parse(flags: &[String]) -> Result<VirtualLoad, CliError> {
        let parser = BenchArgs::augment_args(clap::Command::new("bench").no_binary_name(true));
        let matches = parser.mut_args(|flag| flag.env(None::<&'static str>)).try_get_matches_from(flags);
        let usage = |error: clap::Error| CliError::Usage(error.to_string().lines().take(1).collect());
        let arguments = matches.and_then(|matches| BenchArgs::from_arg_matches(&matches)).map_err(usage)?;
        arguments.check()?;
        let BenchArgs { seed, ramp_up, warmup, arrivals, value_bytes, .. } = arguments;
        let keys = Keys::new(arguments.keys(), arguments.distribution());
        // Only differences from this instant are used.
        let phases = Phases::new(Instant::now(), ramp_up, warmup, arguments.measured());
        let timeline = Timeline::new(phases.measured_from, arguments.timeline, arguments.mix().writes());
        Ok(VirtualLoad {
            workload: Workload::new(arguments.mix(), keys, value_bytes, &mut rng(seed, VALUES_RNG)),
            random: rng(seed, 0),
            schedule: arguments.rate.map(|rate| Schedule::new(rate, ramp_up, arrivals, rng(seed, ARRIVALS_RNG))),
            stats: Stats::new(phases.measured_from, timeline, None),
            phases,
            arguments,
        })
    }

    /// Describes the clients.
    pub fn shape(&self) -> LoadShape {
        let arguments = &self.arguments;
        LoadShape {
            workers: arguments.in_flight(),
            is_open: arguments.rate.is_some(),
            shares_connections: arguments.connections() < arguments.clients as usize,
            consistency: arguments.consistency(),
            timeout: arguments.connection.timeout,
            failure_pause: PAUSE,
        }
    }

    /// Returns the intended start of the next operation of an open loop, or `None` if that is after the window.
    pub fn next_start(&mut self) -> Option<Duration> {
        Some(self.schedule.as_mut()?.next()).filter(|due| !self.phases.is_over(self.phases.began + *due))
    }

    /// Starts an operation, unless the window is over.
    pub fn start(&mut self, intended: Duration, now: Duration) -> Option<Started> {
        let is_measured = self.phases.admit(self.phases.began + now)?;
        let operation = self.workload.operation(&mut self.random);
        let (reads, written) = match operation {
            Operation::Put(key) | Operation::Insert(key) | Operation::Delete(key) => (false, Some(key)),
            Operation::Get(_) | Operation::Scan(..) => (true, None),
            Operation::ReadModifyWrite(key) => (true, Some(key)),
        };
        let put = written.map(|key| (key_name(&self.arguments.key_prefix, key), self.workload.value(&mut self.random)));
        Some(Started { kind: operation.kind(), intended, sent: now, is_measured, reads, put })
    }

    /// Records the end of an operation.
    pub fn end(&mut self, started: &Started, ending: Ending, now: Duration) {
        let Started { kind, intended, sent, is_measured, .. } = *started;
        let ended = Ended { kind, latency: now - intended, service: now - sent, at: self.phases.began + now };
        let outcome = match ending {
            Ending::Done => Ok(()),
            Ending::Rejected => Err(Failure::Rejected("not applied".into())),
            Ending::Unknown => Err(Failure::Unknown),
        };
        self.stats.record_if_measured(&self.phases, is_measured, ended, outcome);
    }

    /// Returns the report of `kv-service bench --json`. `not_started` operations were due and did not start.
    pub fn report(mut self, not_started: u64) -> Value {
        let measured = self.phases.until().map(|until| until - self.phases.measured_from).unwrap_or_default();
        // Without an interval log, this cannot fail.
        let _ = self.stats.finish();
        self.stats.timeline.finish(measured);
        let run = Run {
            arguments: &self.arguments,
            engine: None,
            targets: String::new(),
            measured_from_unix_us: 0,
            seconds: measured.as_secs_f64(),
            cpu_s: 0.0,
            not_started,
            conflicts: 0,
            history: None,
            wrong_response: None,
            stats: self.stats,
        };
        run.json(&run.stats.all())
    }
}

//! The report of a run: a table, or one JSON object.

use clap::ValueEnum;
use serde_json::{Value, json};

use super::args::{BenchArgs, TargetApi};
use super::latencies::{Latencies, micros, quantile_us};
use super::stats::Stats;
use crate::commands::output::{self, table};
use crate::error::CliError;

/// The maximum number of points of a distribution function in the JSON object.
const POINTS_MAX: usize = 200;

/// A run that has ended.
pub(super) struct Run<'a> {
    pub(super) arguments: &'a BenchArgs,
    pub(super) engine: Option<&'a str>,
    pub(super) targets: String,
    /// The start of the measured time in microseconds since 1970, to align other measurements with it.
    pub(super) measured_from_unix_us: u64,
    /// The measured time.
    pub(super) seconds: f64,
    /// CPU time of this process within the measured time, in seconds.
    pub(super) cpu_s: f64,
    /// Operations that were due but did not start.
    pub(super) not_started: u64,
    pub(super) conflicts: u64,
    /// How many keys and operations were recorded.
    pub(super) history: Option<(usize, u64)>,
    /// The first response that failed the checks of `--check`.
    pub(super) wrong_response: Option<String>,
    pub(super) stats: Stats,
}

impl Run<'_> {
    /// Prints the report. Fails if a response was wrong, or if no operation succeeded. A supervisor may have caused
    /// that with a fault, so it gets the report anyway.
    pub(super) fn print(&self) -> Result<(), CliError> {
        let all = self.stats.all();
        if all.is_empty() && !self.arguments.supervised {
            return Err(self.stats.nothing_measured());
        }
        output::line(&if self.arguments.connection.json { self.json(&all).to_string() } else { self.text(&all) })?;
        self.wrong_response.as_ref().map_or(Ok(()), |problem| {
            Err(CliError::Failed(format!(
                "a response was wrong ({problem}); report this bug, unless another program has written the keys"
            )))
        })
    }

    fn protocol(&self) -> String {
        let protocol: &TargetApi = &self.arguments.protocol();
        let foreign = self.arguments.foreign.map(|system| system.protocol().to_owned());
        protocol.to_possible_value().map(|value| value.get_name().to_owned()).or(foreign).unwrap_or_default()
    }

    fn text(&self, all: &Latencies) -> String {
        let Run { arguments, stats, seconds, .. } = self;
        let load = match (arguments.watchers, arguments.rate) {
            (Some(watchers), _) => format!("{watchers} watchers"),
            (None, Some(rate)) => format!("open loop, {rate} operations/s from {} clients", arguments.clients),
            (None, None) => format!("closed loop, {} clients × {}", arguments.clients, arguments.window()),
        };
        let mut rows: Vec<(&str, &Latencies)> =
            stats.total.iter().map(|(kind, latencies)| (*kind, latencies)).collect();
        if rows.len() > 1 {
            rows.push(("all", all));
        }
        // In a closed loop, the service time differs only by the wait for a connection.
        if arguments.rate.is_some() {
            rows.push(("service", &stats.service));
        }
        let row = |(name, latencies): (&str, &Latencies)| {
            let times = [0.5, 0.9, 0.99, 0.999, 1.0].map(|quantile| ms(quantile_us(latencies, quantile) as f64));
            let rate = latencies.len() as f64 / seconds;
            format!("{name}\t{rate:.0}\t{}\t{}", ms(latencies.mean()), times.join("\t"))
        };
        let head = "\tops/s\tmean ms\tp50 ms\tp90 ms\tp99 ms\tp99.9 ms\tmax ms".to_owned();
        let mut text = format!(
            "{load}, over {} {} connection{} for {seconds:.1} s against {}{}; {} B values, {} keys, {}\n\n{}",
            arguments.connections(),
            self.protocol(),
            if arguments.connections() == 1 { "" } else { "s" },
            self.targets,
            self.engine.map(|engine| format!(" ({engine})")).unwrap_or_default(),
            arguments.value_bytes,
            arguments.keys(),
            arguments.distribution(),
            table(std::iter::once(head).chain(rows.into_iter().map(row))),
        );
        for (kind, count) in &stats.errors {
            text += &format!("{count} errors: {kind}\n");
        }
        if self.not_started > 0 {
            text += &format!("{} operations were due and did not start in time\n", self.not_started);
        }
        if self.conflicts > 0 {
            text += &format!("{} conflicts between a read and its write\n", self.conflicts);
        }
        if let (Some((keys, operations)), Some(path)) = (self.history, &arguments.history) {
            text += &format!("{operations} operations on {keys} keys recorded in {}\n", path.display());
        }
        text
    }

    /// Returns the report as JSON. The field names are part of the interface.
    pub(super) fn json(&self, all: &Latencies) -> Value {
        let Run { arguments, stats, .. } = self;
        let row = |latencies: &Latencies| row(latencies, self.seconds);
        let kinds: serde_json::Map<_, _> =
            stats.total.iter().map(|(kind, latencies)| ((*kind).to_owned(), row(latencies))).collect();
        let per_second = stats.seconds.iter().enumerate().map(|(second, of)| {
            json!({ "second": second, "operations": of.operations, "p99_us": of.p99_us, "errors": of.errors })
        });
        let history = self.history.zip(arguments.history.as_ref()).map(|((keys, operations), path)| {
            json!({ "keys": keys, "operations": operations, "file": path.display().to_string() })
        });
        let mut report = json!({
            "engine": self.engine,
            "protocol": self.protocol(),
            "loop": if arguments.rate.is_some() { "open" } else { "closed" },
            "rate_target_per_s": arguments.rate,
            "clients": arguments.clients,
            "window": arguments.window(),
            "connections": arguments.connections(),
            "in_flight_max": arguments.in_flight(),
            "targets": self.targets,
            "keys": arguments.keys(),
            "distribution": arguments.distribution().to_string(),
            "value_bytes": arguments.value_bytes.to_string(),
            "consistency": arguments.consistency().as_str(),
            "measured_from_unix_us": self.measured_from_unix_us,
            "seconds": self.seconds,
            // The operations that began within the measured time. The latencies refer to them.
            "operations": all.len(),
            // The operations that finished within the measured time. The rate refers to them.
            "completed": stats.timeline.completed,
            "rate_per_s": stats.timeline.completed as f64 / self.seconds,
            "errors": stats.errors,
            "errors_total": stats.errors_total(),
            "cpu_s": self.cpu_s,
            "lag_us_max": micros(stats.lag_max),
            "not_started": self.not_started,
            "conflicts": self.conflicts,
            "kinds": kinds,
            "all": row(all),
            "service": row(&stats.service),
            "failed": row(&stats.failed),
            "per_second": per_second.collect::<Vec<_>>(),
            "history": history,
        });
        self.add_details(&mut report);
        report
    }

    /// Adds the pauses, the failures, and what `--timeline-ms` and `--histograms` ask for.
    fn add_details(&self, report: &mut Value) {
        let Run { arguments, stats, .. } = self;
        report["pause_us_max"] = micros(stats.timeline.pause_max).into();
        report["pauses"] = json!(stats.timeline.pauses);
        report["failed_kinds"] = json!(stats.failed_kinds);
        report["wrong_response"] = json!(self.wrong_response);
        if arguments.timeline.is_some() {
            report["timeline"] = json!(stats.timeline.intervals);
        }
        if arguments.histograms {
            let histograms = stats.total.iter().map(|(kind, latencies)| ((*kind).to_owned(), buckets(latencies)));
            report["histograms"] = Value::Object(histograms.collect());
        }
    }
}

fn ms(micros: f64) -> String {
    format!("{:.3}", micros / 1000.0)
}

fn row(latencies: &Latencies, seconds: f64) -> Value {
    json!({
        "count": latencies.len(),
        "rate_per_s": latencies.len() as f64 / seconds,
        "mean_us": latencies.mean(),
        "p50_us": quantile_us(latencies, 0.5),
        "p90_us": quantile_us(latencies, 0.9),
        "p99_us": quantile_us(latencies, 0.99),
        "p999_us": quantile_us(latencies, 0.999),
        "max_us": quantile_us(latencies, 1.0),
        "cdf": cdf(latencies),
    })
}

/// Returns the buckets that are not empty, each as its upper bound in microseconds and its count.
fn buckets(latencies: &Latencies) -> Value {
    latencies.iter_recorded().map(|bucket| json!([bucket.value_iterated_to(), bucket.count_at_value()])).collect()
}

/// Points of the distribution function: microseconds, and the share of operations that took no longer. They are denser
/// towards the tail.
fn cdf(latencies: &Latencies) -> Vec<(u64, f64)> {
    const POINTS_PER_HALVING: u32 = 5;
    if latencies.is_empty() {
        return Vec::new();
    }
    let points = latencies.iter_quantiles(POINTS_PER_HALVING);
    points.map(|point| (point.value_iterated_to().min(latencies.max()), point.quantile())).take(POINTS_MAX).collect()
}

//! Runs `kv-service bench` as a child process, so that its CPU time is measured separately.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use local_cluster::LocalCluster;
use serde::Deserialize;
use tokio::process::{Child, Command};

use super::results::{Latency, Load};
use crate::BoxError;

/// The time allowed for connecting before the measurement and for the last responses after it.
const OVERTIME_MAX: Duration = Duration::from_secs(120);
/// The lowest expected rate of writing keys before a measurement, per second.
const PRELOAD_RATE_MIN: u64 = 100;

pub(super) struct GeneratedLoad {
    /// The load, without the nodes' costs.
    pub load: Load,
    /// The measured time.
    pub from: Instant,
    pub to: Instant,
}

/// A running load generator. Killed when dropped.
pub(super) struct LoadGenerator {
    child: Child,
    time_max: Duration,
}

#[derive(Deserialize)]
struct Report {
    seconds: f64,
    rate_per_s: f64,
    #[serde(default)]
    errors: BTreeMap<String, u64>,
    cpu_s: f64,
    #[serde(default)]
    lag_us_max: f64,
    #[serde(default)]
    not_started: u64,
    completed: u64,
    #[serde(default)]
    measured_from_unix_us: Option<u64>,
    kinds: BTreeMap<String, Times>,
    all: Times,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Times {
    count: u64,
    mean_us: f64,
    p50_us: f64,
    p90_us: f64,
    p99_us: f64,
    p999_us: f64,
    max_us: f64,
    cdf: Vec<(f64, f64)>,
}

/// Returns the command that runs `kv-service bench` against the running nodes.
pub(super) fn command(cluster: &LocalCluster) -> Command {
    let mut command = Command::from(cluster.program_command());
    let endpoints: Vec<String> = cluster.running().into_iter().map(|id| cluster.http(id)).collect();
    command.args(["bench", "--json", "--endpoints", &endpoints.join(",")]);
    // Older builds lack the flag, and always keep their keys.
    let help = cluster.program_command().args(["bench", "--help"]).output();
    if help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--keep-keys")) {
        command.arg("--keep-keys");
    }
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

/// Writes this many keys in order.
pub async fn preload(cluster: &LocalCluster, keys: u64, value_bytes: u64) -> Result<(), BoxError> {
    if keys == 0 {
        return Ok(());
    }
    let mut command = command(cluster);
    command.args(["--distribution", "sequential", "--window", "8", "--warmup", "0"]);
    for (flag, number) in [("--keys", keys), ("--count", keys), ("--value-bytes", value_bytes)] {
        command.args([flag, &number.to_string()]);
    }
    output(command.spawn()?, time_max(0, keys)).await?;
    cluster.wait_in_sync().await?;
    Ok(())
}

/// Returns the time limit for a generator that writes `keys` keys before its load.
fn time_max(load_s: u32, keys: u64) -> Duration {
    OVERTIME_MAX + Duration::from_secs(u64::from(load_s) + keys / PRELOAD_RATE_MIN)
}

async fn output(child: Child, time_max: Duration) -> Result<Vec<u8>, BoxError> {
    let output = tokio::time::timeout(time_max, child.wait_with_output()).await;
    let output = output.map_err(|_| format!("the load generator does not end within {time_max:?}"))??;
    if !output.status.success() {
        return Err(format!("the load generator failed: {}", String::from_utf8_lossy(&output.stderr).trim()).into());
    }
    Ok(output.stdout)
}

impl LoadGenerator {
    /// Starts the command, which writes `keys` keys and then runs its load for `load_s` seconds.
    pub(super) fn start(mut command: Command, load_s: u32, keys: u64) -> Result<LoadGenerator, BoxError> {
        Ok(LoadGenerator { child: command.spawn()?, time_max: time_max(load_s, keys) })
    }

    /// Waits until the generator exits.
    pub(super) async fn finish(self) -> Result<GeneratedLoad, BoxError> {
        let report = output(self.child, self.time_max).await?;
        let (ended, ended_wall) = (Instant::now(), SystemTime::now());
        let report: Report = serde_json::from_slice(&report)?;
        let measured = Duration::from_secs_f64(report.seconds.max(0.0));
        let from_wall = report.measured_from_unix_us.map(|us| UNIX_EPOCH + Duration::from_micros(us));
        let ago = from_wall.and_then(|from| ended_wall.duration_since(from).ok()).unwrap_or(measured);
        let from = ended.checked_sub(ago).unwrap_or(ended);
        Ok(GeneratedLoad { load: report.into(), from, to: from + measured })
    }
}

impl From<Report> for Load {
    fn from(report: Report) -> Load {
        Load {
            seconds: report.seconds,
            operations: report.completed,
            not_started: report.not_started,
            rate_per_s: report.rate_per_s,
            errors: report.errors,
            all: report.all.into(),
            kinds: report.kinds.into_iter().map(|(kind, times)| (kind, times.into())).collect(),
            generator_cpu_s: report.cpu_s,
            generator_lag_us: report.lag_us_max.round() as u64,
            ..Load::default()
        }
    }
}

impl From<Times> for Latency {
    fn from(times: Times) -> Latency {
        let whole = |us: f64| us.round() as u64;
        Latency {
            count: times.count,
            mean_us: times.mean_us,
            p50_us: whole(times.p50_us),
            p90_us: whole(times.p90_us),
            p99_us: whole(times.p99_us),
            p999_us: whole(times.p999_us),
            max_us: whole(times.max_us),
            cdf: times.cdf.into_iter().map(|(us, share)| (whole(us), share)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_generators_report_becomes_a_load() {
        let report: Report = serde_json::from_str(
            r#"{"engine":"raft","protocol":"quic","loop":"open","rate_target_per_s":4000,"clients":64,"window":1,
            "seconds":5.0,"operations":125,"completed":123,"rate_per_s":24.6,"not_started":2,"errors":{"504 unknown":2},
            "errors_total":2,"cpu_s":0.41,"lag_us_max":17,"kinds":{"put":{"count":123,"rate_per_s":24.6,"mean_us":210.5,
            "p50_us":200,"p90_us":300,"p99_us":900,"p999_us":1000,"max_us":1100,"cdf":[[200,0.5],[1100,1.0]]}},
            "all":{"count":123,"mean_us":210.5,"p50_us":200},"history":null}"#,
        )
        .unwrap();
        let load = Load::from(report);
        assert_eq!((load.operations, load.generator_lag_us, load.errors["504 unknown"]), (123, 17, 2));
        assert_eq!((load.not_started, load.all.p50_us), (2, 200));
        assert_eq!(load.kinds["put"].cdf, [(200, 0.5), (1100, 1.0)]);
    }
}

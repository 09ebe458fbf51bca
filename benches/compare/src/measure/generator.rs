//! Runs `kv-service bench` for a point, and reads its report.
//!
//! With several generators, each gets a share of the clients or of the rate, and keys of its own. So every history is
//! recorded on one machine, with one clock.

use std::collections::BTreeMap;

use compare::BoxError;
use futures_util::future::try_join_all;
use serde::Deserialize;

use super::Violation;
use super::cluster::{Cluster, Setup};
use crate::hosts::{HISTORY_FILE, HistoryCheck, Host, Request, Start};
use crate::plan::{Case, Protocol};
use crate::results::{INTERVAL_MS, Interval};

/// The clients of a case that sets neither clients nor a rate.
const CLIENTS_DEFAULT: u64 = 64;

/// The fields of `kv-service bench --json` that the figures need.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Report {
    /// The successful operations that ended within the window.
    pub completed: u64,
    /// The operations that were due within the window, and did not start.
    pub not_started: u64,
    pub cpu_s: f64,
    /// The failed operations, by kind of operation.
    pub failed_kinds: BTreeMap<String, u64>,
    /// The latencies of the successful operations that began within the window, by kind: microseconds and count.
    pub histograms: BTreeMap<String, Vec<(u64, u64)>>,
    pub pause_us_max: u64,
    pub pauses: Vec<Pause>,
    #[serde(default)]
    pub timeline: Vec<Interval>,
    pub wrong_response: Option<String>,
}

/// A time without service, counted from the start of the window.
#[derive(Debug, Deserialize)]
pub(super) struct Pause {
    pub from_us: u64,
    pub to_us: u64,
}

/// The running generators of a point: the host and the process of each.
pub(super) struct Generators<'a> {
    processes: Vec<(&'a Host, String)>,
    has_history: bool,
}

impl<'a> Generators<'a> {
    /// Starts the generators, and waits until they have connected and written their keys.
    pub(super) async fn start(cluster: &Cluster<'a>) -> Result<Generators<'a>, BoxError> {
        let Setup { hosts, programs, case, .. } = cluster.setup;
        let mut hosts = hosts.of_load(cluster.client());
        hosts.truncate(load_of(case).1.max(1) as usize);
        let mut generators = Generators { processes: Vec::new(), has_history: has_history(case) };
        for (number, host) in hosts.iter().copied().enumerate() {
            let start = async |name: &str, arguments: Vec<String>| {
                let (process, program) =
                    (format!("{}/{name}{number}", cluster.name), host.programs[&programs.default].clone());
                let start =
                    Start { process: process.clone(), program, arguments, is_interactive: true, ..Start::default() };
                host.execute(Request::Start(start)).await.map(|()| process)
            };
            let mut arguments = target_flags(cluster);
            arguments.extend(load_flags(case, number as u64, hosts.len() as u64, cluster.setup.seed));
            if !host.address.is_loopback() && cluster.setup.subject.protocol_in(case) == Protocol::Quic {
                let process = start("tls", ["cert", "insecure", "--dir=files"].map(String::from).into()).await?;
                host.request::<String>(Request::ReadLine { process }).await?;
                arguments.push(format!("--tls-dir=../tls{number}/files"));
            }
            generators.processes.push((host, start("load", arguments).await?));
        }
        generators.wait_for("ready").await?;
        Ok(generators)
    }

    /// Lets the load begin, and waits until the warm-up is over.
    pub(super) async fn warm_up(&self) -> Result<(), BoxError> {
        self.each::<()>(|process| Request::WriteLine { process }).await?;
        self.wait_for("measuring").await
    }

    pub(super) async fn wait_for_end_of_window(&self) -> Result<(), BoxError> {
        self.wait_for("measured").await
    }

    /// Returns the reports. Fails unless every response was right, and every history is linearizable.
    pub(super) async fn finish(self) -> Result<Vec<Report>, BoxError> {
        let lines: Vec<String> = self.each(|process| Request::ReadLine { process }).await?;
        let reports: Vec<Report> = lines.iter().map(|line| serde_json::from_str(line)).collect::<Result<_, _>>()?;
        if let Some(problem) = reports.iter().find_map(|report| report.wrong_response.clone()) {
            return Err(Violation(problem).into());
        }
        let checks =
            if self.has_history { self.each(|process| Request::CheckHistory { process }).await? } else { vec![] };
        for check in checks {
            if let HistoryCheck::NotLinearizable(counterexample) = check {
                return Err(Violation(format!("the history is not linearizable: {counterexample}")).into());
            }
        }
        Ok(reports)
    }

    async fn wait_for(&self, phase: &str) -> Result<(), BoxError> {
        let lines: Vec<String> = self.each(|process| Request::ReadLine { process }).await?;
        match lines.iter().find(|line| *line != phase) {
            Some(line) => Err(format!("the load generator printed \"{line}\" instead of \"{phase}\"").into()),
            None => Ok(()),
        }
    }

    async fn each<R: serde::de::DeserializeOwned>(&self, request: fn(String) -> Request) -> Result<Vec<R>, BoxError> {
        try_join_all(self.processes.iter().map(|(host, process)| host.request(request(process.clone())))).await
    }
}

/// Returns the command with the flags that say where the load goes.
fn target_flags(cluster: &Cluster<'_>) -> Vec<String> {
    let Setup { subject, case, .. } = cluster.setup;
    let protocol = subject.protocol_in(case);
    let ids = if case.client.is_some() { vec![cluster.client()] } else { (1..=case.nodes).collect() };
    let address = |id| if protocol == Protocol::Etcd { cluster.nodes[id].etcd } else { cluster.nodes[id].http };
    let endpoints: Vec<String> = ids.iter().map(|id| format!("http://{}", address(id))).collect();
    let mut flags = ["bench", "--json", "--supervised", "--histograms", "--keep-keys"].map(String::from).to_vec();
    flags.extend([format!("--protocol={}", protocol.name()), format!("--endpoints={}", endpoints.join(","))]);
    flags.extend(case.client.map(|_| "--pin".to_owned()));
    flags.extend(case.spread.then(|| "--spread".to_owned()));
    flags
}

/// Returns the flag that sets the amount of load, and that amount for all generators together.
fn load_of(case: &Case) -> (&'static str, u64) {
    match (case.watchers, case.rate_per_s) {
        (Some(watchers), _) => ("watchers", watchers),
        (None, Some(rate_per_s)) => ("rate", rate_per_s),
        (None, None) => ("clients", case.clients.unwrap_or(CLIENTS_DEFAULT)),
    }
}

/// Watchers check their events themselves, and stale reads cannot be checked.
fn is_checked(case: &Case) -> bool {
    case.watchers.is_none() && case.consistency.as_deref() != Some("stale")
}

fn has_history(case: &Case) -> bool {
    is_checked(case) && case.history_keys > 0
}

/// Returns the flags that describe the load of generator `number` of `count`.
fn load_flags(case: &Case, number: u64, count: u64, seed: u64) -> Vec<String> {
    let share = |total: u64| (total + number) / count;
    let (load, total) = load_of(case);
    let values = [
        (load, Some(share(total).to_string())),
        ("arrivals", case.arrivals.clone()),
        ("workload", case.workload.as_ref().map(|workload| workload.to_lowercase())),
        ("reads", case.reads_percent.map(|percent| percent.to_string())),
        ("distribution", case.distribution.clone()),
        ("consistency", case.consistency.clone()),
        ("value-bytes", case.value_bytes.as_ref().map(ToString::to_string)),
        ("keys", Some(share(case.keys).max(1).to_string())),
        ("key-prefix", (count > 1).then(|| format!("bench{number}-"))),
        ("seed", Some((seed * count + number).to_string())),
        ("timeout-ms", Some(case.timeout_ms.to_string())),
        ("warmup", Some((case.warmup_ms as f64 / 1000.0).to_string())),
        ("duration", Some((case.window_ms as f64 / 1000.0).to_string())),
        ("timeline-ms", case.event.as_ref().map(|_| INTERVAL_MS.to_string())),
        ("history", has_history(case).then(|| HISTORY_FILE.to_owned())),
        ("history-keys", has_history(case).then(|| case.history_keys.to_string())),
    ];
    let flags = values.into_iter().filter_map(|(flag, value)| Some(format!("--{flag}={}", value?)));
    flags.chain(is_checked(case).then(|| "--check".to_owned())).chain(case.load_flags.iter().cloned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generators_share_the_clients_and_have_keys_of_their_own() {
        let case = Case { clients: Some(7), ..Case::default() };
        for (number, flags) in
            [(0, ["--clients=3", "--key-prefix=bench0-"]), (1, ["--clients=4", "--key-prefix=bench1-"])]
        {
            let found = load_flags(&case, number, 2, 1);
            assert!(flags.iter().all(|flag| found.iter().any(|it| it == flag)), "{found:?}");
        }
    }
}

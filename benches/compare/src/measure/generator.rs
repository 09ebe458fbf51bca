//! Runs `kv-service bench` for a point, and reads its report.
//!
//! The generator of a region has all the clients and the rate of the case, and the generators of several hosts share them.
//! Each generator has keys of its own, so every history is recorded on one machine, with one clock.

use std::collections::BTreeMap;

use compare::BoxError;
use futures_util::future::try_join_all;
use serde::Deserialize;

use super::Violation;
use super::cluster::{Cluster, Setup};
use crate::hosts::{HISTORY_FILE, HistoryCheck, Host, Request, Start, TLS_DIRECTORY};
use crate::plan::{Case, ClientApi};
use crate::results::{INTERVAL_MS, Interval};

pub(super) const CLIENTS_DEFAULT: u64 = 64;
/// The puts in flight while a store is aged.
const AGING_CLIENTS: u64 = 1024;
/// The connections over which etcd and ZooKeeper are aged. They serve a single connection with few cores.
const AGING_CONNECTIONS: u64 = 32;
/// The default of `--in-flight-max`.
const OPEN_LOOP_IN_FLIGHT_MAX: u64 = 1024;

/// The fields of `kv-service bench --json` that the figures need.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Report {
    pub clients: u64,
    /// The rate of an open loop.
    pub rate_target_per_s: Option<f64>,
    /// The successful operations that ended within the window.
    pub completed: u64,
    /// The operations that were due within the window, and did not start.
    pub not_started: u64,
    pub cpu_s: f64,
    pub connections: u64,
    /// The failed operations, by kind of operation.
    pub failed_kinds: BTreeMap<String, u64>,
    /// The failed operations, by kind of error.
    pub errors: BTreeMap<String, u64>,
    /// The latencies of the successful operations that began within the window, by kind: microseconds and count.
    pub histograms: BTreeMap<String, Vec<(u64, u64)>>,
    pub pause_us_max: u64,
    pub pauses: Vec<Pause>,
    #[serde(default)]
    pub timeline: Vec<Interval>,
    pub wrong_response: Option<String>,
}

impl Report {
    /// Returns the number of operations that began within the window, whatever their outcome.
    pub(super) fn started(&self) -> u64 {
        self.histograms.values().flatten().map(|(_, count)| count).chain(self.failed_kinds.values()).sum()
    }
}

/// The field of `kv-service bench --json` that aging needs.
#[derive(Deserialize)]
struct AgingReport {
    /// The successful operations.
    operations: u64,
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
        let Setup { subject, case, seed, .. } = cluster.setup;
        let regions = case.client_regions().into_iter().map(|(_, node)| cluster.id(node));
        let mut places: Vec<_> = regions.map(|id| (cluster.setup.hosts.of_node(id), Some(id))).collect();
        if places.is_empty() {
            places.extend(hosts_of(cluster).into_iter().map(|host| (host, case.client.map(|_| cluster.client()))));
        }
        let mut generators = Generators { processes: Vec::new(), has_history: has_history(case) };
        for (number, (host, node)) in (0..).zip(places.iter().copied()) {
            let mut flags = vec!["--supervised".to_owned()];
            flags.extend(case.spread.then(|| "--spread".to_owned()));
            flags.extend(load_flags(case, number, places.len() as u64, seed));
            let target = Target { protocol: subject.protocol_in(case), node };
            generators
                .processes
                .push((host, start_bench(cluster, host, &format!("load{number}"), target, flags).await?));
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

/// Sends about this many puts to random keys of the case, as fast as the cluster takes them. Returns the number of puts
/// that were acknowledged, which is at least 1.
pub(super) async fn put_quickly(cluster: &Cluster<'_>, puts: u64) -> Result<u64, BoxError> {
    let (Setup { subject, case, .. }, hosts) = (cluster.setup, hosts_of(cluster));
    let protocol = if subject.is_etcd() { ClientApi::Etcd } else { ClientApi::Native };
    let connections = if subject.is_engine() { 1 } else { AGING_CONNECTIONS };
    let count = hosts.len() as u64;
    let reports = (0..).zip(hosts).map(async |(number, host)| {
        let mut flags = store_flags(case, number, count);
        flags.extend([
            "--warmup=0".to_owned(),
            format!("--count={}", share(puts, number, count)),
            format!("--clients={AGING_CLIENTS}"),
            format!("--connections={connections}"),
            // The seeds of the loads are small numbers.
            format!("--seed={}", u64::MAX - cluster.setup.seed * count - number),
        ]);
        let process =
            start_bench(cluster, host, &format!("aging{number}"), Target { protocol, node: None }, flags).await?;
        let line: String = host.request(Request::ReadLine { process }).await?;
        Ok::<_, BoxError>(serde_json::from_str::<AgingReport>(&line)?.operations)
    });
    Ok(try_join_all(reports).await?.into_iter().sum())
}

/// Returns the host of each generator. There are no more generators than watchers, clients or operations per second.
fn hosts_of<'a>(cluster: &Cluster<'a>) -> Vec<&'a Host> {
    let Setup { hosts, case, .. } = cluster.setup;
    let mut hosts = hosts.of_load(cluster.client());
    let amounts = [case.watchers, case.clients, case.rate_per_s].into_iter().flatten();
    hosts.truncate(amounts.min().unwrap_or(CLIENTS_DEFAULT).max(1) as usize);
    hosts
}

/// Where a generator sends its requests.
#[derive(Clone, Copy)]
struct Target {
    protocol: ClientApi,
    /// The id of the only node that gets requests. If unset, the generator knows all nodes.
    node: Option<u64>,
}

/// Starts `kv-service bench` with these further flags, and returns the name of its process.
async fn start_bench(
    cluster: &Cluster<'_>,
    host: &Host,
    name: &str,
    Target { protocol, node }: Target,
    flags: Vec<String>,
) -> Result<String, BoxError> {
    let Setup { programs, subject, case, .. } = cluster.setup;
    let start = async |name: &str, arguments: Vec<String>| {
        let (process, program) =
            (format!("{}/{name}", cluster.name), host.programs[programs.generator_of(subject)].clone());
        let start = Start { process: process.clone(), program, arguments, is_interactive: true, ..Start::default() };
        host.execute(Request::Start(start)).await.map(|()| process)
    };
    let ids = node.map_or_else(|| (1..=case.nodes).collect(), |id| vec![id]);
    let uses_grpc = protocol == ClientApi::Etcd && !subject.is_zookeeper();
    let address = |id| if uses_grpc { cluster.nodes[id].etcd } else { cluster.nodes[id].http };
    let endpoints: Vec<String> = ids.iter().map(|id| host.url(address(id))).collect();
    let mut arguments = ["bench", "--json", "--keep-keys"].map(String::from).to_vec();
    arguments.extend((!subject.is_zookeeper()).then(|| format!("--protocol={}", protocol.name())));
    arguments.push(format!("--endpoints={}", endpoints.join(",")));
    arguments.extend(node.map(|_| "--pin".to_owned()).into_iter().chain(flags));
    if host.has_tls {
        arguments.push(format!("--tls-dir={TLS_DIRECTORY}"));
    } else if !host.address.is_loopback() && protocol == ClientApi::Native {
        // A cluster may get several loads, and each needs a new directory for its certificates.
        let tls = format!("tls-{:08x}", rand::random::<u32>());
        let process = start(&tls, ["cert", "insecure", "--dir=files"].map(String::from).into()).await?;
        host.request::<String>(Request::ReadLine { process }).await?;
        arguments.push(format!("--tls-dir=../{tls}/files"));
    }
    start(name, arguments).await
}

/// Returns the maximum number of operations in flight, unless `load_flags` change it.
pub(super) fn in_flight_max(case: &Case) -> u64 {
    case.rate_per_s.map_or(case.clients.unwrap_or(CLIENTS_DEFAULT), |_| OPEN_LOOP_IN_FLIGHT_MAX)
}

/// Watchers check their events themselves, and stale reads cannot be checked.
fn is_checked(case: &Case) -> bool {
    case.watchers.is_none() && case.consistency.as_deref() != Some("stale")
}

fn has_history(case: &Case) -> bool {
    is_checked(case) && case.history_keys > 0
}

/// Returns the flags that describe the load of generator `number` of `count`.
pub(super) fn load_flags(case: &Case, number: u64, count: u64, seed: u64) -> Vec<String> {
    let is_shared = case.client_regions().is_empty();
    let share = |total: u64| if is_shared { share(total, number, count) } else { total }.to_string();
    let values = [
        ("watchers", case.watchers.map(share)),
        ("clients", case.watchers.is_none().then(|| share(case.clients.unwrap_or(CLIENTS_DEFAULT)))),
        ("rate", case.rate_per_s.map(share)),
        ("connections", case.connections.map(share)),
        ("arrivals", case.arrivals.clone()),
        ("workload", case.workload.as_ref().map(|workload| workload.to_lowercase())),
        ("reads", case.reads_percent.map(|percent| percent.to_string())),
        ("distribution", case.distribution.clone()),
        ("consistency", case.consistency.clone()),
        ("seed", Some((seed * count + number).to_string())),
        ("warmup", Some((case.warmup_ms as f64 / 1000.0).to_string())),
        ("duration", Some((case.window_ms as f64 / 1000.0).to_string())),
        ("timeline-ms", case.has_timeline().then(|| INTERVAL_MS.to_string())),
        ("history", has_history(case).then(|| HISTORY_FILE.to_owned())),
        ("history-keys", has_history(case).then(|| case.history_keys.to_string())),
    ];
    let flags = values.into_iter().filter_map(|(flag, value)| Some(format!("--{flag}={}", value?)));
    let flags = flags.chain(store_flags(case, number, count)).chain(is_checked(case).then(|| "--check".to_owned()));
    flags.chain(["--histograms".to_owned()]).chain(case.load_flags.iter().cloned()).collect()
}

/// Returns the flags that the load and the aging of generator `number` of `count` have in common.
fn store_flags(case: &Case, number: u64, count: u64) -> Vec<String> {
    let mut flags =
        vec![format!("--keys={}", share(case.keys, number, count)), format!("--timeout-ms={}", case.timeout_ms)];
    flags.extend(case.value_bytes.as_ref().map(|bytes| format!("--value-bytes={bytes}")));
    flags.extend((count > 1).then(|| format!("--key-prefix=bench{number}-")));
    flags
}

/// Returns the part of a total that generator `number` of `count` gets, which is at least 1.
fn share(total: u64, number: u64, count: u64) -> u64 {
    ((total + number) / count).max(1)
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

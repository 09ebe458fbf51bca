//! The metrics of real nodes, and the files that name them: documentation, alert rules and dashboard.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use kv_client::Expect;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::harness::{Cluster, POLL, free_port, poll_every, wait_for};
use crate::raw_http::ask;
use crate::tools::{Background, assert_succeeds};

const CLASSIC: &str = "text/plain";
const OPEN_METRICS: &str = "application/openmetrics-text";
const DASHBOARD: &str = "deploy/grafana-dashboard.json";
const ALERTS: &str = "deploy/alerts.yml";
/// Debian's packages are for this interpreter.
const PYTHON: &str = "/usr/bin/python3";

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name)
}

fn read(name: &str) -> String {
    fs::read_to_string(path(name)).unwrap()
}

fn scrape(cluster: &Cluster, id: u64, format: &str) -> String {
    let response = ask(&cluster.http(id), "GET", "/metrics", &[("Accept", format)], "");
    assert!(response.header("content-type").starts_with(format));
    response.body()
}

fn scrape_to_file(cluster: &Cluster, format: &str) -> File {
    let file = cluster.directory.path().join("metrics");
    fs::write(&file, scrape(cluster, 1, format)).unwrap();
    File::open(file).unwrap()
}

pub fn samples(cluster: &Cluster, id: u64) -> BTreeMap<String, f64> {
    let text = scrape(cluster, id, CLASSIC);
    let samples = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
    samples.map(|(name, value)| (name.into(), value.parse().unwrap())).collect()
}

/// The metrics that a text names, without the suffixes of histograms.
fn names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let names = words.filter(|word| word.starts_with("quorate_") || word.starts_with("process_"));
    names
        .map(|name| ["_bucket", "_count", "_sum"].iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name))
        .collect()
}

async fn metrics_show_requests_and_a_lost_peer(engine: &'static str) {
    // The leader stays, also on a slow machine.
    let mut cluster = Cluster::start_with(engine, 3, &["--election-timeout-ms", "3000"]).await;
    let leader = cluster.leader().await;
    let client = cluster.client(&[leader]).await;
    let _watch = client.watch("k", None).await.unwrap();
    client.put("k", "v").await.unwrap();
    client.put_if("k", "v", Expect::Version(9)).await.unwrap_err();
    client.get("k").await.unwrap();
    let found = samples(&cluster, leader);
    for (operation, outcome) in [("put", "ok"), ("put", "rejected"), ("get", "ok"), ("session", "ok")] {
        let labels = format!(r#"interface="native",operation="{operation}",outcome="{outcome}""#);
        assert!(found[&format!("quorate_request_duration_seconds_sum{{{labels}}}")] > 0.0, "{labels}");
    }
    for name in ["log_sync_duration_seconds_sum", "apply_duration_seconds_sum", "is_leader", "keys"] {
        assert!(found[&format!("quorate_{name}")] > 0.0, "{name}");
    }
    assert_eq!(found["quorate_log_missing_entries"], 0.0);
    // The client watches at any node.
    let watched = (1..=3).map(|id| samples(&cluster, id)).find(|found| found["quorate_watches"] > 0.0).unwrap();
    assert!(
        watched[r#"quorate_request_duration_seconds_sum{interface="native",operation="watch",outcome="ok"}"#] > 0.0
    );

    let peer = cluster.others(leader)[0];
    assert_eq!(samples(&cluster, peer)["quorate_is_leader"], 0.0);
    let of_peer = |cluster: &Cluster, name: &str| {
        samples(cluster, leader).remove(&format!("quorate_peer_{name}{{peer=\"{peer}\"}}"))
    };
    assert!(wait_for("a round trip", async || of_peer(&cluster, "round_trip_seconds")).await > 0.0);
    cluster.kill(peer);
    client.put("k", "w").await.unwrap();
    assert!(of_peer(&cluster, "lag_entries") >= Some(1.0));
}

tests!(each_engine: [metrics_show_requests_and_a_lost_peer]);

#[tokio::test(flavor = "multi_thread")]
async fn every_metric_is_documented_and_every_named_metric_exists() {
    // Only a cluster with local reads has their metrics.
    let flags = ["--engine-option=local-reads-hold-ms=1", "--engine-option=local-reads-clock-skew-ms=1"];
    let cluster = Cluster::start_with("raft", 1, &flags).await;
    cluster.wait_for_status(1, "it reports its clock", |status| status.local_reads.is_some()).await;
    let text = scrape(&cluster, 1, CLASSIC);
    let exported = names(&text);
    // The reference is generated from a service over a fake log.
    assert_eq!(names(&read("docs/reference/metrics.md")), exported);
    for file in [ALERTS, DASHBOARD, "docs/metrics.md", "docs/operations.md", "docs/reference/limits.md"] {
        // The package is no metric.
        let text = read(file).replace("quorate_*.deb", "");
        assert_eq!(&names(&text) - &exported, BTreeSet::new(), "{file}");
    }
}

async fn the_python_client_reads_the_same_samples_from_both_formats() {
    let cluster = Cluster::start("paxos", 1).await;
    let script = "import sys
from prometheus_client import parser as classic
from prometheus_client.openmetrics import parser as strict
def series(parser, text):
    families = list(parser.text_string_to_metric_families(text))
    assert families and all(family.type != 'unknown' and family.documentation for family in families)
    return {sample.name for family in families for sample in family.samples}
assert series(classic, sys.argv[1]) == series(strict, sys.argv[2])";
    let texts = [CLASSIC, OPEN_METRICS].map(|format| scrape(&cluster, 1, format));
    assert_succeeds(Command::new(PYTHON).args(["-c", script]).args(texts));
}

#[test]
fn every_alert_has_a_unit_test() {
    let tests = read("deploy/alerts.test.yml");
    for alert in read(ALERTS).lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(tests.contains(&format!("alertname=\"{alert}\"")), "{alert} has no test");
    }
}

async fn every_alert_fires_in_its_unit_test() {
    assert_succeeds(Command::new("promtool").args(["test", "rules"]).arg(path("deploy/alerts.test.yml")));
}

/// Gives the samples of a node without a quorum, and of a node with a leader, to the rule that etcd's users have.
async fn the_usual_alert_of_etcd_fires_without_a_leader() {
    let mut cluster = Cluster::start_with_etcd("raft", 2, &[]).await;
    cluster.etcd(1).put("k", "v").await.unwrap();
    let scrape = |cluster: &Cluster| ask(&cluster.etcd(1).address(), "GET", "/metrics", &[], "").body();
    let has_leader =
        |text: String| text.lines().find_map(|line| line.strip_prefix("etcd_server_has_leader ")).unwrap().to_owned();
    let healthy = scrape(&cluster);
    assert!(healthy.contains(r#"grpc_method="Put",grpc_code="OK"} 1"#), "{healthy}");
    for series in [
        "grpc_server_started_total{",
        "etcd_network_client_grpc_sent_bytes_total ",
        "etcd_network_peer_sent_bytes_total ",
    ] {
        assert!(healthy.lines().any(|line| line.starts_with(series) && !line.ends_with(" 0")), "{series}");
    }
    let healthy = has_leader(healthy);
    cluster.kill(2);
    let alone =
        wait_for("the node has no leader", async || Some(has_leader(scrape(&cluster))).filter(|now| *now != healthy))
            .await;
    let rule = r#"groups: [{name: etcd, rules: [{alert: etcdNoLeader, expr: 'etcd_server_has_leader{job=~".*etcd.*"} == 0', for: 1m}]}]"#;
    let test = format!(
        "rule_files: [rules.yml]\n\
         tests:\n\
         - interval: 1m\n  \
           input_series: [{{series: 'etcd_server_has_leader{{job=\"etcd\"}}', values: '{healthy}+0x3 {alone}+0x3'}}]\n  \
           alert_rule_test:\n  \
           - {{eval_time: 3m, alertname: etcdNoLeader}}\n  \
           - {{eval_time: 6m, alertname: etcdNoLeader, exp_alerts: [{{exp_labels: {{job: etcd}}}}]}}\n"
    );
    let directory = cluster.directory.path();
    [("rules.yml", rule), ("test.yml", &test)]
        .iter()
        .for_each(|(name, text)| std::fs::write(directory.join(name), text).unwrap());
    assert_succeeds(Command::new("promtool").current_dir(directory).args(["test", "rules", "test.yml"]));
}

async fn prometheus_accepts_the_metrics_and_has_data_for_every_query_of_the_dashboard() {
    let cluster = Cluster::start("raft", 2).await;
    assert_succeeds(Command::new("promtool").args(["check", "metrics"]).stdin(scrape_to_file(&cluster, CLASSIC)));
    let (_prometheus, address) = start_prometheus(&cluster).await;
    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter().filter(|panel| panel["type"] != "row");
    let targets: Vec<&Value> = panels.flat_map(|panel| panel["targets"].as_array().unwrap()).collect();
    assert!(targets.len() > 20);
    for target in targets {
        let query = target["expr"].as_str().unwrap().replace("$job", "quorate").replace("$__rate_interval", "1m");
        let url = format!("/api/v1/query?query={}", utf8_percent_encode(&query, NON_ALPHANUMERIC));
        let series = poll_every(40 * POLL, &query, async || {
            let response = ask(&address, "GET", &url, &[], "").json();
            assert_eq!(response["status"], "success", "{query}: {response}");
            response["data"]["result"].get(0).cloned()
        })
        .await;
        let legend = target["legendFormat"].as_str().unwrap();
        for (label, _) in legend.split("{{").filter_map(|part| part.split_once("}}")) {
            assert!(series["metric"][label].is_string(), "{query} has no label {label}");
        }
    }
}

/// Starts a server that scrapes the cluster and has the alert rules. Returns its address once it is ready.
async fn start_prometheus(cluster: &Cluster) -> (Background, String) {
    let (address, directory) = (format!("127.0.0.1:{}", free_port()), cluster.directory.path());
    let targets: Vec<String> = cluster.running().into_iter().map(|id| cluster.http(id)).collect();
    let job = json!({"job_name": "quorate", "scrape_interval": "1s", "static_configs": [{"targets": targets}]});
    let config = json!({"rule_files": [path(ALERTS)], "scrape_configs": [job]});
    fs::write(directory.join("prometheus.yml"), config.to_string()).unwrap();
    let flags =
        ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--log.level=error", "--web.listen-address"];
    let server = Background::start(Command::new("prometheus").args(flags).arg(&address).current_dir(directory));
    wait_for("Prometheus listens", async || TcpStream::connect(&address).await.ok()).await;
    wait_for("Prometheus is ready", async || (ask(&address, "GET", "/-/ready", &[], "").status == 200).then_some(()))
        .await;
    (server, address)
}

with_prerequisites!(needs_prometheus_client, once: [the_python_client_reads_the_same_samples_from_both_formats]);
with_prerequisites!(
    needs_prometheus,
    once: [
        the_usual_alert_of_etcd_fires_without_a_leader,
        every_alert_fires_in_its_unit_test,
        prometheus_accepts_the_metrics_and_has_data_for_every_query_of_the_dashboard,
    ],
);

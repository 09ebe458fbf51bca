//! The load generator against real nodes: its report, and whether its history is linearizable.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use linearizability::{Action, Operation, Outcome, read_history};
use serde_json::Value;

use crate::cli::run;
use crate::harness::{Cluster, signal};
use crate::history_clients::{check_history, count};

impl Cluster {
    fn bench(&self, flags: &str) -> Command {
        let nodes: Vec<u64> = self.nodes.keys().copied().collect();
        let mut command = self.kv_at(&nodes, &["bench", "--json"]);
        command.args(flags.split_whitespace());
        command
    }

    fn history_file(&self) -> PathBuf {
        self.directory.path().join("history.jsonl")
    }

    fn history(&self) -> Vec<Operation> {
        read_history(BufReader::new(File::open(self.history_file()).unwrap())).unwrap()
    }
}

/// Reads and read-modify-writes on few keys.
async fn a_short_run_is_linearizable(engine: &'static str, protocol: &str, loop_flags: &str) {
    const OPERATIONS: u64 = 2000;
    let cluster = Cluster::start(engine, 3).await;
    let flags =
        format!("--protocol {protocol} {loop_flags} --workload f --keys 40 --count {OPERATIONS} --warmup 0 --check");
    let report = run(cluster.bench(&flags).arg("--history").arg(cluster.history_file())).json();
    assert_eq!((report["engine"].as_str(), report["protocol"].as_str()), (Some(engine), Some(protocol)));
    let is_open = loop_flags.contains("--rate");
    assert_eq!(report["loop"], if is_open { "open" } else { "closed" });
    assert_eq!(report["rate_target_per_s"].is_null(), !is_open);

    let (operations, errors) = (&report["operations"], &report["errors_total"]);
    let [succeeded, failed] = [operations, errors].map(|number| number.as_u64().unwrap());
    assert_eq!(succeeded + failed, OPERATIONS);
    assert!(succeeded > OPERATIONS * 9 / 10, "{report}");
    for kind in ["get", "rmw"] {
        let row = &report["kinds"][kind];
        let [p50, p99, max] = ["p50_us", "p99_us", "max_us"].map(|name| row[name].as_u64().unwrap());
        assert!(p50 > 0 && p50 <= p99 && p99 <= max, "{row}");
        let points = row["cdf"].as_array().unwrap();
        assert!((2..=200).contains(&points.len()) && points.last().unwrap()[1] == 1.0, "{row}");
    }
    let by_second = report["per_second"].as_array().unwrap().iter();
    assert_eq!(by_second.map(|row| row["operations"].as_u64().unwrap()).sum::<u64>(), operations.as_u64().unwrap());
    assert!(report["cpu_s"].as_f64().unwrap() > 0.0);

    let history = cluster.history();
    assert_eq!(report["history"]["operations"], history.len());
    let swapped = |operation: &&Operation| matches!(operation.action, Action::Cas { .. });
    assert!(history.iter().filter(swapped).filter(|it| it.outcome == Outcome::Ok).count() > 100);
    check_history(&format!("bench-{engine}-{protocol}-{}", report["loop"]), &history);
}

#[tokio::test(flavor = "multi_thread")]
async fn open_and_closed_loops_over_the_native_protocol_are_linearizable() {
    let open = "--rate 1000 --arrivals poisson --in-flight-max 32 --connections 2";
    a_short_run_is_linearizable("raft", "native", "--clients 8 --window 2").await;
    a_short_run_is_linearizable("paxos", "native", open).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn open_and_closed_loops_over_http_are_linearizable() {
    a_short_run_is_linearizable("paxos", "http", "--clients 8 --spread").await;
    a_short_run_is_linearizable("raft", "http", "--rate 1000 --in-flight-max 32").await;
}

/// Returns the command that loads etcd's API of all nodes.
fn etcd_bench(cluster: &Cluster, flags: &str) -> Command {
    let endpoints: Vec<String> =
        cluster.nodes.values().map(|node| format!("127.0.0.1:{}", node.etcd.unwrap())).collect();
    let mut command = cluster.program_command();
    command.args(["bench", "--json", "--protocol", "etcd", "--warmup", "0", "--endpoints", &endpoints.join(",")]);
    command.args(flags.split_whitespace());
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_writes_scans_and_watchers_work_over_etcds_api() {
    let cluster = Cluster::start_with_etcd("paxos", 3, &[]).await;
    for (workload, kind) in [("f", "rmw"), ("e", "scan")] {
        let flags = format!("--workload {workload} --clients 8 --keys 40 --count 400 --spread --check");
        let report = run(etcd_bench(&cluster, &flags).arg("--history").arg(cluster.history_file())).json();
        assert!(report["kinds"][kind]["count"].as_u64().unwrap() > 100, "{report}");
        check_history(&format!("bench-etcd-{workload}"), &cluster.history());
    }
    let report = run(&mut etcd_bench(&cluster, "--watchers 20 --duration 0.5")).json();
    assert_eq!(report["kinds"]["event"]["count"], report["completed"], "{report}");
    assert_eq!(cluster.output_of("scan"), "", "the keys are removed at the end");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pinned_native_load_stays_at_a_follower() {
    let cluster = Cluster::start_with("raft", 3, &["--election-timeout-ms=60000"]).await;
    let leader = cluster.leader().await;
    let flags = "bench --pin --clients 4 --keys 20 --count 400 --warmup 0";
    run(&mut cluster.kv_at(&[cluster.others(leader)[0], leader], &flags.split(' ').collect::<Vec<_>>())).ok();
    for (id, has_requests) in [(cluster.others(leader)[0], true), (leader, false)] {
        let metrics = cluster.fetch(id, "/metrics").await.unwrap();
        let is_count = |line: &&str| line.starts_with("quorate_request_duration_seconds_count{interface=\"native\"");
        assert_eq!(metrics.lines().filter(is_count).any(|line| !line.ends_with(" 0")), has_requests, "node {id}");
    }
}

/// Returns the number of sockets that a process has open.
#[cfg(target_os = "linux")]
fn sockets_of(pid: u32) -> usize {
    let files = std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    let targets = files.filter_map(|file| std::fs::read_link(file.ok()?.path()).ok());
    targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count()
}

/// The generator starts with a soft limit on open files that is below its number of clients.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn every_client_has_its_connection_and_its_session_before_the_load_begins() {
    const CLIENTS: usize = 100;
    let cluster = Cluster::start_with_etcd("raft", 1, &[]).await;
    for (protocol, flags, sessions) in [
        ("native", "", Some(CLIENTS)),
        ("native", "--rate 10", Some(CLIENTS)),
        ("native", "--connections 1", Some(1)),
        ("http", "", None),
        ("http", "--rate 10", None),
        ("etcd", "", None),
        ("etcd", "--rate 10", None),
    ] {
        let flags = format!("{flags} --clients {CLIENTS} --keys 1 --duration 0.01 --supervised");
        let bench = match protocol {
            "etcd" => etcd_bench(&cluster, &flags),
            _ => cluster.bench(&format!("{flags} --warmup 0 --protocol {protocol}")),
        };
        let mut command = Command::new("sh");
        command.args(["-c", r#"ulimit -Sn 64 && exec "$@""#, "sh"]).arg(bench.get_program()).args(bench.get_args());
        command.envs(bench.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let mut bench = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(bench.stdout.take().unwrap()).lines();
        assert_eq!(lines.next().unwrap().unwrap(), "ready");
        assert_eq!(sockets_of(bench.id()) >= CLIENTS, !flags.contains("--connections"), "{protocol} {flags}");
        if let Some(sessions) = sessions {
            let listed: Value = serde_json::from_str(&cluster.output_of("session list --json")).unwrap();
            assert_eq!(listed["sessions"].as_array().unwrap().len(), sessions, "{flags}");
        }
        writeln!(bench.stdin.take().unwrap()).unwrap();
        assert_eq!(lines.count(), 3);
        assert!(bench.wait().unwrap().success());
    }
}

/// An open loop counts the operations that should have started during the stall.
#[tokio::test(flavor = "multi_thread")]
async fn an_open_loop_shows_the_stall_after_a_leader_failure() {
    let mut cluster = Cluster::start_with("raft", 3, &["--engine-option=crash-hints=false"]).await;
    let mut command = cluster.bench("--rate 400 --duration 4 --warmup 0 --reads 50 --keys 100 --progress");
    command.arg("--history").arg(cluster.history_file());
    let mut bench = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // Its first line says that the first second is over.
    let mut progress = BufReader::new(bench.stderr.take().unwrap()).lines();
    assert!(progress.next().unwrap().unwrap().contains("ops/s"));
    let leader = cluster.leader().await;
    cluster.kill(leader);
    assert!(progress.all(|line| line.is_ok()));
    let output = bench.wait_with_output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();

    // Nobody leads for an election timeout of half a second: some 200 operations were meant to start then.
    let row = &report["all"];
    assert!(row["max_us"].as_u64().unwrap() > 400_000, "{row}");
    assert!(row["p99_us"].as_u64().unwrap() > 300_000, "{row}");
    let number = |name: &str| report[name].as_u64().unwrap();
    let due = number("operations") + number("errors_total") + number("not_started");
    assert!((1599..=1601).contains(&due), "{due} of 1600 are accounted for: {report}");
    let history = cluster.history();
    assert!(count(&history, Outcome::Ok) > 200);
    check_history("bench-death", &history);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_over_etcds_api_loses_no_read_when_the_leader_is_killed() {
    let mut cluster = Cluster::start_with_etcd("quepaxa", 3, &[]).await;
    let mut command = etcd_bench(&cluster, "--rate 100 --duration 3 --keys 10 --reads 100 --progress");
    let mut bench = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut progress = BufReader::new(bench.stderr.take().unwrap()).lines();
    assert!(progress.any(|line| line.unwrap().contains("ops/s")));
    let leader = cluster.leader().await;
    cluster.kill(leader);
    assert!(progress.all(|line| line.is_ok()));
    let report: Value = serde_json::from_slice(&bench.wait_with_output().unwrap().stdout).unwrap();
    assert_eq!(report["errors_total"], 0, "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_run_removes_its_keys() {
    let cluster = Cluster::start("raft", 1).await;
    for protocol in ["native", "http"] {
        let flags = "--clients 4 --keys 200 --reads 50 --value-bytes 16 --warmup 0 --duration 600 --progress";
        let mut command = cluster.bench(&format!("{flags} --protocol {protocol}"));
        let mut bench = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut progress = BufReader::new(bench.stderr.take().unwrap()).lines();
        assert!(progress.next().unwrap().unwrap().contains("ops/s"));
        assert_eq!(cluster.output_of("scan bench-").lines().count(), 200);
        signal(bench.id(), "INT");
        assert!(progress.all(|line| line.is_ok()));
        assert_eq!(bench.wait().unwrap().code(), Some(1));
        assert_eq!(cluster.output_of("scan"), "", "{protocol}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn inserts_and_scans_work_over_both_protocols() {
    let cluster = Cluster::start("raft", 1).await;
    for (workload, kind, protocol) in [("e", "scan", "native"), ("e", "scan", "http"), ("d", "get", "native")] {
        let log = cluster.directory.path().join("run.hlog");
        let flags = "--clients 4 --keys 200 --count 400 --warmup 0 --value-bytes 16..64";
        let mut command = cluster.bench(&format!("{flags} --workload {workload} --protocol {protocol}"));
        let report = run(command.arg("--hdr").arg(&log)).json();
        assert_eq!((&report["operations"], &report["errors_total"]), (&400.into(), &0.into()), "{report}");
        assert!(report["kinds"][kind]["count"].as_u64().unwrap() > 300, "{report}");
        assert!(report["kinds"]["put"]["count"].as_u64().unwrap() > 1, "{report}");
        let log = std::fs::read_to_string(log).unwrap();
        assert!(log.contains("Tag=put,") && log.contains(&format!("Tag={kind},")), "{log}");
        assert_eq!(cluster.output_of("scan"), "", "the keys are removed at the end");
    }
    run(&mut cluster.bench("--clients 4 --keys 20 --reads 50 --count 40 --warmup 0 --keep-keys")).ok();
    assert_eq!(cluster.output_of("scan bench- --limit 100").lines().count(), 20);
    for wrong in ["--rate 0", "--distribution normal", "--value-bytes 9..3", "--count 5 --duration 5", "--spread --pin"]
    {
        let ended = run(&mut cluster.bench(wrong));
        assert_eq!((ended.status, ended.stderr.lines().count()), (Some(2), 1), "{wrong}");
    }
}

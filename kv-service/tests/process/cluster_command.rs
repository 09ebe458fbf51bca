//! `kv-service cluster`, and the commands that it prints, which must work in a shell.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use local_cluster::base_port;
use serde_json::Value;
use tempfile::TempDir;

use crate::cli::{Ended, program, run};
use crate::etcd::Endpoint;
use crate::harness::{signal, wait_for};

struct ClusterCommand {
    directory: TempDir,
    base: u16,
    _ports: TcpListener,
    /// The clusters, and the nodes that printed commands have started.
    children: Vec<Child>,
    starts: usize,
}

impl ClusterCommand {
    fn new() -> ClusterCommand {
        let (base, ports) = base_port().unwrap();
        ClusterCommand { directory: TempDir::new().unwrap(), base, _ports: ports, children: Vec::new(), starts: 0 }
    }

    fn output(&self) -> PathBuf {
        self.directory.path().join(format!("output-{}", self.starts))
    }

    /// Starts the cluster, waits until it serves, and returns its first output. Without `--store` it has a directory.
    async fn start(&mut self, flags: &[&str]) -> String {
        self.starts += 1;
        let mut command = program(self.directory.path());
        command.args(["cluster", "--engine", "raft", "--base-port", &self.base.to_string()]).args(flags);
        if !flags.contains(&"--store") {
            command.arg("--dir").arg(self.directory.path().join("data"));
        }
        // The nodes must not inherit a setting that is meant for one node.
        command.env("QUORATE_ADVERTISE", "127.0.0.1:1");
        let output = File::create(self.output()).unwrap();
        self.children.push(command.stdin(Stdio::null()).stdout(output).stderr(Stdio::null()).spawn().unwrap());
        let greeting = self.printed("Ctrl-C stops every node").await;
        let serves = || self.kv("put a 1 --timeout-ms 1000").status == Some(0);
        wait_for("the cluster serves", async || serves().then_some(())).await;
        greeting
    }

    /// Waits until the cluster has printed these words, and returns all of its output.
    async fn printed(&self, words: &str) -> String {
        wait_for(words, async || fs::read_to_string(self.output()).ok().filter(|text| text.contains(words))).await
    }

    fn kv(&self, line: &str) -> Ended {
        let endpoints: Vec<String> = (1..=5).map(|id| format!("127.0.0.1:{}", self.base + 1000 + id)).collect();
        let mut command = program(self.directory.path());
        run(command.args(line.split(' ')).env("QUORATE_ENDPOINTS", endpoints.join(",")))
    }

    /// Runs `kv-service cluster` with these words for this cluster.
    fn control(&self, words: &str) -> Ended {
        self.kv(&format!("cluster {words} --base-port {}", self.base))
    }

    /// Runs a printed command in a shell, in the background.
    fn run_in_shell(&mut self, line: &str) {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("exec {line}")]).env("XDG_STATE_HOME", self.directory.path().join("state"));
        self.children.push(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    }

    async fn wait_for_voters(&self, expected: &[u64]) {
        wait_for("the members change", async || {
            let members: Value = serde_json::from_str(&self.kv("members --json").stdout).ok()?;
            let voters = members["members"].as_array()?.iter().filter(|member| member["voter"] == true);
            (voters.filter_map(|member| member["id"].as_u64()).eq(expected.iter().copied())).then_some(())
        })
        .await;
    }

    /// Sends Ctrl-C to the cluster and to the other nodes.
    async fn stop(&mut self) {
        for mut child in std::mem::take(&mut self.children) {
            if child.try_wait().unwrap().is_none() {
                signal(child.id(), "INT");
            }
            wait_for("a process stops", async || child.try_wait().unwrap()).await;
        }
    }
}

impl Drop for ClusterCommand {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// The line after `mark` that contains `words`.
fn line_after<'a>(text: &'a str, mark: &str, words: &str) -> &'a str {
    let (_, rest) = text.split_once(mark).unwrap();
    rest.lines().find(|line| line.contains(words)).unwrap().trim()
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_commands_work_and_a_restart_has_the_current_members() {
    let mut cluster = ClusterCommand::new();
    let greeting = cluster.start(&[]).await;
    assert!(greeting.contains("3 nodes of raft, new cluster, data in /"), "{greeting}");
    let etcd = Endpoint { port: cluster.base + 1061 };
    assert!(greeting.contains(&format!("etcdctl --endpoints={} ", etcd.address())), "{greeting}");
    assert_eq!(wait_for("node 1 serves etcd's API", async || etcd.get("a").await.ok()).await.unwrap().value, "1");

    let kill = line_after(&greeting, "Pause or kill", " cluster kill 3");
    assert!(Command::new("sh").args(["-c", kill]).status().unwrap().success());
    let restart = line_after(&greeting, "Pause or kill", " cluster restart 3");
    cluster.printed(&format!("to start node 3 again: {restart}")).await;
    assert!(Command::new("sh").args(["-c", restart]).status().unwrap().success());
    let node_3 = format!("ping --endpoints 127.0.0.1:{}", cluster.base + 1003);
    wait_for("node 3 returns", async || (cluster.kv(&node_3).status == Some(0)).then_some(())).await;

    let fourth = line_after(&greeting, "Add a node", "--id=4");
    cluster.run_in_shell(fourth);
    cluster.wait_for_voters(&[1, 2, 3, 4]).await;
    let (quic, http) = (cluster.base + 4, cluster.base + 1004);
    let fifth = fourth.replace("--id=4", "--id=5").replace("node-4", "node-5");
    let fifth = fifth.replace(&format!(":{quic}"), &format!(":{}", quic + 1));
    let fifth = fifth.replace(&format!(":{http}"), &format!(":{}", http + 1));
    let fifth = fifth.replace(&format!(":{}", http + 60), &format!(":{}", http + 61));
    cluster.run_in_shell(&format!("{fifth} --learner"));
    cluster.kv("members remove 3").ok();
    wait_for("node 5 replaces node 2", async || (cluster.kv("members replace 2 5").status == Some(0)).then_some(()))
        .await;
    cluster.wait_for_voters(&[1, 4, 5]).await;
    cluster.kv("put kept yes").ok();
    cluster.stop().await;

    let greeting = cluster.start(&[]).await;
    assert!(greeting.contains("3 nodes of raft, continues with the data found in /"), "{greeting}");
    assert!(["node 1 ", "node 4 ", "node 5 "].iter().all(|node| greeting.contains(&format!("  {node}"))), "{greeting}");
    assert!(["  node 2 ", "  node 3 "].iter().all(|node| !greeting.contains(node)), "{greeting}");
    assert!(greeting.contains("--id=6"), "{greeting}");
    assert_eq!(cluster.kv("get kept").ok(), "yes");
    cluster.kv("engine switch paxos --force").ok();
    cluster.kv("put kept again").ok();
    cluster.stop().await;

    fs::rename(cluster.directory.path().join("data/node-4"), cluster.directory.path().join("moved")).unwrap();
    let greeting = cluster.start(&[]).await;
    assert!(greeting.contains("not started: node 4 ("), "{greeting}");
    assert!(greeting.contains("2 nodes of paxos (era 1"), "{greeting}");

    let directory = cluster.directory.path().join("data");
    let inspected = run(program(cluster.directory.path()).arg("inspect").arg(&directory));
    inspected.fails(2, &["inspect one of them", "data/node-1"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_outlives_its_killed_nodes_and_ctrl_c_stops_a_restarted_and_paused_node() {
    let mut cluster = ClusterCommand::new();
    cluster.control("kill 1").fails(1, &["no local cluster", "--base-port"]);
    cluster.start(&["--nodes", "1", "--reads", "log"]).await;
    cluster.control("--engine raft --store memory").fails(1, &["not available", "--base-port"]);
    cluster.control("kill 2").fails(1, &["node 2", "one of 1"]);
    cluster.control("restart 1").fails(1, &["already running"]);
    cluster.control("resume 1").fails(1, &["not paused"]);
    cluster.control("partition 1").fails(1, &["no relay", "--relay"]);

    assert_eq!(cluster.control("kill leader").ok().trim(), "node 1 is killed");
    cluster.printed("to start node 1 again").await;
    cluster.control("pause 1").fails(1, &["not running"]);
    cluster.control("restart 1").ok();
    assert_eq!(cluster.kv("get a").ok(), "1");

    cluster.control("pause 1").ok();
    assert_eq!(cluster.kv("get a --timeout-ms 100").status, Some(1));
    cluster.control("resume 1").ok();
    assert_eq!(cluster.kv("get a").ok(), "1");

    cluster.control("pause 1").ok();
    cluster.stop().await;
    let text = cluster.printed("ended, exit status: 0").await;
    assert!(!text.contains("killing the nodes"), "{text}");
    cluster.control("kill 1").fails(1, &["no local cluster"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partitioned_node_serves_again_after_heal_and_the_logs_go_to_the_output_file() {
    let mut cluster = ClusterCommand::new();
    let log = cluster.directory.path().join("log").display().to_string();
    let greeting = cluster.start(&["--store", "memory", "--relay", "--output", &log]).await;
    assert!(greeting.contains(&format!("http://127.0.0.1:{}", cluster.base + 1001)), "{greeting}");
    let get = format!("get a --timeout-ms 300 --endpoints 127.0.0.1:{}", cluster.base + 1002);

    cluster.control("partition 4").fails(1, &["the relay has 1:2"]);
    assert_eq!(cluster.control("partition 2").ok().trim(), "node 2 is partitioned from the other nodes");
    assert_eq!(cluster.kv(&get).status, Some(1));
    cluster.control("heal").ok();
    wait_for("node 2 serves again", async || (cluster.kv(&get).status == Some(0)).then_some(())).await;

    let (printed, logged) = (cluster.printed("healed").await, fs::read_to_string(log).unwrap());
    assert!(["node 1 │", "Add a node"].iter().all(|it| logged.contains(it) && !printed.contains(it)), "{printed}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_its_data_in_memory_is_not_restarted() {
    let mut cluster = ClusterCommand::new();
    cluster.start(&["--nodes", "1", "--store", "memory"]).await;
    cluster.control("kill 1").ok();
    cluster.control("restart 1").fails(1, &["forgotten its votes", "members remove 1"]);
    cluster.stop().await;
}

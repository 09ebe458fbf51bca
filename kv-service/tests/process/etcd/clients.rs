//! Real clients of etcd, each across a leader failure. `scripts/install-etcd-clients` installs them.
//!
//! Each has a program in `tests/etcd-clients`, whose arguments are three client URLs, the leader's first. Halfway it
//! prints `kill the leader`, and reads `done` when another node leads. Its exit status is the result.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use super::PATIENT;
use crate::harness::{Cluster, TIMEOUT, wait_for};

/// Longer than the timeouts within the programs, which say more.
const PROGRAM_TIMEOUT: Duration = TIMEOUT.saturating_mul(3);
/// As with the default election timeout. The test starts the election, because a split vote would end the clients' streams.
const LEADERLESS_TIME: Duration = Duration::from_millis(750);
/// Another Python on the path does not see Debian's modules.
const DEBIAN_PYTHON: &str = "/usr/bin/python3";

fn source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/etcd-clients").join(name)
}

fn installed(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/etcd-clients").join(name);
    path.canonicalize().unwrap_or_else(|error| panic!("{}: {error}; run scripts/install-etcd-clients", path.display()))
}

pub fn python(interpreter: &str, script: &str) -> Command {
    let mut command = Command::new(interpreter);
    command.arg("-B").arg(source(script));
    command
}

/// Kills a program and its children on drop.
struct ProcessGroup(Pid);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // They may have ended already.
        let _ = kill_process_group(self.0, Signal::KILL);
    }
}

async fn run_across_a_leader_failure(engine: &'static str, command: Command) {
    let mut cluster = Cluster::start_with_etcd(engine, 3, &PATIENT).await;
    let leader = cluster.leader().await;
    let mut command = tokio::process::Command::from(command);
    command.args([leader].into_iter().chain(cluster.others(leader)).map(|id| cluster.etcd(id).url()));
    command.current_dir(cluster.directory.path()).env("no_proxy", "127.0.0.1");
    let mut program = command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let _group = ProcessGroup(Pid::from_raw(program.id().unwrap().cast_signed()).unwrap());
    let mut lines = BufReader::new(program.stdout.take().unwrap()).lines();
    let run = async {
        assert_eq!(lines.next_line().await.unwrap().as_deref(), Some("kill the leader"), "{command:?}");
        kill_as_leader(&mut cluster, leader).await;
        program.stdin.as_mut().unwrap().write_all(b"done\n").await.unwrap();
        assert!(program.wait().await.unwrap().success(), "{command:?}");
    };
    tokio::time::timeout(PROGRAM_TIMEOUT, run).await.expect("the client ends");
}

/// On a busy machine, leadership may have moved since the program began.
async fn kill_as_leader(cluster: &mut Cluster, id: u64) {
    wait_for("the node leads", async || {
        (cluster.leader().await == id || cluster.http_client(&[id]).transfer(Some(id)).await.is_ok()).then_some(())
    })
    .await;
    cluster.kill(id);
    tokio::time::sleep(LEADERLESS_TIME).await;
    cluster.elect_one_of(&cluster.running()).await;
}

async fn etcdctl_works_across_a_leader_failure(engine: &'static str) {
    run_across_a_leader_failure(engine, python("python3", "with_etcdctl.py")).await;
}

async fn patroni_works_across_a_leader_failure(engine: &'static str) {
    run_across_a_leader_failure(engine, python(DEBIAN_PYTHON, "with_patroni.py")).await;
}

async fn etcd3gw_works_across_a_leader_failure(engine: &'static str) {
    let package = installed("python/etcd3gw");
    let mut command = python("python3", "with_etcd3gw.py");
    command.env("PYTHONPATH", package.parent().unwrap());
    run_across_a_leader_failure(engine, command).await;
}

async fn etcd3_for_node_works_across_a_leader_failure(engine: &'static str) {
    let mut command = Command::new("node");
    command.arg(source("node/main.js")).env("NODE_PATH", installed("node/node_modules"));
    run_across_a_leader_failure(engine, command).await;
}

async fn etcd_client_for_rust_works_across_a_leader_failure(engine: &'static str) {
    let program = installed("rust/debug/etcd-client-test");
    run_across_a_leader_failure(engine, Command::new(program)).await;
}

with_prerequisites!(needs_etcdctl_and_python, each_engine: [etcdctl_works_across_a_leader_failure]);
with_prerequisites!(needs_patroni, each_engine: [patroni_works_across_a_leader_failure]);
with_prerequisites!(needs_etcd3gw, each_engine: [etcd3gw_works_across_a_leader_failure]);
with_prerequisites!(needs_etcd3, each_engine: [etcd3_for_node_works_across_a_leader_failure]);
with_prerequisites!(needs_etcd_client, each_engine: [etcd_client_for_rust_works_across_a_leader_failure]);

mod manual {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes two minutes and judges latency: make test-etcd"]
    async fn etcdctl_check_perf_passes() {
        for engine in ["raft", "paxos", "quepaxa"] {
            let cluster = Cluster::start_with_etcd(engine, 3, &[]).await;
            let others = [2, 3].map(|id| format!("--endpoints={}", cluster.etcd(id).url()));
            let output = cluster.etcd(1).etcdctl(&[&others[0], &others[1], "check", "perf", "--load=s"]);
            assert_eq!(output.lines().last(), Some("PASS"), "{output}");
            output.lines().filter(|line| line.starts_with("PASS:")).for_each(|line| println!("{engine}: {line}"));
        }
    }
}

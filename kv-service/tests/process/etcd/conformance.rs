//! Compares the answers of the JSON gateway with etcd's: those of a running etcd, and recorded ones.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use super::clients::python;
use super::{Endpoint, PATIENT};
use crate::harness::{Cluster, free_port};
use crate::tools::{Background, assert_succeeds};

/// Starts the etcd of `scripts/get-etcd` with one member.
async fn start_real_etcd(directory: &Path) -> (Endpoint, Background) {
    let (client, peer) = (Endpoint { port: free_port() }, Endpoint { port: free_port() }.url());
    let mut command = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/etcd/etcd"));
    command.current_dir(directory).stderr(File::create(directory.join("etcd.log")).unwrap());
    command.args(["--listen-client-urls", &client.url(), "--advertise-client-urls", &client.url()]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    let process = Background::start(command.arg(format!("--initial-cluster=default={peer}")));
    client.wait_for_client_urls().await;
    (client, process)
}

async fn compare_with_etcd(engine: &'static str, seeds: u64) {
    let cluster = Cluster::start_with_etcd(engine, 3, &PATIENT).await;
    let follower = cluster.others(cluster.leader().await)[0];
    let (etcd, _process) = start_real_etcd(cluster.directory.path()).await;
    let first_seed = if engine == "raft" { 0 } else { 50 };
    let arguments = [etcd.url(), cluster.etcd(follower).url(), first_seed.to_string(), seeds.to_string()];
    assert_succeeds(python("python3", "differential.py").args(arguments));
    cluster.assert_same_tables().await;
}

async fn random_requests_get_the_answers_of_etcd(engine: &'static str) {
    compare_with_etcd(engine, 6).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make test-etcd"]
async fn many_random_requests_get_the_answers_of_etcd() {
    for engine in ["raft", "paxos"] {
        compare_with_etcd(engine, 40).await;
    }
}

/// `ETCD_CASES` names a directory with recorded cases and `run-cases.py`, which are not part of this repository.
async fn recorded_cases_pass_through_each_node(engine: &'static str) {
    let directory = std::env::var_os("ETCD_CASES").expect("set ETCD_CASES to a directory with run-cases.py");
    for (nodes, id) in [(1, 1), (3, 1), (3, 2), (3, 3)] {
        let cluster = Cluster::start_with_etcd(engine, nodes, &PATIENT).await;
        let script = Path::new(&directory).join("run-cases.py");
        let output = Command::new("python3").arg(script).arg(cluster.etcd(id).url()).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        println!("{engine}, node {id} of {nodes}: {text}");
        // One case expects a list of exactly one member. etcd with three members fails it too.
        let lists_more_members = nodes > 1
            && matches!(text.lines().collect::<Vec<_>>()[..], [_, reason, summary]
                if reason.contains("member/list.members: want 1 items") && summary.ends_with(" passed, 1 failed"));
        assert!(output.status.success() || lists_more_members, "cases fail through node {id} of {nodes}");
    }
}

with_prerequisites!(needs_etcd_and_python, each_engine: [random_requests_get_the_answers_of_etcd]);
with_prerequisites!(needs_etcd_cases, each_engine: [recorded_cases_pass_through_each_node]);

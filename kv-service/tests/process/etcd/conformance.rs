//! Compares the responses of the JSON gateway with etcd's: those of a running etcd, and recorded ones.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use super::clients::python;
use super::{Endpoint, PATIENT, recorded_cases};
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
    let first_seed = match engine {
        "raft" => 0,
        "paxos" => 50,
        _ => 100,
    };
    let arguments = [etcd.url(), cluster.etcd(follower).url(), first_seed.to_string(), seeds.to_string()];
    assert_succeeds(python("python3", "differential.py").args(arguments));
    cluster.assert_same_tables().await;
}

async fn random_requests_get_the_responses_of_etcd(engine: &'static str) {
    compare_with_etcd(engine, 6).await;
}

async fn recorded_cases_pass_through_a_leader(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 1, &PATIENT).await;
    recorded_cases::assert_pass(cluster.etcd(1), &[]);
}

async fn recorded_cases_pass_through_a_follower(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 3, &PATIENT).await;
    let follower = cluster.others(cluster.leader().await)[0];
    // This case expects exactly one member.
    let member_list = "member list: ID, peerURLs, clientURLs; the header has no revision";
    recorded_cases::assert_pass(cluster.etcd(follower), &[member_list]);
}

async fn recorded_cases_hold_for_etcd() {
    let directory = tempfile::tempdir().unwrap();
    let (etcd, _process) = start_real_etcd(directory.path()).await;
    // Debian's build responds differently to these cases; see README.md.
    recorded_cases::assert_pass(etcd, &["GET and PUT: 405, plain text", "unknown path: 404, plain text"]);
}

tests!(each_engine: [recorded_cases_pass_through_a_follower], raft: [recorded_cases_pass_through_a_leader]);
with_prerequisites!(needs_etcd, once: [recorded_cases_hold_for_etcd]);

mod manual {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes minutes: make test-etcd"]
    async fn many_random_requests_get_the_responses_of_etcd() {
        for engine in ["raft", "paxos", "quepaxa"] {
            compare_with_etcd(engine, 40).await;
        }
    }
}

mod long {
    use super::*;

    with_prerequisites!(needs_etcd_and_python, each_engine: [random_requests_get_the_responses_of_etcd]);
}

//! Wrong input: one clear error, the right exit status, and no change.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use consensus_api::SeededRandom;
use kv_client::HttpError;
use tempfile::TempDir;

use crate::cli::{program, run};
use crate::harness::{Cluster, free_port};

/// A node alone over this data directory, with these ports.
fn alone(directory: &TempDir, data_dir: &Path, (engine, id): (&str, u64), (listen, http): (u16, u16)) -> Command {
    let mut command = program(directory.path());
    command.args(["--engine", engine, "--id", &id.to_string()]).arg("--data-dir").arg(data_dir);
    command.args(["--listen", &format!("127.0.0.1:{listen}"), "--http", &format!("127.0.0.1:{http}")]);
    command
}

fn free_ports() -> (u16, u16) {
    (free_port(), free_port())
}

#[test]
fn an_error_names_the_wrong_setting() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("node.toml");
    fs::write(&file, "engine = \"raft\"\nelction_timeout_ms = 5\n").unwrap();
    let file = file.to_str().unwrap();
    for (flags, words) in [
        (&["--engine", "pigeon"][..], &["pigeon", "raft", "paxos", "quepaxa"][..]),
        (&["--engine", "quepaxa", "--reads", "lease"], &["--reads lease is not supported", "use --reads index"]),
        (&["--engine", "quepaxa", "--write-quorum", "1"], &["only majorities", "leave out --write-quorum"]),
        (&["--engine", "raft", "--peer", "2"], &["peer"]),
        (&["--engine", "raft", "--peer", "x=127.0.0.1:7002"], &["peer"]),
        (&["--engine", "raft", "--peer", "2="], &["peer"]),
        (&["--engine", "raft", "--peer", "2=nowhere"], &["peer"]),
        (&["--engine", "raft", "--peer", "0=127.0.0.1:7002"], &["peer"]),
        (&["--engine", "raft", "--listen", "192.0.2.7:7001"], &["--tls-dir"]),
        (&["--config", file], &["node.toml:2", "elction_timeout_ms"]),
    ] {
        run(program(directory.path()).args(flags)).fails(2, words);
    }
}

#[test]
fn a_used_port_and_an_unusable_directory_are_named_and_unchanged() {
    let directory = TempDir::new().unwrap();
    let path = |name: &str| directory.path().join(name);
    let (listen, http) = free_ports();
    let node = |data_dir: &str| run(&mut alone(&directory, &path(data_dir), ("raft", 1), (listen, http)));
    let udp = UdpSocket::bind(("127.0.0.1", listen)).unwrap();
    node("data").fails(1, &[&listen.to_string(), "in use"]);
    drop(udp);
    let tcp = TcpListener::bind(("127.0.0.1", http)).unwrap();
    node("data").fails(1, &[&http.to_string(), "--http"]);
    drop(tcp);

    fs::create_dir(path("theirs")).unwrap();
    fs::write(path("theirs/thesis.txt"), "do not lose me").unwrap();
    node("theirs").fails(1, &["theirs"]);
    assert_eq!(fs::read_to_string(path("theirs/thesis.txt")).unwrap(), "do not lose me");
    assert_eq!(fs::read_dir(path("theirs")).unwrap().count(), 1);

    fs::write(path("file"), "").unwrap();
    fs::create_dir(path("locked")).unwrap();
    fs::set_permissions(path("locked"), fs::Permissions::from_mode(0o000)).unwrap();
    node("file/data").fails(1, &["file/data"]);
    // Root reads everything.
    if fs::read_dir(path("locked")).is_err() {
        node("locked/data").fails(1, &["locked/data"]);
    }
    fs::set_permissions(path("locked"), fs::Permissions::from_mode(0o700)).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_another_engine_or_node_is_refused_and_unchanged() {
    let mut cluster = Cluster::start("raft", 1).await;
    cluster.http_client(&[1]).put("k", "v").await.unwrap();
    cluster.kill(1);
    for (engine, id, words) in [("paxos", 1, ["raft", "paxos"]), ("raft", 2, ["node 1", "node 2"])] {
        let data_dir = cluster.data_dir(1);
        run(&mut alone(&cluster.directory, &data_dir, (engine, id), free_ports())).fails(1, &words);
    }
    cluster.start_all().await;
    assert_eq!(cluster.http_client(&[1]).get("k").await.unwrap().as_deref(), Some("v"));
}

/// With the disk of another cluster, and then with a blank one.
#[tokio::test(flavor = "multi_thread")]
async fn peers_refuse_a_node_with_another_disk() {
    let mut cluster = Cluster::start("paxos", 3).await;
    let mut stranger = Cluster::start("paxos", 3).await;
    stranger.kill_all();
    let leader = cluster.leader().await;
    let victim = cluster.others(leader)[0];
    cluster.kill(victim);
    let own = std::mem::replace(&mut cluster.node(victim).data_dir, stranger.data_dir(victim));
    let mark = cluster.mark(victim);
    cluster.run(victim);
    let is_refusal = |line: &str| line.contains("cluster") && line.contains("rejected");
    cluster.find_line(&[mark], is_refusal, async || false).await.unwrap();
    cluster.kill(victim);

    fs::remove_dir_all(&own).unwrap();
    cluster.node(victim).data_dir = own;
    cluster.run(victim);
    assert_eq!(cluster.wait_for_exit(victim).await.code(), Some(1));
    assert!(cluster.log_of(victim).contains("disk was replaced"));
    cluster.http_client(&[leader]).put("k", "undisturbed").await.unwrap();
}

async fn large_values_and_random_packets_do_not_disturb_a_cluster(engine: &'static str) {
    const LIMIT: usize = 1536 << 10;
    let cluster = Cluster::start(engine, 3).await;
    let is_too_large = |outcome| matches!(outcome, Err(HttpError::Api { status: 413, .. }));
    let value = "v".repeat(LIMIT);
    for id in cluster.running() {
        let (client, key) = (cluster.http_client(&[id]), id.to_string().repeat(4096));
        client.put(&key, &value).await.unwrap();
        assert!(client.get(&key).await.unwrap().as_ref() == Some(&value), "not what was written");
        assert!(is_too_large(client.put("k", &"v".repeat(LIMIT + 1)).await));
    }
    // The server must read the whole body: if it closed the connection earlier, the client would not know the outcome.
    for mebibytes in [2, 8, 32, 32] {
        assert!(
            is_too_large(cluster.http_client(&[1]).put("k", &"v".repeat(mebibytes << 20)).await),
            "{mebibytes} MiB"
        );
    }
    let (socket, mut random) = (UdpSocket::bind("127.0.0.1:0").unwrap(), SeededRandom::new(1));
    for _ in 0..2000 {
        let bytes: Vec<u8> = (0..150).flat_map(|_| random.below(u64::MAX).to_le_bytes()).collect();
        for node in cluster.nodes.values() {
            socket.send_to(&bytes, ("127.0.0.1", node.listen)).unwrap();
        }
    }
    cluster.http_client(&[1, 2, 3]).put("k", "v").await.unwrap();
    cluster.assert_same_tables().await;
}

tests!(each_engine: [large_values_and_random_packets_do_not_disturb_a_cluster]);

#[test]
fn flags_of_etcd_and_files_of_ycsb_get_a_tip() {
    let directory = tempfile::TempDir::new().unwrap();
    for (line, tip) in [
        ("get k --prefix", "use 'scan PREFIX'"),
        ("--engine raft --initial-cluster a=http://h:2380", "--peer ID=HOST:PORT"),
        ("bench --workload workloads/workloada", "--workload a"),
    ] {
        crate::cli::run(crate::cli::program(directory.path()).args(line.split(' '))).fails(2, &[tip]);
    }
}

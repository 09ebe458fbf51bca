//! A node that may open few files (`ulimit -n`).

use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::cli::run;
use crate::harness::{Cluster, wait_for};

/// The command that starts node 1, in a shell that lowers the limit first.
fn node_with_files(cluster: &Cluster, files: u32) -> Command {
    let node = cluster.command(1, &cluster.data_dir(1));
    let mut shell = Command::new("sh");
    shell
        .args(["-c", &format!("ulimit -n {files} && exec \"$@\""), "sh"])
        .arg(node.get_program())
        .args(node.get_args());
    for (name, value) in node.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    shell
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_leave_the_store_its_files() {
    // Each snapshot needs new files.
    let cluster = Cluster::new("raft", 1, &["--snapshot-entries", "20"]);
    let mut command = tokio::process::Command::from(node_with_files(&cluster, 300));
    let node = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn();
    let mut node = node.unwrap();
    cluster.wait_until_up(1).await;
    // Beyond its own bound and the listener's queue, the node accepts none.
    let address = cluster.http(1).parse().unwrap();
    let native = cluster.address(1).parse().unwrap();
    let connect = |address| TcpStream::connect_timeout(&address, Duration::from_millis(10));
    let idle: Vec<_> = (0..300).flat_map(|_| [address, native].map(connect)).collect();
    // The Rust client evicts an idle connection.
    let client = cluster.client(&[1]).await;
    for number in 0..200 {
        client.put(format!("k{number}"), "v").await.unwrap();
    }
    drop(idle);
    wait_for("a snapshot", async || cluster.status(1).await.filter(|status| status.snapshot_index > 0)).await;
    assert!(node.try_wait().unwrap().is_none(), "the node has ended");
}

#[test]
fn a_node_with_too_few_files_does_not_start_and_names_the_remedy() {
    let cluster = Cluster::new("raft", 1, &[]);
    run(&mut node_with_files(&cluster, 100)).fails(1, &["may open only 100 files", "ulimit -n"]);
}

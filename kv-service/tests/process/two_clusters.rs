//! Commands whose endpoints belong to two clusters.

use crate::cli::run;
use crate::harness::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn commands_refuse_the_endpoints_of_two_clusters() {
    let (one, other) = (Cluster::start("raft", 1).await, Cluster::start("paxos", 1).await);
    let endpoints = [one.http(1), other.http(1)];
    for line in ["status", "put k v", "members", "user list", "session list", "repl", "snapshot save backup", "bench"] {
        let mut command = one.kv(&line.split(' ').collect::<Vec<_>>());
        command.args(["--timeout-ms", "60000"]).env("QUORATE_ENDPOINTS", endpoints.join(","));
        let words = ["different clusters", endpoints[0].as_str(), endpoints[1].as_str()];
        run(command.current_dir(one.directory.path())).fails(1, &words);
    }
    assert_eq!(one.http_client(&[1]).get("k").await.unwrap(), None);
}

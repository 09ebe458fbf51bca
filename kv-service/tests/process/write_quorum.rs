//! `--write-quorum`.

use crate::cli::run;
use crate::harness::Cluster;

/// No election starts by itself, and the leader stays however slow the machine is.
const NO_ELECTIONS: [&str; 2] = ["--election-timeout-ms", "600000"];

/// Sets the flag for the next starts of one node.
fn set_write_quorum(cluster: &mut Cluster, id: u64, size: Option<&str>) {
    cluster.node(id).environment = size.map(|size| ("QUORATE_WRITE_QUORUM", size.into())).into_iter().collect();
}

async fn start_fails(cluster: &mut Cluster, id: u64, size: &str, status: i32, words: &str) {
    set_write_quorum(cluster, id, Some(size));
    cluster.run(id);
    assert_eq!(cluster.wait_for_exit(id).await.code(), Some(status));
    assert!(cluster.log_of(id).contains(words), "no \"{words}\"");
    set_write_quorum(cluster, id, None);
}

async fn two_of_five_commit_and_a_later_leader_has_their_writes(engine: &'static str) {
    let mut cluster = Cluster::new(engine, 5, &NO_ELECTIONS);
    (1..=5).for_each(|id| set_write_quorum(&mut cluster, id, Some("2")));
    assert_eq!(cluster.start_all().await, 1);
    let status = run(&mut cluster.kv_at(&[1], &["status"])).ok();
    let expected = "a write needs 2 of 5 voters (3 may fail), an election needs 4 of 5 voters (1 may fail)";
    assert!(status.contains(expected), "{status}");

    (3..=5).for_each(|id| cluster.kill(id));
    cluster.http_client(&[1]).put_until_ok("k", "two").await;

    // The nodes remember the setting.
    cluster.kill_all();
    for id in 2..=5 {
        set_write_quorum(&mut cluster, id, None);
        cluster.run(id);
    }
    assert_eq!(cluster.ensure_leader().await, 2);
    (3..=4).for_each(|id| cluster.kill(id));
    cluster.http_client(&[2]).put_until_ok("other", "v").await;
    assert_eq!(cluster.http_client(&[2]).get("k").await.unwrap().as_deref(), Some("two"));
}

async fn neither_a_restart_nor_a_new_node_changes_the_write_quorum(engine: &'static str) {
    let mut cluster = Cluster::new(engine, 1, &[]);
    start_fails(&mut cluster, 1, "0", 2, "must be between 1 and").await;
    start_fails(&mut cluster, 1, "2", 2, "the number of founders is 1").await;
    set_write_quorum(&mut cluster, 1, Some("1"));
    cluster.start_all().await;

    cluster.add_joining_node(2, 1, &[]);
    start_fails(&mut cluster, 2, "2", 1, "the write quorum of this cluster is 1").await;
    assert_eq!(cluster.wait_until_up(1).await.members.len(), 1);
    cluster.run(2);
    let status = cluster.wait_for_status(2, "node 2 votes", |status| status.quorums.election.size == 2).await;
    assert_eq!(status.quorums.write.size, 1);

    cluster.kill(2);
    start_fails(&mut cluster, 2, "2", 2, "this cluster was bootstrapped with 1").await;
}

tests!(
    except_quepaxa: [
        two_of_five_commit_and_a_later_leader_has_their_writes,
        neither_a_restart_nor_a_new_node_changes_the_write_quorum,
    ],
);

#[tokio::test(flavor = "multi_thread")]
async fn founders_with_different_write_quorums_form_no_cluster() {
    let mut cluster = Cluster::new("paxos", 2, &[]);
    set_write_quorum(&mut cluster, 1, Some("1"));
    cluster.run_all();
    for id in 1..=2 {
        cluster.logged(id, "with the same write quorum").await;
    }
    assert!((1..=2).all(|id| !cluster.log_of(id).contains("cluster bootstrapped")));

    cluster.kill(2);
    set_write_quorum(&mut cluster, 2, Some("1"));
    cluster.start_all().await;
}

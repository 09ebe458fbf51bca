//! Nodes join a running cluster, or are rejected with a reason.

use std::fs;
use std::process::Command;

use kv_client::protocol::{MemberReply, MemberRequest, MembersReply};

use crate::backup::restore;
use crate::cli::{Ended, program, run};
use crate::harness::{Cluster, TIMEOUT, wait_for};
use crate::raw_http::ask;

fn member(members: &MembersReply, id: u64) -> Option<&MemberReply> {
    members.members.iter().find(|member| member.id == id)
}

fn votes(id: u64) -> impl Fn(&MembersReply) -> bool {
    move |members| !members.changing && member(members, id).is_some_and(|member| member.voter)
}

fn learns(id: u64) -> impl Fn(&MembersReply) -> bool {
    move |members| !members.changing && member(members, id).is_some_and(|member| !member.voter)
}

/// Changes a member, or adds one that was removed.
async fn add(cluster: &Cluster, at: u64, member: MemberRequest) -> MembersReply {
    cluster.http_client(&[at]).with_timeout(TIMEOUT).add_member(&member).await.unwrap().members
}

/// Starts a new node, and waits until it votes.
async fn join(cluster: &mut Cluster, id: u64, contact: u64) {
    cluster.add_joining_node(id, contact, &[]);
    cluster.run(id);
    cluster.wait_for_members(id, "the new node votes", votes(id)).await;
}

/// Restarts a node with an empty disk and its old id, which must fail.
fn rejoin_with_a_blank_disk(cluster: &mut Cluster, id: u64, contact: u64) -> Ended {
    // It does not exist after an earlier rejection.
    let _ = fs::remove_dir_all(cluster.data_dir(id));
    cluster.node(id).joins = Some(vec!["--join".to_owned(), cluster.http(contact)]);
    run(&mut cluster.command(id, &cluster.data_dir(id)))
}

async fn a_new_node_learns_then_votes_and_replaces_lost_founders(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    cluster.http_client(&[1]).put("k", "before").await.unwrap();
    a_node_that_cannot_join_names_the_remedy(&cluster).await;

    cluster.add_joining_node(4, 2, &["--learner"]);
    cluster.run(4);
    let before = cluster.wait_for_members(1, "it learns", learns(4)).await;
    cluster.wait_for_members(4, "it knows", learns(4)).await;
    assert_eq!(member(&before, 4).unwrap().address, format!("127.0.0.1:{}", cluster.nodes[&4].listen));
    assert_eq!(cluster.http_client(&[4]).get("k").await.unwrap().as_deref(), Some("before"), "a learner reads");
    assert!(cluster.is_ready(4).await);
    a_repeated_join_request_changes_nothing(&cluster, &before).await;

    // Without --learner it votes.
    cluster.kill(4);
    cluster.node(4).joins.as_mut().unwrap().retain(|flag| flag != "--learner");
    cluster.run(4);
    cluster.wait_for_members(1, "it votes", votes(4)).await;
    cluster.logged(4, "this node votes").await;

    let leader = cluster.leader().await;
    let gone: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    cluster.http_client(&[4]).remove_member_until_ok(gone[0]).await;
    cluster.kill(gone[0]);
    cluster.kill(gone[1]);
    let members = [leader, gone[1], 4];
    cluster.leader_of(&members).await;
    cluster.http_client(&[leader, 4]).put("k", "after").await.unwrap();

    // After a restart it is a member, without another request.
    cluster.kill(4);
    cluster.run(4);
    cluster.leader_of(&members).await;
    assert_eq!(cluster.http_client(&[4]).get("k").await.unwrap().as_deref(), Some("after"));
    cluster.logged(4, "--join has no effect").await;
}

async fn a_node_that_cannot_join_names_the_remedy(cluster: &Cluster) {
    let ours = cluster.engine;
    let (other, right_one) = (if ours == "raft" { "paxos" } else { "raft" }, format!("--engine {ours}"));
    for (id, engine, words) in [
        ("2", ours, ["node 2 has voted", "DELETE /v1/members/2"]),
        ("4", other, [right_one.as_str(), "without --engine"]),
    ] {
        let mut stranger = program(cluster.directory.path());
        stranger.args(["--engine", engine, "--id", id, "--join", &cluster.http(1)]);
        stranger.args(["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--data-dir"]);
        run(stranger.arg(cluster.directory.path().join(format!("stranger{id}")))).fails(1, &words);
    }
    assert_eq!(cluster.http_client(&[1]).members().await.unwrap().version, 0);
}

async fn a_repeated_join_request_changes_nothing(cluster: &Cluster, before: &MembersReply) {
    let four = member(before, 4).unwrap();
    let again = MemberRequest {
        id: 4,
        address: Some(four.address.clone()),
        store: Some(four.store.clone()),
        learner: true,
        engine: Some(cluster.engine.into()),
        ..MemberRequest::default()
    };
    // Even at a node that has not applied the change yet.
    for id in 1..=4 {
        let reply = cluster.http_client(&[id]).add_member(&again).await.unwrap();
        assert_eq!((reply.members.version, reply.founders.len()), (before.version, 3));
    }
}

/// The new process numbers its requests from one again, and its disk has counted one start, as the old disk had.
async fn a_learner_that_rejoins_with_a_blank_disk_loses_no_write(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    // The learner replays these entries first, so its new puts wait when it reaches the puts of its earlier process.
    for number in 0..8 {
        cluster.http_client(&[1]).put_until_ok(&format!("large/{number}"), &"x".repeat(500_000)).await;
    }
    cluster.add_joining_node(4, 1, &["--learner"]);
    let keys = |life| (0..30).map(move |number| format!("{life}/{number}"));
    for life in ["old", "new"] {
        cluster.run(4);
        let client = cluster.http_client(&[4]);
        for key in keys(life) {
            client.put_until_ok(&key, "v").await;
        }
        for key in keys(life) {
            assert_eq!(cluster.http_client(&[1]).get(&key).await.unwrap().as_deref(), Some("v"), "{key} is lost");
        }
        cluster.http_client(&[1]).remove_member_until_ok(4).await;
        cluster.kill(4);
        fs::remove_dir_all(cluster.data_dir(4)).unwrap();
    }
}

async fn a_founder_returns_only_with_its_own_disk(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    cluster.http_client(&[1]).put("k", "v").await.unwrap();
    cluster.assert_same_tables().await;
    let leader = cluster.leader().await;
    let gone = cluster.others(leader)[0];
    a_removed_member_says_so_once_and_can_be_added_again(&cluster, leader, gone).await;

    cluster.kill(gone);
    rejoin_with_a_blank_disk(&mut cluster, gone, leader).fails(1, &["has voted with another disk", "remove it"]);
    cluster.http_client(&[leader]).remove_member_until_ok(gone).await;
    rejoin_with_a_blank_disk(&mut cluster, gone, leader).fails(1, &["use a node id that was never used"]);
    cluster.nodes.remove(&gone);
    join(&mut cluster, 4, leader).await;
    assert_eq!(cluster.http_client(&[4]).get("k").await.unwrap().as_deref(), Some("w"));
    cluster.assert_same_tables().await;
}

/// It is not ready, but still answers stale reads.
async fn a_removed_member_says_so_once_and_can_be_added_again(cluster: &Cluster, leader: u64, gone: u64) {
    // The reply to a join request has the founders' store ids.
    let known = MemberRequest { id: leader, ..MemberRequest::default() };
    let founders = cluster.http_client(&[leader]).add_member(&known).await.unwrap().founders;
    cluster.http_client(&[leader]).remove_member_until_ok(gone).await;
    cluster.logged(gone, "this node is not a member").await;
    let node = cluster.http(gone);
    let response = ask(&node, "GET", "/health/ready", &[], "");
    let (status, ready) = (response.status, response.json());
    assert!(status == 503 && ready["member"] == false, "{ready}");
    assert!(ready["message"].as_str().unwrap().contains("add it with"), "{ready}");
    assert_eq!(ask(&node, "GET", "/v1/kv/k?consistency=stale", &[], "").body(), "v");

    cluster.http_client(&[leader]).put("k", "w").await.unwrap();
    let founder = founders.into_iter().find(|founder| founder.id == gone).unwrap();
    let (address, store) = (Some(founder.address), Some(founder.store));
    add(cluster, leader, MemberRequest { id: gone, address, store, ..MemberRequest::default() }).await;
    cluster.wait_for_members(gone, "it votes again", votes(gone)).await;
    assert_eq!(cluster.http_client(&[gone]).get("k").await.unwrap().as_deref(), Some("w"));
    assert_eq!(cluster.log_of(gone).matches("this node is not a member").count(), 1);
}

async fn a_cluster_outlives_its_only_founder(engine: &'static str) {
    let mut cluster = Cluster::new(engine, 1, &[]);
    a_new_node_waits_for_the_members_and_names_them(&mut cluster).await;
    cluster.run(1);
    cluster.wait_for_members(2, "it votes", votes(2)).await;
    cluster.http_client(&[1]).put("k", "v").await.unwrap();

    // A demoted node stays a learner after a restart with the same command line.
    add(&cluster, 1, MemberRequest { id: 2, learner: true, ..MemberRequest::default() }).await;
    cluster.wait_for_members(2, "it learns", learns(2)).await;
    cluster.kill(2);
    cluster.run(2);
    cluster.logged(2, "requests no vote").await;
    assert!(learns(2)(&cluster.http_client(&[1]).members().await.unwrap()));
    add(&cluster, 1, MemberRequest { id: 2, ..MemberRequest::default() }).await;
    cluster.wait_for_members(2, "it votes again", votes(2)).await;

    // With an empty disk, the founder would be a majority of the first membership.
    cluster.http_client(&[2]).remove_member_until_ok(1).await;
    cluster.leader_of(&[2]).await;
    cluster.kill(1);
    rejoin_with_a_blank_disk(&mut cluster, 1, 2).fails(1, &["use a node id that was never used"]);
    cluster.nodes.remove(&1);
    join(&mut cluster, 3, 2).await;
    cluster.http_client(&[3]).put("k", "w").await.unwrap();
    assert_eq!(cluster.http_client(&[2]).get("k").await.unwrap().as_deref(), Some("w"));
    cluster.assert_same_tables().await;
}

async fn a_node_that_was_demoted_while_it_was_down_says_so(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 2).await;
    join(&mut cluster, 3, 1).await;
    cluster.logged(3, "this node votes").await;
    cluster.kill(3);
    add(&cluster, 1, MemberRequest { id: 3, learner: true, ..MemberRequest::default() }).await;
    cluster.run(3);
    cluster.logged(3, "requests no vote").await;
    assert_eq!(cluster.log_of(3).matches("this node votes").count(), 1);
}

async fn a_new_node_waits_for_the_members_and_names_them(cluster: &mut Cluster) {
    cluster.add_joining_node(2, 1, &[]);
    cluster.run(2);
    let (contact, node) = (cluster.http(1), cluster.http(2));
    wait_for("it names the member that it waits for", async || {
        // The port may not be open yet.
        std::net::TcpStream::connect(&node).ok()?;
        let error = ask(&node, "GET", "/health/ready", &[], "").into_error(503, "no_leader");
        error["message"].as_str().unwrap().contains(&format!("{contact}: no endpoint")).then_some(())
    })
    .await;
}

async fn nodes_join_a_cluster_that_was_restored_from_a_snapshot(engine: &'static str) {
    let source = Cluster::start(engine, 1).await;
    source.http_client(&[1]).put("k", "kept").await.unwrap();
    let file = source.directory.path().join("backup");
    run(source.kv(&["snapshot", "save"]).arg(&file)).ok();
    let mut cluster = Cluster::new(engine, 1, &[]);
    restore(&file, &cluster.data_dir(1), engine, 1).ok();
    cluster.start_all().await;

    cluster.add_joining_node(4, 1, &[]);
    let restored = cluster.directory.path().join("restored");
    restore(&file, &restored, engine, 4).ok();
    // The restored tables may differ from the cluster's.
    run(&mut cluster.command(4, &restored)).fails(1, &["blank directory"]);
    cluster.nodes.remove(&4);
    join(&mut cluster, 4, 1).await;
    join(&mut cluster, 5, 4).await;
    assert_eq!(cluster.http_client(&[5]).get("k").await.unwrap().as_deref(), Some("kept"));
    cluster.assert_same_tables().await;
}

tests!(
    each_engine: [
        a_new_node_learns_then_votes_and_replaces_lost_founders,
        a_learner_that_rejoins_with_a_blank_disk_loses_no_write,
        a_founder_returns_only_with_its_own_disk,
        a_cluster_outlives_its_only_founder,
        a_node_that_was_demoted_while_it_was_down_says_so,
        nodes_join_a_cluster_that_was_restored_from_a_snapshot,
    ],
);

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_certificate_of_the_cluster_can_join() {
    let mut cluster = Cluster::new("raft", 1, &[]);
    let path = |name: &str| cluster.directory.path().join(name);
    let cert = |command: &mut Command| drop(run(command).ok());
    let directories = [path("one"), path("two")];
    cert(program(&path("")).args(["cert", "ca", "--dir"]).arg(path("ca")));
    for (id, directory) in ["1", "2"].into_iter().zip(&directories) {
        cert(program(&path("")).args(["cert", "node", "--id", id, "--ca"]).arg(path("ca")).arg("--dir").arg(directory));
    }
    cluster.add_joining_node(2, 1, &[]);
    for (id, directory) in (1..).zip(directories) {
        cluster.node(id).environment.push(("QUORATE_TLS_DIR", directory.into()));
    }
    cluster.init(1).ok();
    cluster.run_all();
    cluster.wait_for_members(2, "it votes", votes(2)).await;
}

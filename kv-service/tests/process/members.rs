//! Membership changes with the commands, against real clusters.

use kv_client::protocol::{MemberReply, MembersReply};

use crate::cli::run;
use crate::harness::{Cluster, wait_for};

fn members(cluster: &Cluster) -> MembersReply {
    serde_json::from_str(&cluster.output_of("members --json")).unwrap()
}

fn find(members: &MembersReply, id: u64) -> MemberReply {
    members.members.iter().find(|member| member.id == id).cloned().unwrap()
}

pub fn voters(members: &MembersReply) -> Vec<u64> {
    members.members.iter().filter(|member| member.voter).map(|member| member.id).collect()
}

/// Starts this node as a learner, and waits until it is a member.
async fn add_learner(cluster: &mut Cluster, id: u64, contact: u64) {
    cluster.add_joining_node(id, contact, &["--learner"]);
    cluster.run(id);
    cluster.wait_for_members(contact, "it joins", |found| found.members.iter().any(|member| member.id == id)).await;
}

async fn members_are_added_changed_and_removed(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    cluster.http_client(&[1]).put("k", "v").await.unwrap();
    add_learner(&mut cluster, 4, 1).await;
    a_learner_is_promoted_and_demoted(&cluster);
    leadership_is_transferred_to_voters_only(&cluster).await;
    the_prompt_knows_the_same_commands(&cluster).await;
    a_command_to_a_removed_node_says_so(&cluster).await;
    cluster.kill(4);
    cluster.nodes.remove(&4);
    an_add_that_timed_out_continues_when_it_is_repeated(&mut cluster).await;
    add_learner(&mut cluster, 5, 1).await;
    a_learner_replaces_a_dead_voter_in_one_change(&mut cluster).await;
    a_leader_that_is_removed_transfers_leadership_first(&cluster).await;
}

tests!(each_engine: [members_are_added_changed_and_removed]);

fn a_learner_is_promoted_and_demoted(cluster: &Cluster) {
    let table = cluster.output_of("members");
    assert!(table.contains("learner") && table.contains("leader") && !table.contains('\x1b'), "{table}");
    assert!(cluster.output_of("members promote 4").starts_with("node 4 votes; "));
    let promoted = members(cluster);
    assert_eq!((voters(&promoted), promoted.changing), (vec![1, 2, 3, 4], false));
    assert!(cluster.output_of("members promote 4").starts_with("node 4 votes already; "));
    assert_eq!(members(cluster).version, promoted.version, "a repeated request changes nothing");
    cluster.output_of("members demote 4");
    assert_eq!(voters(&members(cluster)), [1, 2, 3]);
}

async fn leadership_is_transferred_to_voters_only(cluster: &Cluster) {
    let next = cluster.leader().await % 3 + 1;
    for _ in 0..2 {
        assert_eq!(cluster.output_of(&format!("transfer {next}")), format!("node {next} leads\n"));
        assert_eq!(cluster.leader().await, next);
    }
    cluster.output_of("transfer");
    assert_ne!(cluster.leader().await, next);
    run(&mut cluster.kv(&["transfer", "4"])).fails(1, &["is not a voter"]);
}

async fn the_prompt_knows_the_same_commands(cluster: &Cluster) {
    let next = cluster.leader().await % 3 + 1;
    let lines = format!(
        "members promote 4\nmembers\ntransfer {next}\nmembers remove 4\nmembers remove 4\nmembers rmeove 4\nhelp members add\n"
    );
    let ended = cluster.repl(&lines, &[]);
    assert_eq!(ended.status, Some(1), "{ended:?}");
    for words in ["line 6: ", "'remove'", "1 of 7 lines"] {
        assert!(ended.stderr.contains(words), "{words} is missing in {}", ended.stderr);
    }
    let leads = format!("node {next} leads\n");
    for words in ["node 4 votes; ", &leads, "node 4 is removed; ", "node 4 is removed already; ", "--store"] {
        assert!(ended.stdout.contains(words), "{words} is missing in {}", ended.stdout);
    }
}

async fn a_command_to_a_removed_node_says_so(cluster: &Cluster) {
    cluster.wait_for_members(4, "node 4 learns of it", |found| found.members.iter().all(|member| member.id != 4)).await;
    // The others keep the connection for up to two election timeouts, and until then it forwards requests.
    let put = wait_for("node 4 is disconnected", async || {
        let put = run(&mut cluster.kv_at(&[4], &["put", "k", "v", "--timeout-ms", "1000"]));
        (put.status != Some(0)).then_some(put)
    });
    put.await.fails(1, &["node 4", "was removed from the cluster", "--endpoints"]);
    assert!(run(&mut cluster.kv_at(&[4], &["status"])).ok().contains("removed"));
}

async fn an_add_that_timed_out_continues_when_it_is_repeated(cluster: &mut Cluster) {
    let gone = cluster.leader().await % 3 + 1;
    let known = find(&members(cluster), gone);
    cluster.output_of(&format!("members remove {gone}"));
    cluster.kill(gone);

    let add = format!("members add {gone} {} --store {}", known.address, known.store);
    let words: Vec<&str> = add.split(' ').collect();
    let ended = run(cluster.kv(&words).args(["--timeout", "1"]));
    assert_eq!(ended.status, Some(1), "{ended:?}");
    assert!(ended.stderr.lines().next().unwrap().ends_with(&format!("node {gone} is a learner")), "{ended:?}");
    assert!(ended.stderr.lines().last().unwrap().contains("run the same command again"), "{ended:?}");
    assert!(!find(&members(cluster), gone).voter, "the leader has not heard from it");

    cluster.run(gone);
    assert!(cluster.output_of(&add).starts_with(&format!("node {gone} votes; ")));
    assert_eq!(voters(&members(cluster)), [1, 2, 3]);
    cluster.wait_until_up(gone).await;
    cluster.http_client(&[gone]).put("k", "w").await.unwrap();
    cluster.assert_same_tables().await;
}

async fn a_learner_replaces_a_dead_voter_in_one_change(cluster: &mut Cluster) {
    // Not node 1, at which node 5 has joined.
    let dead = if cluster.leader().await == 3 { 2 } else { 3 };
    cluster.kill(dead);
    let replace = format!("members replace {dead} 5");
    assert!(cluster.output_of(&replace).starts_with(&format!("node 5 votes instead of node {dead}; ")));
    let now = voters(&members(cluster));
    assert!(now.contains(&5) && !now.contains(&dead), "{now:?}");
    assert!(cluster.output_of(&replace).contains(" already; "));

    // The replaced node does not return, and another one may fail now.
    let mark = cluster.mark(dead);
    cluster.run(dead);
    cluster.line(&[mark], &format!("node {dead} is not a member")).await;
    // It learns of its removal from the leader, or from members that reject its connections.
    let put = |id| run(&mut cluster.kv_at(&[id], &["put", "k", "v", "--timeout-ms", "3000"]));
    let says_so = async || put(dead).stderr.contains("was removed from the cluster").then_some(());
    wait_for("the replaced node rejects writes", says_so).await;
    put(dead).fails(1, &[&format!("node {dead} "), "was removed from the cluster"]);
    cluster.kill(dead);
    cluster.nodes.remove(&dead);
    let next = now.into_iter().find(|id| ![1, 5].contains(id)).unwrap();
    cluster.kill(next);
    cluster.leader_of(&[1, 5]).await;
    cluster.http_client(&[5]).put("k", "x").await.unwrap();
    cluster.run(next);
    cluster.wait_until_up(next).await;
    cluster.assert_same_tables().await;
}

async fn a_leader_that_is_removed_transfers_leadership_first(cluster: &Cluster) {
    let all = voters(&members(cluster));
    let leader = cluster.leader_of(&all).await;
    let ended = run(&mut cluster.kv(&["members", "remove", &leader.to_string()]));
    assert!(ended.stderr.contains(&format!("node {leader} is the leader; it transfers leadership first")), "{ended:?}");
    ended.ok();
    let rest: Vec<u64> = all.into_iter().filter(|id| *id != leader).collect();
    assert!(rest.contains(&cluster.leader_of(&rest).await));
    cluster.http_client(&rest).put("k", "y").await.unwrap();
    assert_eq!(voters(&members(cluster)), rest);
}

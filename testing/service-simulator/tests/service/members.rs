//! Changes of the members and of their priorities.

use std::time::Duration;

use consensus_api::{MemberChange, NodeId};
use kv_client::protocol::{ErrorCode, MemberRequest};
use kv_client::{ReadOptions, WriteOptions};
use runtime::time::sleep;
use service_simulator::{Cluster, Costs};

use crate::{SECOND, TIMEOUT, get, http, leader_first, put, readiness, start, until};

/// Each sync takes longer than the election timeout, so a heartbeat reply that waits for one would be late.
async fn a_membership_change_on_slow_disks_causes_no_election(engine: &str) {
    let costs = Costs { disk_delay: Duration::from_millis(700), ..Costs::typical() };
    let cluster = Cluster::new(vec![vec![format!("--engine={engine}")]; 3], 3, &costs).unwrap();

    until(async || put(&cluster, NodeId(1), "v").await.is_ok()).await;
    let [leader, follower, _] = leader_first(&cluster).await;
    // In QuePaxa a membership change begins the next round, with the same leader.
    let round = cluster.status(leader).unwrap().engine.ballot.round + u64::from(engine == "quepaxa");
    cluster.node(leader).unwrap().change_members(&[MemberChange::Demote(follower)]).await.unwrap();
    put(&cluster, leader, "v").await.unwrap();
    for id in cluster.ids() {
        let status = || cluster.status(id).unwrap().engine;
        until(async || status().ballot.round >= round).await;
        assert_eq!((status().ballot.round, status().leader), (round, Some(leader)), "node {id}");
    }
}

async fn leadership_moves_to_the_preferred_node_and_returns_after_its_restart(engine: &str) {
    let (cluster, [leader, preferred, other]) = start(engine).await;
    cluster.node(other).unwrap().change_members(&[MemberChange::SetPriority(preferred, 7)]).await.unwrap();
    until(async || cluster.leader() == Some(preferred)).await;
    cluster.kill(preferred);
    http(&cluster, &[leader, other]).put(b"k", "v".into(), WriteOptions::default()).await.unwrap();
    cluster.start(preferred).unwrap();
    until(async || cluster.leader() == Some(preferred)).await;
    assert_eq!(http(&cluster, &[preferred]).get(b"k", ReadOptions::default()).await.unwrap().unwrap().value, "v");
}

fn voters(cluster: &Cluster, at: NodeId) -> Vec<NodeId> {
    cluster.status(at).unwrap().engine.membership.all_voters().collect()
}

/// The slow disks make the promotion last long enough to be seen.
async fn a_new_node_is_ready_only_once_it_votes(engine: &str) {
    let costs = Costs { disk_delay: Duration::from_millis(200), ..Costs::typical() };
    let cluster = Cluster::new(vec![vec![format!("--engine={engine}")]; 2], 1, &costs).unwrap();
    cluster.start(NodeId(2)).unwrap();
    until(async || readiness(&cluster, NodeId(2)).await.is_ok()).await;
    assert_eq!(voters(&cluster, NodeId(2)), cluster.ids());
}

const LEARNER: NodeId = NodeId(4);

/// Starts three voters and a learner. Returns the voters with the leader first, and a request that promotes the learner.
async fn start_with_learner(engine: &str) -> (Cluster, [NodeId; 3], MemberRequest) {
    start_with_flags(engine, "").await
}

async fn start_with_flags(engine: &str, flags: &str) -> (Cluster, [NodeId; 3], MemberRequest) {
    let mut flags = vec![Vec::from_iter(format!("--engine={engine} {flags}").split_whitespace().map(str::to_owned)); 4];
    flags[3].push("--learner".to_owned());
    let cluster = Cluster::new(flags, 3, &Costs::typical()).unwrap();
    cluster.start(LEARNER).unwrap();
    until(async || readiness(&cluster, LEARNER).await.is_ok()).await;
    let ids = leader_first(&cluster).await;
    (cluster, ids, MemberRequest { id: LEARNER.0, ..MemberRequest::default() })
}

async fn a_learner_is_promoted_demoted_and_removed(engine: &str) {
    let (cluster, [leader, follower, _], promotion) = start_with_learner(engine).await;
    let client = http(&cluster, &[follower]);
    let version = client.add_member(&promotion, TIMEOUT).await.unwrap().members.version;
    assert_eq!(voters(&cluster, leader), cluster.ids());
    assert_eq!(client.add_member(&promotion, TIMEOUT).await.unwrap().members.version, version);

    client.add_member(&MemberRequest { learner: true, ..promotion }, TIMEOUT).await.unwrap();
    let error = client.transfer(Some(LEARNER.0), TIMEOUT).await.unwrap_err();
    assert!(error.to_string().contains("is not a voter"), "{error}");
    for (to, follower_leads) in [(Some(follower.0), true), (Some(follower.0), true), (None, false)] {
        client.transfer(to, TIMEOUT).await.unwrap();
        assert_eq!(cluster.wait_for_leader().await.unwrap() == follower, follower_leads);
    }

    client.remove_member(LEARNER.0, TIMEOUT).await.unwrap();
    assert_eq!(client.members(TIMEOUT).await.unwrap().removed, [LEARNER.0]);
    sleep(3 * SECOND).await;
    let error = put(&cluster, LEARNER, "v").await.unwrap_err();
    assert!(error.to_string().contains("was removed from the cluster"), "{error}");
}

async fn a_partitioned_learner_rejects_writes_until_it_returns(engine: &str) {
    let (cluster, ..) = start_with_learner(engine).await;
    cluster.isolate(&[LEARNER]);
    sleep(2 * SECOND).await;
    let outcome = put(&cluster, LEARNER, "v").await;
    assert!(matches!(outcome, Err(kv_client::HttpError::Api { status: 503, .. })), "{outcome:?}");
    cluster.isolate(&[]);
    cluster.wait_for_leader().await.unwrap();
    put(&cluster, LEARNER, "v").await.unwrap();
}

async fn a_promotion_that_timed_out_continues_when_it_is_repeated(engine: &str) {
    let (cluster, [leader, gone, _]) = start(engine).await;
    let client = http(&cluster, &[leader]);
    let known = client.members(TIMEOUT).await.unwrap().members.into_iter().find(|it| it.id == gone.0).unwrap();
    client.remove_member(gone.0, TIMEOUT).await.unwrap();
    cluster.kill(gone);
    sleep(3 * SECOND).await;
    let learner = MemberRequest {
        id: gone.0,
        address: Some(known.address),
        store: Some(known.store),
        learner: true,
        ..MemberRequest::default()
    };
    client.add_member(&learner, TIMEOUT).await.unwrap();
    let promotion = MemberRequest { learner: false, ..learner };
    client.add_member(&promotion, TIMEOUT).await.unwrap_err();
    assert!(!voters(&cluster, leader).contains(&gone));

    cluster.start(gone).unwrap();
    client.add_member(&promotion, TIMEOUT).await.unwrap();
    assert_eq!(voters(&cluster, leader), cluster.ids());
    put(&cluster, gone, "v").await.unwrap();
}

async fn a_learner_replaces_a_dead_voter_in_one_change(engine: &str) {
    let (cluster, [leader, dead, other], promotion) = start_with_learner(engine).await;
    cluster.kill(dead);
    http(&cluster, &[other]).add_member(&MemberRequest { replaces: Some(dead.0), ..promotion }, TIMEOUT).await.unwrap();
    assert_eq!(voters(&cluster, leader), [leader.min(other), leader.max(other), LEARNER]);
    cluster.kill(other);
    put(&cluster, LEARNER, "v").await.unwrap();
    assert_eq!(get(&cluster, leader).await.unwrap(), "v");
}

async fn a_leader_that_is_removed_hands_over_without_a_timeout(engine: &str) {
    let (cluster, [leader, follower, _]) = start(engine).await;
    http(&cluster, &[follower]).remove_member(leader.0, TIMEOUT).await.unwrap();
    sleep(SECOND / 4).await;
    assert!(!voters(&cluster, follower).contains(&leader) && cluster.leader().is_some_and(|next| next != leader));
    put(&cluster, follower, "v").await.unwrap();
}

async fn a_working_voter_keeps_its_vote_just_after_another_has_crashed(engine: &str) {
    let (cluster, [leader, dead, working], promotion) = start_with_learner(engine).await;
    let client = http(&cluster, &[leader]);
    cluster.kill(dead);
    let replacement = MemberRequest { replaces: Some(working.0), ..promotion };
    let demotion = MemberRequest { id: working.0, learner: true, ..MemberRequest::default() };
    for error in [
        client.remove_member(working.0, TIMEOUT).await.unwrap_err(),
        client.add_member(&demotion, TIMEOUT).await.unwrap_err(),
        client.add_member(&replacement, TIMEOUT).await.unwrap_err(),
    ] {
        assert!(error.to_string().contains(&format!("voter {dead} is down")), "{error}");
    }
    let error = client.force_remove_member(working.0, TIMEOUT).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::NoLiveMajority));
    client.add_member(&MemberRequest { force: true, ..replacement }, TIMEOUT).await.unwrap();
    assert_eq!(voters(&cluster, leader), [leader.min(dead), leader.max(dead), LEARNER]);
    put(&cluster, leader, "v").await.unwrap();
}

async fn the_members_change_with_every_read_mode_and_agreed_option(engine: &str) {
    let local = "--reads=local --engine-option=local-reads-hold-ms=46 --engine-option=local-reads-clock-skew-ms=1";
    let mut all = vec![local, "--reads=quorum --engine-option=direct-acks=true", "--reads=log"];
    all.extend((engine != "quepaxa").then_some("--reads=lease --write-quorum=2"));
    all.extend((engine == "paxos").then_some("--engine-option=reconfiguration-window=8"));
    for flags in all {
        let (cluster, [leader, dead, other], promotion) = start_with_flags(engine, flags).await;
        let client = http(&cluster, &[other]);
        cluster.kill(dead);
        for request in [
            MemberRequest { replaces: Some(dead.0), ..promotion.clone() },
            MemberRequest { priority: Some(1), id: leader.0, ..promotion.clone() },
            MemberRequest { learner: true, ..promotion.clone() },
            promotion,
        ] {
            client.add_member(&request, TIMEOUT).await.unwrap_or_else(|error| panic!("{flags}: {request:?}: {error}"));
        }
        client.transfer(Some(other.0), TIMEOUT).await.unwrap();
        client.remove_member(LEARNER.0, TIMEOUT).await.unwrap();
        assert_eq!(voters(&cluster, other), [leader.min(other), leader.max(other)], "{flags}");
    }
}

with_each_engine!(
    a_working_voter_keeps_its_vote_just_after_another_has_crashed,
    the_members_change_with_every_read_mode_and_agreed_option,
    a_new_node_is_ready_only_once_it_votes,
    a_learner_is_promoted_demoted_and_removed,
    a_partitioned_learner_rejects_writes_until_it_returns,
    a_promotion_that_timed_out_continues_when_it_is_repeated,
    a_learner_replaces_a_dead_voter_in_one_change,
    a_leader_that_is_removed_hands_over_without_a_timeout,
    a_membership_change_on_slow_disks_causes_no_election,
    leadership_moves_to_the_preferred_node_and_returns_after_its_restart,
);

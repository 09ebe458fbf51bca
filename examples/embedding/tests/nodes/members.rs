//! Nodes join, move and leave.

use quorate::WriteQuorum;
use quorate::engine::EngineFactory;
use quorate::engine::Role;
use quorate::store::StoreId;
use quorate::{
    Builder, JoinRequest, JoinTicket, MULTI_PAXOS, MemberError, MembershipError, Node, NodeId, RAFT, Rejection,
    ReplicatedLog, RequestError, SnapshotSettings, StartError,
};

use crate::cluster::{Cluster, POLL_INTERVAL, Words, add, until, words};
use crate::common::{unique_address, within_limit};

/// Returns the member's reason for rejecting a node.
pub(crate) fn rejection(joined: Result<Node<Words>, StartError>) -> MembershipError {
    match joined {
        Err(StartError::Join(error)) => *error.downcast().unwrap(),
        other => panic!("{other:?}"),
    }
}

async fn a_node_joins_by_snapshot_votes_and_outlives_the_founder(engine: EngineFactory) {
    let cluster = Cluster::new(engine, 1);
    let snapshots = SnapshotSettings::on_demand().with(|settings| settings.tail_entries = 0);
    let builder = cluster.builder(1).peers(cluster.founders.clone()).snapshots(snapshots);
    let one = builder.start(cluster.directory(1), Words::default()).await.unwrap();
    add(&one, "a").await;
    let covered = one.replica().snapshot().await.unwrap();
    until(|| one.status().engine.base_index == covered).await;

    let two = cluster.join(cluster.builder(2), 2, &one).await.unwrap();
    assert_eq!(words(&two).await, "a");
    assert!(two.status().snapshot_index >= covered);
    assert_eq!(two.status().engine.role, Role::Learner);
    assert!(matches!(
        one.promote(NodeId(3)).await,
        Err(MembershipError::Member(MemberError::NotAMember { node: NodeId(3) }))
    ));
    two.promote(NodeId(2)).await.unwrap();
    two.remove(NodeId(1)).await.unwrap();
    one.shutdown().await.unwrap();
    add(&two, "b").await;

    let address = two.local_addr().unwrap().to_string();
    two.shutdown().await.unwrap();
    let builder = cluster.builder(2).listen(address);
    let two = builder.join(cluster.directory(2), Words::default(), async |_| Err("asked again".into())).await.unwrap();
    assert_eq!(words(&two).await, "a b");

    // The founder is no member any more, but it has voted.
    std::fs::remove_dir_all(cluster.directory(1)).unwrap();
    let error = rejection(cluster.join(cluster.builder(1), 1, &two).await);
    assert!(matches!(error, MembershipError::Member(MemberError::HasVoted { node: NodeId(1), .. })), "{error}");
    two.shutdown().await.unwrap();
}

async fn a_cluster_switches_to_each_other_engine_and_restarts_in_the_last(engine: EngineFactory) {
    let cluster = Cluster::new(engine, 1);
    let start = || cluster.builder(1).peers(cluster.founders.clone()).start(cluster.directory(1), Words::default());
    let (node, names) = (start().await.unwrap(), engine.engines().names());
    add(&node, "a").await;
    for (name, word) in names[1..].iter().zip(["b", "c"]) {
        node.switch_engine(engine.starting_with(*name)).await.unwrap();
        assert_eq!(node.status().engine_name, *name);
        add(&node, word).await;
    }
    node.shutdown().await.unwrap();
    let node = start().await.unwrap();
    assert_eq!(words(&node).await, "a b c");
    assert_eq!(node.status().engine_name, names[2]);
    node.shutdown().await.unwrap();
}

async fn a_join_can_be_repeated_but_only_with_the_same_directory(engine: EngineFactory) {
    let cluster = Cluster::new(engine, 1);
    let one = cluster.start(1).await.unwrap();
    add(&one, "a").await;
    let (builder, mut first_ticket) = (cluster.builder(2).listen(unique_address()), None);
    let lost = builder.join(cluster.directory(2), Words::default(), async |request| {
        first_ticket = Some(one.add_learner(&request).await?);
        Err("the response was lost".into())
    });
    assert!(lost.await.unwrap_err().to_string().contains("the response was lost"));

    let builder = cluster.builder(2).listen(unique_address());
    let stolen = builder.join(cluster.directory(9), Words::default(), async |_| Ok(first_ticket.unwrap())).await;
    assert!(matches!(stolen, Err(StartError::OtherTicket { .. })), "{stolen:?}");
    let error = rejection(cluster.join(cluster.builder(2), 9, &one).await);
    assert!(matches!(error, MembershipError::Member(MemberError::OtherStore { node: NodeId(2), .. })), "{error}");

    let two = cluster.join(cluster.builder(2), 2, &one).await.unwrap();
    assert_eq!(words(&two).await, "a");
    tokio::try_join!(one.shutdown(), two.shutdown()).unwrap();
}

async fn a_node_with_other_settings_is_not_added(engine: EngineFactory) {
    let cluster = Cluster::new(engine, 1);
    let one = cluster.start(1).await.unwrap();
    let other = if engine.name() == RAFT.name() { MULTI_PAXOS } else { RAFT };
    let error = rejection(cluster.join(Builder::new(NodeId(2), other, cluster.security(2)), 2, &one).await);
    assert!(matches!(error, MembershipError::OtherEngine { .. }), "{error}");
    if engine.engines().first().has_flexible_quorums {
        let builder = cluster.builder(3).write_quorum(WriteQuorum::from_size(Some(1)));
        let error = rejection(cluster.join(builder, 3, &one).await);
        assert!(matches!(error, MembershipError::OtherSettings(_)), "{error}");
    }
    assert_eq!(one.status().engine.membership.version, 0);
    one.shutdown().await.unwrap();
}

async fn a_node_that_has_moved_updates_its_address(engine: EngineFactory) {
    let mut cluster = Cluster::new(engine, 3);
    let [one, two, three] = cluster.start_three().await;
    three.shutdown().await.unwrap();
    cluster.founders[2].1 = unique_address();
    let three = cluster.start(3).await.unwrap();
    until(|| one.status().engine.membership.members[&NodeId(3)].address == cluster.founders[2].1).await;
    add(&three, "a").await;
    assert_eq!(words(&two).await, "a");
    tokio::try_join!(one.shutdown(), two.shutdown(), three.shutdown()).unwrap();
}

async fn a_node_that_was_removed_while_it_was_down_says_so(engine: EngineFactory) {
    let (cluster, node) = (Cluster::new(engine, 3), NodeId(3));
    let [one, two, three] = cluster.start_three().await;
    add(&three, "a").await;
    three.shutdown().await.unwrap();
    one.remove(node).await.unwrap();
    let three = cluster.start(3).await.unwrap();
    let (proposed, removed) = tokio::join!(three.propose("b".into()), three.remove(NodeId(1)));
    // The leader serves a removed node until that node has learned of its removal, so the proposal may succeed.
    assert!(proposed.is_err() || words(&one).await == "a b");
    for error in proposed.err().map(|error| error.to_string()).into_iter().chain([removed.unwrap_err().to_string()]) {
        assert!(error.contains("node 3 was removed"), "{error}");
    }
    assert_eq!(three.read(|_| ()).await, Err(RequestError::Rejected(Rejection::Removed { node })));
    tokio::try_join!(one.shutdown(), two.shutdown(), three.shutdown()).unwrap();
}

with_each_engine!(
    a_node_that_was_removed_while_it_was_down_says_so,
    a_node_joins_by_snapshot_votes_and_outlives_the_founder,
    a_cluster_switches_to_each_other_engine_and_restarts_in_the_last,
    a_join_can_be_repeated_but_only_with_the_same_directory,
    a_node_with_other_settings_is_not_added,
    a_node_that_has_moved_updates_its_address,
);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_can_run_in_a_spawned_task() {
    let cluster = Cluster::new(RAFT, 1);
    let [first, second] = [1, 2].map(|id| cluster.builder(id).listen(unique_address()));
    let task = tokio::spawn(async move {
        let one = first.start(cluster.directory(1), Words::default()).await.unwrap();
        let member = one.clone();
        let ask = async move |request| Ok(member.add_learner(&request).await?);
        let two = second.join(cluster.directory(2), Words::default(), ask).await.unwrap();
        one.promote(NodeId(2)).await.unwrap();
        one.remove(NodeId(2)).await.unwrap();
        while one.propose("a".into()).await.is_err() || one.read(|_| ()).await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        tokio::try_join!(one.shutdown(), two.shutdown()).unwrap();
    });
    within_limit(async { task.await.unwrap() }).await;
}

#[test]
fn damaged_or_mistaken_text_is_no_join_message() {
    let request = JoinRequest {
        node: NodeId(4),
        address: "10.0.0.4:7000".into(),
        store: StoreId(44),
        engine: RAFT.name(),
        write_quorum: WriteQuorum::Majority,
        options: Default::default(),
    };
    let text = request.to_string();
    assert_eq!(format!("{text}\n").parse(), Ok(request));
    assert!(text.parse::<JoinTicket>().is_err());
    for length in 0..text.len() {
        assert!(text[..length].parse::<JoinRequest>().is_err(), "{length}");
    }
}

//! A node starts only on its own, current data directory.

use std::path::Path;
use std::time::Duration;

use quorate::engine::EngineFactory;
use quorate::store::StorageError;
use quorate::{Builder, MULTI_PAXOS, MemberError, MembershipError, NodeId, RAFT, StartError, StopError};

use crate::cluster::{Cluster, Words, add, words};
use crate::common::{unique_address, within_limit};
use crate::members::rejection;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_another_node_or_engine_is_rejected_and_stays_usable() {
    let cluster = Cluster::new(RAFT, 1);
    let open = async |builder: Builder| match builder
        .listen(unique_address())
        .start(cluster.directory(1), Words::default())
        .await
    {
        Err(StartError::Directory(error)) => error,
        other => panic!("{other:?}"),
    };
    within_limit(async {
        let one = cluster.start(1).await.unwrap();
        add(&one, "a").await;
        assert!(matches!(open(cluster.builder(1)).await, StorageError::InUse { .. }));
        one.shutdown().await.unwrap();

        assert!(matches!(open(cluster.builder(2)).await, StorageError::OtherNode { .. }));
        let other_engine = Builder::new(NodeId(1), MULTI_PAXOS, cluster.security(1));
        assert!(matches!(open(other_engine).await, StorageError::OtherEngine { .. }));

        let one = cluster.start(1).await.unwrap();
        assert_eq!(one.read_stale(Words::text).await.unwrap(), "a", "saved at shutdown");
        one.shutdown().await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_succeeds_at_once_after_a_node_or_a_start_was_dropped() {
    let cluster = Cluster::new(RAFT, 1);
    within_limit(async {
        add(&cluster.start(1).await.unwrap(), "a").await;
        for micros in (0..16).map(|doublings| 5 << doublings) {
            let dropped = tokio::time::timeout(Duration::from_micros(micros), cluster.start(1)).await;
            drop(dropped.map(Result::unwrap));
        }
        let one = cluster.start(1).await.unwrap();
        assert_eq!(words(&one).await, "a");
        one.shutdown().await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_resumes_a_cluster_and_never_founds_one() {
    let cluster = Cluster::new(RAFT, 1);
    let restart = || cluster.builder(1).peers(cluster.founders.clone()).restart(cluster.directory(1), Words::default());
    within_limit(async {
        assert!(matches!(restart().await, Err(StartError::NoCluster { .. })));
        assert!(!cluster.directory(1).exists());
        let one = cluster.start(1).await.unwrap();
        add(&one, "a").await;
        one.shutdown().await.unwrap();
        let one = restart().await.unwrap();
        assert_eq!(words(&one).await, "a");
        one.shutdown().await.unwrap();
    })
    .await;
}

async fn a_node_that_has_lost_its_directory_returns_only_under_a_new_id(engine: EngineFactory) {
    let cluster = Cluster::new(engine, 3);
    let [one, two, three] = cluster.start_three().await;
    add(&three, "a").await;
    three.shutdown().await.unwrap();
    std::fs::remove_dir_all(cluster.directory(3)).unwrap();

    let error = cluster.start(3).await.unwrap_err();
    assert!(matches!(error, StartError::StoreReplaced { node: NodeId(3), .. }), "{error}");
    assert!(error.to_string().contains("join under a new id"), "{error}");
    let error = rejection(cluster.join(cluster.builder(3), 3, &one).await);
    assert!(matches!(error, MembershipError::Member(MemberError::HasVoted { node: NodeId(3), .. })), "{error}");

    one.remove(NodeId(3)).await.unwrap();
    let four = cluster.join(cluster.builder(4), 4, &two).await.unwrap();
    two.promote(NodeId(4)).await.unwrap();
    one.shutdown().await.unwrap();
    add(&four, "b").await;
    assert_eq!(words(&four).await, "a b");
    tokio::try_join!(two.shutdown(), four.shutdown()).unwrap();
}

pub(crate) fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for item in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        if item.path().is_dir() {
            copy_directory(&item.path(), &to.join(item.file_name()));
        } else {
            std::fs::copy(item.path(), to.join(item.file_name())).unwrap();
        }
    }
}

async fn an_old_copy_of_a_directory_stops_and_never_opens_again(engine: EngineFactory) {
    let cluster = Cluster::new(engine, 3);
    let [one, two, three] = cluster.start_three().await;
    let (directory, copy) = (cluster.directory(3), cluster.directory(9));
    three.shutdown().await.unwrap();
    copy_directory(&directory, &copy);
    let three = cluster.start(3).await.unwrap();
    add(&three, "a").await;
    three.shutdown().await.unwrap();
    std::fs::remove_dir_all(&directory).unwrap();
    std::fs::rename(&copy, &directory).unwrap();

    let three = cluster.start(3).await.unwrap();
    assert!(matches!(three.stopped().await, Err(StopError::Outdated(_))));
    let error = three.propose("b".into()).await.unwrap_err();
    assert!(error.to_string().contains("went back in time"), "{error}");
    let error = cluster.start(3).await.unwrap_err();
    assert!(error.to_string().contains("is an old copy"), "{error}");
    assert_eq!(words(&one).await, "a");
    tokio::try_join!(one.shutdown(), two.shutdown()).unwrap();
}

with_each_engine!(
    a_node_that_has_lost_its_directory_returns_only_under_a_new_id,
    an_old_copy_of_a_directory_stops_and_never_opens_again,
);

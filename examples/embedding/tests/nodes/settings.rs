//! Wrong settings are rejected with a typed error, and a node runs on a store that the program opens.

use std::sync::Arc;

use quorate::WriteQuorum;
use quorate::store::MemoryStore;
use quorate::store::read_applied;
use quorate::store::{Store, StoreId, StoreOwner};
use quorate::{Builder, NodeId, RAFT, Security, StartError};

use crate::cluster::{Cluster, Words, add, words};
use crate::common::{unique_address, within_limit};

#[tokio::test]
async fn invalid_settings_are_rejected_before_the_directory_is_created() {
    let cluster = Cluster::new(RAFT, 1);
    let error = async |builder: Builder| builder.start(cluster.directory(1), Words::default()).await.unwrap_err();
    let local = |id| Builder::new(NodeId(id), RAFT, Security::Development);
    assert!(matches!(error(local(1)).await, StartError::NoAddress { .. }));
    assert!(matches!(error(local(0).listen("127.0.0.1:0")).await, StartError::InvalidPeer(_)));
    assert!(matches!(error(local(1).listen("0.0.0.0:0")).await, StartError::InvalidPeer(_)));
    let peers = [(NodeId(1), "127.0.0.1:1"), (NodeId(2), "no port")];
    assert!(matches!(error(local(1).peers(peers)).await, StartError::InvalidPeer(_)));
    let open = local(1).listen("0.0.0.0:0").advertise("127.0.0.1:1");
    assert!(matches!(error(open).await, StartError::NotLoopback { .. }));
    let unknown = local(1).listen("127.0.0.1:0").engine_options(["unknown=1"]);
    assert!(matches!(error(unknown).await, StartError::EngineOption(_)));
    let missing = Builder::new(NodeId(1), RAFT, Security::Certificates(cluster.directory(9))).listen("127.0.0.1:0");
    assert!(matches!(error(missing).await, StartError::Transport(_)));
    assert!(!cluster.directory(1).exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_that_contradict_the_cluster_are_rejected() {
    let cluster = Cluster::new(RAFT, 1);
    let error = async |builder: Builder| {
        builder.listen(unique_address()).start(cluster.directory(1), Words::default()).await.unwrap_err()
    };
    let quorum_of = |size| cluster.builder(1).write_quorum(WriteQuorum::from_size(Some(size)));
    within_limit(async {
        assert!(matches!(error(quorum_of(2)).await, StartError::WriteQuorumTooLarge { size: 2, founders: 1 }));
        cluster.start(1).await.unwrap().shutdown().await.unwrap();
        assert!(matches!(error(quorum_of(1)).await, StartError::OtherWriteQuorum { size: 1, .. }));
        let stranger = cluster.builder(1).peers([(NodeId(2), unique_address())]);
        assert!(matches!(error(stranger).await, StartError::UnknownPeer { peer: NodeId(2), .. }));
    })
    .await;
}

#[tokio::test]
async fn a_node_runs_on_a_store_in_memory_that_belongs_to_it() {
    let store = Arc::new(MemoryStore::new(StoreId(1), StoreOwner::new(NodeId(1), RAFT.name()), read_applied));
    let builder = |id| Builder::new(NodeId(id), RAFT, Security::Insecure).listen("127.0.0.1:0");
    assert!(matches!(builder(2).bind(store.clone()).await.err(), Some(StartError::OtherOwner { .. })));
    within_limit(async {
        let ready = builder(1).bind(store.clone()).await.unwrap().bootstrap().await.unwrap();
        assert_eq!(store.ident().cluster, Some(ready.cluster()));
        let node = ready.start(Words::default()).await.unwrap();
        add(&node, "a").await;
        assert_eq!(words(&node).await, "a");
        node.shutdown().await.unwrap();
    })
    .await;
}

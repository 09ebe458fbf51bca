//! Nodes on a transport of the program: they bootstrap, join and leave as they do on QUIC.

use std::sync::Arc;

use quorate::engine::EngineFactory;
use quorate::store::InMemory;
use quorate::transport::MemoryNetwork;
use quorate::{Builder, MULTI_PAXOS, MembershipError, NodeId, RAFT, Rejection, RequestError, StartError};

use crate::counter::Command::Increment;
use crate::counter::{Counter, founder, start_three, until};

async fn a_founder_that_has_lost_its_store_returns_only_under_a_new_id(engine: EngineFactory) {
    let network = MemoryNetwork::default();
    let connect = |id| Arc::new(network.connect(NodeId(id)));
    let [one, two, three] = start_three(engine, &network, <[Counter; 3]>::default()).await;
    three.propose(Increment).await.unwrap();
    three.shutdown().await.unwrap();
    let error = founder(3, engine, connect(3)).start(InMemory, Counter::default()).await.unwrap_err();
    assert!(matches!(error, StartError::StoreReplaced { node: NodeId(3), .. }), "{error}");

    one.remove(NodeId(3)).await.unwrap();
    let ask = async |request| Ok(two.add_learner(&request).await?);
    let builder = Builder::new(NodeId(4), engine, connect(4)).listen("node-4:1");
    let four = builder.join(InMemory, Counter::default(), ask).await.unwrap();
    assert_eq!(four.propose(Increment).await, Ok(2));
    four.promote(NodeId(4)).await.unwrap();
    one.shutdown().await.unwrap();
    assert_eq!(four.propose(Increment).await, Ok(3));
}

async fn a_removed_node_says_so(engine: EngineFactory) {
    let [one, two, three] = start_three(engine, &MemoryNetwork::default(), <[Counter; 3]>::default()).await;
    for (removed, remover) in [(&three, &one), (&two, &two)] {
        let node = removed.status().node;
        remover.remove(node).await.unwrap();
        until(|| !removed.status().engine.membership.contains(node)).await;
        let rejected = RequestError::Rejected(Rejection::Removed { node });
        // The first call may begin before the node knows that its removal is committed.
        // The leader sends it entries until then, so the call may even succeed.
        match removed.propose(Increment).await {
            Ok(count) => assert_eq!(one.propose(Increment).await, Ok(count + 1)),
            Err(first) => assert!(first == rejected || first == RequestError::Removed { node }, "{first}"),
        }
        assert_eq!(removed.propose(Increment).await, Err(rejected.clone()));
        assert_eq!(removed.read(|_| ()).await, Err(rejected.clone()));
        assert_eq!(removed.switch_engine(MULTI_PAXOS).await, Err(rejected.clone()));
        assert!(matches!(removed.remove(NodeId(1)).await, Err(MembershipError::Request(error)) if error == rejected));
    }
    one.propose(Increment).await.unwrap();
}

with_each_engine!(a_founder_that_has_lost_its_store_returns_only_under_a_new_id, a_removed_node_says_so);

#[tokio::test]
async fn founders_with_other_settings_are_told_so() {
    let network = MemoryNetwork::default();
    let start =
        |id, engine| founder(id, engine, Arc::new(network.connect(NodeId(id)))).start(InMemory, Counter::default());
    let error = tokio::try_join!(start(1, RAFT), start(2, MULTI_PAXOS)).unwrap_err();
    assert!(matches!(error, StartError::OtherPlan { .. }), "{error}");
}

//! Ballots and the indexes of commands keep rising through restores, so an outside system can fence with them.

use quorate::engine::EngineFactory;
use quorate::{Ballot, Context, InMemoryStateMachine, MULTI_PAXOS, Node, QUEPAXA, RAFT};

use crate::backups::start;
use crate::cluster::{Cluster, retry};
use crate::common::unique_address;

/// Keeps the index of its last command, and replies with it.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct LastIndex(u64);

impl InMemoryStateMachine for LastIndex {
    type Command = ();
    type Reply = u64;

    fn apply(&mut self, (): (), context: Context) -> u64 {
        self.0 = context.index.0;
        self.0
    }
}

/// Accepts only tokens that are higher than all before.
#[derive(Default)]
struct Outside(Ballot, u64);

impl Outside {
    /// Takes the tokens of a cluster with these nodes, which may be the same node.
    async fn check(&mut self, one: &Node<LastIndex>, two: &Node<LastIndex>) {
        let index = retry(async || one.propose(()).await).await;
        assert_eq!(retry(async || two.read(|last| last.0).await).await, index);
        let token = async |node: &Node<LastIndex>| {
            let watched = async |ballot| (ballot, node.watch().next().await.unwrap().engine.ballot, node.status());
            node.while_leader(watched).await.unwrap()
        };
        let (ballot, watched, status) = tokio::select! { token = token(one) => token, token = token(two) => token };
        assert!(ballot > self.0 && index > self.1, "{ballot:?} and {index} follow {:?} and {}", self.0, self.1);
        assert!(watched >= ballot && status.engine.ballot >= ballot);
        *self = Outside(ballot, index);
    }
}

async fn tokens_rise_although_an_old_backup_is_restored_twice(engine: EngineFactory) {
    let other = [RAFT, MULTI_PAXOS, QUEPAXA].into_iter().find(|it| it.name() != engine.name()).unwrap();
    let (lost, mut outside) = (Cluster::new(engine, 1), Outside::default());
    let (node, file) = (start(&lost, 1, LastIndex(0)).await, lost.directory(0));
    outside.check(&node, &node).await;
    node.backup(&file).await.unwrap();
    node.switch_engine(other).await.unwrap();
    outside.check(&node, &node).await;
    node.shutdown().await.unwrap();

    let first = Cluster::new(engine, 2);
    for id in 1..=2 {
        first.builder(id).restore(&file, first.directory(id)).await.unwrap();
    }
    let (one, two) = tokio::join!(start(&first, 1, LastIndex(0)), start(&first, 2, LastIndex(0)));
    outside.check(&one, &two).await;
    one.switch_engine(other).await.unwrap();
    outside.check(&two, &one).await;
    tokio::try_join!(one.shutdown(), two.shutdown()).unwrap();

    let second = Cluster::new(engine, 1);
    second.builder(1).restore(&file, second.directory(1)).await.unwrap();
    let node = start(&second, 1, LastIndex(0)).await;
    outside.check(&node, &node).await;
    node.shutdown().await.unwrap();

    // A node learns where its cluster has begun from its tables, or from a snapshot.
    let node = start(&second, 1, LastIndex(0)).await;
    outside.check(&node, &node).await;
    let ask = async |request| Ok(node.add_learner(&request).await?);
    let joined = second.builder(2).listen(unique_address()).join(second.directory(2), LastIndex(0), ask).await.unwrap();
    assert!(retry(async || joined.propose(()).await).await > outside.1);
    assert!(joined.status().engine.ballot.round >= outside.0.round);
    tokio::try_join!(joined.shutdown(), node.shutdown()).unwrap();
}

with_each_engine!(tokens_rise_although_an_old_backup_is_restored_twice);

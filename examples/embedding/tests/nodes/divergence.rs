//! Nodes that run different builds of a state machine. Only a difference in their states stops a node.

use std::io::{Read, Write};
use std::time::Duration;

use quorate::engine::EngineFactory;
use quorate::{BoxError, Context, Divergence, FatalError, InMemoryStateMachine, Node, Snapshot, StartError, StopError};

use crate::cluster::{Cluster, retry};

/// A number that the command "raise" sets to the build's limit. Any other command gets the build's error text.
#[derive(Clone, Copy)]
struct Build {
    value: u8,
    limit: u8,
    error: &'static str,
    /// Whether snapshots have a trailing version byte.
    has_new_encoding: bool,
}

const OLD: Build = Build { value: 0, limit: 3, error: "unknown command", has_new_encoding: false };
const NEW: Build = Build { limit: 30, ..OLD };

impl InMemoryStateMachine for Build {
    type Command = String;
    type Reply = Result<(), String>;

    fn apply(&mut self, command: String, _: Context) -> Result<(), String> {
        if command != "raise" {
            return Err(self.error.into());
        }
        self.value = self.limit;
        Ok(())
    }

    fn fingerprint(&self) -> Result<u64, BoxError> {
        Ok(self.value.into())
    }
}

impl Snapshot for Build {
    fn save(&self, to: &mut dyn Write) -> Result<(), BoxError> {
        Ok(to.write_all(&[self.value, 2][..1 + usize::from(self.has_new_encoding)])?)
    }

    fn restore(&mut self, from: &mut dyn Read) -> Result<(), BoxError> {
        Ok(from.read_exact(std::array::from_mut(&mut self.value))?)
    }
}

async fn start(cluster: &Cluster, id: u64, build: Build) -> Result<Node<Build>, StartError> {
    cluster.builder(id).peers(cluster.founders.clone()).start(cluster.directory(id), build).await
}

async fn start_three(cluster: &Cluster, [one, two, three]: [Build; 3]) -> [Node<Build>; 3] {
    tokio::try_join!(start(cluster, 1, one), start(cluster, 2, two), start(cluster, 3, three)).unwrap().into()
}

async fn value(node: &Node<Build>) -> u8 {
    retry(async || node.read(|build| build.value).await).await
}

async fn divergence(node: &Node<Build>) -> Divergence {
    match node.stopped().await {
        Err(StopError::Replica(FatalError::Diverged(divergence))) => divergence,
        other => panic!("{other:?}"),
    }
}

async fn other_replies_and_another_encoding_stop_no_node(engine: EngineFactory) {
    let cluster = Cluster::new(engine, 3);
    let reworded = Build { error: "invalid command", has_new_encoding: true, ..OLD };
    let nodes = start_three(&cluster, [OLD, reworded, Build { error: "what?", ..OLD }]).await;
    for command in ["lower", "raise"] {
        let reply = retry(async || nodes[0].propose(command.into()).await).await;
        assert_eq!(reply.is_ok(), command == "raise");
    }
    // A difference would stop the two followers after five reports.
    tokio::time::sleep(Duration::from_secs(8)).await;
    for node in &nodes {
        assert_eq!(value(node).await, 3);
    }
    tokio::try_join!(nodes[0].shutdown(), nodes[1].shutdown(), nodes[2].shutdown()).unwrap();
}

async fn an_outvoted_directory_never_serves_again(engine: EngineFactory) {
    let cluster = Cluster::new(engine, 3);
    let [one, two, three] = start_three(&cluster, [NEW, NEW, OLD]).await;
    retry(async || one.propose("raise".into()).await).await.unwrap();
    assert!(divergence(&three).await.is_outvoted);
    assert!(three.read_stale(|build| build.value).await.is_err());
    three.shutdown().await.unwrap_err();
    for build in [OLD, NEW, OLD] {
        let error = start(&cluster, 3, build).await.unwrap_err().to_string();
        assert!(error.contains("is marked as diverged") && error.contains("join under a new id"), "{error}");
    }
    assert_eq!(value(&one).await, 30);
    tokio::try_join!(one.shutdown(), two.shutdown()).unwrap();
}

/// Node 3 is down while the others diverge. It runs the follower's build, so the leader turns out to be wrong.
async fn a_node_that_stops_without_a_majority_can_be_compared_again(engine: EngineFactory) {
    let (cluster, builds) = (Cluster::new(engine, 3), [OLD, NEW, OLD]);
    let nodes = start_three(&cluster, builds).await;
    nodes[2].shutdown().await.unwrap();
    retry(async || nodes[0].propose("raise".into()).await).await.unwrap();
    let (id, found) = tokio::select! {
        found = divergence(&nodes[0]) => (1, found),
        found = divergence(&nodes[1]) => (2, found),
    };
    assert!(!found.is_outvoted);
    let (build, leader) = (builds[id as usize - 1], &nodes[found.peer.0 as usize - 1]);
    nodes[id as usize - 1].shutdown().await.unwrap_err();
    let error = start(&cluster, id, build).await.unwrap_err().to_string();
    assert!(error.contains("no majority") && error.contains("delete the file 'diverged'"), "{error}");

    // The leader is down for a while, so that it does not matter how long the other two nodes take to start.
    leader.shutdown().await.unwrap();
    std::fs::remove_file(cluster.directory(id).join("diverged")).unwrap();
    let (follower, third) = tokio::try_join!(start(&cluster, id, build), start(&cluster, 3, build)).unwrap();
    assert_eq!(value(&third).await, build.limit);
    let leader = start(&cluster, found.peer.0, builds[found.peer.0 as usize - 1]).await.unwrap();
    assert!(divergence(&leader).await.is_outvoted);
    assert_eq!(value(&follower).await, build.limit);
    tokio::try_join!(third.shutdown(), follower.shutdown()).unwrap();
}

with_each_engine!(
    other_replies_and_another_encoding_stop_no_node,
    an_outvoted_directory_never_serves_again,
    a_node_that_stops_without_a_majority_can_be_compared_again,
);

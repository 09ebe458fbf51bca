//! `propose` executes a command once, and returns its reply whatever happens to the leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use consensus_api::Membership;
use quorate::engine::EngineFactory;
use quorate::store::InMemory;
use quorate::testing::Cluster;
use quorate::transport::{Incoming, Lane, MemoryNetwork, MemoryTransport, Transport};
use quorate::{Context, InMemoryStateMachine, NodeId, RAFT, Rejection, ReplicatedLog, RequestError, SnapshotSettings};
use serde::{Deserialize, Serialize};

use crate::counter::Command::Increment;
use crate::counter::{Counter, TEST_TIMEOUT, founder, patient_cluster, until};

async fn every_proposal_succeeds_once_through_partitions_and_switches(engine: EngineFactory) {
    let (cluster, is_done) = (patient_cluster(engine).await, AtomicBool::new(false));
    let propose = async |id| {
        let mut replies = Vec::new();
        while !is_done.load(Ordering::SeqCst) {
            replies.push(cluster.node(id).propose(Increment).await.unwrap());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        replies
    };
    let faults = async {
        for to in engine.engines().names().into_iter().rev() {
            let leader = cluster.leader().await;
            cluster.isolate(leader);
            // The replica gives up on a missing leader after a second and a half.
            tokio::time::sleep(Duration::from_millis(2700)).await;
            cluster.heal();
            cluster.node(leader).switch_engine(engine.starting_with(to)).await.unwrap();
        }
        is_done.store(true, Ordering::SeqCst);
    };
    let (one, two, three, ()) = tokio::join!(propose(1), propose(2), propose(3), faults);
    let mut replies = [one, two, three].concat();
    replies.sort_unstable();
    let count = cluster.node(1).read(|counter| counter.count).await.unwrap();
    assert!(replies.into_iter().eq(1..=count));
}

async fn a_key_gets_the_first_reply_at_any_node_also_after_restarts(engine: EngineFactory) {
    let mut cluster = patient_cluster(engine).await;
    let propose = |id| cluster.node(id).propose_with_key("order 1", Increment);
    assert_eq!(tokio::try_join!(propose(1), propose(2), propose(3)), Ok((1, 1, 1)));
    assert_eq!(cluster.node(2).propose_with_key("order 2", Increment).await, Ok(2));
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
        assert_eq!(cluster.node(id).propose_with_key("order 1", Increment).await, Ok(1));
    }
    assert_eq!(cluster.node(3).propose(Increment).await, Ok(3));
}

/// A transport that can send, but not receive.
struct Deaf {
    transport: MemoryTransport,
    is_deaf: AtomicBool,
}

#[async_trait::async_trait]
impl Transport for Deaf {
    fn send(&self, to: NodeId, lane: Lane, payload: Bytes) {
        self.transport.send(to, lane, payload);
    }

    async fn receive(&self, batch: &mut Vec<Incoming>) -> bool {
        let is_open = self.transport.receive(batch).await;
        batch.retain(|_| !self.is_deaf.load(Ordering::SeqCst));
        is_open
    }

    fn set_membership(&self, membership: &Membership) {
        self.transport.set_membership(membership);
    }

    async fn close(&self) {
        self.transport.close().await;
    }
}

async fn a_proposal_gets_its_reply_although_a_snapshot_replaces_its_entry(engine: EngineFactory) {
    let network = MemoryNetwork::default();
    let transports =
        [1, 2, 3].map(|id| Arc::new(Deaf { transport: network.connect(NodeId(id)), is_deaf: false.into() }));
    let snapshots = SnapshotSettings::on_demand().with(|settings| settings.tail_entries = 0);
    let start = |id: u64| {
        let builder = founder(id, engine, transports[id as usize - 1].clone()).snapshots(snapshots.clone());
        builder.request_timeout(TEST_TIMEOUT).start(InMemory, Counter::default())
    };
    let nodes: [_; 3] = tokio::try_join!(start(1), start(2), start(3)).unwrap().into();
    nodes[0].propose(Increment).await.unwrap();
    until(|| nodes[0].status().engine.leader.is_some()).await;
    let leader = nodes[0].status().engine.leader.unwrap().0 as usize - 1;
    let (deaf, other) = ((leader + 1) % 3, (leader + 2) % 3);
    nodes[deaf].read(|_| ()).await.unwrap();
    transports[deaf].is_deaf.store(true, Ordering::SeqCst);
    let trim = async {
        while nodes[leader].read(|counter| counter.count).await != Ok(2) {}
        for node in [&nodes[leader], &nodes[other]] {
            node.propose(Increment).await.unwrap();
            // A node keeps its log for a peer that has reported recently, so it may need several snapshots.
            let applied = node.status().applied_index;
            while node.status().engine.base_index < applied {
                node.replica().snapshot().await.unwrap();
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        transports[deaf].is_deaf.store(false, Ordering::SeqCst);
    };
    assert_eq!(tokio::join!(nodes[deaf].propose(Increment), trim).0, Ok(2));
    assert!(nodes[deaf].status().snapshot_index.0 > 0);
    assert_eq!(nodes[deaf].propose(Increment).await, Ok(5));
}

async fn concurrent_commands_each_get_their_own_reply(engine: EngineFactory) {
    let cluster = patient_cluster(engine).await;
    cluster.node(1).propose(Increment).await.unwrap();
    let calls = (0..3000).map(|number| cluster.node(1 + number % 3).propose(Increment));
    let mut counts = futures_util::future::try_join_all(calls).await.unwrap();
    counts.sort_unstable();
    assert!(counts.into_iter().eq(2..3002));
}

#[test]
fn concurrent_commands_share_entries_and_a_lone_command_does_not_wait() {
    for engine in [quorate::RAFT, quorate::MULTI_PAXOS, quorate::QUEPAXA] {
        runtime::simulation::run(1, async {
            let cluster = patient_cluster(engine).await;
            let node = cluster.node(cluster.leader().await);
            let (began, before) = (runtime::time::Instant::now(), node.status().engine.last_index);
            for count in 1..=5 {
                assert_eq!(node.propose(Increment).await, Ok(count));
            }
            assert!(began.elapsed() < replica::throttle::WAIT_MAX);
            futures_util::future::try_join_all((0..1000).map(|_| node.propose(Increment))).await.unwrap();
            assert!(node.status().applied_index.0 - before.0 < 100);
        });
    }
}

with_each_engine!(
    concurrent_commands_each_get_their_own_reply,
    every_proposal_succeeds_once_through_partitions_and_switches,
    a_key_gets_the_first_reply_at_any_node_also_after_restarts,
    a_proposal_gets_its_reply_although_a_snapshot_replaces_its_entry,
);

#[tokio::test]
async fn a_command_that_cannot_be_decoded_or_has_a_bad_key_is_rejected() {
    #[derive(Serialize, Deserialize)]
    struct Lossy {
        #[serde(skip_serializing_if = "String::is_empty")]
        name: String,
    }
    #[derive(Clone, Serialize, Deserialize)]
    struct Echo;
    impl InMemoryStateMachine for Echo {
        type Command = Lossy;
        type Reply = String;

        fn apply(&mut self, command: Lossy, _: Context) -> String {
            command.name
        }
    }
    let cluster = Cluster::start(RAFT, 1, Echo).await.unwrap();
    let (node, named) = (cluster.node(1), |name: &str| Lossy { name: name.into() });
    let long = "k".repeat(257);
    for outcome in [
        node.propose(named("")).await,
        node.propose_with_key("", named("a")).await,
        node.propose_with_key(&long, named("a")).await,
    ] {
        assert!(matches!(outcome, Err(RequestError::Rejected(Rejection::InvalidCommand { .. }))), "{outcome:?}");
    }
    let large = node.propose(named(&"x".repeat(8 << 20))).await;
    assert!(matches!(large, Err(RequestError::Rejected(Rejection::TooLarge { .. }))), "{large:?}");
    assert_eq!(node.propose(named("a")).await.unwrap(), "a");
}

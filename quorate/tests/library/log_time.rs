//! The log time follows real time in an idle cluster, which writes nothing.

use std::time::Duration;

use quorate::engine::EngineFactory;
use quorate::testing::Cluster;
use quorate::{Context, InMemoryStateMachine, NodeId, ReplicatedLog};
use runtime::time::{Instant, sleep};
use serde::{Deserialize, Serialize};

const IDLE: Duration = Duration::from_secs(20);
/// The cluster ticks for a moment after a command, until it has compared the states.
const SETTLING: Duration = Duration::from_secs(3);

#[derive(Clone, Serialize, Deserialize)]
struct Clock;

impl InMemoryStateMachine for Clock {
    type Command = ();
    type Reply = u64;

    fn apply(&mut self, (): (), context: Context) -> u64 {
        context.log_time.millis
    }
}

async fn measure(engine: EngineFactory) {
    let mut cluster = Cluster::start(engine, 3, Clock).await.unwrap();
    for hands_over in [false, true] {
        let leader = cluster.leader().await;
        let (before_ms, since, follower) =
            (cluster.node(leader).propose(()).await.unwrap(), Instant::now(), leader % 3 + 1);
        sleep(SETTLING).await;
        let last_index = cluster.node(leader).status().engine.last_index;
        sleep(IDLE).await;
        assert_eq!(cluster.node(leader).status().engine.last_index, last_index, "an idle cluster writes");
        if hands_over {
            cluster.stop(follower).await.unwrap();
            cluster.restart(follower).await.unwrap();
            cluster.node(follower).read(|_| ()).await.unwrap();
            cluster.node(leader).replica().transfer_leadership(Some(NodeId(follower)), IDLE).await.unwrap();
        }
        let advance = Duration::from_millis(cluster.node(follower).propose(()).await.unwrap() - before_ms);
        assert!(advance.abs_diff(since.elapsed()) < IDLE / 200, "{advance:?} in {:?}", since.elapsed());
    }
}

#[test]
fn the_log_time_follows_real_time_while_nothing_is_written_also_through_a_restart_and_a_transfer() {
    for engine in [quorate::RAFT, quorate::MULTI_PAXOS, quorate::QUEPAXA] {
        runtime::simulation::run(1, measure(engine));
    }
}

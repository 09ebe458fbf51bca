//! A program learns its node's role, and works only while the node leads.

use std::sync::Arc;

use futures_util::StreamExt;
use parking_lot::Mutex;
use quorate::engine::{EngineFactory, Event, Role};
use quorate::{Ballot, NodeId, ReplicatedLog, RequestError};
use tokio::task::JoinSet;

use crate::counter::Command::IncrementSlowly;
use crate::counter::{patient_cluster, until};

async fn a_subscriber_gets_the_current_role_first(engine: EngineFactory) {
    let cluster = patient_cluster(engine).await;
    let leader = cluster.leader().await;
    let (mut watch, mut events) = (cluster.node(leader).watch(), cluster.node(leader).replica().events());
    assert_eq!(watch.next().await.unwrap().engine.role, Role::Leader);
    assert!(matches!(events.next().await, Some(Event::Role(change)) if change.role == Role::Leader));
    let successor = NodeId(leader % 3 + 1);
    let transfer = cluster.node(leader).replica().transfer_leadership(Some(successor), crate::counter::TEST_TIMEOUT);
    let follow = async { while watch.next().await.unwrap().engine.leader != Some(successor) {} };
    tokio::join!(transfer, follow).0.unwrap();
    cluster.stop(leader).await.unwrap();
    assert_eq!(watch.next().await, None);
}

/// Records the start of a task, with the count that it has seen, and its end.
type Runs = Arc<Mutex<Vec<(Ballot, u64, Arc<()>)>>>;

async fn a_task_runs_at_the_leader_alone_and_begins_with_a_current_state(engine: EngineFactory) {
    let (cluster, runs, mut tasks) = (patient_cluster(engine).await, Runs::default(), JoinSet::new());
    for id in 1..=3 {
        let (node, runs) = (cluster.node(id).clone(), runs.clone());
        tasks.spawn(async move {
            node.while_leader(async |ballot| {
                let (count, running) = (node.read_stale(|counter| counter.count).await.unwrap(), Arc::new(()));
                runs.lock().push((ballot, count, running.clone()));
                std::future::pending::<()>().await;
            })
            .await
        });
    }
    let running =
        || Vec::from_iter(runs.lock().iter().filter(|run| Arc::strong_count(&run.2) > 1).map(|run| (run.0, run.1)));
    until(|| running().len() == 1).await;
    let (first, leader) = (running()[0].0, cluster.leader().await);

    // The successor is elected while it has a second of commands to apply.
    let (mut proposals, committed) = (JoinSet::new(), || cluster.node(leader).status().engine.commit_index);
    for number in 0..150 {
        let (node, before) = (cluster.node(leader).clone(), committed());
        proposals.spawn(async move { node.propose(IncrementSlowly).await });
        // The first hundred commands get entries of their own, so that the commit index counts them.
        while number < 100 && committed() == before {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }
    cluster.node(leader).transfer_before_shutdown().await;
    until(|| running().len() == 1 && running()[0].0 > first).await;
    assert!(running()[0].1 >= 90, "{:?}", running());
    proposals.join_all().await;

    // A partitioned leader ends its task too.
    let second = running()[0].0;
    cluster.isolate(cluster.leader().await);
    until(|| running().len() == 1 && running()[0].0 > second).await;
    assert_eq!(running()[0].1, 150);
    for id in 1..=3 {
        cluster.stop(id).await.unwrap();
    }
    assert!(tasks.join_all().await.iter().all(|end| matches!(end, Err(RequestError::Stopped { .. }))));
    assert_eq!(running(), []);
}

with_each_engine!(
    a_subscriber_gets_the_current_role_first,
    a_task_runs_at_the_leader_alone_and_begins_with_a_current_state
);

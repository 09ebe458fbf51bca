//! A state machine that is slow, hangs or panics. All settings are the defaults.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate::engine::{EngineFactory, Role};
use quorate::testing::Cluster;
use quorate::transport::MemoryNetwork;
use quorate::{FatalError, MachineError, Rejection, RequestError, StopError};
use tokio::task::JoinSet;

use crate::counter::Command::{Increment, IncrementSlowly, Panic};
use crate::counter::{Counter, start_three, until};

/// Proposes `count` slow commands with this pause between them. Returns how many succeed; all others must be busy.
async fn overload(engine: EngineFactory, count: u64, pause: Duration) -> u64 {
    let cluster = Cluster::start(engine, 3, Counter::default()).await.unwrap();
    cluster.leader().await;
    let (mut proposals, began) = (JoinSet::new(), tokio::time::Instant::now());
    for number in 0..count {
        tokio::time::sleep_until(began + pause * number as u32).await;
        let node = cluster.node(1 + number % 3).clone();
        proposals.spawn(async move { node.propose(IncrementSlowly).await });
    }
    let outcomes = proposals.join_all().await;
    let other =
        outcomes.iter().find(|outcome| !matches!(outcome, Ok(_) | Err(RequestError::Rejected(Rejection::Busy))));
    assert_eq!(other, None);
    let succeeded = outcomes.iter().flatten().count() as u64;
    assert_eq!(cluster.node(1).read(|counter| counter.count).await, Ok(succeeded));
    assert_eq!(cluster.node(2).propose(Increment).await, Ok(succeeded + 1));
    succeeded
}

async fn at_three_times_its_capacity_the_excess_is_busy_and_the_rest_succeeds(engine: EngineFactory) {
    // The capacity is 1,200 commands in these twelve seconds.
    let succeeded = overload(engine, 3600, Duration::from_micros(3333)).await;
    assert!((600..1500).contains(&succeeded), "{succeeded}");
}

async fn a_burst_at_new_nodes_has_no_unknown_outcome(engine: EngineFactory) {
    assert!(overload(engine, 3000, Duration::ZERO).await >= 100);
}

async fn a_leader_that_hangs_hands_over_and_its_calls_return(engine: EngineFactory) {
    let machines: [Counter; 3] = Default::default();
    let hangs = machines.each_ref().map(|machine| machine.hangs.clone());
    let nodes = start_three(engine, &MemoryNetwork::default(), machines).await;
    nodes[0].propose(Increment).await.unwrap();
    let leads = |at: &usize| nodes[*at].status().engine.role == Role::Leader;
    until(|| (0..3).any(|at| leads(&at))).await;
    let hung = (0..3).find(leads).unwrap();
    let (leader, other) = (&nodes[hung], &nodes[(hung + 1) % 3]);
    hangs[hung].store(true, Ordering::SeqCst);
    assert_eq!(other.propose(Increment).await, Ok(2));
    until(|| !leads(&hung) && (0..3).any(|at| leads(&at))).await;

    let (stale, read) = tokio::join!(leader.read_stale(|it| it.count), leader.read(|it| it.count));
    for outcome in [stale, read, leader.propose(Increment).await] {
        assert!(matches!(outcome, Err(RequestError::Rejected(Rejection::StateMachineLags { .. }))), "{outcome:?}");
    }
    assert!(!leads(&hung));
    let stopped = leader.shutdown().await;
    assert!(matches!(stopped, Err(StopError::Replica(FatalError::MachineHangs { .. }))), "{stopped:?}");
    assert_eq!(other.propose(Increment).await, Ok(3));
    hangs[hung].store(false, Ordering::SeqCst);
}

async fn a_panic_is_reported_with_its_entry_and_its_message(engine: EngineFactory) {
    let cluster = Cluster::start(engine, 1, Counter::default()).await.unwrap();
    let node = cluster.node(1);
    let error = node.propose(Panic).await.unwrap_err().to_string();
    let stopped = node.stopped().await.unwrap_err();
    let Some(MachineError::Panicked { index, message }) = stopped.machine_error() else { panic!("{stopped}") };
    assert_eq!((message.as_str(), *index > node.status().applied_index), ("as ordered", true));
    assert!(error.contains(&format!("panicked at entry {index}: as ordered")), "{error}");
    assert_eq!(node.read_stale(|_| ()).await.unwrap_err().to_string(), error);
}

with_each_engine!(
    at_three_times_its_capacity_the_excess_is_busy_and_the_rest_succeeds,
    a_burst_at_new_nodes_has_no_unknown_outcome,
    a_leader_that_hangs_hands_over_and_its_calls_return,
    a_panic_is_reported_with_its_entry_and_its_message,
);

//! Tests of the driver, with an engine of a single node.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::parts::{Counter, Failure, MemoryLog, TEST_TIMEOUT, start};
use bytes::Bytes;
use consensus_api::{
    Event, LogIndex, Member, Membership, NodeId, ReadMode, Rejection, ReplicatedLog, RequestError, StoreId,
};
use futures_util::StreamExt;
use replica::{FatalError, Replica};

#[tokio::test]
async fn a_proposal_returns_the_reply_of_the_state_machine() {
    let replica = start(&Arc::default(), Counter::default(), 16);
    let first = replica.propose(Bytes::from("a"), TEST_TIMEOUT).await.unwrap();
    let second = replica.propose(Bytes::from("b"), TEST_TIMEOUT).await.unwrap();
    assert_eq!((first.index, first.reply.as_ref()), (LogIndex(1), b"1".as_ref()));
    assert_eq!((second.index, second.reply.as_ref()), (LogIndex(2), b"2".as_ref()));
    assert_eq!(replica.digest().await.unwrap(), (LogIndex(2), [2; 32]));
}

#[tokio::test]
async fn a_state_machine_that_needs_no_disk_runs_without_its_thread() {
    for is_quick in [false, true] {
        let machine = Counter { is_quick, entries_per_batch: Some(1), ..Counter::default() };
        let batches_of_thread = machine.batches_of_thread.clone();
        let replica = start(&Arc::default(), machine, 16);
        for expected in 1..=20 {
            let applied = replica.propose(Bytes::from("x"), TEST_TIMEOUT).await.unwrap();
            assert_eq!(applied.reply, expected.to_string());
            assert_eq!(replica.read_barrier(ReadMode::Index, TEST_TIMEOUT).await, Ok(LogIndex(expected)));
        }
        assert_eq!(batches_of_thread.load(Ordering::SeqCst), if is_quick { 0 } else { 20 });
        let proposals = (0..10).map(|_| replica.propose(Bytes::from("x"), TEST_TIMEOUT));
        let applied = futures_util::future::join_all(proposals).await;
        let indexes: Vec<_> = applied.into_iter().map(|applied| applied.unwrap().index.0).collect();
        assert_eq!(indexes, (21..=30).collect::<Vec<_>>(), "its thread applies what it left");
    }
}

#[tokio::test]
async fn a_state_machine_that_fails_is_not_flushed() {
    for is_quick in [false, true] {
        let machine = Counter { is_quick, ..Counter::default() };
        let flushed = machine.flushed.clone();
        let replica = start(&Arc::default(), machine, 16);
        let failed = replica.propose(Bytes::from("fail"), TEST_TIMEOUT).await;
        assert!(matches!(failed, Err(RequestError::Stopped { .. })), "{failed:?}");
        let reason = replica.stopped().await.unwrap_err();
        assert!(matches!(&reason, FatalError::Machine(error) if error.downcast_ref::<Failure>().is_some()), "{reason}");
        assert!(reason.to_string().contains("the tables are gone"), "{reason}");
        assert!(!flushed.load(Ordering::SeqCst));
    }
}

#[tokio::test]
async fn proposals_that_wait_for_the_disk_share_a_write() {
    let log = Arc::new(MemoryLog::default());
    let replica = start(&log, Counter::default(), 64);
    log.writes.hold();
    let proposals = (0..50).map(|_| replica.propose(Bytes::from("x"), TEST_TIMEOUT));
    let all = futures_util::future::join_all(proposals);
    let (responses, ()) = tokio::join!(all, async {
        // Let all proposals reach the engine first.
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        log.writes.release();
    });
    assert!(responses.iter().all(Result::is_ok));
    let writes = log.writes.begun();
    assert!(writes <= 3, "{writes} writes for 50 proposals");
}

#[tokio::test]
async fn a_read_covers_all_writes_acknowledged_before_it() {
    let replica = start(&Arc::default(), Counter::default(), 16);
    for expected in 1..=20 {
        replica.propose(Bytes::from("x"), TEST_TIMEOUT).await.unwrap();
        assert_eq!(replica.read_barrier(ReadMode::Index, TEST_TIMEOUT).await, Ok(LogIndex(expected)));
    }
}

#[tokio::test]
async fn a_log_read_waits_for_its_entry_like_a_command() {
    let log = Arc::new(MemoryLog::default());
    let replica = start(&log, Counter::default(), 16);
    replica.propose(Bytes::from("x"), TEST_TIMEOUT).await.unwrap();
    assert_eq!(replica.read_barrier(ReadMode::Log, TEST_TIMEOUT).await, Ok(LogIndex(2)));
    assert_eq!(replica.read_barrier(ReadMode::Lease, TEST_TIMEOUT).await, Ok(LogIndex(2)));
    log.writes.hold();
    let late = replica.read_barrier(ReadMode::Log, Duration::from_millis(30)).await;
    assert!(matches!(late, Err(RequestError::Rejected(Rejection::NoQuorum { .. }))), "{late:?}");
    log.writes.release();
}

#[tokio::test]
async fn a_log_read_is_repeated_until_there_is_a_leader() {
    let replica = start(&Arc::default(), Counter::default(), 16);
    replica.campaign().await.unwrap();
    let (read, campaigned) = tokio::join!(replica.read_barrier(ReadMode::Log, TEST_TIMEOUT), async {
        tokio::task::yield_now().await;
        replica.campaign().await
    });
    assert_eq!((read, campaigned), (Ok(LogIndex(1)), Ok(())));
}

#[tokio::test]
async fn a_read_mode_that_the_engine_lacks_is_rejected_as_unsupported() {
    let replica = start(&Arc::default(), Counter::default(), 16);
    let refused = replica.read_barrier(ReadMode::Quorum, TEST_TIMEOUT).await;
    assert!(matches!(refused, Err(RequestError::Rejected(Rejection::Unsupported { .. }))), "{refused:?}");
}

#[tokio::test]
async fn the_engine_learns_the_tick_interval_once() {
    let machine = Counter { ticks_after: Some(2), ..Counter::default() };
    let ticks = machine.ticks.clone();
    let replica = start(&Arc::default(), machine, 16);
    for _ in 0..10 {
        replica.propose(Bytes::from("x"), TEST_TIMEOUT).await.unwrap();
    }
    assert_eq!(replica.read_barrier(ReadMode::Log, TEST_TIMEOUT).await, Ok(LogIndex(12)));
    assert_eq!(ticks.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn the_engine_learns_the_tick_interval_at_the_start() {
    let machine = Counter { ticks_after: Some(0), ..Counter::default() };
    let ticks = machine.ticks.clone();
    let replica = start(&Arc::default(), machine, 16);
    while ticks.load(Ordering::SeqCst) == 0 {
        replica.propose(Bytes::from("x"), TEST_TIMEOUT).await.unwrap();
    }
}

#[tokio::test]
async fn a_failed_write_stops_the_replica_and_is_reported_to_all_callers() {
    let log = Arc::new(MemoryLog::default());
    let replica = start(&log, Counter::default(), 16);
    replica.propose(Bytes::from("a"), TEST_TIMEOUT).await.unwrap();
    let mut events = replica.events();
    log.fails.store(true, Ordering::SeqCst);
    let failed = replica.propose(Bytes::from("b"), TEST_TIMEOUT).await;
    assert!(matches!(&failed, Err(RequestError::Stopped { reason }) if reason.contains("on fire")), "{failed:?}");
    log.fails.store(false, Ordering::SeqCst);
    let later = replica.propose(Bytes::from("c"), TEST_TIMEOUT).await;
    assert!(matches!(later, Err(RequestError::Stopped { .. })), "a disk that failed once is not trusted again");
    while let Some(event) = events.next().await {
        if let Event::Stopped { reason } = event {
            assert!(reason.contains("on fire"));
            return;
        }
    }
    panic!("no event for the stop");
}

/// Under load the engine's task may find a thread's channel closed before the thread's report arrives.
#[tokio::test(flavor = "multi_thread")]
async fn a_disk_failure_under_load_is_reported_as_the_reason_of_the_stop() {
    for _ in 0..50 {
        let log = Arc::new(MemoryLog::default());
        let replica = Arc::new(start(&log, Counter::default(), 256));
        let writers: Vec<_> = (0..32)
            .map(|_| {
                let replica = replica.clone();
                tokio::spawn(async move { while replica.propose(Bytes::from("x"), TEST_TIMEOUT).await.is_ok() {} })
            })
            .collect();
        let mut events = replica.events();
        replica.propose(Bytes::from("a"), TEST_TIMEOUT).await.unwrap();
        log.fails.store(true, Ordering::SeqCst);
        assert!(replica.propose(Bytes::from("b"), TEST_TIMEOUT).await.is_err());
        while let Some(event) = events.next().await {
            if let Event::Stopped { reason } = event {
                assert!(reason.contains("on fire"), "{reason}");
                break;
            }
        }
        for writer in writers {
            writer.await.unwrap();
        }
    }
}

/// Every request watches for a change of leader. If that needed the same lock twice at a time, a request that was
/// preempted in between and the engine's task, which publishes a change, would deadlock.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn requests_never_block_a_role_change() {
    let replica = Arc::new(start(&Arc::default(), Counter::default(), 256));
    let askers = (0..3).map(|_| {
        let replica = replica.clone();
        tokio::spawn(async move {
            for _ in 0..100_000 {
                let _ = replica.read_barrier(ReadMode::Index, Duration::ZERO).await;
            }
        })
    });
    for asker in askers.collect::<Vec<_>>() {
        asker.await.unwrap();
    }
    assert_eq!(replica.propose(Bytes::from("x"), TEST_TIMEOUT).await.unwrap().index, LogIndex(1));
}

#[tokio::test]
async fn a_state_machine_that_fails_stops_the_replica() {
    let replica = start(&Arc::default(), Counter::default(), 16);
    let failed = replica.propose(Bytes::from("fail"), TEST_TIMEOUT).await;
    assert!(
        matches!(&failed, Err(RequestError::Stopped { reason }) if reason.contains("tables are gone")),
        "{failed:?}"
    );
}

#[tokio::test]
async fn a_broken_invariant_stops_the_replica() {
    let replica = start(&Arc::default(), Counter::default(), 16);
    let failed = replica.propose(Bytes::from("panic"), TEST_TIMEOUT).await;
    assert!(
        matches!(&failed, Err(RequestError::Stopped { reason }) if reason.contains("asked to panic")),
        "{failed:?}"
    );
}

#[tokio::test]
async fn a_write_that_times_out_has_an_unknown_outcome() {
    let log = Arc::new(MemoryLog::default());
    let replica = start(&log, Counter::default(), 16);
    log.writes.hold();
    let outcome = replica.propose(Bytes::from("a"), Duration::from_millis(30)).await;
    assert!(matches!(outcome, Err(RequestError::Unknown { waited_ms: 30.. })), "{outcome:?}");
    log.writes.release();
    assert_eq!(
        replica.propose(Bytes::from("b"), TEST_TIMEOUT).await.unwrap().index,
        LogIndex(2),
        "it was written after all"
    );
}

#[tokio::test]
async fn a_write_without_a_leader_is_rejected_at_its_deadline() {
    let replica = start(&Arc::default(), Counter::default(), 16);
    replica.campaign().await.unwrap();
    let refused = replica.propose(Bytes::from("a"), Duration::from_millis(50)).await;
    assert_eq!(refused, Err(RequestError::Rejected(Rejection::NoLeader)));
    replica.campaign().await.unwrap();
    assert_eq!(replica.propose(Bytes::from("b"), TEST_TIMEOUT).await.unwrap().index, LogIndex(1));
}

#[tokio::test]
async fn requests_over_the_bound_are_rejected_at_once() {
    let log = Arc::new(MemoryLog::default());
    let replica = start(&log, Counter::default(), 2);
    log.writes.hold();
    let proposals = (0..3).map(|_| replica.propose(Bytes::from("x"), TEST_TIMEOUT));
    let all = futures_util::future::join_all(proposals);
    let (responses, ()) = tokio::join!(all, async {
        tokio::task::yield_now().await;
        log.writes.release();
    });
    let busy = responses.iter().filter(|response| **response == Err(RequestError::Rejected(Rejection::Busy))).count();
    assert_eq!(busy, 1);
}

#[tokio::test]
async fn a_caller_that_gives_up_frees_its_place() {
    let log = Arc::new(MemoryLog::default());
    let replica = start(&log, Counter::default(), 2);
    log.writes.hold();
    for _ in 0..10 {
        let _ = tokio::time::timeout(Duration::from_millis(1), replica.propose(Bytes::from("x"), TEST_TIMEOUT)).await;
    }
    log.writes.release();
    assert!(replica.propose(Bytes::from("y"), TEST_TIMEOUT).await.is_ok(), "the bound counts callers that wait");
}

#[tokio::test]
async fn an_unsupported_request_is_rejected_as_such() {
    let replica = start(&Arc::default(), Counter::default(), 16);
    let refused = replica.transfer_leadership(None, TEST_TIMEOUT).await;
    assert!(matches!(refused, Err(RequestError::Rejected(Rejection::Unsupported { .. }))), "{refused:?}");
}

#[tokio::test]
async fn a_shutdown_flushes_the_state_machine() {
    let machine = Counter::default();
    let flushed = machine.flushed.clone();
    let replica = start(&Arc::default(), machine, 16);
    replica.propose(Bytes::from("a"), TEST_TIMEOUT).await.unwrap();
    replica.shutdown().await;
    assert!(flushed.load(Ordering::SeqCst));
    let late = replica.propose(Bytes::from("b"), TEST_TIMEOUT).await;
    assert!(matches!(late, Err(RequestError::Stopped { .. })));
}

#[tokio::test]
async fn a_state_machine_may_apply_a_few_entries_at_a_time() {
    let log = Arc::new(MemoryLog::default());
    let replica = start(&log, Counter { entries_per_batch: Some(3), ..Counter::default() }, 64);
    log.writes.hold();
    let proposals = (0..20).map(|_| replica.propose(Bytes::from("x"), TEST_TIMEOUT));
    let all = futures_util::future::join_all(proposals);
    let (responses, ()) = tokio::join!(all, async { log.writes.release() });
    let mut counts: Vec<u64> = responses
        .into_iter()
        .map(|response| String::from_utf8_lossy(&response.unwrap().reply).parse().unwrap())
        .collect();
    counts.sort_unstable();
    assert_eq!(counts, (1..=20).collect::<Vec<u64>>());
}

#[tokio::test]
async fn runs_of_no_ops_are_applied_in_their_place() {
    let machine = Counter { is_quick: true, entries_per_batch: Some(1000), ..Counter::default() };
    let replica = start(&Arc::default(), machine, 16);
    let proposals = ["x", "no-ops", "x"].map(|command| replica.propose(Bytes::from(command), TEST_TIMEOUT));
    let applied = futures_util::future::join_all(proposals).await;
    let counts: Vec<_> = applied.into_iter().map(|applied| applied.unwrap().reply).collect();
    assert_eq!(counts, ["1", "5002", "5003"]);
}

#[tokio::test]
async fn a_failed_flush_at_shutdown_is_reported() {
    let replica = start(&Arc::default(), Counter { flush_fails: true, ..Counter::default() }, 16);
    replica.propose(Bytes::from("a"), TEST_TIMEOUT).await.unwrap();
    replica.shutdown().await;
    let outcome = replica.stopped().await;
    assert!(matches!(&outcome, Err(reason) if reason.to_string().contains("no free space")), "{outcome:?}");
}

#[tokio::test]
async fn writes_go_on_during_a_digest() {
    let machine = Counter::default();
    let digests = machine.digests.clone();
    let replica = start(&Arc::default(), machine, 16);
    replica.propose(Bytes::from("a"), TEST_TIMEOUT).await.unwrap();
    digests.hold();
    let (digest, ()) = tokio::join!(replica.digest(), async {
        until(|| digests.begun() == 1).await;
        assert_eq!(replica.propose(Bytes::from("b"), TEST_TIMEOUT).await.unwrap().index, LogIndex(2));
        digests.release();
    });
    assert_eq!(digest, Ok((LogIndex(1), [1; 32])), "the state when it began");
}

#[tokio::test]
async fn requests_during_a_digest_share_the_next_one() {
    let machine = Counter::default();
    let digests = machine.digests.clone();
    let replica = start(&Arc::default(), machine, 16);
    digests.hold();
    let (first, later, ()) = tokio::join!(
        replica.digest(),
        async {
            until(|| digests.begun() == 1).await;
            futures_util::future::join_all((0..100).map(|_| replica.digest())).await
        },
        async {
            until(|| digests.begun() == 1).await;
            // Let all requests arrive first.
            replica.propose(Bytes::from("a"), TEST_TIMEOUT).await.unwrap();
            digests.release();
        }
    );
    assert_eq!(first, Ok((LogIndex::ZERO, [0; 32])));
    let busy = later.iter().filter(|digest| **digest == Err(RequestError::Rejected(Rejection::Busy))).count();
    let shared = later.iter().filter(|digest| **digest == Ok((LogIndex(1), [1; 32]))).count();
    assert_eq!((shared, busy), (64, 36), "the number of callers that wait is bounded");
    assert_eq!(digests.begun(), 2);
}

#[tokio::test]
async fn a_shutdown_does_not_wait_for_a_digest() {
    let machine = Counter::default();
    let digests = machine.digests.clone();
    let replica = start(&Arc::default(), machine, 16);
    digests.hold();
    let (digest, ()) = tokio::join!(replica.digest(), async {
        until(|| digests.begun() == 1).await;
        replica.shutdown().await;
    });
    assert!(matches!(digest, Err(RequestError::Stopped { .. })), "{digest:?}");
}

#[tokio::test]
async fn the_status_shows_how_long_the_disk_has_not_responded() {
    let log = Arc::new(MemoryLog::default());
    let replica = start(&log, Counter::default(), 16);
    log.writes.hold();
    let (written, ()) = tokio::join!(replica.propose(Bytes::from("a"), TEST_TIMEOUT), async {
        until(|| replica.status().stalls.disk >= Duration::from_millis(20)).await;
        log.writes.release();
    });
    assert!(written.is_ok());
    until(|| replica.status().stalls.disk.is_zero()).await;
    assert!(replica.status().stalls.engine < Duration::from_secs(5));
}

async fn until(condition: impl Fn() -> bool) {
    let met = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, met).await.unwrap();
}

#[tokio::test]
async fn a_state_machine_that_panics_on_either_thread_stops_the_replica_and_is_not_flushed() {
    for is_quick in [false, true] {
        let machine = Counter { is_quick, panics: true, ..Counter::default() };
        let flushed = machine.flushed.clone();
        let replica = start(&Arc::default(), machine, 16);
        let failed = replica.propose(Bytes::from("a"), TEST_TIMEOUT).await;
        assert!(matches!(failed, Err(RequestError::Stopped { .. })), "{failed:?}");
        assert!(replica.stopped().await.is_err());
        assert!(!flushed.load(Ordering::SeqCst));
    }
}

#[tokio::test]
async fn a_log_that_lost_applied_entries_is_rejected() {
    let mut machine = Counter::default();
    machine.applied.position.index = LogIndex(7);
    let refused = crate::parts::try_start(&Arc::default(), machine, 16).err();
    let text = refused.map(|error| error.to_string()).unwrap_or_default();
    assert!(text.contains("lost writes"), "{text}");
}

/// A target membership, in which the replica's node keeps its address and store.
fn target(replica: &Replica, voters: &[u64], learners: &[u64]) -> Membership {
    let member = |node| {
        (NodeId(node), Member { address: format!("127.0.0.1:{node}"), store: StoreId(node.into()), priority: 0 })
    };
    let mut target = Membership::of_voters(voters.iter().copied().map(member));
    target.learners = learners.iter().copied().map(NodeId).collect();
    target.members.extend(learners.iter().copied().map(member));
    target.members.extend(replica.status().engine.membership.members.clone());
    target
}

#[tokio::test]
async fn a_membership_change_is_in_force_when_it_returns() {
    let replica = start(&Arc::default(), Counter::default(), 16);
    let target = target(&replica, &[1, 2], &[3]);
    assert!(replica.change_membership(Arc::new(target.clone()), TEST_TIMEOUT).await.is_ok());
    let status = replica.status();
    assert!(status.engine.membership.same_members(&target) && !status.engine.is_changing);
    assert_eq!(status.engine.membership.version, 2, "the new node is a learner first");
    let stale = replica.change_membership(Arc::new(target), TEST_TIMEOUT).await;
    assert_eq!(stale, Err(Rejection::MembershipChanged { expected: 0, current: 2 }.into()));
}

#[tokio::test]
async fn proposals_succeed_during_a_membership_change() {
    let log = Arc::new(MemoryLog::default());
    let replica = start(&log, Counter::default(), 64);
    let target = target(&replica, &[1], &[2]);
    log.writes.hold();
    let change = replica.change_membership(Arc::new(target), TEST_TIMEOUT);
    let puts = futures_util::future::join_all((0..20).map(|_| replica.propose(Bytes::from("x"), TEST_TIMEOUT)));
    let (changed, puts, ()) = tokio::join!(change, puts, async {
        tokio::task::yield_now().await;
        log.writes.release();
    });
    assert!(changed.is_ok() && puts.iter().all(Result::is_ok), "{changed:?}");
}

#[tokio::test]
async fn entries_are_applied_while_a_snapshot_waits_for_the_tables() {
    let machine = Counter::default();
    let steps = machine.write_steps.clone();
    let replica = start(&Arc::default(), machine, 16);
    steps.hold();
    let (_no_store, ()) = tokio::join!(replica.snapshot(), async {
        while steps.begun() == 0 {
            tokio::task::yield_now().await;
        }
        let applied = replica.propose(Bytes::from("x"), TEST_TIMEOUT).await;
        steps.release();
        applied.unwrap();
    });
    assert_eq!(steps.begun(), 2, "the snapshot waits for the last step");
}

#[tokio::test]
async fn a_failure_of_the_table_writer_stops_an_idle_replica() {
    let replica = start(&Arc::default(), Counter { table_writer_fails: true, ..Counter::default() }, 16);
    let reason = replica.stopped().await.unwrap_err();
    assert!(matches!(&reason, FatalError::Machine(error) if error.downcast_ref::<Failure>().is_some()), "{reason}");
}

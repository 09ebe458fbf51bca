//! Tests watchers on a node whose log is in memory.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use bytes::Bytes;
use consensus_api::Rejection;
use futures_util::FutureExt;
use kv_api::wire::{FrameReader, WatchEvent, append_frame};
use kv_api::{Command, Expect, KeyRange, Operation, Txn, WatchPosition};
use runtime::time::{Instant, timeout};
use tokio::task::JoinSet;

use super::watcher::PROGRESS_INTERVAL;
use super::*;
use crate::Service;
use crate::memory::{MemoryBudget, Share};
use crate::testing::{FakeLog, Outcome, anonymous};

const FRAMES: Encoder = Encoder {
    name: "frames",
    encode: |_, changes, next| {
        let mut frame = Vec::new();
        append_frame(&WatchEvent::Changes { changes, through: next.revision - 1 }, &mut frame).unwrap();
        Ok(frame)
    },
};

/// The time limit for every step.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
const LARGE: usize = 1 << 20;

struct WatchFixture {
    log: Arc<FakeLog>,
    service: Arc<Service>,
}

impl WatchFixture {
    fn new() -> WatchFixture {
        WatchFixture::with_election_timeout(Duration::from_secs(60))
    }

    fn with_election_timeout(election_timeout: Duration) -> WatchFixture {
        let log = FakeLog::alone();
        log.machine.lock().limit_change_log(1 << 30);
        let service = log.service_with(|parts| {
            (parts.settings.election_timeout, parts.settings.memory) =
                (election_timeout, MemoryBudget::from_mb(512, 1024));
        });
        WatchFixture { log, service }
    }

    async fn run(&self, command: Command) {
        self.service.write().execute(&anonymous(), command.into(), STEP_TIMEOUT).await.unwrap();
    }

    async fn put(&self, key: &str, value_bytes: usize) {
        let (key, value) = (key.to_owned().into(), vec![b'x'; value_bytes].into());
        self.run(Command::Put { key, value, expect: Expect::Any }).await;
    }

    async fn watch(&self, prefix: &str, from: WatchPosition) -> Result<Watcher, Error> {
        let range = KeyRange::prefix(prefix.to_owned());
        self.service.watch().start(anonymous(), range, Some(from), FRAMES).await
    }
}

/// Returns the revisions of the changes in a frame, and the last revision that the frame completes.
fn decode(frame: &Bytes) -> (Vec<u64>, u64) {
    let mut frames = FrameReader::new();
    frames.push(frame);
    match frames.next_message().unwrap() {
        Some(WatchEvent::Changes { changes, through }) => {
            (changes.iter().map(|change| change.revision).collect(), through)
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn pages_for_clients_that_do_not_read_stay_within_the_limit_of_the_node() {
    const CLIENTS: usize = 100;
    let node = WatchFixture::new();
    for client in 0..CLIENTS {
        node.put(&format!("{client:03}"), LARGE).await;
    }
    let mut reading = JoinSet::new();
    for client in 0..CLIENTS {
        let service = node.service.clone();
        reading.spawn(async move {
            let (range, from) = (KeyRange::prefix(format!("{client:03}")), Some(WatchPosition::before(1)));
            let mut watcher = service.watch().start(anonymous(), range, from, FRAMES).await.unwrap();
            watcher.next().await.unwrap()
        });
    }
    let (mut held, mut served) = (Vec::new(), 0);
    while served < CLIENTS {
        match timeout(Duration::from_millis(300), reading.join_next()).await {
            Ok(page) => {
                held.push(page.expect("some clients are left").unwrap());
                served += 1;
                let bytes: usize = held.iter().map(Bytes::len).sum();
                assert!(
                    bytes <= node.service.settings().memory.bytes(Share::Watches),
                    "{bytes} bytes wait for clients"
                );
            }
            // The remaining watchers are waiting for memory, so let all clients read their pages.
            Err(_) => held.clear(),
        }
    }
}

#[tokio::test]
async fn watchers_at_the_same_position_share_their_page() {
    let node = WatchFixture::new();
    node.put("k", LARGE).await;
    let mut pages = Vec::new();
    // Without sharing, the later watchers would wait for memory.
    for _ in 0..200 {
        let mut watcher = timeout(STEP_TIMEOUT, node.watch("k", WatchPosition::before(1))).await.unwrap().unwrap();
        pages.push(watcher.next().await.unwrap());
    }
    assert!(pages.iter().all(|page| page.as_ptr() == pages[0].as_ptr()));
}

#[tokio::test]
async fn a_large_transaction_comes_in_parts_and_can_be_resumed_after_each() {
    let node = WatchFixture::new();
    node.put("k", 1).await;
    let txn = (0..5).fold(Txn::new(), |txn, key| txn.then(Operation::put(format!("k{key}"), vec![b'x'; LARGE])));
    node.run(Command::Txn(txn)).await;
    node.put("k", 1).await;
    let mut watcher = node.watch("k", WatchPosition::before(1)).await.unwrap();
    let mut parts = Vec::new();
    while watcher.position().revision < 4 {
        let part = decode(&watcher.next().await.unwrap());
        let position = watcher.position();
        parts.push((part.clone(), position));
        // Another watch, for example at another node, continues with the rest.
        if position.revision < 4 {
            let mut resumed = node.watch("k", position).await.unwrap();
            let (revisions, _) = decode(&resumed.next().await.unwrap());
            assert_eq!(revisions[0], position.revision, "after {position}");
        }
    }
    let revisions: Vec<u64> = parts.iter().flat_map(|((revisions, _), _)| revisions.clone()).collect();
    assert_eq!(revisions, [1, 2, 2, 2, 2, 2, 3]);
    for pair in parts.windows(2) {
        let (((_, through), _), ((next, _), _)) = (&pair[0], &pair[1]);
        assert!(next.iter().all(|revision| revision > through), "{through} was not complete");
    }
}

#[tokio::test]
async fn a_quiet_watch_sends_its_progress_after_many_bytes_elsewhere() {
    let node = WatchFixture::new();
    let mut watcher = node.watch("quiet", WatchPosition::before(1)).await.unwrap();
    for round in 1..=3 {
        for _ in 0..5 {
            node.put("elsewhere", LARGE).await;
        }
        // The progress timer alone would fire too late for this timeout.
        let progress = timeout(PROGRESS_INTERVAL / 2, watcher.next()).await.expect("no progress").unwrap();
        assert_eq!(decode(&progress), (vec![], 5 * round));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_watcher_gets_each_change_without_a_pause() {
    let node = WatchFixture::new();
    let mut watcher = node.watch("k", WatchPosition::before(1)).await.unwrap();
    runtime::time::sleep(Duration::from_millis(10)).await;
    let began = Instant::now();
    for revision in 1..=100 {
        let (frame, ()) = tokio::join!(watcher.next(), node.put("k", 1));
        assert_eq!((decode(&frame.unwrap()), began.elapsed()), ((vec![revision], revision), Duration::ZERO));
    }
}

#[tokio::test(start_paused = true)]
async fn many_busy_watchers_get_several_changes_at_a_time() {
    const PUTS: u64 = 200;
    let (node, mut reading) = (WatchFixture::new(), JoinSet::new());
    for _ in 0..500 {
        let mut watcher = node.watch("k", WatchPosition::before(1)).await.unwrap();
        reading.spawn(async move {
            let mut pages = 0;
            while watcher.position().revision <= PUTS {
                pages += u64::from(!decode(&watcher.next().await.unwrap()).0.is_empty());
            }
            pages
        });
    }
    for _ in 0..PUTS {
        node.put("k", 1).await;
        runtime::time::sleep(Duration::from_millis(1)).await;
    }
    let most = reading.join_all().await.into_iter().max().unwrap();
    assert!(most < PUTS / 4, "{most} pages");
}

#[tokio::test(start_paused = true)]
async fn the_feed_pauses_after_turns_that_have_taken_all_the_time() {
    const WATCHES: i64 = 1000;
    let (node, keys) = (WatchFixture::new(), KeyRange::key("k"));
    let subscription = node.service.watch().subscribe();
    let mut longest_wait = Duration::ZERO;
    for next_revision in 1..10 {
        let cursor = Cursor { keys: keys.clone(), next_revision, may_be_compacted: false, with_previous: false };
        (0..WATCHES).for_each(|id| subscription.schedule(id, &cursor));
        node.put("k", 1).await;
        let since = Instant::now();
        subscription.wait_for_turn().await;
        longest_wait = longest_wait.max(since.elapsed());
        while subscription.next_turn().unwrap().is_some() {}
        // The clock advances at the first poll, before the feed runs again.
        tokio::time::advance(Duration::from_millis(50)).now_or_never();
    }
    assert!(longest_wait >= Duration::from_millis(10), "{longest_wait:?}");
    subscription.close([]);
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_a_change_ignores_other_keys_and_misses_no_earlier_change() {
    let (node, ranges) = (WatchFixture::new(), [KeyRange::key("a"), KeyRange::key("b")]);
    let writes = async {
        for key in ["other", "another", "b"] {
            runtime::time::sleep(Duration::from_millis(100)).await;
            node.put(key, 1).await;
        }
    };
    let watches = node.service.watch();
    assert_eq!(tokio::join!(watches.wait_for_change(&ranges, 1), writes).0, Ok(3));
    assert_eq!(watches.wait_for_change(&ranges, 2).await, Ok(2));
    assert!(timeout(STEP_TIMEOUT, watches.wait_for_change(&ranges, 4)).await.is_err());
    assert!(!watches.has_subscriptions());
}

#[tokio::test]
async fn a_partitioned_node_ends_its_watches_and_starts_none() {
    let node = WatchFixture::with_election_timeout(Duration::from_millis(50));
    let mut watcher = node.watch("k", WatchPosition::before(1)).await.unwrap();
    let fail = |count| {
        let rejections = (0..count).map(|_| Outcome::Error(Rejection::NoLeader.into()));
        node.log.outcomes.lock().extend(rejections);
    };
    fail(1);
    let error = timeout(STEP_TIMEOUT, watcher.next()).await.unwrap().unwrap_err();
    assert_eq!(error, Error::Partitioned(Box::new(Error::Log(Rejection::NoLeader))));
    fail(1);
    let error = node.watch("k", WatchPosition::before(1)).await.map(drop).unwrap_err();
    assert!(matches!(error, Error::Partitioned(_)), "{error}");
}

#[tokio::test]
async fn a_compaction_rejects_new_watches_of_earlier_revisions_but_ends_no_watch() {
    let node = WatchFixture::new();
    let mut running = node.watch("k", WatchPosition::before(1)).await.unwrap();
    for _ in 0..3 {
        node.put("k", 1).await;
    }
    node.log.apply_command(Command::from(kv_api::mvcc::Command::Compact { revision: 3 }).encode().unwrap());
    for revision in [1, 2] {
        let error = node.watch("k", WatchPosition::before(revision)).await.map(drop).unwrap_err();
        assert_eq!(error, Error::Compacted { first_revision: 3 });
    }
    let mut watcher = node.watch("k", WatchPosition::before(3)).await.unwrap();
    assert_eq!(decode(&watcher.next().await.unwrap()), (vec![3], 3));
    assert_eq!(decode(&running.next().await.unwrap()), (vec![1, 2, 3], 3));
}

#[tokio::test]
async fn an_overloaded_node_tells_a_new_watch_that_it_is_busy() {
    let node = WatchFixture::new();
    node.log.outcomes.lock().push_back(Outcome::Error(Rejection::Busy.into()));
    let started = node.service.watch().start(anonymous(), KeyRange::default(), None, FRAMES).await;
    assert_eq!(started.map(drop), Err(Error::Log(Rejection::Busy)));
}

#[tokio::test(start_paused = true)]
async fn a_busy_state_machine_is_no_partition_but_a_hung_one_is() {
    for (busy_for_s, has_contact) in [(0, false), (3, true), (60, false)] {
        let node = WatchFixture::new();
        let mut watcher = node.watch("k", WatchPosition::before(1)).await.unwrap();
        *node.log.lasting_failure.lock() = Some(Rejection::StateMachineLags { entries: 1 }.into());
        node.log.status.lock().stalls.applier = Duration::from_secs(busy_for_s);
        let ended = runtime::time::timeout(Duration::from_secs(20), async { while watcher.next().await.is_ok() {} });
        assert_eq!(ended.await.is_err(), has_contact, "{busy_for_s} s");
    }
}

#[tokio::test]
async fn a_position_of_another_cluster_is_rejected() {
    let node = WatchFixture::new();
    node.put("k", 1).await;
    let mut watcher = node.watch("k", WatchPosition::before(1)).await.unwrap();
    watcher.next().await.unwrap();
    let position = watcher.position();
    assert_eq!(position.to_string(), "1@00000000");
    assert!(node.watch("k", position).await.is_ok());
    let error = node.watch("k", "101@3f2a9c01".parse().unwrap()).await.map(drop).unwrap_err();
    assert!(matches!(error, Error::OtherCluster { .. }), "{error}");
    // A bare revision without a cluster id refers to this cluster.
    assert!(node.watch("k", "101".parse().unwrap()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_quiet_watcher_skips_revisions_that_the_node_has_removed_since() {
    let node = WatchFixture::new();
    node.log.machine.lock().limit_change_log(1);
    let mut watcher = node.watch("quiet", WatchPosition::before(1)).await.unwrap();
    let writes = async {
        for key in ["a", "b", "c", "quiet"] {
            runtime::time::sleep(Duration::from_millis(100)).await;
            node.put(key, 1).await;
        }
    };
    let (frame, ()) = tokio::join!(watcher.next(), writes);
    assert_eq!(decode(&frame.unwrap()), (vec![4], 4));
    assert_eq!(node.service.watch().count(), 1);
    drop(watcher);
    assert_eq!((node.service.watch().count(), node.service.watch().has_subscriptions()), (0, false));
}

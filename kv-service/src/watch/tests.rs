//! Watchers of a node with its log in memory.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use consensus_api::{Member, Membership, NodeId, Rejection, StoreId};
use kv_client::wire::{FrameReader, WatchEvent};
use kv_machine::{Command, Expect, KvLimits, Operation, Txn};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::pages::LARGE_BYTES_MAX;
use super::*;
use crate::test_service::{FakeLog, Outcome, anonymous, service};

/// The time limit for every step.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
const LARGE: usize = 1 << 20;

struct Node {
    log: Arc<FakeLog>,
    service: Arc<Service>,
}

impl Node {
    fn new() -> Node {
        Node::with_election_timeout(Duration::from_secs(60))
    }

    fn with_election_timeout(election_timeout: Duration) -> Node {
        let member = Member { address: "127.0.0.1:7001".into(), store: StoreId(7), priority: 0 };
        let (log, mut service) = service(KvLimits::default(), Membership::of_voters([(NodeId(1), member)]));
        service.watches = Watches::new(election_timeout);
        let mut machine = log.machine.lock().unwrap();
        machine.on_new_revision(Box::new(service.watches.announcer()));
        machine.limit_change_log(1 << 30);
        drop(machine);
        Node { log, service: Arc::new(service) }
    }

    async fn run(&self, command: Command) {
        self.service.submit(&anonymous(), vec![command.into()], STEP_TIMEOUT).await.unwrap();
    }

    async fn put(&self, key: &str, value_bytes: usize) {
        let (key, value) = (key.to_owned().into(), vec![b'x'; value_bytes].into());
        self.run(Command::Put { key, value, expect: Expect::Any }).await;
    }

    async fn watch(&self, prefix: &str, from: WatchPosition) -> Result<Watcher, WatchError> {
        let range = KeyRange::prefix(prefix.to_owned());
        Watcher::start(self.service.clone(), anonymous(), range, Some(from), WatchFormat::Frame).await
    }
}

/// The revisions of the changes in a frame, and the revision that is complete after it.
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
    let node = Node::new();
    for client in 0..CLIENTS {
        node.put(&format!("{client:03}"), LARGE).await;
    }
    let mut reading = JoinSet::new();
    for client in 0..CLIENTS {
        let service = node.service.clone();
        reading.spawn(async move {
            let (range, from) = (KeyRange::prefix(format!("{client:03}")), Some(WatchPosition::before(1)));
            let mut watcher = Watcher::start(service, anonymous(), range, from, WatchFormat::Frame).await.unwrap();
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
                assert!(bytes <= LARGE_BYTES_MAX, "{bytes} bytes wait for clients");
            }
            // The other watchers wait for memory. All clients read.
            Err(_) => held.clear(),
        }
    }
}

#[tokio::test]
async fn watchers_at_the_same_position_share_their_page() {
    let node = Node::new();
    node.put("k", LARGE).await;
    let mut pages = Vec::new();
    // Without sharing, the others would wait for memory.
    for _ in 0..200 {
        let mut watcher = timeout(STEP_TIMEOUT, node.watch("k", WatchPosition::before(1))).await.unwrap().unwrap();
        pages.push(watcher.next().await.unwrap());
    }
    assert!(pages.iter().all(|page| page.as_ptr() == pages[0].as_ptr()));
}

#[tokio::test]
async fn a_large_transaction_comes_in_parts_and_can_be_resumed_after_each() {
    let node = Node::new();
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
    let node = Node::new();
    let mut watcher = node.watch("quiet", WatchPosition::before(1)).await.unwrap();
    for round in 1..=3 {
        for _ in 0..5 {
            node.put("elsewhere", LARGE).await;
        }
        // By time it would come later.
        let progress = timeout(PROGRESS_INTERVAL / 2, watcher.next()).await.expect("no progress").unwrap();
        assert_eq!(decode(&progress), (vec![], 5 * round));
    }
}

#[tokio::test]
async fn a_node_that_is_cut_off_ends_its_watches_and_starts_none() {
    let node = Node::with_election_timeout(Duration::from_millis(50));
    let mut watcher = node.watch("k", WatchPosition::before(1)).await.unwrap();
    let fail = |count| {
        let rejections = (0..count).map(|_| Outcome::Error(Rejection::NoLeader.into()));
        node.log.outcomes.lock().unwrap().extend(rejections);
    };
    fail(1);
    let error = timeout(STEP_TIMEOUT, watcher.next()).await.unwrap().unwrap_err();
    assert!(matches!(error, WatchError::CutOff(RequestError::Rejected(Rejection::NoLeader))), "{error}");
    fail(1);
    let error = node.watch("k", WatchPosition::before(1)).await.map(drop).unwrap_err();
    assert!(matches!(error, WatchError::CutOff(_)), "{error}");
}

#[tokio::test]
async fn a_position_of_another_cluster_is_rejected() {
    let node = Node::new();
    node.put("k", 1).await;
    let mut watcher = node.watch("k", WatchPosition::before(1)).await.unwrap();
    watcher.next().await.unwrap();
    let position = watcher.position();
    assert_eq!(position.to_string(), "1@00000000");
    assert!(node.watch("k", position).await.is_ok());
    let error = node.watch("k", "101@3f2a9c01".parse().unwrap()).await.map(drop).unwrap_err();
    assert!(matches!(error, WatchError::OtherCluster { .. }), "{error}");
    // A person who names a revision means this cluster.
    assert!(node.watch("k", "101".parse().unwrap()).await.is_ok());
}

//! Random writes, watches and readers, compared with a list of all events.

use std::collections::BTreeMap;

use etcd_proto::{Event, EventType};
use kv_api::KeyRange;
use kv_api::mvcc::DeleteRange;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::convert::key_range;

const KEYS: [&str; 5] = ["a", "ab", "b", "c", "d"];

#[derive(Clone, Copy, Debug, PartialEq)]
struct Change {
    revision: i64,
    key: &'static str,
    kind: EventType,
    previous_revision: Option<i64>,
}

impl Change {
    fn of(event: &Event) -> Change {
        let kv = event.kv.as_ref().unwrap();
        let key = KEYS.into_iter().find(|key| kv.key == *key).unwrap();
        let previous_revision = event.prev_kv.as_ref().map(|kv| kv.mod_revision);
        Change { revision: kv.mod_revision, key, kind: event.r#type(), previous_revision }
    }
}

fn write(node: &WatchFixture, rng: &mut StdRng, history: &mut Vec<Change>) {
    let first = rng.random_range(0..KEYS.len());
    let (keys, kind, revision) = if rng.random_bool(0.8) {
        let keys = &KEYS[first..=rng.random_range(first..KEYS.len())];
        (keys, EventType::Put, node.put_all(keys, if rng.random_bool(0.3) { 30_000 } else { 1 }))
    } else {
        let delete = DeleteRange { keys: KeyRange::between(KEYS[first], "z"), returns_previous: false };
        let reply = node.test.apply(Command::Op(Op::DeleteRange(delete))).unwrap();
        (&KEYS[first..], EventType::Delete, reply.revision as i64)
    };
    for &key in keys {
        let previous = history.iter().rfind(|change| change.key == key).filter(|change| change.kind == EventType::Put);
        if kind == EventType::Put || previous.is_some() {
            history.push(Change { revision, key, kind, previous_revision: previous.map(|change| change.revision) });
        }
    }
}

fn random_watch(rng: &mut StdRng, watch_id: i64, revision: i64) -> Create {
    let (start, end) = [("a", ""), ("d", ""), ("a", "b"), ("ab", "d"), ("b", "\0")][rng.random_range(0..5)];
    Create {
        watch_id,
        range_end: end.into(),
        start_revision: [0, rng.random_range(1..=revision), revision + rng.random_range(0..5)][rng.random_range(0..3)],
        prev_kv: rng.random_bool(0.2),
        progress_notify: rng.random(),
        filters: (0..2).filter(|_| rng.random_bool(0.2)).collect(),
        ..key(start)
    }
}

/// Returns the events that a watch should deliver from its start up to this revision.
fn expected(watch: &Create, last_revision: i64, history: &[Change]) -> Vec<Change> {
    let keys = key_range(watch.key.clone(), watch.range_end.clone());
    history
        .iter()
        .filter(|change| (watch.start_revision..=last_revision).contains(&change.revision))
        .filter(|change| keys.contains(change.key.as_bytes()) && !watch.filters.contains(&change.kind.into()))
        .map(|change| Change { previous_revision: change.previous_revision.filter(|_| watch.prev_kv), ..*change })
        .collect()
}

/// Checks the responses from the view of a client that may resume after any header.
fn check(seed: u64, requests: &[Create], responses: &[WatchResponse], history: &[Change]) {
    assert_eq!(responses.iter().filter(|response| response.created).count(), requests.len());
    let mut watches = BTreeMap::new();
    for response in responses {
        let (id, revision) = (response.watch_id, revision(response));
        if response.created {
            let mut watch = requests[id as usize].clone();
            if watch.start_revision == 0 {
                watch.start_revision = revision + 1;
            }
            assert!(revision < watch.start_revision, "seed {seed}");
            watches.insert(id, watch);
        } else if response.canceled {
            assert_eq!(response.compact_revision, 0);
            watches.remove(&id).unwrap();
        } else {
            assert!(id == -1 || watches.contains_key(&id), "seed {seed}");
            let changes: Vec<_> = response.events.iter().map(Change::of).collect();
            for watch in watches.values_mut().filter(|watch| id == -1 || id == watch.watch_id) {
                assert_eq!(changes, expected(watch, revision, history), "seed {seed}: {watch:?}");
                assert!(revision + 1 >= watch.start_revision, "seed {seed}: {watch:?}");
                watch.start_revision = revision + 1;
            }
        }
    }
    for watch in watches.values() {
        assert_eq!(expected(watch, i64::MAX, history), [], "seed {seed}: {watch:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_watch_gets_exactly_its_events_and_can_resume_after_every_header() {
    for seed in 0..20 {
        let (node, mut rng, mut history) = (WatchFixture::new(), StdRng::seed_from_u64(seed), Vec::new());
        let mut clients = [(); 3].map(|()| (node.open(), Vec::new(), Vec::new()));
        for _ in 0..600 {
            let (stream, requests, responses) = &mut clients[rng.random_range(0..3)];
            match rng.random_range(0..40) {
                0..2 => {
                    let watch = random_watch(&mut rng, requests.len() as i64, node.test.store.revision() as i64);
                    requests.push(watch.clone());
                    stream.send(Kind::CreateRequest(watch));
                }
                2 => stream.send(Kind::CancelRequest(WatchCancelRequest { watch_id: rng.random_range(0..10) })),
                3..6 => stream.send(PROGRESS),
                6 => runtime::time::sleep(PROGRESS_INTERVAL).await,
                7 => responses.extend(stream.drain().await),
                8..20 => responses.extend(stream.next().await),
                _ => write(&node, &mut rng, &mut history),
            }
        }
        for (mut stream, requests, mut responses) in clients {
            responses.extend(stream.drain().await);
            check(seed, &requests, &responses, &history);
        }
    }
}

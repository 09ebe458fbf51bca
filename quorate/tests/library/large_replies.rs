//! A full memory refuses new idempotency keys, and forgets no reply.

use futures_util::future::join_all;
use quorate::engine::EngineFactory;
use quorate::testing::Cluster;
use quorate::{Context, InMemoryStateMachine, Rejection, RequestError};
use serde::{Deserialize, Serialize};

/// Counts its commands, and replies with the count and 256 KiB.
#[derive(Clone, Serialize, Deserialize)]
struct Wordy(usize);

impl InMemoryStateMachine for Wordy {
    type Command = ();
    type Reply = (usize, String);

    fn apply(&mut self, (): (), _: Context) -> (usize, String) {
        self.0 += 1;
        (self.0, "x".repeat(256 << 10))
    }
}

async fn every_accepted_key_gets_its_reply_again_and_further_keys_are_refused(engine: EngineFactory) {
    let cluster = Cluster::start(engine, 3, Wordy(0)).await.unwrap();
    let propose = async |id, key: usize| cluster.node(id).propose_with_key(&key.to_string(), ()).await.map(|it| it.0);
    for key in 1..=250 {
        assert_eq!(propose(1, key).await, Ok(key));
    }
    // The memory fills within this burst.
    let burst = join_all((251..=270).map(|key| propose(1, key))).await;
    for (key, first) in (251..).zip(&burst).filter(|(_, first)| first.is_ok()) {
        assert_eq!(propose(2, key).await, *first);
    }
    let refused = propose(2, 271).await;
    assert!(matches!(refused, Err(RequestError::Rejected(Rejection::TooManyKeys { limit: 255 }))), "{refused:?}");
    assert_eq!(propose(3, 1).await, Ok(1));
    assert_eq!(cluster.node(3).propose(()).await.unwrap().0, 251 + burst.iter().flatten().count());
}

simulated_with_each_engine!(every_accepted_key_gets_its_reply_again_and_further_keys_are_refused);

//! Founders compare their initial states before they serve.

use std::time::Duration;

use quorate::engine::EngineFactory;
use runtime::time::timeout;

use crate::counter::Command::Increment;
use crate::counter::{Counter, Stores};

fn counter(count: u64) -> Counter {
    Counter { count, ..Counter::default() }
}

async fn no_founder_starts_until_all_have_the_same_state(engine: EngineFactory) {
    let stores = Stores::new(engine);
    for counts in [[5, 5, 6], [7, 5, 6]] {
        for started in stores.start_all(counts.map(counter)).await {
            let error = started.unwrap_err().to_string();
            assert!(error.contains("has another initial state"), "{error}");
        }
    }
    let nodes = stores.start_all([6; 3].map(counter)).await.map(Result::unwrap);
    assert_eq!(nodes[0].propose(Increment).await, Ok(7));
}

async fn an_interrupted_founder_compares_its_state_with_a_running_founder(engine: EngineFactory) {
    let stores = Stores::new(engine);
    let (one, two, three) = tokio::try_join!(stores.bootstrap(1), stores.bootstrap(2), stores.bootstrap(3)).unwrap();
    // Node 3 sends its state, and ends before the others respond.
    timeout(Duration::from_secs(1), three.start(counter(5))).await.unwrap_err();
    let (one, _two) = tokio::try_join!(one.start(counter(5)), two.start(counter(5))).unwrap();
    assert_eq!(one.propose(Increment).await, Ok(6));
    assert!(stores.start(3, counter(0)).await.unwrap_err().to_string().contains("has another initial state"));
    assert_eq!(stores.start(3, counter(5)).await.unwrap().propose(Increment).await, Ok(7));
}

simulated_with_each_engine!(
    no_founder_starts_until_all_have_the_same_state,
    an_interrupted_founder_compares_its_state_with_a_running_founder
);

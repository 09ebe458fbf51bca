//! The steady load of a long run, and the check that the cluster has served enough operations.
//!
//! These clients are not part of the history, which would grow to millions of operations. Instead, each client is the
//! only writer of its keys, so each of its gets must return the value that it has just put. A client that has fallen
//! behind during a fault catches up afterwards.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use local_cluster::{Api, ApiClient, Write};

use super::{Clients, OPERATIONS_PER_CONNECTION, RETRY_PAUSE, Shared};

/// The minimum average rate of successful operations in a long run without throttling. These clients alone aim for this
/// rate, so the clients of the history are the margin.
const OPERATIONS_PER_SECOND_MIN: u32 = 1000;
const CLIENT_COUNT: u32 = 32;
/// The clients take their APIs from this list in turn.
const APIS: [Api; 4] = [Api::Etcd, Api::Native, Api::Etcd, Api::Http];
/// The number of keys that a client uses at the same time. With one request per client, the clients could not offer the
/// load: while each sync takes half a second, 32 requests in progress are at most 128 operations per second.
const KEYS_PER_CLIENT: u32 = 8;
/// A round of a client is one put and one get for each of its keys.
const OPERATIONS_PER_ROUND: u32 = 2 * KEYS_PER_CLIENT;

impl Clients {
    /// Adds the clients of the steady load.
    pub(crate) fn add_load(&mut self) {
        for (number, api) in (0..CLIENT_COUNT).zip(APIS.into_iter().cycle()) {
            self.tasks.spawn(run_rounds(api, number, self.shared.clone()));
        }
    }
}

/// Returns the time between two rounds of one client.
fn round_interval(throttle: u32) -> Duration {
    Duration::from_secs(1) * (CLIENT_COUNT * OPERATIONS_PER_ROUND * throttle) / OPERATIONS_PER_SECOND_MIN
}

/// Returns a finding if the rate of successful operations is too low.
pub(crate) fn check_rate(operations_per_second: f64, throttle: u32) -> Option<String> {
    let required = f64::from(OPERATIONS_PER_SECOND_MIN) / f64::from(throttle);
    (operations_per_second < required).then(|| {
        format!(
            "only {operations_per_second:.0} operations per second have succeeded, instead of {required:.0}; if the \
             machine is too slow, run one ENGINE at a time, or raise THROTTLE"
        )
    })
}

/// Completes one round for each interval, until the clients are stopped.
async fn run_rounds(api: Api, number: u32, shared: Arc<Shared>) {
    let (access, interval) = (shared.access.rotated(number.into()), round_interval(shared.throttle));
    let mut due = tokio::time::Instant::now() + interval * number / CLIENT_COUNT;
    let (mut value, mut failures) = (0_u64, 0_u64);
    while !shared.is_stopped() {
        let Ok(client) = access.connect(api).await else {
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        for _ in 0..OPERATIONS_PER_CONNECTION / KEYS_PER_CLIENT {
            tokio::time::sleep_until(due).await;
            if shared.is_stopped() {
                return;
            }
            value += 1;
            // A put that has failed may still be applied later, so the client continues with other keys.
            let keys = (0..KEYS_PER_CLIENT).map(|key| format!("load-{number}-{failures}-{key}"));
            let results = join_all(keys.map(|key| put_and_get(&*client, key, value.to_string(), &shared))).await;
            if results.iter().all(Option::is_some) {
                shared.load_operations.fetch_add(OPERATIONS_PER_ROUND.into(), Ordering::Relaxed);
                due += interval;
            } else {
                failures += 1;
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Puts a value, and checks that a get returns it. Returns `None` if a request fails.
async fn put_and_get(client: &dyn ApiClient, key: String, value: String, shared: &Shared) -> Option<()> {
    client.write(&key, &Write::Put(value.clone())).await.ok()?;
    let found = client.get(&key).await.ok()?;
    if found.as_ref() != Some(&value) {
        shared.findings.add(format!("a get of {key} has returned {found:?} after its only writer put {value}"));
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_is_1000_operations_per_second_divided_by_the_throttle() {
        for (throttle, expected) in [(1, 1000), (10, 100), (1000, 1)] {
            let operations = u128::from(CLIENT_COUNT * OPERATIONS_PER_ROUND);
            assert_eq!(operations * 1000 / round_interval(throttle).as_millis(), expected);
        }
    }

    #[test]
    fn a_lower_rate_is_a_finding() {
        for (rate, throttle, is_finding) in [(999.0, 1, true), (1000.0, 1, false), (99.0, 10, true), (100.0, 10, false)]
        {
            assert_eq!(check_rate(rate, throttle).is_some(), is_finding, "{rate}");
        }
    }
}

//! Measures requests to a kube-apiserver: writes of ConfigMaps with a watch beside them, or lists.
//!
//! The watch must report exactly the acknowledged writes, in the order of their versions. A list must have exactly the
//! last acknowledged version of each object.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use compare::BoxError;
use futures_util::future::try_join_all;
use hyper::Method;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Violation;
use super::apiserver::{Apiserver, Metadata};
use super::closed_loop::{self, letters, record};
use super::cluster::Cluster;
use super::load_figures::quantile;
use crate::figure::Figure;
use crate::plan::{Case, Kubernetes};
use crate::results::{Histogram, Point};

/// The collection that grows with the throughput. The other two have as many objects as the case has keys.
const CREATED: &str = "/api/v1/namespaces/created/configmaps";
const CONFIG_MAPS: &str = "/api/v1/namespaces/filled/configmaps";
const SECRETS: &str = "/api/v1/namespaces/filled/secrets";
const FILL_IN_FLIGHT: u64 = 25;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Versions of objects, each with the time at which its request was sent or its event arrived.
type Changes = Vec<(Metadata, Instant)>;

/// Starts the apiserver, and creates the namespaces.
pub(super) async fn start(cluster: &Cluster<'_>) -> Result<Apiserver, BoxError> {
    let apiserver = Apiserver::start(cluster).await?;
    for name in ["created", "filled"] {
        apiserver.write(Method::POST, "/api/v1/namespaces", json!({ "metadata": { "name": name } })).await?;
    }
    Ok(apiserver)
}

pub(super) async fn measure(load: Kubernetes, cluster: &Cluster<'_>, api: &Apiserver) -> Result<Point, BoxError> {
    let case = cluster.setup.case;
    match load {
        Kubernetes::Create => {
            let operation = async || create(api, CREATED, case).await;
            measure_writes(cluster, api, "create", CREATED, operation).await
        }
        Kubernetes::Update => {
            // An object leaves the queue during its update, so updates never conflict.
            let queue = RefCell::new(VecDeque::from(fill(api, CONFIG_MAPS, case).await?));
            let operation = async || update(api, &queue, case).await;
            measure_writes(cluster, api, "update", CONFIG_MAPS, operation).await
        }
        Kubernetes::List | Kubernetes::ListUncached => {
            let path = if load == Kubernetes::List { CONFIG_MAPS } else { SECRETS };
            let expected = fill(api, path, case).await?;
            let operation = async |_: u64| check_list(api, path, &expected).await;
            Ok(closed_loop::measure(cluster, "list", 1, operation).await?.0)
        }
    }
}

fn object(metadata: Value, case: &Case) -> Value {
    let value = letters(case.fixed_value_bytes().next_multiple_of(4));
    json!({ "metadata": metadata, "data": { "value": value } })
}

async fn create(api: &Apiserver, path: &str, case: &Case) -> Result<Metadata, BoxError> {
    api.write(Method::POST, path, object(json!({ "name": letters(20) }), case)).await
}

async fn update(api: &Apiserver, queue: &RefCell<VecDeque<Metadata>>, case: &Case) -> Result<Metadata, BoxError> {
    let old = queue.borrow_mut().pop_front().ok_or("there are more clients than objects; raise keys")?;
    let metadata = json!({ "name": old.name, "resourceVersion": old.resource_version });
    let new = api.write(Method::PUT, &format!("{CONFIG_MAPS}/{}", old.name), object(metadata, case)).await?;
    queue.borrow_mut().push_back(new.clone());
    Ok(new)
}

/// Creates the objects of a collection unless an earlier case has, and returns them in the order of their names.
async fn fill(api: &Apiserver, path: &str, case: &Case) -> Result<Vec<Metadata>, BoxError> {
    let (mut objects, _) = api.list(path).await?;
    while (objects.len() as u64) < case.keys {
        let count = FILL_IN_FLIGHT.min(case.keys - objects.len() as u64);
        objects.extend(try_join_all((0..count).map(|_| create(api, path, case))).await?);
    }
    objects.sort();
    Ok(objects)
}

async fn check_list(api: &Apiserver, path: &str, expected: &[Metadata]) -> Result<(), BoxError> {
    let (listed, _) = api.list(path).await?;
    Ok(check_same("a list", &listed, expected)?)
}

async fn measure_writes(
    cluster: &Cluster<'_>,
    api: &Apiserver,
    kind: &str,
    path: &str,
    write: impl AsyncFn() -> Result<Metadata, BoxError>,
) -> Result<Point, BoxError> {
    let (before, version) = api.list(path).await?;
    let (writes, events) = (RefCell::new(Changes::new()), RefCell::new(Changes::new()));
    let operation = async |_: u64| {
        let sent = Instant::now();
        let written = write().await?;
        writes.borrow_mut().push((written, sent));
        Ok::<_, BoxError>(())
    };
    let load = async {
        let measured = closed_loop::measure(cluster, kind, 1, operation).await?;
        let end = Instant::now() + Duration::from_millis(cluster.setup.case.timeout_ms);
        while events.borrow().len() < writes.borrow().len() && Instant::now() < end {
            sleep(POLL_INTERVAL).await;
        }
        Ok::<_, BoxError>(measured)
    };
    let watch = api.watch(path, version, |metadata| events.borrow_mut().push((metadata, Instant::now())));
    let (mut point, began) = tokio::select! {
        measured = load => measured?,
        ended = watch => return Err(ended.err().unwrap_or_else(|| "the watch has ended".into())),
    };
    let events = events.take();
    let delays = watch_delays(writes.take(), &events, began)?;
    for (figure, share) in [(Figure::WatchP50Us, 0.5), (Figure::WatchP99Us, 0.99)] {
        point.figures.extend(quantile(&delays, share).map(|us| (figure, us)));
    }
    let mut latest = BTreeMap::new();
    for metadata in before.into_iter().chain(events.into_iter().map(|(metadata, _)| metadata)) {
        latest.insert(metadata.name.clone(), metadata);
    }
    let expected: Vec<Metadata> = latest.into_values().collect();
    check_list(api, path, &expected).await?;
    Ok(point)
}

/// Checks the events, and returns the time from request to event for the writes that were sent from `began` on.
fn watch_delays(mut writes: Changes, events: &[(Metadata, Instant)], began: Instant) -> Result<Histogram, Violation> {
    writes.sort_by_key(|(metadata, _)| metadata.resource_version.parse::<u64>().ok());
    let versions = |changes: &[(Metadata, Instant)]| changes.iter().map(|it| it.0.clone()).collect::<Vec<_>>();
    check_same("the watch", &versions(events), &versions(&writes))?;
    let mut delays = Histogram::new();
    for ((_, sent), (_, arrived)) in writes.iter().zip(events) {
        if *sent >= began {
            record(&mut delays, arrived.saturating_duration_since(*sent));
        }
    }
    Ok(delays)
}

fn check_same(source: &str, found: &[Metadata], expected: &[Metadata]) -> Result<(), Violation> {
    match (0..found.len().max(expected.len())).find(|at| found.get(*at) != expected.get(*at)) {
        Some(at) => Err(Violation(format!("{source} has {:?} instead of {:?}", found.get(at), expected.get(at)))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Returns changes from their versions, and their times in milliseconds after `start`.
    fn changes(start: Instant, versions: &[(u64, u64)]) -> Changes {
        let change = |&(version, ms): &(u64, u64)| {
            let metadata = Metadata { name: "a".to_owned(), resource_version: version.to_string() };
            (metadata, start + Duration::from_millis(ms))
        };
        versions.iter().map(change).collect()
    }

    #[test]
    fn a_watch_delay_counts_from_the_request_and_not_in_the_warm_up() {
        let start = Instant::now();
        let (writes, events) = (changes(start, &[(10, 5), (9, 0)]), changes(start, &[(9, 3), (10, 12)]));
        let delays = watch_delays(writes, &events, start + Duration::from_millis(1)).unwrap();
        assert_eq!(delays, Histogram::from([(7000, 1)]));
    }

    #[test]
    fn a_lost_repeated_or_reordered_event_is_a_violation() {
        let start = Instant::now();
        for events in [&[(9, 1)][..], &[(10, 1)], &[(9, 1), (10, 1), (10, 1)], &[(10, 1), (9, 1)]] {
            watch_delays(changes(start, &[(9, 0), (10, 0)]), &changes(start, events), start).unwrap_err();
        }
    }
}

//! Times one [feature](Feature) through one interface. This file has the features that several protocols offer.
//!
//! ```text
//!   measure ─┬─ command_line ─────────▶ commands: kv-service or etcdctl
//!            ├─ several protocols ────▶ client: native, HTTP or etcd's API
//!            └─ only etcd's API ──────▶ etcd_api
//! ```
//!
//! Every case prepares its input through etcd's API, in the same way for every subject.

mod client;
mod commands;
mod etcd_api;
mod keys;

use std::cell::RefCell;
use std::time::{Duration, Instant};

use compare::BoxError;
use futures_util::future::try_join_all;
use kv_client::Data;
use tokio::time::sleep;

use self::client::Client;
use self::keys::Keys;
use super::closed_loop::{self, letters};
use super::cluster::Cluster;
use super::{Violation, storage};
use crate::figure::Figure;
use crate::hosts::Signal;
use crate::plan::{Feature, Input};
use crate::results::Point;

/// The time to live of leases and sessions, which no case outlasts.
const TTL: Duration = Duration::from_secs(3600);
/// The mean pause between the periodic renewals of a client.
const RENEWAL_PERIOD: Duration = Duration::from_millis(200);
/// The number of keys that puts and gets use in turn. It is also the largest transaction.
const WORKING_KEYS: u64 = 128;

pub(super) async fn measure(feature: Feature, cluster: &mut Cluster<'_>) -> Result<Point, BoxError> {
    let case = cluster.setup.case;
    let count =
        if matches!(feature.input(), Input::StoredKeys | Input::AllKeys) { case.input_size() } else { WORKING_KEYS };
    let keys = &Keys::stored(cluster, count).await?;
    match feature {
        _ if case.command_line => commands::measure(feature, cluster, keys).await,
        Feature::Restart => restart(cluster, keys).await,
        Feature::Watch => watch(cluster).await,
        Feature::Renew | Feature::RenewPeriodically => renew(feature, cluster).await,
        Feature::DeletePrefix => {
            let client = Client::connect(cluster, cluster.client()).await?;
            let delete = async |keys: Keys| expect(client.delete_prefix(&keys).await?, keys.count, "deleted keys");
            time_prepared(cluster, async |_| Keys::new(cluster, case.input_size(), 0).await, delete).await
        }
        Feature::ListKeys
        | Feature::Range
        | Feature::DescendingRange
        | Feature::NewestKeys
        | Feature::Count
        | Feature::Backup
        | Feature::Verify
        | Feature::CreateWatches
        | Feature::RenewAll
        | Feature::TimeToLive
        | Feature::Revoke
        | Feature::Lock
        | Feature::Election => etcd_api::measure(feature, cluster, keys).await,
        _ => requests(feature, cluster, keys).await,
    }
}

/// Times the features whose operation needs only a client.
async fn requests(feature: Feature, cluster: &Cluster<'_>, keys: &Keys) -> Result<Point, BoxError> {
    let (case, size) = (cluster.setup.case, cluster.setup.case.input_size());
    let value_bytes = if feature.input() == Input::Bytes { size as usize } else { case.fixed_value_bytes() };
    let (value, large_key) = (Data::from(letters(value_bytes).into_bytes()), format!("/large/{size}"));
    let clients = Pool::of(cluster, async || Client::connect(cluster, cluster.client()).await).await?;
    if feature == Feature::LargeGet {
        clients.with(async |client| client.put(&large_key, &value).await).await?;
    }
    let from_revision = if feature == Feature::Replay { keys.first_revision(cluster).await? } else { 0 };
    let operation = async |client: &Client, number: u64| match feature {
        Feature::Put => client.put(&keys.key(number), &value).await,
        Feature::Get => expect(client.get(&keys.key(number)).await?, value_bytes as u64, "bytes in a value"),
        Feature::LargePut => client.put(&large_key, &value).await,
        Feature::LargeGet => expect(client.get(&large_key).await?, size, "bytes in a value"),
        Feature::WriteTransaction => expect(client.txn(keys.first(size), Some(&value)).await?, size, "results"),
        Feature::ReadTransaction => expect(client.txn(keys.first(size), None).await?, size, "results"),
        Feature::List => expect(client.list(keys).await?, size, "keys in a list"),
        Feature::Replay => client.watch(&keys.prefix, Some(from_revision)).await?.receive(size).await,
        Feature::Grant => client.grant().await.map(drop),
        Feature::Status => client.status().await,
        Feature::Members => expect(client.members().await?, case.nodes, "members"),
        _ => unreachable!("{feature:?} needs more than a client"),
    };
    time(cluster, async |number| clients.with(async |client| operation(client, number).await).await).await
}

async fn watch(cluster: &Cluster<'_>) -> Result<Point, BoxError> {
    let (case, key) = (cluster.setup.case, format!("/watched/{:x}/", rand::random::<u64>()));
    let (writer, mut watches) = (Client::connect(cluster, cluster.leader).await?, Vec::new());
    for _ in 0..case.input_size() {
        watches.push(Client::connect(cluster, cluster.client()).await?.watch(&key, None).await?);
    }
    let (watches, value) = (Pool(RefCell::new(vec![watches])), letters(case.fixed_value_bytes()).into_bytes().into());
    let put = async |watches: &mut Vec<client::Watch>| {
        let events = try_join_all(watches.iter_mut().map(|watch| watch.receive(1)));
        tokio::try_join!(writer.put(&key, &value), events).map(drop)
    };
    time(cluster, async |_| watches.with(&put).await).await
}

async fn renew(feature: Feature, cluster: &Cluster<'_>) -> Result<Point, BoxError> {
    let grant = async || {
        let client = Client::connect(cluster, cluster.client()).await?;
        client.grant().await?.into_renewals().await
    };
    let holders = Pool::of(cluster, grant).await?;
    let pause = async |_| {
        if feature == Feature::RenewPeriodically {
            // Random pauses keep the clients independent of each other.
            sleep(RENEWAL_PERIOD.mul_f64(2.0 * rand::random::<f64>())).await;
        }
        Ok(())
    };
    time_prepared(cluster, pause, async |()| holders.with(async |holder| holder.renew().await).await).await
}

async fn restart(cluster: &mut Cluster<'_>, keys: &Keys) -> Result<Point, BoxError> {
    let follower = cluster.id(2);
    closed_loop::wait_until_idle(cluster).await?;
    let began = Instant::now();
    cluster.signal(follower, Signal::Kill).await?;
    cluster.start_node(follower).await?;
    // The node refuses connections and reads until it is ready.
    let count = cluster.wait(async || Ok(keys.count_at(cluster, follower).await.ok()));
    expect(storage::within_timeout(cluster, count).await?, keys.count, "keys after a restart")?;
    Ok(Point { figures: [(Figure::MeanUs, began.elapsed().as_micros() as f64)].into(), ..Point::default() })
}

/// One value for each client of the case, such as its connection. Operations take the values in turn.
struct Pool<T>(RefCell<Vec<T>>);

impl<T> Pool<T> {
    async fn of(cluster: &Cluster<'_>, create: impl AsyncFn() -> Result<T, BoxError>) -> Result<Pool<T>, BoxError> {
        let mut values = Vec::new();
        for _ in 0..cluster.setup.case.own_clients() {
            values.push(create().await?);
        }
        Ok(Pool(RefCell::new(values)))
    }

    async fn with(&self, work: impl AsyncFnOnce(&mut T) -> Result<(), BoxError>) -> Result<(), BoxError> {
        let mut value = self.0.borrow_mut().remove(0);
        let outcome = work(&mut value).await;
        self.0.borrow_mut().push(value);
        outcome
    }
}

async fn time(cluster: &Cluster<'_>, operation: impl AsyncFn(u64) -> Result<(), BoxError>) -> Result<Point, BoxError> {
    time_prepared(cluster, async |number| Ok(number), operation).await
}

async fn time_prepared<P>(
    cluster: &Cluster<'_>,
    prepare: impl AsyncFn(u64) -> Result<P, BoxError>,
    operation: impl AsyncFn(P) -> Result<(), BoxError>,
) -> Result<Point, BoxError> {
    Ok(closed_loop::measure_prepared(cluster, "feature", 1, prepare, operation).await?.0)
}

fn expect(found: u64, expected: u64, what: &str) -> Result<(), BoxError> {
    if found == expected { Ok(()) } else { Err(Violation(format!("{found} {what} instead of {expected}")).into()) }
}

//! What default clients get from three nodes with default settings, under overload and faults. The tests print their
//! figures, and need a quiet machine.

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use kv_client::{Client, Operation, Txn};
use kv_relay::{Change, LinkPattern};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::harness::Cluster;
use crate::links::{change_links, start_behind_relay};
use crate::observe::memory_bytes;

const SECOND: Duration = Duration::from_secs(1);
const LINK_BYTES_PER_S: u64 = 250_000;

async fn connect(cluster: &Cluster, count: usize) -> Vec<Client> {
    try_join_all((0..count).map(|_| cluster.client_builder(&[1, 2, 3]).connect())).await.unwrap()
}

fn limit_links(cluster: &Cluster, bytes_per_s: u64) {
    change_links(cluster, LinkPattern::ALL, &Change { rate_bytes_per_s: Some(bytes_per_s), ..Change::default() });
}

fn large_put() -> Txn {
    Txn::new().then(Operation::put("k", Bytes::from(vec![b'v'; 16_000])))
}

/// Starts writes at a fixed rate, whether earlier writes have ended or not. Returns the second of each success.
async fn offer(clients: &[Client], write: &Txn, rate_per_s: f64, seconds: u32) -> Vec<u64> {
    let (start, mut writes) = (Instant::now(), Vec::new());
    for (number, client) in (0..(rate_per_s * f64::from(seconds)) as u32).zip(clients.iter().cycle()) {
        sleep_until(start + (number * SECOND).div_f64(rate_per_s)).await;
        let (client, write) = (client.clone(), write.clone());
        let write = async move { client.txn(write).await.map(|_| start.elapsed().as_secs()) };
        writes.push(tokio::spawn(timeout_at(start + seconds * SECOND, write)));
    }
    try_join_all(writes).await.unwrap().into_iter().flatten().flatten().collect()
}

fn goodput_per_s(successes: &[u64], seconds: Range<u64>) -> f64 {
    successes.iter().filter(|second| seconds.contains(second)).count() as f64 / (seconds.end - seconds.start) as f64
}

/// The load is 40 % of the capacity, and for 15 s the links carry a tenth.
async fn goodput_returns_five_seconds_after_slow_links(engine: &'static str) {
    let cluster = start_behind_relay(engine, &[]).await;
    let (clients, write) = (connect(&cluster, 1).await, large_put());
    let fault = async {
        for (bytes_per_s, seconds) in [(LINK_BYTES_PER_S, 5), (LINK_BYTES_PER_S / 10, 15), (LINK_BYTES_PER_S, 0)] {
            limit_links(&cluster, bytes_per_s);
            sleep(seconds * SECOND).await;
        }
    };
    let ((), successes) = tokio::join!(fault, offer(&clients, &write, 6.0, 30));
    let [before, during, after, later] = [1..5, 5..20, 25..27, 27..30].map(|it| goodput_per_s(&successes, it));
    println!("{engine}: {before:.1} puts/s before, {during:.1} during, {after:.1} after 5 s, {later:.1} after 7 s");
    assert!(after.min(later) >= 0.9 * before);
}

/// Measures the peak with a closed loop, and then offers three times as much.
async fn check_goodput_under_overload(cluster: &Cluster, write: Txn, clients: usize) {
    let (clients, start) = (connect(cluster, clients).await, Instant::now());
    let closed_loop = clients.iter().map(async |client| {
        let mut successes = Vec::new();
        while start.elapsed() < 8 * SECOND {
            client.txn(write.clone()).await.unwrap();
            successes.push(start.elapsed().as_secs());
        }
        successes
    });
    let peak = goodput_per_s(&join_all(closed_loop).await.concat(), 2..8);
    let overloaded = goodput_per_s(&offer(&clients, &write, 3.0 * peak, 30).await, 15..30);
    println!("{}: {peak:.1} writes/s at the peak, {overloaded:.1} under overload", cluster.engine);
    assert!(overloaded >= 0.8 * peak);
    assert!(overloaded < 2.0 * peak, "the closed loop has not reached the capacity");
}

async fn overloaded_links_keep_their_goodput(engine: &'static str) {
    let cluster = start_behind_relay(engine, &[]).await;
    limit_links(&cluster, LINK_BYTES_PER_S);
    check_goodput_under_overload(&cluster, large_put(), 4).await;
}

/// Each write is short, but makes the state machine build and store a value of 1 MB.
async fn an_overloaded_state_machine_keeps_its_goodput(engine: &'static str) {
    let cluster = Cluster::start(engine, 3).await;
    cluster.http_client(&[1]).put("k", &"v".repeat(1_000_000)).await.unwrap();
    check_goodput_under_overload(&cluster, Txn::new().then(Operation::append("k", "v")), 16).await;
}

/// Repeats an operation, and returns the longest time that it has taken.
async fn longest_pause(is_over: &Cell<bool>, mut operation: impl AsyncFnMut()) -> Duration {
    let mut longest = Duration::ZERO;
    while !is_over.get() {
        let since = Instant::now();
        operation().await;
        longest = longest.max(since.elapsed());
    }
    longest
}

/// Returns the pauses of HTTP at a follower, of the default client, and of its watch, in milliseconds.
async fn pauses_with_an_isolated_leader(cluster: &Cluster) -> [u128; 3] {
    const INTERVAL: Duration = Duration::from_millis(10);
    let (leader, client) = (cluster.leader().await, connect(cluster, 1).await.remove(0));
    let (http, mut watch) = (cluster.http_client(&cluster.others(leader)[..1]), client.watch("", None).await.unwrap());
    let is_over = &Cell::new(false);
    let isolate = async {
        sleep(SECOND / 2).await;
        let links = [LinkPattern::out_of(leader), LinkPattern::into(leader)];
        cluster.links().unwrap().change(&links, &Change::cut(true)).unwrap();
        sleep(SECOND).await;
        cluster.leader_of(&cluster.others(leader)).await;
        sleep(SECOND / 2).await;
        is_over.set(true);
        http.put("last", "v").await.unwrap();
    };
    let ((), of_http, of_client, of_watch) = tokio::join!(
        isolate,
        longest_pause(is_over, async || _ = sleep(INTERVAL).then(|()| http.put("http", "v")).await.unwrap()),
        longest_pause(is_over, async || _ = sleep(INTERVAL).then(|()| client.put("native", "v")).await.unwrap()),
        longest_pause(is_over, async || _ = watch.next().await.unwrap().unwrap()),
    );
    [of_http, of_client, of_watch].map(|pause| pause.as_millis())
}

async fn the_default_client_and_its_watch_leave_an_isolated_leader(engine: &'static str) {
    let mut trials = Vec::new();
    for _ in 0..20 {
        trials.push(pauses_with_an_isolated_leader(&start_behind_relay(engine, &[]).await).await);
    }
    let [http, client, watch] = [0, 1, 2].map(|kind| trials.iter().map(|pauses| pauses[kind]).max().unwrap());
    println!("{engine}: HTTP pauses for {http} ms, the client for {client} ms, its watch for {watch} ms\n{trials:?}");
    // A QuePaxa follower hedges without detecting the failure. The leader can only tell it from a missed heartbeat.
    let detection_ms = if engine == "quepaxa" { 75 } else { 0 };
    assert!(client.max(watch) <= http * 12 / 10 + detection_ms);
}

async fn three_nodes_serve_50_000_watches(engine: &'static str) {
    let (cluster, mut watches) = (Cluster::start(engine, 3).await, Vec::new());
    let clients = connect(&cluster, 50).await;
    for client in &clients {
        watches.extend(try_join_all((0..1000).map(|_| client.watch("k", None))).await.unwrap());
    }
    let revision = clients[0].put("k", "v").await.unwrap().revision;
    for watch in &mut watches {
        assert_eq!(watch.next().await.unwrap().unwrap().revision, revision);
    }
    let peaks_mb = [1, 2, 3].map(|id| memory_bytes(cluster.pid(id), "VmHWM") >> 20);
    println!("{engine}: the nodes have used {peaks_mb:?} MiB");
    assert!(peaks_mb.iter().all(|peak| *peak <= 1024));
}

tests!(@groups [ignore = "needs a quiet machine: make test-service-levels"] each_engine: [
    goodput_returns_five_seconds_after_slow_links,
    overloaded_links_keep_their_goodput,
    an_overloaded_state_machine_keeps_its_goodput,
    the_default_client_and_its_watch_leave_an_isolated_leader,
    three_nodes_serve_50_000_watches,
]);

//! Rolling restarts and leadership transfers: no write fails or waits for an election timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kv_client::Client;
use tokio::task::JoinHandle;

use crate::harness::{Cluster, POLL, wait_for};

const CLIENTS: u64 = 4;
/// Leaves the nodes some processor time.
const PAUSE: Duration = Duration::from_millis(1);
/// The nodes' default. A write that takes longer has waited for an election.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

/// An acknowledged put.
#[derive(Clone, Copy)]
struct Put {
    called: Instant,
    returned: Instant,
}

/// Clients whose puts must not fail.
struct PutClients {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Vec<Put>>>,
}

impl PutClients {
    async fn start(cluster: &Cluster) -> PutClients {
        let stop = Arc::new(AtomicBool::new(false));
        let mut clients = Vec::new();
        for number in 0..CLIENTS {
            clients.push(tokio::spawn(put_numbers(number, cluster.client(&[1, 2, 3]).await, stop.clone())));
        }
        PutClients { stop, clients }
    }

    /// Asserts that each key has its last acknowledged value, and that no pause lasted an election timeout.
    async fn finish(self, cluster: &Cluster) {
        self.stop.store(true, Ordering::SeqCst);
        let mut all = Vec::new();
        let reader = cluster.client(&[1, 2, 3]).await;
        for (number, client) in (0..).zip(self.clients) {
            let puts = client.await.unwrap();
            let stored = reader.get(key(number)).await.unwrap().unwrap().value.0;
            assert_eq!(stored, puts.len().to_string().as_bytes(), "client {number}'s last put");
            all.extend(puts);
        }
        all.sort_by_key(|put| put.returned);
        let longest_put = all.iter().map(|put| put.returned - put.called).max().unwrap();
        let pause = all.windows(2).map(|puts| puts[1].returned - puts[0].returned).max().unwrap();
        println!("{} puts, none failed; the longest pause {pause:?}, the longest put {longest_put:?}", all.len());
        assert!(pause < ELECTION_TIMEOUT, "a pause of {pause:?}");
        cluster.assert_same_tables().await;
    }
}

/// Puts ascending numbers from 1.
async fn put_numbers(number: u64, client: Client, stop: Arc<AtomicBool>) -> Vec<Put> {
    let mut puts = Vec::new();
    while !stop.load(Ordering::SeqCst) {
        let called = Instant::now();
        let put = client.put(key(number), (puts.len() + 1).to_string()).await;
        put.unwrap_or_else(|error| panic!("client {number}, after {:?}: {error}", called.elapsed()));
        puts.push(Put { called, returned: Instant::now() });
        tokio::time::sleep(PAUSE).await;
    }
    puts
}

fn key(client: u64) -> String {
    format!("client-{client}")
}

async fn leader_round(cluster: &Cluster) -> u64 {
    cluster.wait_until_up(cluster.leader().await).await.ballot.round
}

/// Stops a node with SIGTERM. Asserts that a leader transfers its leadership before it exits; returns whether it led.
async fn shut_down(cluster: &mut Cluster, id: u64) -> bool {
    let led = cluster.leader().await == id;
    cluster.signal(id, "TERM");
    assert_eq!(cluster.wait_for_exit(id).await.code(), Some(0));
    if led {
        assert!(cluster.log_of(id).contains("leadership transferred"));
        for other in cluster.running() {
            let leader = cluster.wait_until_up(other).await.leader_id;
            assert!(leader.is_some_and(|leader| leader != id), "{id} has exited, and {other} follows {leader:?}");
        }
    }
    led
}

async fn a_rolling_restart_makes_no_write_fail_or_wait_for_an_election(engine: &'static str) {
    const ROUNDS: u64 = 2;
    let mut cluster = Cluster::start(engine, 3).await;
    let before = leader_round(&cluster).await;
    let clients = PutClients::start(&cluster).await;
    let mut transfers = 0;
    for id in (0..ROUNDS).flat_map(|_| 1..=3) {
        transfers += u64::from(shut_down(&mut cluster, id).await);
        cluster.run(id);
        wait_for("the node is ready", async || cluster.is_ready(id).await.then_some(())).await;
    }
    clients.finish(&cluster).await;
    assert!(transfers >= ROUNDS, "every round restarts the leader");
    assert_eq!(leader_round(&cluster).await - before, transfers, "an election without a transfer");
}

async fn a_leadership_transfer_makes_no_write_fail_or_wait_for_an_election(engine: &'static str) {
    let cluster = Cluster::start(engine, 3).await;
    let clients = PutClients::start(&cluster).await;
    for contact in (1..=3).cycle().take(30) {
        let to = cluster.leader().await % 3 + 1;
        assert_eq!(cluster.http_client(&[contact]).transfer(Some(to)).await.unwrap().leader_id, Some(to));
        tokio::time::sleep(POLL).await;
    }
    clients.finish(&cluster).await;
}

tests!(
    each_engine: [
        a_rolling_restart_makes_no_write_fail_or_wait_for_an_election,
        a_leadership_transfer_makes_no_write_fail_or_wait_for_an_election,
    ],
);

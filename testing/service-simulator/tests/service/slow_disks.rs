//! Disks whose syncs take a large part of the clients' timeouts. The capacity stays high, since writes share a sync.

use std::cell::RefCell;
use std::time::Duration;

use consensus_api::NodeId;
use futures_util::future::join_all;
use kv_client::WriteOptions;
use runtime::time::{Instant, sleep};
use service_simulator::Cluster;
use service_simulator::peers::Path;

use crate::{SECOND, get, http, put, start};

const SYNC: Duration = Duration::from_millis(950);
const CLIENTS: u64 = 120;

/// Slows all disks down under a closed loop at the followers. Returns the successful puts in each 5 s from then on.
async fn puts_on_slow_disks(engine: &str, timeout: Duration, loses_leader: bool) -> [u64; 8] {
    let cluster = Cluster::of(engine, 5).await.unwrap();
    let (leader, fault_at) = (cluster.leader().unwrap(), Instant::now() + 2 * SECOND);
    let puts = RefCell::new([0; 8]);
    let run_client = async |number: u64| {
        let client = http(&cluster, &[NodeId((leader.0 + number % 4) % 5 + 1)]);
        while fault_at.elapsed() < 40 * SECOND {
            sleep(Duration::from_millis(runtime::random() % 1000)).await;
            let outcome = client.put(b"k", "v".into(), WriteOptions { timeout, ..WriteOptions::default() }).await;
            if let Some(count) = puts.borrow_mut().get_mut(fault_at.elapsed().as_secs() as usize / 5) {
                *count += u64::from(outcome.is_ok() && Instant::now() > fault_at);
            }
        }
    };
    let fault = async {
        sleep(2 * SECOND).await;
        cluster.ids().into_iter().for_each(|id| cluster.change_costs(id, |costs| costs.disk_delay = SYNC));
        cluster.isolate(loses_leader.then_some(leader).as_slice());
    };
    tokio::join!(biased; fault, join_all((0..CLIENTS).map(&run_client)));
    println!("{:?}", puts.borrow());
    puts.take()
}

/// Without admission, each client would complete two puts in 5 s.
async fn impatient_clients_keep_their_goodput(engine: &str) {
    assert!(puts_on_slow_disks(engine, 3 * SECOND, false).await[1..].iter().all(|puts| *puts >= CLIENTS));
}

async fn goodput_of_impatient_clients_returns_after_an_election(engine: &str) {
    assert!(puts_on_slow_disks(engine, 3 * SECOND, true).await[2..].iter().all(|puts| *puts >= CLIENTS));
}

/// The links carry 24 of the 40 puts per second. The syncs must not hide their queues, which would delay the heartbeats.
async fn full_links_keep_their_goodput_and_their_leader(engine: &str) {
    let (cluster, [leader, ..]) = start(engine).await;
    cluster.ids().into_iter().for_each(|id| cluster.change_costs(id, |costs| costs.disk_delay = SECOND / 5));
    cluster.set_paths(|_, _, lan| Path { bytes_per_second: Some(100_000), ..lan });
    let client = cluster.client().connect().await.unwrap();
    let put = async |number| {
        sleep(number * SECOND / 40).await;
        let is_ok = client.put("k", bytes::Bytes::from(vec![0; 4096])).await.is_ok();
        (is_ok, cluster.status(leader).unwrap().engine.ballot)
    };
    let outcomes = join_all((0..1600).map(&put)).await.split_off(800);
    let served = outcomes.iter().filter(|(is_ok, _)| *is_ok).count();
    assert!(served >= 20 * 24 * 8 / 10, "{served}");
    assert!(outcomes.iter().all(|(_, ballot)| *ballot == outcomes[0].1));
}

async fn a_read_does_not_wait_for_its_timeout_at_a_node_whose_disk_hangs(engine: &str) {
    for hung in 0..2 {
        let (cluster, ids) = start(engine).await;
        cluster.set_disk_hung(ids[hung], true);
        put(&cluster, ids[2], "new").await.unwrap();
        sleep(SECOND / 10).await;
        let since = Instant::now();
        let outcome = get(&cluster, ids[hung]).await;
        // The node waits for 3 s instead of 5 s, and the client's retries fail at once.
        assert!(outcome.is_err() && since.elapsed() < 4 * SECOND, "{outcome:?} after {:?}", since.elapsed());
    }
}

with_each_engine!(
    a_read_does_not_wait_for_its_timeout_at_a_node_whose_disk_hangs,
    full_links_keep_their_goodput_and_their_leader,
    impatient_clients_keep_their_goodput,
    goodput_of_impatient_clients_returns_after_an_election,
);

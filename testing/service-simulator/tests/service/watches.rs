//! Watches at a partitioned node, watches that nobody reads, and many watches.

use futures_util::future::try_join_all;
use kv_client::http::WatchRequest;
use kv_client::{ClientError, WriteOptions};
use runtime::time::{sleep, timeout};
use service_simulator::tcp::BALANCER;
use service_simulator::{Cluster, Costs, Port};

use crate::{SECOND, TIMEOUT, http, leader_first, start};

async fn watches_leave_a_node_that_is_cut_off(engine: &str) {
    let (cluster, _) = start(engine).await;
    // First the leader, then a follower.
    for (round, value) in ["first", "second"].into_iter().enumerate() {
        let mut ids = leader_first(&cluster).await;
        ids.rotate_left(round);
        let request = WatchRequest { prefix: "w".into(), from: None, timeout: TIMEOUT };
        let mut by_http = http(&cluster, &ids).watch(request).await.unwrap();
        // Each client watches at a random node.
        let watch = async |_| cluster.client().connect().await?.watch("w", None).await;
        let by_native = try_join_all((0..12).map(watch)).await.unwrap();
        cluster.isolate(&ids[..1]);
        http(&cluster, &ids[1..]).put(b"w", value.into(), WriteOptions::default()).await.unwrap();
        for mut watch in by_native {
            let change = timeout(3 * SECOND / 2, watch.next()).await.unwrap().unwrap().unwrap();
            assert_eq!(change.item.unwrap().value.0, value);
        }
        assert_eq!(timeout(2 * SECOND, by_http.next()).await.unwrap().unwrap().item.unwrap().value.0, value);
        cluster.isolate(&[]);
    }
}

with_each_engine!(watches_leave_a_node_that_is_cut_off);

#[test]
fn unreachable_members_do_not_delay_a_client_behind_a_balancer() {
    runtime::simulation::run(1, async {
        let cluster = Cluster::of("raft", 7).await.unwrap();
        let (mut host, network) = (cluster.tcp.host("outside"), cluster.tcp.clone());
        host.is_outside = true;
        let builder = cluster.client().endpoints([Port::Native.at(BALANCER)]);
        let reconnects = async move {
            let client = builder.connect().await.unwrap();
            let mut watch = timeout(SECOND / 10, client.watch("w", None)).await.unwrap().unwrap();
            // As in a rolling restart, the later connections are short.
            for (lifetime_s, limit_ms) in [(6, 200); 3].into_iter().chain([(2, 800); 8]) {
                sleep(lifetime_s * SECOND).await;
                client.put("k", "v").await.unwrap();
                network.reset_connections();
                let resumed = async {
                    client.put("w", "v").await.unwrap();
                    watch.next().await.unwrap().unwrap()
                };
                timeout(SECOND / 1000 * limit_ms, resumed).await.unwrap();
            }
        };
        host.start_process(1).spawn(reconnects).await.unwrap();
    });
}

#[test]
fn an_unread_watch_delays_no_other_watch_of_its_connection_and_loses_nothing() {
    runtime::simulation::run(1, async {
        let (cluster, _) = start("paxos").await;
        let client = cluster.client().connect().await.unwrap();
        let (mut unread, mut read) = (client.watch("", None).await.unwrap(), client.watch("", None).await.unwrap());
        let mut revisions = Vec::new();
        // This is twice as much as the client buffers.
        for _ in 0..640 {
            revisions.push(client.put("k", vec![0; 16 << 10]).await.unwrap().revision);
            let change = timeout(SECOND / 10, read.next()).await.unwrap().unwrap().unwrap();
            assert_eq!(Some(&change.revision), revisions.last());
        }
        for revision in revisions {
            assert_eq!(timeout(SECOND, unread.next()).await.unwrap().unwrap().unwrap().revision, revision);
        }
    });
}

#[test]
fn the_watches_of_one_client_fill_all_nodes_and_then_get_a_clear_error() {
    runtime::simulation::run(1, async {
        let flags = ["--engine=raft", "--memory-mb=256"].map(String::from).to_vec();
        let cluster = Cluster::new(vec![flags; 3], 3, &Costs::typical()).unwrap();
        cluster.wait_for_leader().await.unwrap();
        let (client, mut watches) = (cluster.client().connect().await.unwrap(), Vec::new());
        let error = loop {
            match try_join_all((0..100).map(|_| client.watch("k", None))).await {
                Ok(more) => watches.extend(more),
                Err(error) => break error,
            }
        };
        assert!(
            matches!(&error, ClientError::TooManyWatches { message } if message.contains("--memory-mb")),
            "{error}"
        );
        assert!(watches.len() > 8_000, "{}", watches.len());
        let revision = client.put("k", "v").await.unwrap().revision;
        for watch in &mut watches {
            assert_eq!(timeout(SECOND, watch.next()).await.unwrap().unwrap().unwrap().revision, revision);
        }
    });
}

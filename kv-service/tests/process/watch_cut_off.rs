//! A watch resumes at another node if its node is partitioned from the others.

use std::time::{Duration, Instant};

use kv_client::http::WatchRequest;
use kv_client::{Change, HttpClient};
use kv_relay::{Change as LinkChange, LinkPattern};

use crate::harness::{Cluster, QUICK_ELECTIONS, TIMEOUT};
use crate::links::{change_links, start_behind_relay};

/// Far more than a node takes to notice that it is partitioned, and far less than the silence of a lost connection.
const MOVED_WITHIN: Duration = Duration::from_secs(15);

fn cut(cluster: &Cluster, node: u64, is_cut: bool) {
    for links in [LinkPattern::out_of(node), LinkPattern::into(node)] {
        change_links(cluster, links, &LinkChange::cut(is_cut));
    }
}

fn value(change: Change) -> String {
    String::from_utf8(change.item.expect("a put").value.to_vec()).unwrap()
}

async fn watches_leave_a_node_that_is_cut_off(engine: &'static str) {
    let cluster = start_behind_relay(engine, &QUICK_ELECTIONS).await;
    let client = cluster.client(&[1, 2, 3]).await;
    for round in 0..2 {
        // First the leader, to which the Rust client is connected, then a follower.
        let leader = cluster.leader().await;
        let node = if round == 0 { leader } else { cluster.others(leader)[0] };
        let others = cluster.others(node);
        let (before, after) = (format!("before {round}"), format!("after {round}"));
        client.put("w", before.clone()).await.unwrap();

        let http = HttpClient::new([cluster.http(node), cluster.http(others[0]), cluster.http(others[1])]).unwrap();
        let mut by_http = http.watch(WatchRequest { prefix: "w".into(), from: None, timeout: TIMEOUT }).await.unwrap();
        let mut by_native = client.watch("w", None).await.unwrap();
        cut(&cluster, node, true);
        cluster.http_client(&others).put_until_ok("w", &after).await;
        let since = Instant::now();
        let (by_http, by_native) = tokio::join!(by_http.next(), by_native.next());
        assert_eq!((value(by_http.unwrap()), value(by_native.unwrap().unwrap())), (after.clone(), after));
        assert!(since.elapsed() < MOVED_WITHIN, "{:?}", since.elapsed());
        cut(&cluster, node, false);
    }
}

tests!(each_engine: [watches_leave_a_node_that_is_cut_off]);

//! Cut links and lost packets, by a relay between the nodes.

use std::time::{Duration, Instant};

use kv_client::protocol::{RoleReply, StatusReply};
use kv_relay::{Change, LinkPattern, LinkReport, Share};

use crate::harness::{Cluster, QUICK_ELECTIONS};
use crate::metrics::samples;
use crate::writers::{Writers, check};

/// Starts three nodes that reach each other only through a relay.
pub async fn start_behind_relay(engine: &'static str, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(engine, 3, flags);
    add_relay(&mut cluster).await;
    cluster.start_all().await;
    cluster
}

/// Puts a relay between nodes that are not started yet.
pub async fn add_relay(cluster: &mut Cluster) {
    cluster.add_relay(1).await.unwrap();
}

/// Changes the faults of the matching links.
pub fn change_links(cluster: &Cluster, links: LinkPattern, change: &Change) {
    cluster.links().unwrap().change(&[links], change).unwrap();
}

fn reports(cluster: &Cluster) -> Vec<LinkReport> {
    cluster.links().unwrap().show(&[LinkPattern::ALL]).unwrap()
}

async fn a_cluster_serves_while_links_are_cut(engine: &'static str) {
    let cluster = start_behind_relay(engine, &QUICK_ELECTIONS).await;
    let writers = Writers::start(&cluster);
    // The first leader can only receive, the second one can only send.
    for cut in [LinkPattern::out_of, LinkPattern::into] {
        writers.progress(100).await;
        a_leader_with_cut_links_is_replaced(&cluster, cut).await;
        writers.progress(100).await;
        change_links(&cluster, LinkPattern::ALL, &Change::cut(false));
        cluster.leader().await;
    }
    check(&cluster, &writers.finish().await).await;
    no_node_leads_while_all_links_are_cut(&cluster).await;
}

async fn a_leader_with_cut_links_is_replaced(cluster: &Cluster, cut: fn(u64) -> LinkPattern) {
    let old = cluster.leader().await;
    let others = cluster.others(old);
    let since = Instant::now();
    change_links(cluster, cut(old), &Change::cut(true));
    let pause = cluster.http_client(&others).with_timeout(Duration::from_secs(1)).put_until_ok("k", "after").await;
    cluster.wait_for_status(old, "the old leader steps down", |status| status.role != RoleReply::Leader).await;
    let elapsed = since.elapsed();
    println!("{}, cut {}: served after {pause:?}, stepped down within {elapsed:?}", cluster.engine, cut(old));
    // Followers suspect the leader after one to two election timeouts of 200 ms, and a node closes connections to an
    // unreachable peer after 1.5 s. The rest is reserve for a busy machine.
    assert!(elapsed < Duration::from_secs(10), "{elapsed:?}");
    for id in &others {
        let follows = |status: &StatusReply| status.leader_id.is_some_and(|leader| others.contains(&leader));
        cluster.wait_for_status(*id, "the others have a leader", follows).await;
    }
}

/// This also shows that the nodes reach each other only through the relay.
async fn no_node_leads_while_all_links_are_cut(cluster: &Cluster) {
    change_links(cluster, LinkPattern::ALL, &Change::cut(true));
    for id in 1..=3 {
        let has_no_leader = |status: &StatusReply| status.role != RoleReply::Leader && status.leader_id.is_none();
        cluster.wait_for_status(id, "no node leads", has_no_leader).await;
    }
    let rejected = cluster.http_client(&[1, 2, 3]).with_timeout(Duration::from_millis(300)).put("k", "cut").await;
    assert!(rejected.is_err(), "{rejected:?}");
    for report in reports(cluster) {
        assert!(report.counters.delivered > 0 && report.counters.dropped_cut > 0, "{report}");
    }
    change_links(cluster, LinkPattern::ALL, &Change::cut(false));
    cluster.leader().await;
    cluster.http_client(&[2]).put("k", "after").await.unwrap();
    cluster.assert_same_tables().await;
}

/// First with the defaults, then with slow disks and several replication streams.
async fn appends_are_applied_once_and_in_order_despite_packet_loss(engine: &'static str) {
    for (appends, flags) in [(1000, &[][..]), (500, &["--log-delay-ms", "2", "--replication-streams", "4"])] {
        let cluster = start_behind_relay(engine, flags).await;
        let before = reports(&cluster).iter().map(|report| report.counters.packets).sum::<u64>();
        change_links(&cluster, LinkPattern::ALL, &Change::loss(Share::from_permille(50)));
        let writers = Writers::start(&cluster);
        writers.progress(appends).await;
        let journals = writers.finish().await;
        let after = reports(&cluster);
        let packets = after.iter().map(|report| report.counters.packets).sum::<u64>() - before;
        let lost = after.iter().map(|report| report.counters.dropped_loss).sum::<u64>();
        assert!(lost > 50 && (30..70).contains(&(lost * 1000 / packets)), "{lost} of {packets} packets were lost");
        change_links(&cluster, LinkPattern::ALL, &Change::loss(Share::NONE));
        cluster.leader().await;
        check(&cluster, &journals).await;
        let warned = cluster.log_of(1).contains("for experiments only");
        assert_eq!(warned, !flags.is_empty(), "a node warns about --log-delay-ms");
    }
}

tests!(each_engine: [a_cluster_serves_while_links_are_cut, appends_are_applied_once_and_in_order_despite_packet_loss]);

#[tokio::test(flavor = "multi_thread")]
async fn nodes_connect_over_a_round_trip_that_their_election_timeout_allows() {
    let mut cluster = Cluster::new("raft", 2, &["--election-timeout-ms", "4000"]);
    add_relay(&mut cluster).await;
    change_links(&cluster, LinkPattern::ALL, &Change { delay_us: Some(800_000), ..Change::default() });
    cluster.run_all();
    // A node bootstraps once it has exchanged hellos with the other founder.
    cluster.wait_until_up(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reordered_packets_do_not_count_as_lost() {
    let cluster = start_behind_relay("raft", &["--election-timeout-ms", "10000"]).await;
    let (leader, value) = (cluster.leader().await, "v".repeat(500_000));
    let client = cluster.http_client(&[leader]);
    change_links(&cluster, LinkPattern::ALL, &Change { delay_us: Some(40_000), ..Change::default() });
    client.put("k", &value).await.unwrap();
    let counts = || {
        let samples = samples(&cluster, leader);
        ["lost_packets", "sent_datagrams"].map(|name| samples[&format!("quorate_wire_{name}_total")])
    };
    let [lost_before, sent_before] = counts();
    let reorder = Change { reorder: Some(Share::from_permille(250)), ..Change::default() };
    change_links(&cluster, LinkPattern::ALL, &reorder);
    for _ in 0..3 {
        client.put("k", &value).await.unwrap();
    }
    let [lost, sent] = counts();
    let (lost, sent) = (lost - lost_before, sent - sent_before);
    assert!(lost < sent / 50.0, "{lost} of {sent} packets count as lost");
}

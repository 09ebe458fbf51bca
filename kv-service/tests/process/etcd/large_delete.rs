//! Commands whose work grows with the state, such as a range delete of 600,000 keys, on nodes whose memory the kernel limits.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_proto::kv_client::KvClient;
use etcd_proto::lease_client::LeaseClient;
use etcd_proto::request_op::Request;
use etcd_proto::{LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RequestOp, TxnRequest};
use futures_util::{StreamExt, stream};
use kv_api::{ImportRequest, ImportStep, Item, Operation, ScanItem, Txn};
use kv_client::http::HttpClient;
use local_cluster::etcd::put_request;
use serde_json::json;

use super::{PATIENT, base64};
use crate::harness::Cluster;
use crate::observe::memory_bytes;

const KEYS: u64 = 600_000;
const KEYS_PER_TXN: u64 = 120;
/// The defaults in a cgroup of 512 MiB. A node reads its cgroup before the test can move it.
const LIMITS: [&str; 2] = ["--memory-mb=256", "--index-memory-mb=128"];

/// A cgroup of 512 MiB.
struct Cgroup(PathBuf);

impl Cgroup {
    fn around(pid: u32) -> Cgroup {
        let version_1 = Path::new("/sys/fs/cgroup/memory");
        let (root, limit) = if version_1.exists() {
            (version_1, "memory.limit_in_bytes")
        } else {
            (Path::new("/sys/fs/cgroup"), "memory.max")
        };
        let group = Cgroup(root.join(format!("quorate-test-{pid}")));
        fs::create_dir_all(&group.0).unwrap();
        fs::write(group.0.join(limit), "512M").unwrap();
        fs::write(group.0.join("cgroup.procs"), pid.to_string()).unwrap();
        group
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        drop(fs::remove_dir(&self.0));
    }
}

fn key(number: u64) -> String {
    format!("a/{number:098}")
}

fn put(request: PutRequest) -> RequestOp {
    RequestOp { request: Some(Request::RequestPut(request)) }
}

async fn fill(cluster: &Cluster, keys: u64, lease: i64) {
    let client = cluster.etcd(1).grpc(KvClient::with_origin);
    // The factor has no common divisor with the number of keys, so it scatters them.
    let put = |number| put(PutRequest { lease, ..put_request(&key(number * 370_811 % KEYS), "v") });
    let write = async |txn: u64| {
        let success = (txn * KEYS_PER_TXN..(txn + 1) * KEYS_PER_TXN).map(put).collect();
        client.clone().txn(TxnRequest { success, ..Default::default() }).await.unwrap();
    };
    stream::iter(0..keys / KEYS_PER_TXN).for_each_concurrent(4, &write).await;
}

/// Compares the peak of a node's memory with its earlier size.
fn assert_growth_is_below(cluster: &Cluster, id: u64, before_bytes: u64, bound_mb: u64) {
    let additional_mb = memory_bytes(cluster.pid(id), "VmHWM:").saturating_sub(before_bytes) >> 20;
    println!("node {id}: {} MiB before, {additional_mb} MiB more", before_bytes >> 20);
    assert!(additional_mb < bound_mb, "node {id} has needed {additional_mb} MiB more");
}

async fn a_large_range_delete_stays_within_the_memory_limit(engine: &'static str) {
    let mut groups = Vec::new();
    let mut cluster = Cluster::start_with_etcd(engine, 3, &[PATIENT, LIMITS].concat()).await;
    groups.extend(cluster.pids().map(|(_, pid)| Cgroup::around(pid)));
    fill(&cluster, KEYS, 0).await;
    cluster.assert_same_tables().await;
    let before = [1, 2, 3].map(|id| (id, cluster.resident_bytes(id)));

    let range = json!({ "key": base64("a/"), "range_end": base64("a0") });
    let watches = [json!({ "key": base64(key(KEYS - 1)) }), range.clone()].map(|keys| {
        let mut watch = cluster.etcd(2).post("/v3/watch", &json!({ "create_request": keys }));
        assert!(watch.line().unwrap().contains("created"));
        watch
    });
    let client = cluster.client(&[2]).await;
    let mut native = client.watch("a/", None).await.unwrap();
    assert_eq!(cluster.etcd(1).call("/v3/kv/deleterange", &range)["deleted"], KEYS.to_string());
    let [one, all] = watches.map(|mut watch| watch.line().unwrap());
    assert!(one.contains("DELETE") && all.contains("compact_revision"), "{one:.200} {all:.200}");
    for number in 0..KEYS {
        assert_eq!(native.next().await.unwrap().unwrap().key.0, key(number));
    }
    cluster.assert_same_tables().await;
    for (id, before) in before {
        assert_growth_is_below(&cluster, id, before, 128);
    }

    cluster.kill_all();
    cluster.run_all();
    groups.extend(cluster.pids().map(|(_, pid)| Cgroup::around(pid)));
    cluster.ensure_leader().await;
    cluster.assert_same_tables().await;
    assert_eq!(cluster.etcd(3).get(&key(0)).await.unwrap(), None);
}

/// Starts one node in a cgroup. The cgroup comes first, so that it is dropped after the node.
async fn limited_node(engine: &'static str) -> (Cgroup, Cluster) {
    let cluster = Cluster::start_with_etcd(engine, 1, &[PATIENT, LIMITS].concat()).await;
    (Cgroup::around(cluster.pid(1)), cluster)
}

/// The index and the other memory have 384 MiB together.
async fn assert_peak_is_within_the_limits(cluster: &Cluster) {
    cluster.assert_same_tables().await;
    let peak_mb = memory_bytes(cluster.pid(1), "VmHWM:") >> 20;
    println!("the peak is {peak_mb} MiB");
    assert!(peak_mb < 384);
}

async fn the_end_of_the_largest_lease_stays_within_the_memory_limit(engine: &'static str) {
    let (_group, cluster) = limited_node(engine).await;
    cluster.etcd(1).call("/v3/lease/grant", &json!({ "ID": 7, "TTL": 3600 }));
    fill(&cluster, 1 << 17, 7).await;
    cluster.etcd(1).call("/v3/lease/revoke", &json!({ "ID": 7 }));
    assert_eq!(cluster.etcd(1).get(&key(0)).await.unwrap(), None);
    assert_peak_is_within_the_limits(&cluster).await;
}

async fn lists_of_leases_and_of_their_keys_stay_within_the_memory_limit(engine: &'static str) {
    const LEASES: i64 = 100_000;
    let (_group, cluster) = limited_node(engine).await;
    let client = cluster.etcd(1).grpc(LeaseClient::with_origin);
    let grant = async |id| {
        client.clone().lease_grant(LeaseGrantRequest { id, ttl: 3600 }).await.unwrap();
    };
    stream::iter(1..=LEASES).for_each_concurrent(128, &grant).await;
    let before = memory_bytes(cluster.pid(1), "VmHWM:");
    assert_eq!(cluster.etcd(1).call("/v3/lease/leases", &json!({}))["leases"].as_array().unwrap().len() as i64, LEASES);
    assert_growth_is_below(&cluster, 1, before, 40);

    let keys = async || {
        let mut client = client.clone().max_decoding_message_size(usize::MAX);
        client
            .lease_time_to_live(LeaseTimeToLiveRequest { id: 7, keys: true })
            .await
            .map(|found| found.get_ref().keys.len())
    };
    fill(&cluster, 12_000, 7).await;
    assert_eq!(keys().await.unwrap(), 12_000);
    fill(&cluster, 1 << 17, 7).await;
    let beyond_the_share = keys().await.unwrap_err();
    assert!(beyond_the_share.message().contains("12582912"), "{beyond_the_share}");
}

async fn puts_that_copy_large_values_stay_within_the_memory_limit(engine: &'static str) {
    let (_group, cluster) = limited_node(engine).await;
    let (mut client, value) = (cluster.etcd(1).grpc(KvClient::with_origin), "v".repeat(1_000_000));
    for number in 0..202 {
        client.put(put_request(&key(number), &value)).await.unwrap();
    }
    let before = cluster.resident_bytes(1);
    let copy = |number| put(PutRequest { ignore_value: true, ..put_request(&key(number), "") });
    let txn = |success| TxnRequest { success, ..Default::default() };
    let nested =
        |numbers: Range<u64>| RequestOp { request: Some(Request::RequestTxn(txn(numbers.map(copy).collect()))) };
    for (count, is_accepted) in [(201, true), (202, false), (201, true)] {
        let outcome = client.txn(txn(vec![nested(0..100), nested(100..count)])).await;
        assert_eq!(outcome.is_ok(), is_accepted, "{count} values: {:?}", outcome.err());
    }
    let append = |number| Operation::Append { key: key(number).into_bytes().into(), suffix: "end".into() };
    let appends = Txn { then: (0..128).map(append).collect(), ..Txn::default() };
    cluster.client(&[1]).await.txn(appends).await.unwrap();
    assert!(
        cluster.etcd(1).get(&key(127)).await.unwrap().is_some_and(|found| found.value == (value + "end").as_bytes())
    );
    assert_peak_is_within_the_limits(&cluster).await;
    assert_growth_is_below(&cluster, 1, before, 64);
}

async fn an_import_and_its_cancellation_stay_within_the_memory_limit(engine: &'static str) {
    const STEP_KEYS: u64 = 4000;
    let (_group, cluster) = limited_node(engine).await;
    let client = HttpClient::new([cluster.http(1)]).unwrap();
    let run = async |step| client.import(&ImportRequest { id: 1, step }, Duration::from_secs(60)).await.unwrap();
    let item = Item { value: "v".into(), version: 1, create_revision: 2, mod_revision: 2, session: None };
    let item = |number| ScanItem { key: key(number).into_bytes().into(), item: item.clone() };
    let add_all = async || {
        run(ImportStep::Begin).await;
        for offset in (0..KEYS).step_by(STEP_KEYS as usize) {
            run(ImportStep::Add { offset, items: (offset..offset + STEP_KEYS).map(item).collect() }).await;
        }
    };
    add_all().await;
    let before = cluster.resident_bytes(1);
    run(ImportStep::Cancel).await;
    assert_growth_is_below(&cluster, 1, before, 64);
    add_all().await;
    assert_eq!(run(ImportStep::Finish { keys: KEYS, revision: 2, leases: Vec::new() }).await.revision, Some(2));
    assert_peak_is_within_the_limits(&cluster).await;
}

mod long {
    use super::*;

    with_prerequisites!(
        needs_cgroups,
        each_engine: [a_large_range_delete_stays_within_the_memory_limit],
        raft: [
            the_end_of_the_largest_lease_stays_within_the_memory_limit,
            lists_of_leases_and_of_their_keys_stay_within_the_memory_limit
        ],
        paxos: [puts_that_copy_large_values_stay_within_the_memory_limit],
        quepaxa: [an_import_and_its_cancellation_stay_within_the_memory_limit]
    );
}

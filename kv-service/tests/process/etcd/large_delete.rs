//! A range delete of 600,000 keys, with watches, on nodes whose memory the kernel limits.

use std::fs;
use std::path::{Path, PathBuf};

use etcd_proto::kv_client::KvClient;
use etcd_proto::request_op::Request;
use etcd_proto::{RequestOp, TxnRequest};
use futures_util::{StreamExt, stream};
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

async fn fill(cluster: &Cluster) {
    let client = cluster.etcd(1).grpc(KvClient::with_origin);
    // The factor has no common divisor with the number of keys, so it scatters them.
    let put =
        |number| RequestOp { request: Some(Request::RequestPut(put_request(&key(number * 370_811 % KEYS), "v"))) };
    let write = async |txn: u64| {
        let success = (txn * KEYS_PER_TXN..(txn + 1) * KEYS_PER_TXN).map(put).collect();
        client.clone().txn(TxnRequest { success, ..Default::default() }).await.unwrap();
    };
    stream::iter(0..KEYS / KEYS_PER_TXN).for_each_concurrent(4, &write).await;
}

async fn a_large_range_delete_stays_within_the_memory_limit(engine: &'static str) {
    let mut groups = Vec::new();
    let mut cluster = Cluster::start_with_etcd(engine, 3, &[PATIENT, LIMITS].concat()).await;
    groups.extend(cluster.pids().map(|(_, pid)| Cgroup::around(pid)));
    fill(&cluster).await;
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
        let additional_mb = (memory_bytes(cluster.pid(id), "VmHWM:") - before) >> 20;
        println!("node {id}: {} MiB before, {additional_mb} MiB more", before >> 20);
        assert!(additional_mb < 128, "node {id} has needed {additional_mb} MiB more");
    }

    cluster.kill_all();
    cluster.run_all();
    groups.extend(cluster.pids().map(|(_, pid)| Cgroup::around(pid)));
    cluster.ensure_leader().await;
    cluster.assert_same_tables().await;
    assert_eq!(cluster.etcd(3).get(&key(0)).await.unwrap(), None);
}

mod long {
    use super::*;

    with_prerequisites!(needs_cgroups, each_engine: [a_large_range_delete_stays_within_the_memory_limit]);
}

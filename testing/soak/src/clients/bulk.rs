//! The client that gives the nodes of a long run their data, and tells the [model](crate::live_data) about it.
//!
//! The keys are divided into shards of 8 MiB, and are written in random order. After the first fill, the client repeats
//! this cycle through etcd's API:
//!
//! ```text
//!   overwrite keys ─▶ attach long keys to a lease ─▶ resume watches, and disconnect ─▶ delete a shard ─▶ fill it ─▶ revoke
//! ```
//!
//! Each request is repeated until it succeeds, so the model knows the keys exactly.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use consensus_api::SeededRandom;
use etcd_proto::kv_client::KvClient;
use etcd_proto::lease_client::LeaseClient;
use etcd_proto::{
    CompactRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, request_op,
};
use local_cluster::etcd::{Channel, channel, resume_watches};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::RETRY_PAUSE;
use crate::BoxError;
use crate::faults::{RECOVERY_LIMIT, SERVICE_LIMIT};
use crate::live_data::{HISTORY_BYTES, LiveData};

const SHARD_MB: u64 = 8;
const SHARD_KEYS: u64 = 2000;
/// The sizes of the values, by the number of their key. They are in blocks with many and with few changes, and in records
/// of their own. [`SHARD_KEYS`] of them have about [`SHARD_MB`].
const VALUE_BYTES: [usize; 5] = [256, 256, 2000, 2000, 16_000];
const PUTS_PER_TXN: usize = 64;
const LEASED_KEYS: u64 = 256;
const LEASED_KEY_BYTES: usize = 4000;
const LEASE_TTL_S: i64 = 3600;
/// The pause after each transaction of a cycle, which gives about 1 MiB/s.
const TXN_PAUSE: Duration = Duration::from_millis(250);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Bulk {
    nodes: Vec<SocketAddr>,
    data: Arc<Mutex<LiveData>>,
    shards: u64,
    random: SeededRandom,
    /// The random bytes of which each value is a part.
    bytes: Bytes,
    pub(crate) cycles: u64,
    pub(crate) resumed_watches: u64,
}

impl Bulk {
    pub(crate) fn new(nodes: Vec<SocketAddr>, data: Arc<Mutex<LiveData>>, store_mb: u64, seed: u64) -> Bulk {
        let mut random = SeededRandom::new(seed);
        let bytes = (0..1 << 17).flat_map(|_| random.next_u64().to_le_bytes()).collect();
        Bulk { nodes, data, shards: store_mb.div_ceil(SHARD_MB), random, bytes, cycles: 0, resumed_watches: 0 }
    }

    /// Writes all keys, and then as many cycles as the history holds, as fast as the cluster accepts them. So the
    /// history has its final content before the faults begin.
    pub(crate) async fn fill(&mut self) -> Result<(), BoxError> {
        let keys = (0..SHARD_KEYS).flat_map(|number| (0..self.shards).map(move |shard| (shard, number)));
        let puts = keys.collect::<Vec<_>>().into_iter().map(|(shard, number)| self.put(shard, number)).collect();
        self.write(puts, Duration::ZERO).await?;
        for _ in 0..(HISTORY_BYTES >> 20) / SHARD_MB {
            self.cycle(|| Duration::ZERO).await?;
        }
        (self.cycles, self.resumed_watches) = (0, 0);
        Ok(())
    }

    /// Repeats the cycle until `stop` is set.
    pub(crate) async fn run(&mut self, stop: &AtomicBool, throttle: u32) -> Result<(), BoxError> {
        while !stop.load(Ordering::Relaxed) {
            let pause = || if stop.load(Ordering::Relaxed) { Duration::ZERO } else { TXN_PAUSE * throttle.isqrt() };
            self.cycle(pause).await?;
        }
        Ok(())
    }

    async fn cycle(&mut self, pause: impl Fn() -> Duration) -> Result<(), BoxError> {
        self.cycles += 1;
        let (shard, lease) = (self.random.below(self.shards), self.random.below(1 << 62).cast_signed() + 1);
        let keys: BTreeSet<_> =
            (0..4 * PUTS_PER_TXN).map(|_| (self.random.below(self.shards), self.random.below(SHARD_KEYS))).collect();
        let puts: Vec<_> = keys.into_iter().map(|(shard, number)| self.put(shard, number)).collect();
        let watched: Vec<Bytes> = puts.iter().step_by(4).map(|put| put.key.clone()).collect();
        let first_revision = self.write(puts, pause()).await?;
        self.attach_keys(lease, pause()).await?;
        self.resume_watches(&watched, first_revision).await;
        self.delete(&shard_prefix(shard)).await?;
        let puts: Vec<_> = (0..SHARD_KEYS).map(|number| self.put(shard, number)).collect();
        for puts in puts.chunks(PUTS_PER_TXN) {
            self.write(puts.to_vec(), pause()).await?;
        }
        self.revoke(lease).await?;
        Ok(())
    }

    /// Deletes all shards but the first, compacts the history, and compares the number of keys with the model.
    pub(crate) async fn shrink(&mut self) -> Result<(), BoxError> {
        for shard in 1..self.shards {
            self.delete(&shard_prefix(shard)).await?;
        }
        let range =
            RangeRequest { key: "bulk/".into(), range_end: "bulk0".into(), count_only: true, ..Default::default() };
        let counted = kv(self.nodes[0]).range(range).await?.into_inner();
        let (revision, expected) = (counted.header.unwrap_or_default().revision, self.data.lock().keys());
        if usize::try_from(counted.count) != Ok(expected) {
            return Err(format!("the store has {} bulk keys instead of {expected}", counted.count).into());
        }
        kv(self.nodes[0]).compact(CompactRequest { revision, physical: false }).await?;
        Ok(())
    }

    fn put(&mut self, shard: u64, number: u64) -> PutRequest {
        // The factor is odd, so each number has a name of its own.
        let key = format!("{}{:08x}", shard_prefix(shard), (number as u32).wrapping_mul(0x9e37_79b1));
        let value_bytes = VALUE_BYTES[number as usize % VALUE_BYTES.len()];
        let start = self.random.below((self.bytes.len() - value_bytes) as u64) as usize;
        PutRequest { key: key.into(), value: self.bytes.slice(start..start + value_bytes), ..PutRequest::default() }
    }

    /// Writes keys, and returns the revision of the first.
    async fn write(&mut self, puts: Vec<PutRequest>, pause: Duration) -> Result<i64, BoxError> {
        let mut first_revision = None;
        for puts in puts.chunks(PUTS_PER_TXN) {
            for put in puts {
                self.data.lock().put(&String::from_utf8_lossy(&put.key), put.value.len(), put.lease != 0);
            }
            let success =
                puts.iter().map(|put| RequestOp { request: Some(request_op::Request::RequestPut(put.clone())) });
            let txn = TxnRequest { success: success.collect(), ..TxnRequest::default() };
            let attempt = |node| {
                let txn = txn.clone();
                async move { kv(node).txn(txn).await.map(|response| response.into_inner()).map_err(BoxError::from) }
            };
            first_revision.get_or_insert(self.repeat(attempt).await?.header.unwrap_or_default().revision);
            sleep(pause).await;
        }
        Ok(first_revision.unwrap_or(0))
    }

    async fn attach_keys(&mut self, lease: i64, pause: Duration) -> Result<(), BoxError> {
        self.repeat(|node| async move {
            let granted = leases(node).lease_grant(LeaseGrantRequest { id: lease, ttl: LEASE_TTL_S }).await;
            unless_repeated(granted.map(drop).map_err(BoxError::from), "lease already exists")
        })
        .await?;
        let key = |number| format!("{:.<LEASED_KEY_BYTES$}", format!("bulk/leased/{lease}/{number}"));
        let puts =
            (0..LEASED_KEYS).map(|number| PutRequest { key: key(number).into(), lease, ..PutRequest::default() });
        self.write(puts.collect(), pause).await.map(drop)
    }

    async fn revoke(&mut self, lease: i64) -> Result<(), BoxError> {
        self.repeat(|node| async move {
            let revoked = leases(node).lease_revoke(LeaseRevokeRequest { id: lease }).await;
            unless_repeated(revoked.map(drop).map_err(BoxError::from), "lease not found")
        })
        .await?;
        self.data.lock().delete(&format!("bulk/leased/{lease}/"));
        Ok(())
    }

    /// Resumes watches at each node. A node with a fault may fail to serve them.
    async fn resume_watches(&mut self, keys: &[Bytes], revision: i64) {
        let at_nodes = self.nodes.iter().map(|node| timeout(ATTEMPT_TIMEOUT, resume_watches(*node, keys, revision, 1)));
        let served = futures_util::future::join_all(at_nodes).await.into_iter().flatten().flatten().count();
        self.resumed_watches += (served * keys.len()) as u64;
    }

    async fn delete(&mut self, prefix: &str) -> Result<(), BoxError> {
        let (key, range_end) = (Bytes::from(prefix.to_owned()), Bytes::from(format!("{prefix}\x7f")));
        self.repeat(|node| {
            let request = DeleteRangeRequest { key: key.clone(), range_end: range_end.clone(), prev_kv: false };
            async move { Ok(kv(node).delete_range(request).await?) }
        })
        .await?;
        self.data.lock().delete(prefix);
        Ok(())
    }

    /// Repeats a request at one node after the other, until it succeeds.
    async fn repeat<R, F>(&mut self, attempt: impl Fn(SocketAddr) -> F) -> Result<R, BoxError>
    where
        F: Future<Output = Result<R, BoxError>>,
    {
        let deadline = tokio::time::Instant::now() + SERVICE_LIMIT + RECOVERY_LIMIT;
        loop {
            match timeout(ATTEMPT_TIMEOUT, attempt(self.nodes[0])).await.unwrap_or_else(|late| Err(late.into())) {
                Ok(response) => return Ok(response),
                Err(error) if tokio::time::Instant::now() > deadline => {
                    return Err(format!("a request of the bulk client keeps failing: {error}").into());
                }
                Err(_) => self.nodes.rotate_left(1),
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

fn shard_prefix(shard: u64) -> String {
    format!("bulk/{shard:04}/")
}

/// Accepts the error that a request gets if an earlier attempt has succeeded.
fn unless_repeated(outcome: Result<(), BoxError>, error_of_repetition: &str) -> Result<(), BoxError> {
    outcome.or_else(|error| if error.to_string().contains(error_of_repetition) { Ok(()) } else { Err(error) })
}

fn kv(node: SocketAddr) -> KvClient<Channel> {
    let (channel, origin) = channel(node);
    KvClient::with_origin(channel, origin)
}

fn leases(node: SocketAddr) -> LeaseClient<Channel> {
    let (channel, origin) = channel(node);
    LeaseClient::with_origin(channel, origin)
}

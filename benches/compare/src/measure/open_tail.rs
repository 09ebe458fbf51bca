//! Measures an election with an open tail: entries that the leader has sent, and that no node knows to be committed.
//!
//! ```text
//!   puts ──▶ node 1 ──── entries ────▶ followers          then: node 1 is killed, node 2 campaigns
//!                   ◀─╳─ acknowledgements
//! ```
//!
//! The case must set an election timeout so long that node 1 keeps leading. It needs the relay, so its nodes are on this
//! machine, and get their puts directly from this process.

use std::time::{Duration, Instant};

use compare::BoxError;
use kv_client::{HttpClient, HttpError, WriteOptions};
use kv_relay::{LinkName, LinkPattern};
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::Violation;
use super::cluster::Cluster;
use super::metrics::{Metrics, growth};
use crate::figure::{Figure, Figures};
use crate::hosts::Signal;
use crate::plan::OpenTail;

const VALUE_BYTES: usize = OpenTail::VALUE_BYTES;
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Fails unless each node holds exactly its part of the tail, and the next leader commits all of it.
pub(super) async fn measure(tail: &OpenTail, cluster: &mut Cluster<'_>) -> Result<Figures, BoxError> {
    let client = HttpClient::new([cluster.nodes[&2].http.to_string()])?;
    let put = || client.put(b"key", vec![b'v'; VALUE_BYTES].into(), WriteOptions::default());
    let revision = put().await?.revision;
    cluster.wait_in_sync().await?;
    open(tail, cluster).await?;
    sleep(Duration::from_millis(cluster.setup.case.warmup_ms)).await;
    cluster.signal(1, Signal::Kill).await?;
    let before = cluster.metrics(&cluster.running()).await?;
    let since = Instant::now();
    cluster.campaign(2).await?;
    let (written, puts_max) = match put().await {
        // A node gives up on a request half a second after an election. The next request waits for the same tail.
        Err(HttpError::Unknown { .. }) => (put().await?, 2),
        first => (first?, 1),
    };
    let took = since.elapsed();
    // The put can be acknowledged while a follower is still learning the tail. Those bytes count too.
    cluster.wait_in_sync().await?;
    let after = cluster.metrics(&cluster.running()).await?;
    if !(1..=puts_max).contains(&written.revision.saturating_sub(revision + tail.entries)) {
        return Err(Violation(format!("revision {} follows {revision} and the tail", written.revision)).into());
    }
    let figures = [
        (Figure::FirstPutUs, Some(took.as_micros() as f64)),
        (Figure::MovedBytes, growth(&before, &after, "received_bytes")),
        (Figure::RewrittenEntries, growth(&before, &after, "log_rewritten_entries")),
    ];
    Ok(figures.into_iter().filter_map(|(figure, value)| Some((figure, value?))).collect())
}

/// The leader is never paused to collect entries: after QUIC's idle timeout its connections would close, and lose entries.
async fn open(tail: &OpenTail, cluster: &Cluster<'_>) -> Result<(), BoxError> {
    let (ids, relay) = (cluster.running(), cluster.relay.as_ref().ok_or("there is no relay")?);
    let (committed, before) = (cluster.wait_status(1, |_| true).await?.commit_index, cluster.metrics(&ids).await?);
    relay.block_routes(LinkPattern::into(1));
    for id in &tail.missed_by {
        relay.block_routes(LinkName::new(1, *id).into());
    }
    let leader = HttpClient::new([cluster.nodes[&1].http.to_string()])?;
    for number in 0..tail.entries {
        // Each client leaves once its entry is appended, because the leader would not admit thousands of writes that wait.
        let mut connection = TcpStream::connect(cluster.nodes[&1].http).await?;
        connection.write_all(request(tail, number).as_bytes()).await?;
        let appended = timeout(ARRIVAL_TIMEOUT, async {
            while leader.status(ARRIVAL_TIMEOUT).await?.last_index <= committed + number {}
            Ok::<_, HttpError>(())
        });
        appended.await.map_err(|_| "the leader does not take the tail; raise the option uncommitted-entries-max")??;
    }
    for (id, before) in ids.into_iter().zip(&before) {
        let entries = if tail.missed_by.contains(&id) { 0 } else { tail.entries };
        let stored = timeout(ARRIVAL_TIMEOUT, wait_stored(cluster, id, committed + entries, entries, before)).await;
        stored.map_err(|_| format!("entries are missing at node {id}; raise the option inflight-messages-max"))??;
    }
    Ok(())
}

/// Waits until a node has written `entries` entries up to `last_index`. Its last index alone proves nothing, because the
/// log of Multi-Paxos may have holes.
async fn wait_stored(
    cluster: &Cluster<'_>,
    id: u64,
    last_index: u64,
    entries: u64,
    before: &Metrics,
) -> Result<(), BoxError> {
    let is_complete = |now: &Metrics| {
        now.get("quorate_log_missing_entries") == Some(0.0)
            && now.since(before, "quorate_log_entries_total") >= Some(entries as f64)
    };
    let status = cluster.wait_status(id, |status| status.last_index >= last_index).await?;
    if status.last_index != last_index || status.commit_index > last_index - entries {
        let open = status.last_index - status.commit_index;
        return Err(format!("node {id} has {open} open entries instead of {entries}").into());
    }
    cluster.wait(async || Ok(cluster.metrics(&[id]).await?.iter().all(is_complete).then_some(()))).await
}

/// Returns a transaction, which takes one entry. Eight digits are valid Base64, and so is the value.
fn request(tail: &OpenTail, number: u64) -> String {
    let value = "dnZ2".repeat(VALUE_BYTES / 3) + "dg==";
    let put = |put| json!({ "op": "put", "key": format!("{number:06}{put:02}"), "value": value });
    let body = json!({ "then": (0..tail.puts_per_entry).map(put).collect::<Vec<_>>() }).to_string();
    let headers = format!("Host: localhost\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
    format!("POST /v1/txn HTTP/1.1\r\n{headers}\r\n\r\n{body}")
}

//! Measures an election with an open tail: entries that every node holds, and that no node knows to be committed.
//!
//! ```text
//!   puts ──▶ node 1 ──── entries ────▶ followers          then: node 1 is killed, node 2 campaigns
//!                   ◀─╳─ acknowledgements
//! ```
//!
//! The case must set an election timeout so long that node 1 keeps leading.

use std::time::{Duration, Instant};

use benches::BoxError;
use bytes::Bytes;
use kv_client::{HttpClient, HttpError, WriteOptions};
use local_cluster::LocalCluster;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use udp_fault_proxy::LinkPattern;

use crate::figure::{Figure, Figures};
use crate::metrics::Counters;
use crate::plan::{Case, VALUE_BYTES};
use crate::results::Violation;

/// The number of requests that reach the leader together. They fit in the backlog of its listener.
const BURST: u64 = 100;
/// The maximum length of the tail. By default an engine sends at most 1,024 unacknowledged messages, so a case must
/// raise its options.
const ENTRIES_MAX: u64 = 16_384;
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct OpenTail {
    entries: u64,
    puts_per_entry: u64,
}

impl OpenTail {
    pub(crate) fn is_possible(self) -> bool {
        self.entries <= ENTRIES_MAX && (1..=16).contains(&self.puts_per_entry)
    }

    /// Fails unless the tail has exactly its length at every node, and the next leader commits all of it.
    pub(crate) async fn measure(self, case: &Case, cluster: &mut LocalCluster) -> Result<Figures, BoxError> {
        let client = HttpClient::new([cluster.http(2)])?;
        let put = || client.put(b"key", Bytes::from_static(&[b'v'; VALUE_BYTES]), WriteOptions::default());
        let revision = put().await?.revision;
        cluster.wait_in_sync().await?;
        self.open(cluster).await?;
        tokio::time::sleep(Duration::from_millis(case.warmup_ms)).await;
        cluster.kill(1)?;
        let before = Counters::ask(cluster, cluster.running()).await?;
        let since = Instant::now();
        cluster.campaign(2).await?;
        let (written, puts_max) = match put().await {
            // A node gives up on a request half a second after an election. The next request waits for the same tail.
            Err(HttpError::Unknown { .. }) => (put().await?, 2),
            first => (first?, 1),
        };
        let took = since.elapsed();
        // The put can be acknowledged while the follower is still learning the tail. Those bytes count too.
        cluster.wait_in_sync().await?;
        let after = Counters::ask(cluster, cluster.running()).await?;
        if !(1..=puts_max).contains(&written.revision.saturating_sub(revision + self.entries)) {
            return Err(Violation(format!("revision {} follows {revision} and the tail", written.revision)).into());
        }
        Ok(Figures::from([
            (Figure::FirstPutUs, took.as_micros() as f64),
            (Figure::MovedBytes, after.since(&before, "received_bytes")?),
            (Figure::RewrittenEntries, after.since(&before, "log_rewritten_entries")?),
        ]))
    }

    async fn open(self, cluster: &LocalCluster) -> Result<(), BoxError> {
        let committed = cluster.wait_status(1, |_| true).await?.commit_index;
        cluster.relay().ok_or("there is no relay")?.block_routes(LinkPattern::into(1));
        for first in (0..self.entries).step_by(BURST as usize) {
            // A leader sends a limited number of unacknowledged messages. After a pause, it puts many entries in each.
            cluster.signal(1, Signal::STOP)?;
            let (end, mut connections) = (self.entries.min(first + BURST), Vec::new());
            for number in first..end {
                let mut connection = TcpStream::connect(cluster.http(1)).await?;
                connection.write_all(self.request(number).as_bytes()).await?;
                connections.push(connection);
            }
            cluster.signal(1, Signal::CONT)?;
            cluster.wait_status(1, |status| status.last_index >= committed + end).await?;
        }
        for id in cluster.running() {
            let arrival = cluster.wait_status(id, |status| status.last_index >= committed + self.entries);
            let status = tokio::time::timeout(ARRIVAL_TIMEOUT, arrival).await;
            let status = status
                .map_err(|_| format!("the tail does not reach node {id}; raise the option inflight-messages-max"))??;
            let open = status.last_index - status.commit_index;
            if open != self.entries {
                return Err(format!("node {id} has {open} open entries instead of {}", self.entries).into());
            }
        }
        Ok(())
    }

    /// Returns a transaction, which takes one entry. Eight digits are valid Base64, and so is the value.
    fn request(self, number: u64) -> String {
        let value = "dnZ2".repeat(VALUE_BYTES / 3) + "dg==";
        let put = |put| json!({ "op": "put", "key": format!("{number:06}{put:02}"), "value": value });
        let body = json!({ "then": (0..self.puts_per_entry).map(put).collect::<Vec<_>>() }).to_string();
        let headers = format!("Host: localhost\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
        format!("POST /v1/txn HTTP/1.1\r\n{headers}\r\n\r\n{body}")
    }
}

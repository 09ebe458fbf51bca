//! Measures the cost of a put, with the Rust client sending batches in a closed loop.

use std::time::{Duration, Instant};

use benches::BoxError;
use benches::comparison::machine::{MachineTime, ProcessUse};
use bytes::Bytes;
use futures_util::future::try_join_all;
use kv_client::Client;
use local_cluster::LocalCluster;

use crate::figure::{Figure, Figures};
use crate::metrics::Counters;
use crate::plan::{Case, VALUE_BYTES};
use crate::results::Violation;

const VALUE: Bytes = Bytes::from_static(&[b'v'; VALUE_BYTES]);

pub(crate) async fn measure(batch: usize, case: &Case, cluster: &LocalCluster) -> Result<Figures, BoxError> {
    let client = cluster.client_with_window(batch).await?;
    // In a task, the client's own task runs only after a whole batch was handed to it.
    let put_for = |ms| tokio::spawn(put_batches(client.clone(), batch, Duration::from_millis(ms)));
    put_for(case.warmup_ms).await??;
    let before = Counters::ask(cluster, cluster.running()).await?;
    let (machine, cpu_before_s) = (MachineTime::read()?, cpu_s(cluster)?);
    let puts = put_for(case.window_ms).await??;
    let (busy, cpu_after_s) = (MachineTime::read()?.share_since(machine), cpu_s(cluster)?);
    let after = Counters::ask(cluster, cluster.running()).await?;
    client.close().await?;
    Ok(Figures::from([
        (Figure::CpuPerPutUs, (cpu_after_s - cpu_before_s) * 1e6 / puts),
        (Figure::SyncsPerPut, after.since(&before, "log_syncs")? / puts),
        (Figure::MessagesPerPut, after.since(&before, "sent_messages")? / puts),
        (Figure::BytesPerPut, after.since(&before, "sent_bytes")? / puts),
        (Figure::Operations, puts),
        (Figure::BusyShare, busy),
    ]))
}

/// Returns the number of puts. A key's version reveals a put that was lost or applied twice.
async fn put_batches(client: Client, batch: usize, time: Duration) -> Result<f64, BoxError> {
    let prefix: u32 = rand::random();
    let keys: Vec<Bytes> = (0..batch).map(|number| format!("{prefix:08x}-{number:04}").into()).collect();
    let (since, mut batches) = (Instant::now(), 0);
    while batches == 0 || since.elapsed() < time {
        batches += 1;
        let written = try_join_all(keys.iter().map(|key| client.put(key.clone(), VALUE))).await?;
        if let Some(wrong) = written.iter().find(|written| written.version != batches) {
            return Err(Violation(format!("a key has version {} after {batches} puts", wrong.version)).into());
        }
    }
    Ok(batches as f64 * batch as f64)
}

fn cpu_s(cluster: &LocalCluster) -> Result<f64, BoxError> {
    cluster.pids().map(|(_, pid)| Ok(ProcessUse::read(pid)?.cpu_s)).sum()
}

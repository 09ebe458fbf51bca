//! Measures RocksDB alone: three databases, each on a thread, append one synced record per batch. They do not wait for
//! each other. The measurement ends with a flush, so each byte is written to the WAL and to a table file.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use benches::BoxError;
use hdrhistogram::Histogram;
use rocksdb::{DB, DBCompressionType, Options, WriteOptions};
use tempfile::TempDir;

use super::{Batch, Reading, Row, merge};

const NODES: usize = 3;
/// The buffer is small, so that flushes run beside the appends even in a short measurement.
const WRITE_BUFFER_BYTES: usize = 16 << 20;

/// Measures appends of this batch. An operation is a put that all three databases have stored.
pub(super) fn appends(batch: Batch, parent: &Path, time: Duration) -> Result<Row, BoxError> {
    let directory = TempDir::new_in(parent)?;
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_compression_type(DBCompressionType::None);
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    options.set_max_write_buffer_number(4);
    let open = |node: usize| DB::open(&options, directory.path().join(node.to_string()));
    let databases = (0..NODES).map(open).collect::<Result<Vec<DB>, _>>()?;
    let before = Reading::take()?;
    let end = before.at + time;
    let latencies: Result<Vec<Histogram<u64>>, BoxError> = thread::scope(|scope| {
        let writers: Vec<_> = databases.iter().map(|db| scope.spawn(move || append(db, batch, end))).collect();
        writers.into_iter().map(|writer| writer.join().unwrap_or_else(|_| Err("a writer panicked".into()))).collect()
    });
    let after = Reading::take()?;
    let latency_us = merge(latencies?)?;
    let operations = latency_us.len() as f64 * batch.operations as f64 / NODES as f64;
    Ok(Row { before, after, operations, latency_us })
}

/// Appends at least one record, and returns the latencies in microseconds.
fn append(db: &DB, batch: Batch, end: Instant) -> Result<Histogram<u64>, BoxError> {
    let (record, mut latency_us) = (vec![7_u8; batch.bytes()], Histogram::<u64>::new(2)?);
    let mut synced = WriteOptions::default();
    synced.set_sync(true);
    while latency_us.is_empty() || Instant::now() < end {
        let since = Instant::now();
        db.put_opt(latency_us.len().to_be_bytes(), &record, &synced)?;
        latency_us.record(since.elapsed().as_micros() as u64)?;
    }
    db.flush()?;
    Ok(latency_us)
}

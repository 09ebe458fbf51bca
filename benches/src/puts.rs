//! Puts in a closed loop: each writer waits for its last put before it proposes the next.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use consensus_api::{Data, ReplicatedLog, SeededRandom};
use hdrhistogram::Histogram;
use kv_api::{Command, Expect};
use tokio::task::JoinSet;

use crate::BoxError;

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub struct Puts {
    /// The number of distinct keys.
    pub keys: u64,
    /// The size of each value. Values are random, so that they do not compress.
    pub value_bytes: usize,
    pub in_flight: u64,
}

pub struct PutStats {
    pub latency_us: Histogram<u64>,
    pub took: Duration,
}

impl PutStats {
    /// Returns the number of puts per second.
    pub fn rate(&self) -> f64 {
        self.latency_us.len() as f64 / self.took.as_secs_f64()
    }

    pub fn quantile_ms(&self, quantile: f64) -> f64 {
        self.latency_us.value_at_quantile(quantile) as f64 / 1000.0
    }
}

impl Puts {
    /// Makes `count` puts to all keys in turn, in a scattered order.
    pub async fn write(&self, log: &Arc<dyn ReplicatedLog>, count: u64) -> Result<PutStats, BoxError> {
        /// A prime above any number of keys, so that no key is left out.
        const STRIDE: u64 = 2_654_435_761;
        self.drive(log, move |number| (number < count).then(|| number * STRIDE)).await
    }

    /// Puts to random keys until `task` ends. Returns both results.
    pub async fn write_during<T>(
        &self,
        log: &Arc<dyn ReplicatedLog>,
        task: impl Future<Output = T>,
    ) -> Result<(PutStats, T), BoxError> {
        // The writers stop when the sender is gone.
        let (running, ended) = tokio::sync::watch::channel(());
        // Use different keys in each call, because the previous call's keys are cached.
        let seed = log.status().applied_index.0;
        let next = move |number| ended.has_changed().is_ok().then(|| SeededRandom::new(seed + number).below(u64::MAX));
        let (stats, output) = tokio::join!(self.drive(log, next), async {
            let output = task.await;
            drop(running);
            output
        });
        Ok((stats?, output))
    }

    /// Each writer takes the next number, until `key` returns `None`.
    async fn drive(
        &self,
        log: &Arc<dyn ReplicatedLog>,
        key: impl Fn(u64) -> Option<u64> + Send + Sync + 'static,
    ) -> Result<PutStats, BoxError> {
        let (puts, key, next, since) = (*self, Arc::new(key), Arc::new(AtomicU64::new(0)), Instant::now());
        let mut writers = JoinSet::new();
        for _ in 0..self.in_flight {
            let (log, key, next) = (log.clone(), key.clone(), next.clone());
            writers.spawn(async move {
                let mut latency_us = Histogram::<u64>::new(3)?;
                while let Some(number) = key(next.fetch_add(1, Ordering::Relaxed)) {
                    let command = puts.command(number)?;
                    let since = Instant::now();
                    log.propose(command, TIMEOUT).await?;
                    latency_us.record(since.elapsed().as_micros() as u64)?;
                }
                Ok::<_, BoxError>(latency_us)
            });
        }
        let mut latency_us = Histogram::<u64>::new(3)?;
        while let Some(writer) = writers.join_next().await {
            latency_us.add(writer??)?;
        }
        Ok(PutStats { latency_us, took: since.elapsed() })
    }

    fn command(&self, number: u64) -> Result<Bytes, BoxError> {
        let mut random = SeededRandom::new(number);
        let words = (0..self.value_bytes.div_ceil(8)).flat_map(|_| random.below(u64::MAX).to_le_bytes());
        let value: Vec<u8> = words.take(self.value_bytes).collect();
        let key = format!("key{:012}", number % self.keys).into_bytes();
        Ok(Command::Put { key: Data(key.into()), value: Data(value.into()), expect: Expect::Any }.encode()?)
    }
}

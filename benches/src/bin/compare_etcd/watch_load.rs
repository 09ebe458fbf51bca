//! Runs many watchers and one writer on one key. The n-th put has the n-th value, so each watcher can check its events
//! alone. An empty value ends the load.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use benches::BoxError;
use benches::comparison::closed_loop::ClosedLoop;
use benches::comparison::results::Load;
use bytes::Bytes;
use etcd_proto::{Event, EventType, WatchResponse};
use futures_util::future::try_join_all;
use prost::Message;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::etcd_load::{Endpoint, measured_time, value};
use crate::figures::VALUE_BYTES;
use crate::grpc::{Call, EtcdClient, with_timeout};

/// How far the writer may be ahead of the average watcher. Without a bound the load would measure how fast a backlog is read.
pub(crate) const PUTS_AHEAD_MAX: usize = 16;
const KEY: &str = "bench-watched";

/// Returns a load whose operations are the delivered events. Fails if a put fails, or unless every watcher gets every event
/// once and in order.
pub(crate) async fn run(settings: &ClosedLoop, watchers: u32, endpoint: &Endpoint) -> Result<Load, BoxError> {
    let mut clients = endpoint.connect(watchers.into(), VALUE_BYTES).await?;
    let watches = with_timeout(try_join_all(clients.iter_mut().map(|client| client.watch(KEY.into())))).await?;
    let writer = EtcdClient::connect(endpoint.address, VALUE_BYTES).await?;
    let window = Semaphore::new(PUTS_AHEAD_MAX * watchers as usize);
    let shared = Arc::new(Shared { measured: measured_time(settings), window, delivered: AtomicU64::new(0) });
    let mut tasks: JoinSet<_> = watches.into_iter().map(|watch| shared.clone().watch(watch)).collect();
    tasks.spawn(shared.clone().write(writer, watchers));
    let (sequences, costs) = endpoint.sample(&shared.measured, tasks).await?;
    if let Some(pair) = sequences.windows(2).find(|pair| pair[0] != pair[1]) {
        return Err(format!("the events of a watcher differ from the puts: {pair:?}").into());
    }
    let (operations, seconds) = (shared.delivered.load(Ordering::Relaxed), f64::from(settings.seconds));
    Ok(Load { seconds, operations, rate_per_s: operations as f64 / seconds, ..costs })
}

struct Shared {
    measured: Range<Instant>,
    /// A permit for each further event that may be in flight.
    window: Semaphore,
    /// The number of events delivered within the measured time.
    delivered: AtomicU64,
}

impl Shared {
    async fn write(self: Arc<Self>, mut client: EtcdClient, watchers: u32) -> Result<Sequence, BoxError> {
        let mut sequence = Sequence::default();
        while !sequence.has_ended {
            self.window.acquire_many(watchers).await?.forget();
            let value = if Instant::now() < self.measured.end { sequence.next_value() } else { Bytes::new() };
            let revision = client.put(KEY.into(), value.clone()).await?;
            sequence.add(revision, &value)?;
        }
        Ok(sequence)
    }

    async fn watch(self: Arc<Self>, mut watch: Call) -> Result<Sequence, BoxError> {
        let mut sequence = Sequence::default();
        while !sequence.has_ended {
            let response = WatchResponse::decode(watch.message().await?)?;
            if response.canceled {
                return Err(format!("a watch was cancelled: {response:?}").into());
            }
            response.events.iter().try_for_each(|event| sequence.add_event(event))?;
            if self.measured.contains(&Instant::now()) {
                self.delivered.fetch_add(response.events.len() as u64, Ordering::Relaxed);
            }
            self.window.add_permits(response.events.len());
        }
        Ok(sequence)
    }
}

/// The puts that the writer or a watcher has seen. At the end all must be equal.
#[derive(Debug, Default, PartialEq, Eq)]
struct Sequence {
    puts: usize,
    revision: i64,
    has_ended: bool,
}

impl Sequence {
    fn next_value(&self) -> Bytes {
        value(self.puts, VALUE_BYTES)
    }

    fn add_event(&mut self, event: &Event) -> Result<(), BoxError> {
        match &event.kv {
            Some(put) if event.r#type == EventType::Put as i32 && put.key == KEY => {
                self.add(put.mod_revision, &put.value)
            }
            _ => Err(format!("an event is not a put of {KEY}: {event:?}").into()),
        }
    }

    fn add(&mut self, revision: i64, value: &[u8]) -> Result<(), BoxError> {
        if revision <= self.revision || !(value.is_empty() || self.next_value() == value) {
            return Err(format!("revision {revision} of {KEY} is not the next put after {self:?}").into());
        }
        *self = Sequence { puts: self.puts + 1, revision, has_ended: value.is_empty() };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use etcd_proto::KeyValue;

    use super::*;

    /// Returns the result of a watcher that receives the given puts out of four.
    fn watch(puts: &[usize]) -> Option<Sequence> {
        let mut sequence = Sequence::default();
        for put in puts {
            let value = if *put == 3 { Bytes::new() } else { value(*put, VALUE_BYTES) };
            let kv = KeyValue { key: KEY.into(), value, mod_revision: 10 + *put as i64, ..KeyValue::default() };
            sequence.add_event(&Event { kv: Some(kv), ..Event::default() }).ok()?;
        }
        Some(sequence)
    }

    #[test]
    fn a_lost_repeated_or_reordered_event_is_noticed() {
        let written = Some(Sequence { puts: 4, revision: 13, has_ended: true });
        assert_eq!(watch(&[0, 1, 2, 3]), written);
        for wrong in [&[1, 2, 3][..], &[0, 2, 3], &[0, 1, 3], &[0, 1, 1, 3], &[0, 2, 1, 3], &[0, 1, 3, 3]] {
            assert_ne!(watch(wrong), written, "{wrong:?}");
        }
    }
}

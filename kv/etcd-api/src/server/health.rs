//! `GET /health`: whether a linearizable read succeeds.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use runtime::time::Instant;

use crate::{Error, Store};

/// All checks within this time share one read barrier, because anyone can send a check without credentials.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

type Probe = Shared<BoxFuture<'static, Result<(), Error>>>;

/// The latest probe, and when it began.
#[derive(Default)]
pub(super) struct Health(Mutex<Option<(Instant, Probe)>>);

impl Health {
    pub(super) async fn check(&self, store: &Arc<Store>) -> Result<(), Error> {
        store.leader().await?;
        self.probe(store.clone()).await
    }

    fn probe(&self, store: Arc<Store>) -> Probe {
        let mut latest = self.0.lock();
        latest.take_if(|(began, _)| began.elapsed() >= PROBE_INTERVAL);
        let (_, probe) = latest.get_or_insert_with(|| {
            // Spawn a task, because other reads may wait for this barrier even after the client has left.
            let barrier = runtime::spawn(async move { store.read_barrier().await });
            (Instant::now(), barrier.map(|outcome| outcome.unwrap_or(Err(Error::Stopping))).boxed().shared())
        });
        probe.clone()
    }
}

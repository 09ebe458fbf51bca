//! Shares one read barrier among all waiting reads, so that the engine's thread gets one request instead of hundreds.

use std::sync::Arc;

use etcd_api::Error;
use kv_client::protocol::Consistency;
use tokio::sync::{mpsc, oneshot};

use super::errors;
use crate::service::Service;

const WAITING_MAX: usize = 65_536;

pub(super) struct Barriers(mpsc::Sender<oneshot::Sender<Result<(), Error>>>);

impl Barriers {
    /// Spawns a task that ends when the result is dropped.
    pub(super) fn start(service: Arc<Service>) -> Barriers {
        let (sender, mut queue) = mpsc::channel(WAITING_MAX);
        let barriers = Barriers(sender);
        tokio::spawn(async move {
            let mut waiting = Vec::new();
            // A read never joins a barrier that has begun, because that barrier may miss a write which was acknowledged
            // since.
            while queue.recv_many(&mut waiting, WAITING_MAX).await > 0 {
                let passed = service.wait_until_consistent(Consistency::Linearizable, service.request_timeout).await;
                let passed = passed.map_err(errors::of_read);
                for read in waiting.drain(..) {
                    // The client may be gone.
                    let _ = read.send(passed.clone());
                }
            }
        });
        barriers
    }

    pub(super) async fn pass(&self) -> Result<(), Error> {
        let (sender, passed) = oneshot::channel();
        self.0.try_send(sender).map_err(|_| Error::Busy)?;
        passed.await.unwrap_or(Err(Error::Stopping))
    }
}

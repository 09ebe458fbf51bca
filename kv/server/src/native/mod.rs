//! Serves the native client protocol, which [`kv_api::wire`] defines.
//!
//! ```text
//!   listener ─▶ hello ─┬─ requests ─▶ queue ─┬─ writes ─▶ Writer::execute_all: the proposer
//!                      │                     └─ reads ──▶ a shared read barrier, tables
//!                      └─ watches ─▶ a Watcher for each
//! ```
//!
//! One task on one of the port's threads serves the requests of a connection. In each turn it reads what has
//! arrived, passes on the queued writes, starts a read barrier for the queued gets, and writes the finished
//! responses. So batches grow with the load, and a single request does not wait. Large groups of requests take several
//! turns; `pipeline.rs` explains why.

mod connection;
mod hello;
mod incoming;
mod outgoing;
mod pipeline;
mod request_queue;
mod shared_watches;
#[cfg(test)]
mod tests;
mod timing;
mod view;
mod work;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use kv_api::wire::{ALPN, Failure, Purpose};
use kv_core::listener::{Accepted, Handler, Listener};
use kv_core::{Error, Service};
use runtime::task::Handle;
use runtime::task::JoinHandle;
use tokio::sync;

pub use incoming::{ARRIVAL_TIMEOUT, BYTES_PER_SECOND_MIN, MEMORY_TIMEOUT, SMALL_BYTES_MAX};
pub use outgoing::STALL_MAX;

/// What all connections share.
struct Shared {
    service: Arc<Service>,
    view: sync::watch::Sender<view::View>,
    watch_runtime: Handle,
}

/// Encodes an error for a client.
fn failure(error: impl Into<Error>) -> Failure {
    let error = error.into();
    Failure { code: error.code(), message: error.to_string() }
}

/// Spawns a task that serves the port until `stop` completes. The task then stops reading requests, and waits up to
/// five seconds for the requests in progress.
///
/// Requests run on the port's threads. Watches run on `watch_runtime`, because the feed handles thousands of events
/// at once.
pub fn spawn(
    listener: Arc<Listener>,
    service: Arc<Service>,
    watch_runtime: Handle,
    stop: BoxFuture<'static, ()>,
) -> JoinHandle<()> {
    listener.runtime().spawn(async move {
        let shared = Arc::new(Shared { service, view: Default::default(), watch_runtime });
        let of_handler = shared.clone();
        let handler: Handler = Arc::new(move |accepted| Box::pin(serve(of_handler.clone(), accepted)));
        tokio::select! {
            biased;
            () = view::publish(&shared.service, &shared.view) => {}
            () = listener.serve(handler, stop) => {}
        }
    })
}

/// Serves a client until it disconnects or the node stops.
async fn serve(shared: Arc<Shared>, Accepted { mut stream, caller, alpn, counted, mut stopped }: Accepted) {
    let from = caller.address;
    if alpn != ALPN {
        return Box::pin(hello::refuse_other_protocol(from, &mut *stream)).await;
    }
    let announcements = view::announcements(shared.view.subscribe());
    let greeted = tokio::select! {
        biased;
        greeted = Box::pin(hello::exchange(&shared.service, caller, &counted, &mut *stream)) => greeted,
        _ = stopped.changed() => return,
    };
    let hello::Greeted { principal, purpose, busy: _busy } = match greeted {
        Ok(greeted) => greeted,
        Err(error) => return tracing::debug!(%from, %error, "client not accepted"),
    };
    match purpose {
        Purpose::Requests => connection::serve(shared.service.clone(), principal, stream, announcements, stopped).await,
        Purpose::Watch => Box::pin(shared_watches::serve(&shared, principal, stream, announcements, stopped)).await,
    }
}

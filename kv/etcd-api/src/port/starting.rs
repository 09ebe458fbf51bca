//! Serves the port while its node starts, so that a liveness probe does not end a slow start.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use kv_core::listener::{Accepted, Handler, Listener};
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;

use super::protocols;
use crate::server;

/// Connections wait for this long first, because etcd's clients do not repeat a write that a quick start would serve.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Responds to `/livez` with 200, and to all else with `Unavailable` and `progress`, until the future is dropped.
pub(super) async fn serve(listener: Arc<Listener>, progress: watch::Receiver<String>) {
    runtime::time::sleep(SILENCE_MAX).await;
    let handler: Handler = Arc::new(move |accepted| Box::pin(serve_connection(accepted, progress.clone())));
    listener.serve(handler, std::future::pending()).await;
}

async fn serve_connection(Accepted { stream, mut stopped, .. }: Accepted, progress: watch::Receiver<String>) {
    let service = service_fn(move |request| std::future::ready(Ok::<_, Infallible>(respond(&request, &progress))));
    let protocols = protocols();
    let mut connection = std::pin::pin!(protocols.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        biased;
        _ = connection.as_mut() => return,
        _ = stopped.changed() => connection.as_mut().graceful_shutdown(),
    }
    // The client connects again, and reaches the node's server.
    let _ = runtime::time::timeout(SILENCE_MAX, connection).await;
}

fn respond<B>(request: &Request<B>, progress: &watch::Receiver<String>) -> Response<Body> {
    match request.uri().path() {
        "/livez" | "/livez/serializable_read" => Response::new(Body::new("ok\n".to_owned())),
        _ => server::rejection(request, Status::unavailable(progress.borrow().clone())),
    }
}

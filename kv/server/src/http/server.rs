//! Serves HTTP/1.1 on a port.

use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use futures_util::future::BoxFuture;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use kv_core::listener::{Accepted, HEAD_BYTES_MAX, Handler, HostNames, IDLE_MAX, Listener};
use kv_hyper::HyperRuntime;

/// Serves `router` over HTTP/1.1 until `stop` completes; see [`Listener::serve`].
pub fn serve<'a>(listener: &'a Listener, router: Router, stop: BoxFuture<'a, ()>) -> BoxFuture<'a, ()> {
    let names = listener.names().clone();
    let handler: Handler =
        Arc::new(move |accepted| Box::pin(serve_connection(router.clone(), names.clone(), accepted)));
    Box::pin(listener.serve(handler, stop))
}

async fn serve_connection(router: Router, names: HostNames, accepted: Accepted) {
    let Accepted { stream, caller, counted, mut stopped, .. } = accepted;
    let router = TowerToHyperService::new(router);
    let service = service_fn(|mut request: Request<Incoming>| {
        request.extensions_mut().insert(names.clone());
        request.extensions_mut().insert(caller.clone());
        // The request is counted once its sender is known; see `access::guard`.
        request.extensions_mut().insert(counted.clone());
        router.call(request)
    });
    let mut builder = http1::Builder::new();
    builder.timer(HyperRuntime).header_read_timeout(IDLE_MAX).max_buf_size(HEAD_BYTES_MAX);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    // An error from `changed` means that the server was dropped, which also stops the connection.
    let ended = tokio::select! {
        biased;
        outcome = connection.as_mut() => Some(outcome),
        _ = stopped.changed() => None,
    };
    let outcome = match ended {
        Some(outcome) => outcome,
        None => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = outcome {
        tracing::debug!(%error, "connection ended");
    }
}

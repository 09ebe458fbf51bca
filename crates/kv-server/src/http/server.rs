//! Serves HTTP/1.1 on a port.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use futures_util::future::BoxFuture;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use kv_core::listener::{Accepted, Connection, CountedBody, HEAD_BYTES_MAX, IDLE_MAX, Listener};

use super::errors::ApiError;

/// These paths are exempt from the limit on requests in progress.
const MONITORING_PATHS: [&str; 3] = ["/health/live", "/health/ready", "/metrics"];

/// Serves `router` over HTTP/1.1 until `stop` completes; see [`Listener::serve`].
pub fn serve<'a>(listener: &'a Listener, router: Router, stop: BoxFuture<'a, ()>) -> BoxFuture<'a, ()> {
    let router = router.layer(Extension(listener.names().clone()));
    Box::pin(listener.serve(Arc::new(move |accepted| Box::pin(serve_connection(router.clone(), accepted))), stop))
}

async fn serve_connection(router: Router, Accepted { stream, caller, counted, mut stopped }: Accepted) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(|mut request: Request<Incoming>| {
        request.extensions_mut().insert(caller.clone());
        call(&counted, &router, request)
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(IDLE_MAX).max_buf_size(HEAD_BYTES_MAX);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    // An error from `changed` means that the server was dropped, which also stops the connection.
    let ended = tokio::select! {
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

/// Serves a request within the limits of its connection.
async fn call(
    connection: &Arc<Connection>,
    router: &TowerToHyperService<Router>,
    request: Request<Incoming>,
) -> Result<Response<CountedBody<Body>>, Infallible> {
    let (response, busy) = match connection.begin_request(MONITORING_PATHS.contains(&request.uri().path())) {
        Ok(busy) => (router.call(request).await?, busy),
        Err(error) => (ApiError::from(error).into_response(), None),
    };
    Ok(response.map(|body| CountedBody::new(body, busy)))
}

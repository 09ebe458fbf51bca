//! Asks all endpoints for their status, without waiting long for a node that hangs.
//!
//! Only a comparison shows whether a node is late or the network is slow. So the survey waits up to the command's
//! timeout for the first response, and then only a short time for the other responses.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kv_client::protocol::StatusReply;
use kv_client::{HttpClient, HttpError};
use runtime::time::{Instant, timeout_at};

/// The minimum time that the survey waits for the other nodes after the first response.
const GRACE_MIN: Duration = Duration::from_millis(650);
/// The survey also waits for the timeout divided by this number, so that a user can allow more time for distant nodes.
const GRACE_DIVISOR: u32 = 16;

/// The outcome at one endpoint, and how long it took.
pub(crate) type Response = (Result<StatusReply, HttpError>, Duration);

/// Returns the response of each client's node, in order. A node that is late has [`HttpError::Timeout`].
pub(crate) async fn survey(clients: &[HttpClient], timeout: Duration) -> Vec<Response> {
    let grace = GRACE_MIN.max(timeout / GRACE_DIVISOR);
    let responses = collect(clients.iter().map(|client| client.status_once(timeout)), 1, grace).await;
    if responses.iter().all(|(status, _)| matches!(status, Err(HttpError::Unreachable { .. } | HttpError::Api { .. })))
    {
        // The nodes may be starting, so let the clients retry.
        return collect(clients.iter().map(|client| client.status(timeout)), 1, grace).await;
    }
    responses
}

/// Runs the requests at the same time. Once `enough` of them have succeeded, the other requests get `grace` more, or
/// twice the time so far if that is longer.
pub(super) async fn collect(
    requests: impl Iterator<Item = impl Future<Output = Result<StatusReply, HttpError>>>,
    enough: usize,
    grace: Duration,
) -> Vec<Response> {
    let since = Instant::now();
    let mut running: FuturesUnordered<_> =
        requests.enumerate().map(|(at, request)| async move { (at, request.await) }).collect();
    let mut responses: Vec<Option<Response>> = (0..running.len()).map(|_| None).collect();
    let (mut successes, mut deadline) = (0, None);
    while let Some((at, status)) = match deadline {
        Some(deadline) => timeout_at(deadline, running.next()).await.ok().flatten(),
        None => running.next().await,
    } {
        successes += usize::from(status.is_ok());
        if successes == enough {
            deadline.get_or_insert(Instant::now() + grace.max(2 * since.elapsed()));
        }
        responses[at] = Some((status, since.elapsed()));
    }
    let waited = since.elapsed();
    let waited_ms = u64::try_from(waited.as_millis()).unwrap_or(u64::MAX);
    responses.into_iter().map(|response| response.unwrap_or((Err(HttpError::Timeout { waited_ms }), waited))).collect()
}

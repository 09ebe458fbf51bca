//! Sends a request to one of several nodes, and decides when it may be sent again.
//!
//! ```text
//!   result                        read              write             write with a session number
//!   ────────────────────────────────────────────────────────────────────────────────────────────────────────
//!   no connection                 next node         next node         next node           nothing was sent
//!   307, another node leads       follow it once, then as below                          not applied
//!   503, 429                      next node         next node         next node           not applied **
//!   503, transfer failed          final             final             final               the leader decided it
//!   connection lost, no response  next node         Unknown           next node *         may be applied
//!   504, or a proxy's 502 or 503  next node         Unknown           next node *         may be applied
//!   any other response            final             final             final
//!
//!   * From then on, only a success or a version mismatch is final, because the state machine gives the same reply to
//!     every copy. Any other response, such as a limit of another node, says nothing about the first copy: the
//!     outcome is Unknown.
//!   ** A node waits some time for a leader before it sends this response.
//! ```
//!
//! A request that may be sent again does not wait for a [silent](crate::silence) node. A write without a session number
//! has to wait, but later requests go to the next node.
//!
//! After all nodes have failed, the client waits and starts another round, until the timeout. It gives up earlier if
//! every node has been unreachable or without a quorum for a second, or if too little time is left for another
//! response.
//!
//! Each request says how long the client waits for this node ([`TIMEOUT_HEADER`]). The node responds a little earlier,
//! so the client learns whether a write was applied.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue, LOCATION};
use hyper::http::request::Builder;
use hyper::{Request, Response, StatusCode};
use hyper_util::client::legacy::Client;
use kv_api::protocol::TICKET_HEADER;
use kv_hyper::HyperRuntime;
use parking_lot::Mutex;
use runtime::random;
use runtime::time::Instant;

use super::call::{AUTH_PATH, Call, Retry};
use super::connector::{Connector, Endpoint, not_sent};
use super::discovery::Learned;
use super::failures::{Failures, millis, on_error_response, on_lost_response};
use super::liveness::{Liveness, PROBE_DELAY, PROBE_INTERVAL_MAX, PROBE_PATH};
use crate::Credentials;
use crate::backoff::Backoff;
use crate::error::HttpError;
use crate::protocol::{ErrorCode, TIMEOUT_HEADER};
use crate::retry_budget::RetryBudget;
use crate::staggered;
use crate::tls::ClientTls;

/// The delay before all endpoints are tried again.
pub(crate) const ROUND_BACKOFF: Backoff = Backoff { min: Duration::from_millis(20), max: Duration::from_secs(1) };
/// When the attempts to open a stream through a load balancer begin, as long as none has ended.
const BALANCER_DELAYS_MS: [u64; 6] = [0, 500, 1000, 1500, 2500, 4000];
/// The maximum size of a response body.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// The shortest time to wait for one endpoint while others could be tried.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Replaces timeouts beyond the range of the clock.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of idle connections to one node.
const IDLE_CONNECTIONS_MAX: usize = 256;

/// A successful response.
#[derive(Debug)]
pub(crate) struct Success {
    pub(crate) endpoint: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

pub(crate) enum NoResponse {
    NotSent(String),
    Lost(String),
}

/// The endpoints at one time. A round of attempts keeps its list even if the client learns other members meanwhile.
#[derive(Debug)]
struct Nodes {
    endpoints: Vec<Endpoint>,
    /// The index of the endpoint that responded last. It is tried first.
    preferred: AtomicUsize,
    liveness: Liveness,
}

impl Nodes {
    fn new(endpoints: Vec<Endpoint>, preferred: usize) -> Arc<Nodes> {
        Arc::new(Nodes { liveness: Liveness::new(endpoints.len()), endpoints, preferred: preferred.into() })
    }

    fn preferred(&self) -> &Endpoint {
        &self.endpoints[self.preferred.load(Ordering::Relaxed)]
    }

    fn position(&self, endpoint: &str) -> Option<usize> {
        self.endpoints.iter().position(|known| known.to_string() == endpoint)
    }

    /// Returns the deadline for one endpoint. If the request can be retried elsewhere, a hung node gets only a third of
    /// the timeout. The limit grows with the time that earlier attempts have taken, because the whole cluster may be
    /// that slow: with equal limits, every attempt would end just before its commit.
    fn attempt_deadline(&self, call: &Call, now: Instant, deadline: Instant) -> Instant {
        if call.retry == Retry::Unsafe || self.endpoints.len() == 1 {
            return deadline;
        }
        let left = deadline.saturating_duration_since(now);
        let taken = call.timeout.saturating_sub(left);
        now + (call.timeout / 3).max(ATTEMPT_TIMEOUT_MIN).max(taken.saturating_mul(3)).min(left)
    }

    /// Makes later requests begin behind an endpoint that has failed.
    fn prefer_next(&self, at: usize) {
        let next = (at + 1) % self.endpoints.len();
        // Another request may have found a working endpoint already.
        let _ = self.preferred.compare_exchange(at, next, Ordering::Relaxed, Ordering::Relaxed);
    }
}

/// The endpoints and their connections, shared by all clones of the client.
#[derive(Clone, Debug)]
pub(crate) struct Endpoints {
    client: Client<Connector, Full<Bytes>>,
    connector: Connector,
    /// The endpoints that the client was given. They are never forgotten, because no other address may be reachable.
    given: Arc<[Endpoint]>,
    /// The task that [follows the members](super::discovery) holds this lock.
    pub(super) learned: Arc<tokio::sync::Mutex<Learned>>,
    nodes: Arc<Mutex<Arc<Nodes>>>,
    budget: Arc<Mutex<RetryBudget>>,
    /// The last password ticket, with the credentials that it belongs to. Clones may have other credentials.
    ticket: Arc<Mutex<Option<(Credentials, HeaderValue)>>>,
    pub(super) credentials: Option<Credentials>,
}

impl Endpoints {
    pub(crate) fn new<S: AsRef<str>>(
        endpoints: impl IntoIterator<Item = S>,
        tls: Option<ClientTls>,
    ) -> Result<Endpoints, HttpError> {
        let endpoints: Vec<Endpoint> = endpoints
            .into_iter()
            .map(|endpoint| Endpoint::parse(endpoint.as_ref(), tls.is_some()))
            .collect::<Result<_, _>>()?;
        if endpoints.is_empty() {
            return Err(HttpError::Endpoint { endpoint: String::new(), reason: "the list is empty".into() });
        }
        let connector = Connector::new(tls);
        let client = Client::builder(HyperRuntime)
            .pool_timer(HyperRuntime)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .build(connector.clone());
        Ok(Endpoints {
            client,
            connector,
            given: endpoints.clone().into(),
            learned: Arc::default(),
            nodes: Arc::new(Nodes::new(endpoints, 0).into()),
            budget: Arc::default(),
            ticket: Arc::default(),
            credentials: None,
        })
    }

    fn nodes(&self) -> Arc<Nodes> {
        self.nodes.lock().clone()
    }

    /// Returns a client that shares this client's connections, and has only this endpoint.
    pub(super) fn only(&self, endpoint: Endpoint) -> Endpoints {
        let nodes = Arc::new(Nodes::new(vec![endpoint.clone()], 0).into());
        Endpoints { given: [endpoint].into(), learned: Arc::default(), nodes, ..self.clone() }
    }

    /// Returns the endpoint that [`Success::endpoint`] names.
    pub(super) fn find(&self, endpoint: &str) -> Option<Endpoint> {
        let nodes = self.nodes();
        nodes.position(endpoint).map(|at| nodes.endpoints[at].clone())
    }

    /// Makes later requests use these members after the given endpoints.
    pub(super) fn set_learned(&self, members: &Learned) {
        let is_new = |member: &&Endpoint| self.given.iter().all(|given| given.to_string() != member.to_string());
        let endpoints = Vec::from_iter(self.given.iter().chain(members.values().filter(is_new)).cloned());
        let mut nodes = self.nodes.lock();
        if nodes.endpoints != endpoints {
            let preferred = endpoints.iter().position(|endpoint| endpoint == nodes.preferred());
            *nodes = Nodes::new(endpoints, preferred.unwrap_or(0));
        }
    }

    /// Works like `open` on new connections. A single endpoint may be a load balancer, behind which no probe shows a failed
    /// node: an idle connection may lead to a host that has vanished, and a new connection to a paused node.
    pub(crate) async fn open_hedged(&self, call: &Call) -> Result<(String, Incoming), HttpError> {
        let client = Client::builder(HyperRuntime).pool_max_idle_per_host(0).build(self.connector.clone());
        let unpooled = Endpoints { client, ..self.clone() };
        let delays_ms = if self.nodes().endpoints.len() == 1 { &BALANCER_DELAYS_MS[..] } else { &[0] };
        staggered::hedge(delays_ms, || unpooled.open(call)).await
    }

    /// Tries endpoints until one responds or the timeout expires.
    pub(crate) async fn send(&self, call: &Call) -> Result<Success, HttpError> {
        self.send_with(call, read_body).await
    }

    /// Tries each endpoint once. This suits slow requests, whose long timeout should not be spent on repeating a
    /// rejected request.
    pub(crate) async fn send_once(&self, call: &Call) -> Result<Success, HttpError> {
        let deadline = Instant::now().checked_add(call.timeout).unwrap_or_else(|| Instant::now() + TIMEOUT_MAX);
        let mut failures = Failures::default();
        match self.round(call, deadline, &mut failures, &read_body).await {
            Some(outcome) => outcome,
            None => Err(failures.into_error(call)),
        }
    }

    /// Works like `send`, but returns the response body as a stream.
    pub(crate) async fn open(&self, call: &Call) -> Result<(String, Incoming), HttpError> {
        self.send_with(call, async |endpoint, _, body| Ok((endpoint, body))).await
    }

    /// Streams a response from the endpoint that responded last, without trying other endpoints.
    pub(crate) async fn open_at_preferred(&self, call: &Call) -> Result<(String, Incoming), HttpError> {
        self.only(self.nodes().preferred().clone()).open(call).await
    }

    /// Tries endpoints until `take` has accepted a response.
    async fn send_with<R>(
        &self,
        call: &Call,
        take: impl AsyncFn(String, HeaderMap, Incoming) -> Result<R, NoResponse>,
    ) -> Result<R, HttpError> {
        let deadline = Instant::now().checked_add(call.timeout).unwrap_or_else(|| Instant::now() + TIMEOUT_MAX);
        let mut failures = Failures::default();
        self.budget.lock().on_request();
        for round in 0.. {
            if let Some(outcome) = self.round(call, deadline, &mut failures, &take).await {
                return outcome;
            }
            let delay = ROUND_BACKOFF.delay(round, random());
            if !failures.can_retry(delay, deadline) {
                return Err(failures.into_error(call));
            }
            runtime::time::sleep(delay).await;
        }
        Err(failures.into_error(call))
    }

    /// Tries each endpoint once. Returns `None` if another round may succeed.
    async fn round<R>(
        &self,
        call: &Call,
        deadline: Instant,
        failures: &mut Failures,
        take: &impl AsyncFn(String, HeaderMap, Incoming) -> Result<R, NoResponse>,
    ) -> Option<Result<R, HttpError>> {
        let nodes = &*self.nodes();
        let first = nodes.preferred.load(Ordering::Relaxed);
        let mut available = false;
        failures.tried.clear();
        for turn in 0..nodes.endpoints.len() {
            let at = (first + turn) % nodes.endpoints.len();
            let (endpoint, asked) = (&nodes.endpoints[at], Instant::now());
            if turn > 0 && asked >= deadline {
                break;
            }
            let until = nodes.attempt_deadline(call, asked, deadline);
            let outcome = tokio::select! {
                biased;
                outcome = runtime::time::timeout_at(until, self.try_endpoint(endpoint, call, until, take)) => outcome,
                () = self.wait_to_abandon(nodes, at, call, failures.silent_nodes) => {
                    failures.silent_nodes += 1;
                    Ok(Err(NoResponse::Lost("the node is silent".to_owned())))
                }
            };
            if matches!(outcome, Ok(Ok(_))) {
                nodes.liveness.on_response(at);
            }
            match outcome {
                Ok(Ok(Ok(response))) => {
                    nodes.preferred.store(at, Ordering::Relaxed);
                    return Some(Ok(response));
                }
                Ok(Ok(Err(error))) => {
                    available |= error.code() != Some(ErrorCode::NoQuorum);
                    failures.record_time(&error, asked.elapsed());
                    let adds_load = matches!(error.code(), Some(ErrorCode::TooBusy | ErrorCode::UnknownOutcome));
                    if let Some(error) = on_error_response(error, call.retry, failures) {
                        nodes.preferred.store(at, Ordering::Relaxed);
                        return Some(Err(error));
                    }
                    if adds_load && !self.budget.lock().try_retry(Instant::now()) {
                        return Some(Err(std::mem::take(failures).into_error(call)));
                    }
                }
                Ok(Err(NoResponse::NotSent(reason))) => failures.tried.push(format!("{endpoint}: {reason}")),
                Ok(Err(NoResponse::Lost(reason))) => {
                    available = true;
                    if let Some(error) = on_lost_response(format!("{endpoint}: {reason}"), call.retry, failures) {
                        return Some(Err(error));
                    }
                }
                // The request may have been sent, so treat it as lost.
                Err(_) => {
                    (available, failures.timed_out) = (true, true);
                    let reason = format!("no response within {} ms", millis(until - asked));
                    if let Some(error) = on_lost_response(reason, call.retry, failures) {
                        return Some(Err(error));
                    }
                }
            }
            nodes.prefer_next(at);
        }
        failures.unavailable_since =
            if available { None } else { failures.unavailable_since.or_else(|| Some(Instant::now())) };
        None
    }

    /// Completes once the endpoint is silent, if the request may be sent again. Each abandoned attempt makes the next
    /// attempt wait four times as long, because a large request on a slow link can delay the probes at every node.
    async fn wait_to_abandon(&self, nodes: &Nodes, at: usize, call: &Call, silent_nodes: u32) {
        self.wait_until_silent(nodes, at, PROBE_DELAY * 4_u32.pow(silent_nodes.min(4))).await;
        if call.retry == Retry::Unsafe {
            std::future::pending().await
        }
    }

    /// Completes once the node that serves a stream is silent. `endpoint` is as [`Endpoints::open`] has returned it.
    pub(crate) async fn wait_until_stream_is_silent(&self, endpoint: &str) {
        loop {
            runtime::time::sleep(PROBE_INTERVAL_MAX).await;
            // A probe needs a second node, which the client may learn later.
            let nodes = self.nodes();
            if let Some(at) = nodes.position(endpoint).filter(|_| nodes.endpoints.len() > 1) {
                return self.wait_until_silent(&nodes, at, PROBE_DELAY).await;
            }
        }
    }

    /// Makes later requests begin behind a node that has ended a stream.
    pub(crate) fn leave(&self, endpoint: &str) {
        let nodes = self.nodes();
        nodes.position(endpoint).into_iter().for_each(|at| nodes.prefer_next(at));
    }

    /// Completes once the endpoint is silent, and makes later requests begin at the next endpoint.
    async fn wait_until_silent(&self, nodes: &Nodes, at: usize, delay: Duration) {
        // Box the probes, to keep the futures of all requests small.
        nodes.liveness.wait_until_silent(at, delay, |at| Box::pin(self.probe(&nodes.endpoints[at]))).await;
        nodes.prefer_next(at);
    }

    /// Returns whether the endpoint responds.
    async fn probe(&self, endpoint: &Endpoint) -> bool {
        let Ok(uri) = endpoint.uri(PROBE_PATH) else { return false };
        let Ok(response) = self.client.get(uri).await else { return false };
        // Read the body, so that the connection can be used again.
        read_body(String::new(), HeaderMap::new(), response.into_body()).await.is_ok()
    }

    /// Sends the request to one endpoint, and follows a redirect to the leader. The outer error means that no response
    /// arrived; the inner error is an error response.
    async fn try_endpoint<R>(
        &self,
        endpoint: &Endpoint,
        call: &Call,
        until: Instant,
        take: &impl AsyncFn(String, HeaderMap, Incoming) -> Result<R, NoResponse>,
    ) -> Result<Result<R, HttpError>, NoResponse> {
        let mut response = self.exchange(endpoint, call, until).await?;
        let leader = leader_in(&response, endpoint);
        // Follow only one redirect: leadership may be moving.
        if let Some(leader) = &leader {
            response = self.exchange(leader, call, until).await?;
        }
        let from = leader.as_ref().unwrap_or(endpoint).to_string();
        let (head, body) = response.into_parts();
        if head.status.is_success() {
            return take(from, head.headers, body).await.map(Ok);
        }
        let outcome = read_body(from, head.headers, body).await?;
        Ok(Err(HttpError::from_response(head.status.as_u16(), &outcome.body)))
    }

    fn keep_ticket(&self, headers: &HeaderMap) {
        if let Some(credentials) = &self.credentials
            && let Some(mut ticket) = headers.get(TICKET_HEADER).cloned()
        {
            ticket.set_sensitive(true);
            *self.ticket.lock() = Some((credentials.clone(), ticket));
        }
    }

    async fn exchange(
        &self,
        endpoint: &Endpoint,
        call: &Call,
        until: Instant,
    ) -> Result<Response<Incoming>, NoResponse> {
        if (self.credentials.is_some() || call.path_and_query == AUTH_PATH) && !endpoint.may_get_secrets() {
            let reason = "passwords and tokens need HTTPS: add --tls-dir, or write http:// to send them in the clear";
            return Err(NoResponse::NotSent(reason.to_owned()));
        }
        let mut request = request(endpoint, call, until).map_err(|error| NoResponse::NotSent(error.to_string()))?;
        if let Some(credentials) = &self.credentials {
            let invalid = |_| NoResponse::NotSent("the token contains control characters".to_owned());
            request
                .headers_mut()
                .insert(AUTHORIZATION, HeaderValue::try_from(credentials.to_header()).map_err(invalid)?);
        }
        if let Some(password @ Credentials::Password { .. }) = &self.credentials {
            let ticket = self.ticket.lock().as_ref().filter(|(of, _)| of == password).map(|(_, ticket)| ticket.clone());
            request.headers_mut().insert(TICKET_HEADER, ticket.unwrap_or(HeaderValue::from_static("")));
        }
        // The connection pool repeats a request only if a pooled connection was closed before any byte was sent.
        self.client.request(request).await.inspect(|response| self.keep_ticket(response.headers())).map_err(|error| {
            if let Some(reason) = not_sent(&error) {
                return NoResponse::NotSent(reason.to_owned());
            }
            let reason = root_cause(&error);
            if error.is_connect() { NoResponse::NotSent(reason) } else { NoResponse::Lost(reason) }
        })
    }
}

/// Returns the leader's endpoint if the response is a redirect.
fn leader_in(response: &Response<Incoming>, from: &Endpoint) -> Option<Endpoint> {
    let location = response.headers().get(LOCATION).filter(|_| response.status() == StatusCode::TEMPORARY_REDIRECT)?;
    from.redirect(location.to_str().ok()?.parse().ok()?)
}

/// Reads the whole body.
async fn read_body(endpoint: String, headers: HeaderMap, body: Incoming) -> Result<Success, NoResponse> {
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
    let body = body.map_err(|error| NoResponse::Lost(root_cause(&*error)))?.to_bytes();
    Ok(Success { endpoint, headers, body })
}

/// Builds a request that asks the node to respond within 90% of the time left before `until`. The rest allows for
/// network delay.
fn request(endpoint: &Endpoint, call: &Call, until: Instant) -> Result<Request<Full<Bytes>>, hyper::http::Error> {
    let uri = endpoint.uri(&call.path_and_query)?;
    let timeout = until.saturating_duration_since(Instant::now()) / 10 * 9;
    let request = Builder::new().method(call.method.clone()).uri(uri).header(TIMEOUT_HEADER, millis(timeout));
    let request = call.headers.iter().fold(request, |request, (name, value)| request.header(*name, value));
    request.body(Full::new(call.body.clone()))
}

/// Returns the message of the innermost error, such as "connection refused".
pub(crate) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_host_and_port() {
        for good in ["127.0.0.1:8001", "http://localhost:8001/", "[::1]:8001", " node-1:80 "] {
            assert!(Endpoint::parse(good, false).is_ok(), "{good} was rejected");
        }
        for bad in ["", "localhost", "https://localhost:8001", "user@localhost:8001", "localhost:8001/path", "a b:1"] {
            assert!(matches!(Endpoint::parse(bad, false), Err(HttpError::Endpoint { .. })), "{bad} was accepted");
        }
    }

    #[test]
    fn an_empty_list_of_endpoints_is_an_error() {
        assert!(matches!(Endpoints::new([] as [&str; 0], None), Err(HttpError::Endpoint { .. })));
    }
}

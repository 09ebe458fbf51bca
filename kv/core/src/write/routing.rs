//! Decides which admitted requests go through the log.
//!
//! A read-only transaction is executed at this node alone, so that a user who may only read causes no work on the other
//! replicas, and no session keeps its reply. A repeated copy therefore reads again. In a session, a keep-alive takes
//! its place in the entry: it renews the session and acknowledges replies. It cannot serve as the read barrier, because
//! its reply may [come from the leader](super::renewal) while this node lags.
//!
//! A write that lacks space goes through the log only if it is a duplicate.

use std::time::Duration;

use kv_api::protocol::Consistency;
use kv_api::{Command, Reply, Request, SessionTag, Txn};
use runtime::time::Instant;

use super::{Admitted, Writer};
use crate::auth::Principal;
use crate::error::{Error, NoSpace};

/// How a request gets its reply.
enum Route {
    Log,
    Read(Txn),
    /// The transaction is executed if its keep-alive succeeds.
    ReadInSession(Txn),
    Rejected(NoSpace),
}

impl Writer {
    /// Executes the authorized requests, and returns a reply or an error for each request, in order. The writes share
    /// one entry; use a [`Batcher`](super::Batcher) to decide how many requests fit into it. Read-only transactions are
    /// executed after that entry. A request that gets an error of its own was not applied.
    ///
    /// # Errors
    /// The error of the log or of the read barrier, or [`Error::Auth`] if the permissions cannot be determined. The
    /// error applies to all requests. After [`Error::Unknown`], the requests may have been applied.
    pub async fn submit(
        &self,
        principal: &Principal,
        requests: Vec<Admitted>,
        timeout: Duration,
    ) -> Result<Vec<Result<Reply, Error>>, Error> {
        if requests.iter().any(is_routed) {
            // Box this future, to keep the futures of other writes small.
            return Box::pin(self.submit_routed(principal, requests, timeout)).await;
        }
        let requests: Vec<Request> = requests.into_iter().map(Admitted::into_request).collect();
        let outcomes = self.submit_to_log(principal, requests, timeout).await?;
        Ok(outcomes.into_iter().map(|outcome| outcome.map_err(Error::from)).collect())
    }

    async fn submit_routed(
        &self,
        principal: &Principal,
        requests: Vec<Admitted>,
        timeout: Duration,
    ) -> Result<Vec<Result<Reply, Error>>, Error> {
        let since = Instant::now();
        if requests.iter().any(Admitted::lacks_space) {
            self.reader.barrier(Consistency::Linearizable, timeout).await?;
        }
        let (mut routes, mut logged) = (Vec::with_capacity(requests.len()), Vec::new());
        for request in requests {
            let rejection = self.rejection_of(&request).await;
            let (route, request) = match rejection {
                Some(reason) => (Route::Rejected(reason), None),
                None => route_of(request.into_request()),
            };
            routes.push(route);
            logged.extend(request);
        }
        let left = timeout.saturating_sub(since.elapsed());
        let has_reads = routes.iter().any(|route| matches!(route, Route::Read(_) | Route::ReadInSession(_)));
        let (outcomes, barrier) = tokio::join!(
            async move {
                if logged.is_empty() { Ok(Vec::new()) } else { self.submit_to_log(principal, logged, left).await }
            },
            async { if has_reads { self.reader.barrier(Consistency::Linearizable, left).await } else { Ok(()) } },
        );
        let (mut outcomes, mut replies) = (outcomes?.into_iter(), Vec::with_capacity(routes.len()));
        for route in routes {
            let outcome = if matches!(route, Route::Log | Route::ReadInSession(_)) { outcomes.next() } else { None };
            let reply = match (route, outcome) {
                (Route::Read(txn), _) | (Route::ReadInSession(txn), Some(Ok(Reply::KeptAlive { .. }))) => {
                    match barrier.clone() {
                        Ok(()) => self.reader.txn(principal, txn).await,
                        Err(error) => Err(error),
                    }
                }
                (Route::Rejected(reason), _) => Err(reason.into()),
                (_, Some(outcome)) => outcome.map_err(Error::from),
                (_, None) => unreachable!("a proposed request has no outcome"),
            };
            replies.push(reply);
        }
        Ok(replies)
    }
}

/// Returns whether the request may take another route than [`Route::Log`].
fn is_routed(request: &Admitted) -> bool {
    request.lacks_space() || request.command().is_read_only()
}

/// Returns the route of a request, and the request to propose for it.
fn route_of(request: Request) -> (Route, Option<Request>) {
    let is_read_only = request.command.is_read_only();
    match (request.command, request.session) {
        (Command::Txn(txn), None) if is_read_only => (Route::Read(txn), None),
        (Command::Txn(txn), Some(SessionTag { session, acked_below, .. })) if is_read_only => {
            (Route::ReadInSession(txn), Some(Command::KeepAlive { session, ttl_ms: None, acked_below }.into()))
        }
        (command, session) => (Route::Log, Some(Request { session, command })),
    }
}

//! Decides which checked requests go through the log.
//!
//! A read-only transaction is executed at this node alone, so that a user who may only read causes no work on the other
//! replicas, and no session keeps its reply. A repeated copy therefore reads again. In a session, a keep-alive takes
//! its place in the entry: it renews the session and acknowledges replies. It cannot serve as the read barrier, because
//! its reply may [come from the leader](super::urgency) while this node lags.
//!
//! A write that lacks space goes through the log only if it is a duplicate.

use std::time::Duration;

use kv_api::protocol::Consistency;
use kv_api::{Command, Reply, Request, SessionTag, Txn};
use runtime::time::Instant;

use super::{Checked, Outcome, Writer};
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
    /// Executes concurrent requests of one client, and returns a reply or an error for each request, in order. The writes may
    /// share entries with those of other clients. Read-only transactions are executed after the writes.
    ///
    /// An error is that of the log or of the read barrier, [`Error::Auth`], [`Error::NoSpace`], or [`Error::Busy`] under
    /// overload. After [`Error::Unknown`], the request may have been applied.
    pub async fn execute_all(&self, principal: &Principal, requests: Vec<Checked>, timeout: Duration) -> Vec<Outcome> {
        let deadline = Instant::now() + timeout;
        if requests.iter().any(is_routed) {
            let count = requests.len();
            // Box this future, to keep the futures of other writes small.
            let outcomes = Box::pin(self.execute_routed(principal, requests, deadline)).await;
            return outcomes.unwrap_or_else(|error| vec![Err(error); count]);
        }
        let requests = Vec::from_iter(requests.into_iter().map(Checked::into_request));
        if matches!(requests[..], [Request { command: Command::KeepAlive { .. }, .. }]) {
            Box::pin(self.renewal_pace.wait_for_turn(principal, deadline)).await;
        }
        self.propose(principal, requests, deadline).await
    }

    async fn execute_routed(
        &self,
        principal: &Principal,
        requests: Vec<Checked>,
        deadline: Instant,
    ) -> Result<Vec<Outcome>, Error> {
        if requests.iter().any(Checked::lacks_space) {
            self.reader.barrier(Consistency::Linearizable, deadline - Instant::now()).await?;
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
        let left = deadline - Instant::now();
        let has_reads = routes.iter().any(|route| matches!(route, Route::Read(_) | Route::ReadInSession(_)));
        let (outcomes, barrier) = tokio::join!(self.propose(principal, logged, deadline), async {
            if has_reads { self.reader.barrier(Consistency::Linearizable, left).await } else { Ok(()) }
        },);
        let (mut outcomes, mut replies) = (outcomes.into_iter(), Vec::with_capacity(routes.len()));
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
                (_, Some(outcome)) => outcome,
                (_, None) => unreachable!("a proposed request has no outcome"),
            };
            replies.push(reply);
        }
        Ok(replies)
    }
}

/// Returns whether the request may take another route than [`Route::Log`].
fn is_routed(request: &Checked) -> bool {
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

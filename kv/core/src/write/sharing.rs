//! Decides whether the writes of a client get an entry of their own, or share an entry with those of other clients.
//!
//! ```text
//!   writes ─┬─ they are large, or the queue is idle ─▶ an entry of their own, proposed by the caller's task
//!           └─ otherwise ─▶ the queue ─▶ a shared entry ─ not executed ─▶ an entry of their own
//! ```

use std::sync::Arc;
use std::time::Duration;

use kv_api::{Command, Reply, Request};
use kv_machine::AuthState;
use runtime::time::Instant;

use super::waiter::Response;
use super::{Admitted, Writer};
use crate::auth::{Need, Principal};
use crate::error::Error;

/// The maximum total size of a client's writes that may share an entry. Beyond it, the cost of an entry matters little.
const WRITE_BYTES_MAX: usize = 8 << 10;
/// The minimum timeout of a write that may share an entry. Sharing would take too much of a shorter timeout.
const TIMEOUT_MIN: Duration = Duration::from_millis(250);

impl Writer {
    /// Admits and executes one request, like [`Writer::execute_all`].
    ///
    /// # Errors
    /// The errors of [`Writer::admit`] and [`Writer::submit`], including the error of this request.
    pub async fn execute(
        self: &Arc<Self>,
        principal: &Principal,
        request: Request,
        timeout: Duration,
    ) -> Result<Reply, Error> {
        let request = self.admit(principal, request).await?;
        self.execute_all(principal, vec![request], timeout).await.remove(0)
    }

    /// Executes concurrent requests of one client that fit into an entry, and returns the outcome of each, in order.
    /// The errors are those of [`Writer::submit`].
    ///
    /// Under load, a few small writes of single keys share their entry with the writes of other clients: they may then
    /// wait for about 6 ms before they are proposed, and time out up to 10 ms early.
    pub async fn execute_all(
        self: &Arc<Self>,
        principal: &Principal,
        requests: Vec<Admitted>,
        timeout: Duration,
    ) -> Vec<Result<Reply, Error>> {
        let may_share = may_share(&requests, timeout);
        let permit = if may_share { self.queue.try_permit() } else { None };
        if may_share && permit.is_none() {
            let permissions = self.auth.permissions(principal);
            // If the local users deny a write, `submit` decides.
            if requests.iter().all(|request| permissions.check(Need::Write(request.request())).is_ok()) {
                return self.execute_shared(principal, requests, permissions.state, Instant::now() + timeout).await;
            }
        }
        // Box this future, to keep the futures of queued writes small.
        Box::pin(self.execute_apart(principal, requests, timeout)).await
    }

    async fn execute_shared(
        self: &Arc<Self>,
        principal: &Principal,
        requests: Vec<Admitted>,
        users: Arc<AuthState>,
        deadline: Instant,
    ) -> Vec<Result<Reply, Error>> {
        let queued = requests.iter().map(|it| self.queue.write(self, it.clone(), users.clone(), deadline, None));
        let queued: Vec<_> = queued.collect();
        let (mut outcomes, mut unexecuted) = (Vec::with_capacity(requests.len()), Vec::new());
        for (position, response) in queued.into_iter().enumerate() {
            match response.await {
                Response::Done(outcome) => outcomes.push(outcome),
                Response::NotExecuted => unexecuted.push(position),
            }
        }
        if !unexecuted.is_empty() {
            let again = unexecuted.iter().map(|position| requests[*position].clone()).collect();
            let left = deadline.saturating_duration_since(Instant::now());
            let repeated = Box::pin(self.execute_apart(principal, again, left)).await;
            unexecuted.into_iter().zip(repeated).for_each(|(position, outcome)| outcomes.insert(position, outcome));
        }
        outcomes
    }

    async fn execute_apart(
        &self,
        principal: &Principal,
        requests: Vec<Admitted>,
        timeout: Duration,
    ) -> Vec<Result<Reply, Error>> {
        let count = requests.len();
        self.submit(principal, requests, timeout).await.unwrap_or_else(|error| vec![Err(error); count])
    }
}

fn may_share(requests: &[Admitted], timeout: Duration) -> bool {
    // The other commands must stay apart. Renewals take an early reply, `submit` prepares and audits the commands for
    // sessions, and the reads of transactions would compete for the limit on an entry's results.
    let is_single_key = |request: &Admitted| {
        matches!(
            request.command(),
            Command::Put { .. } | Command::PutEphemeral { .. } | Command::Append { .. } | Command::Delete { .. }
        )
    };
    timeout >= TIMEOUT_MIN
        && requests.iter().map(|request| request.command().bytes()).sum::<usize>() <= WRITE_BYTES_MAX
        && requests.iter().all(|request| is_single_key(request) && !request.lacks_space())
}

//! Executes the writes of clients that send one request at a time, as over HTTP.
//!
//! ```text
//!   write ─┬─ a permit is free ──▶ an entry of its own, proposed by the caller's task
//!          └─ otherwise ─▶ the queue ─▶ a shared entry ─ not executed ─▶ an entry of its own
//! ```

use std::sync::Arc;
use std::time::Duration;

use kv_api::{Command, Reply, Request};
use tokio::time::Instant;

use super::waiter::Response;
use super::{Admitted, Writer};
use crate::auth::{Need, Principal};
use crate::error::Error;

/// The maximum size of a write that may share an entry. For a larger write, the cost of an entry matters little.
const WRITE_BYTES_MAX: usize = 8 << 10;
/// The minimum timeout of a write that may share an entry. Sharing would take too much of a shorter timeout.
const TIMEOUT_MIN: Duration = Duration::from_millis(250);

impl Writer {
    /// Admits and executes one request. Under load, a small write of a single key shares its entry with concurrent
    /// writes: it may then wait for about 6 ms before it is proposed, and time out up to 10 ms early. Any other
    /// request gets an entry of its own.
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
        let may_share = may_share(&request, timeout);
        let permit = if may_share { self.queue.try_permit() } else { None };
        let mut left = timeout;
        if may_share && permit.is_none() {
            let since = Instant::now();
            let permissions = self.auth.permissions(principal);
            // If the local users deny the write, `submit` decides.
            if permissions.check(Need::Write(request.request())).is_ok() {
                match self.queue.write(self, request.clone(), permissions.state, since + timeout, None).await {
                    Response::Done(outcome) => return outcome,
                    Response::NotExecuted => left = timeout.saturating_sub(since.elapsed()),
                }
            }
        }
        // Box this future, to keep the futures of queued writes small.
        Box::pin(self.submit(principal, vec![request], left)).await?.remove(0)
    }
}

fn may_share(request: &Admitted, timeout: Duration) -> bool {
    let command = request.command();
    // The other commands must stay apart. Renewals take an early reply, `submit` prepares and audits the commands for
    // sessions, and the reads of transactions would compete for the limit on an entry's results.
    let is_single_key = matches!(
        command,
        Command::Put { .. } | Command::PutEphemeral { .. } | Command::Append { .. } | Command::Delete { .. }
    );
    is_single_key && !request.lacks_space() && command.bytes() <= WRITE_BYTES_MAX && timeout >= TIMEOUT_MIN
}

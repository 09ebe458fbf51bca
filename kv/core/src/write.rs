//! Executes the writes of clients.
//!
//! ```text
//!   a client's requests ─▶ admission ─▶ permissions ─▶ under load: queue ─▶ the log ─▶ replies
//!   multi-version command ─▶ permissions ─▶ admission ─▶ queue ─▶ a session of the node ─▶ the log
//! ```
//!
//! An entry records the version of the users that authorized it. If the users change before the entry is applied, the
//! state machine skips the entry, and the writer checks the permissions again. So the users at the entry's position in
//! the log decide, no matter how far this node lags. The permission to use a lease also depends on the lease's owner
//! and keys, so such a command names its user, and the state machine checks it.

mod admission;
mod batcher;
mod deadline;
mod import;
mod mvcc;
mod node_session;
mod queue;
mod renewal;
mod routing;
mod sharing;
#[cfg(test)]
mod tests;
mod waiter;

use std::sync::Arc;
use std::time::Duration;

use kv_api::{Batch, Command, Replies, Reply, Request, SessionLimit};
use kv_machine::AuthState;
use parking_lot::Mutex;
use runtime::time::Instant;

use crate::auth::{ATTEMPTS_MAX, AuditLine, Auth, Need, Permissions, Principal};
use crate::backend::Backend;
use crate::error::{AuthError, Error, Unknown};
use crate::limit::Limit;
use crate::read::Reader;
use crate::space::SpaceMonitor;
use queue::ProposalQueue;

pub use admission::Admitted;
pub use batcher::{Batcher, WriteBatch};
pub use deadline::Deadline;
pub use kv_machine::{SESSION_REPLIES_MAX, SESSION_TTL_MS_DEFAULT};
pub use mvcc::MvccWriter;

/// A rejected session is logged at most this often.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(60);

type Outcome = Result<Reply, AuthError>;

/// Serves the writes of all front ends.
pub struct Writer {
    backend: Arc<Backend>,
    auth: Arc<Auth>,
    reader: Arc<Reader>,
    space: Arc<SpaceMonitor>,
    /// The queue that the clients of HTTP and of the native protocol share.
    queue: Arc<ProposalQueue>,
    rejection_logged_at: Mutex<Option<Instant>>,
}

impl Writer {
    pub(crate) fn new(backend: Arc<Backend>, auth: Arc<Auth>, reader: Arc<Reader>, space: Arc<SpaceMonitor>) -> Writer {
        Writer {
            backend,
            auth,
            reader,
            space,
            queue: ProposalQueue::proposing_once(),
            rejection_logged_at: Mutex::default(),
        }
    }

    /// Returns the size in bytes up to which requests should share an entry. It shrinks under overload.
    pub fn batch_bytes_max(&self) -> usize {
        self.backend.log.batch_bytes_max()
    }

    /// Proposes the authorized requests as one entry, and returns a reply or a denial for each request, in order. An
    /// error applies to all requests.
    async fn submit_to_log(
        &self,
        principal: &Principal,
        requests: Vec<Request>,
        timeout: Duration,
    ) -> Result<Vec<Outcome>, Error> {
        let (since, mut left) = (Instant::now(), timeout);
        let mut batch = Batch { requests };
        for _ in 0..ATTEMPTS_MAX {
            let check_all = |permissions: &Permissions| {
                batch.requests.iter().try_for_each(|request| permissions.check(Need::Write(request)))
            };
            let mut permissions = self.auth.permissions(principal);
            let is_allowed = check_all(&permissions).is_ok();
            if !is_allowed {
                permissions = self.auth.permissions_for(principal, &check_all).await?;
                left = timeout.saturating_sub(since.elapsed());
            }
            let audited = prepare_sessions(principal, &permissions, &mut batch);
            let outcomes = if is_allowed {
                let replies = self.propose(&permissions.state, &batch, left).await?;
                replies.map(|replies| replies.into_iter().map(Ok).collect())
            } else {
                Box::pin(self.propose_allowed(&permissions, &batch, left)).await?
            };
            for (at, mut line) in audited {
                line.set_outcome(match outcomes.as_ref().map(|outcomes: &Vec<Outcome>| &outcomes[at]) {
                    Some(Ok(Reply::SessionClosed { .. })) => Ok(()),
                    Some(Err(denial)) => Err(denial.code()),
                    _ => Err(AuthError::Changing.code()),
                });
            }
            if let Some(outcomes) = outcomes {
                self.log_rejected_sessions(principal, &outcomes);
                return Ok(outcomes);
            }
            left = timeout.saturating_sub(since.elapsed());
        }
        Err(AuthError::Changing.into())
    }

    /// Proposes only the authorized requests of the batch. Returns `None` if the users have changed.
    async fn propose_allowed(
        &self,
        permissions: &Permissions,
        batch: &Batch,
        timeout: Duration,
    ) -> Result<Option<Vec<Outcome>>, Error> {
        let denials: Vec<_> = batch.requests.iter().map(|request| denial_of(permissions, request)).collect();
        let allowed = batch.requests.iter().zip(&denials).filter(|(_, denial)| denial.is_none());
        let allowed = Batch { requests: allowed.map(|(request, _)| request.clone()).collect() };
        let replies = match allowed.requests.len() {
            0 => Some(Vec::new()),
            _ => self.propose(&permissions.state, &allowed, timeout).await?,
        };
        let Some(mut replies) = replies.map(Vec::into_iter) else { return Ok(None) };
        Ok(Some(denials.into_iter().filter_map(|denial| denial.or_else(|| replies.next().map(Ok))).collect()))
    }

    /// Proposes a batch that `users` have authorized. Returns `None` if the users have changed and nothing was applied.
    async fn propose(&self, users: &AuthState, batch: &Batch, timeout: Duration) -> Result<Option<Vec<Reply>>, Error> {
        let entry = users.encode_batch(batch);
        let reply = if renewal::is_urgent(batch) {
            self.backend.propose_with_early_reply(entry, timeout).await?
        } else {
            self.backend.propose(flow_of(batch), entry, timeout).await?
        };
        let Some(reply) = reply else { return Ok(None) };
        let replies = Replies::decode(&reply).map_err(|error| Unknown::InvalidReply(error.to_string()))?.replies;
        if replies.len() != batch.requests.len() {
            return Err(Unknown::InvalidReply(format!(
                "{} replies to {} requests",
                replies.len(),
                batch.requests.len()
            ))
            .into());
        }
        replies.iter().filter_map(Limit::of_reply).for_each(Limit::report);
        Ok(Some(replies))
    }

    /// Proposes a command of the node itself, without a session and without checks.
    async fn propose_own(&self, command: Command, timeout: Duration) -> Result<Reply, Error> {
        let batch = Batch { requests: vec![command.into()] };
        for _ in 0..ATTEMPTS_MAX {
            if let Some(mut replies) = self.propose(&self.auth.users(), &batch, timeout).await? {
                return Ok(replies.remove(0));
            }
        }
        Err(AuthError::Changing.into())
    }

    /// Proposes a multi-version command of the node itself. The command must be safe to execute twice.
    pub(crate) async fn propose_own_mvcc(&self, command: kv_api::mvcc::Command) -> Result<kv_api::mvcc::Reply, Error> {
        node_session::outcome_in(self.propose_own(command.into(), self.backend.settings.request_timeout).await?)
    }

    /// Logs that a client cannot open a session. The operator may never see the response, and another client may have
    /// used up the sessions.
    fn log_rejected_sessions(&self, principal: &Principal, outcomes: &[Outcome]) {
        use SessionLimit::{Sessions, SessionsOfClient, SessionsOfUser};
        for outcome in outcomes {
            let Ok(Reply::SessionFull { limit }) = outcome else { continue };
            if !matches!(limit, Sessions { .. } | SessionsOfClient { .. } | SessionsOfUser { .. }) {
                continue;
            }
            let mut logged_at = self.rejection_logged_at.lock();
            if logged_at.is_none_or(|logged_at| logged_at.elapsed() >= REJECTION_LOG_INTERVAL) {
                *logged_at = Some(Instant::now());
                let (client, who) = (principal.address(), principal.describe(&self.auth.users()));
                tracing::warn!(%client, who, reason = limit.to_string(), "session rejected");
            }
        }
    }
}

fn denial_of(permissions: &Permissions, request: &Request) -> Option<Outcome> {
    let is_close = matches!(request.command, Command::CloseSession { .. });
    Some(match permissions.check(Need::Write(request)).err()? {
        // This reply makes the client open a new session, which it needs if it opened its session before its user
        // existed.
        AuthError::ForeignSession if !is_close => Ok(Reply::SessionExpired),
        denial => Err(denial),
    })
}

/// Sets the address and the owner of each new session, overriding what the client has sent. Returns an audit line for
/// each request that closes another user's session, with the request's position in the batch.
fn prepare_sessions(principal: &Principal, permissions: &Permissions, batch: &mut Batch) -> Vec<(usize, AuditLine)> {
    let mut audited = Vec::new();
    for (at, request) in batch.requests.iter_mut().enumerate() {
        match &mut request.command {
            Command::OpenSession { client, nonce, .. } => {
                (*client, *nonce) = (principal.address(), permissions.session_nonce());
            }
            Command::CloseSession { session } if permissions.state.is_enabled && !permissions.owns(*session) => {
                let mut line = AuditLine::new(principal, &permissions.state, format!("end session {session}"));
                if permissions.check(Need::CLUSTER_ADMIN).is_ok() {
                    line.let_in(principal, &permissions.state);
                }
                audited.push((at, line));
            }
            _ => {}
        }
    }
    audited
}

/// Returns the [flow](consensus_api::ReplicatedLog::propose_in_flow) of a batch. Each session of a client is a flow. So
/// are all writes in the node's own sessions, and all writes without a session.
fn flow_of(batch: &Batch) -> u64 {
    match batch.requests.iter().find_map(|request| request.session) {
        Some(tag) if tag.session.owner() == kv_api::SessionOwner::Node => u64::MAX,
        // The cast keeps the position in the log at which the session was opened.
        Some(tag) => (tag.session.0 >> 64) as u64,
        None => 0,
    }
}

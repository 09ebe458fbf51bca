//! Executes the writes of clients.
//!
//! ```text
//!   requests ─▶ checks ─▶ permissions ─▶ the proposer ─▶ entries ─▶ the log ─▶ replies
//! ```
//!
//! An entry records the version of the users that authorized it. If the users change before the entry is applied, the
//! state machine skips the entry, and the writer checks the permissions again. So the users at the entry's position in
//! the log decide, no matter how far this node lags. The permission to use a lease also depends on the lease's owner
//! and keys, so such a command names its user, and the state machine checks it.

mod checks;
mod delete_page;
mod entries;
mod import;
mod mvcc;
mod renewal_pace;
mod routing;
#[cfg(test)]
mod tests;
mod urgency;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use kv_api::{Command, Reply, Request, SessionLimit};
use parking_lot::Mutex;
use replica::proposer::Flow;
use runtime::time::Instant;

use crate::auth::{ATTEMPTS_MAX, AuditLine, Auth, Need, Permissions, Principal};
use crate::backend::Backend;
use crate::error::{AuthError, Error};
use crate::read::Reader;
use crate::space::SpaceMonitor;
use entries::{Entries, Proposed};
use renewal_pace::RenewalPace;

pub use checks::Checked;
pub use delete_page::{DELETED_PAGE, deleted_page};
pub use entries::EntrySize;
pub use kv_machine::{SESSION_REPLIES_MAX, SESSION_TTL_MS_DEFAULT};
pub use mvcc::MvccWriter;
pub use replica::proposer::are_deadlines_close;

/// A rejected session is logged at most this often.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(60);

type Outcome = Result<Reply, Error>;

/// Serves the writes of all front ends.
pub struct Writer {
    backend: Arc<Backend>,
    auth: Arc<Auth>,
    reader: Arc<Reader>,
    space: Arc<SpaceMonitor>,
    entries: Arc<Entries>,
    renewal_pace: RenewalPace,
    rejection_logged_at: Mutex<Option<Instant>>,
}

impl Writer {
    pub(crate) fn new(backend: Arc<Backend>, auth: Arc<Auth>, reader: Arc<Reader>, space: Arc<SpaceMonitor>) -> Writer {
        let (entries, renewal_pace) =
            (Entries::new(backend.clone()), RenewalPace::new(&backend.settings.engine_options));
        Writer { backend, auth, reader, space, entries, renewal_pace, rejection_logged_at: Mutex::default() }
    }

    /// Checks and executes one request.
    ///
    /// # Errors
    /// The errors of [`Writer::check`] and [`Writer::execute_all`].
    pub async fn execute(&self, principal: &Principal, request: Request, timeout: Duration) -> Outcome {
        let request = self.check(principal, request).await?;
        self.execute_all(principal, vec![request], timeout).await.remove(0)
    }

    /// Proposes the authorized requests, and returns a reply or an error for each request, in order.
    async fn propose(&self, principal: &Principal, mut requests: Vec<Request>, deadline: Instant) -> Vec<Outcome> {
        let mut outcomes = Vec::with_capacity(requests.len());
        // The positions of the requests that are proposed again, after the first attempt.
        let mut positions = Vec::new();
        for _ in 0..ATTEMPTS_MAX {
            let mut earlier_positions = std::mem::take(&mut positions).into_iter();
            for proposed in self.attempt(principal, std::mem::take(&mut requests), deadline).await {
                let position = earlier_positions.next().unwrap_or(outcomes.len());
                let outcome = match proposed {
                    Proposed::Done(outcome) => outcome,
                    Proposed::UsersChanged(request) => {
                        positions.push(position);
                        requests.push(*request);
                        Err(AuthError::Changing.into())
                    }
                };
                match outcomes.get_mut(position) {
                    Some(earlier) => *earlier = outcome,
                    None => outcomes.push(outcome),
                }
            }
            if requests.is_empty() {
                break;
            }
        }
        self.log_rejected_sessions(principal, &outcomes);
        outcomes
    }

    /// Proposes the requests that the current users authorize, and denies the others.
    async fn attempt(&self, principal: &Principal, mut requests: Vec<Request>, deadline: Instant) -> Vec<Proposed> {
        let check_all =
            |permissions: &Permissions| requests.iter().try_for_each(|request| permissions.check(Need::Write(request)));
        let (mut permissions, mut denials) = (self.auth.permissions(principal), Vec::new());
        if check_all(&permissions).is_err() {
            permissions = match Box::pin(self.auth.permissions_for(principal, &check_all)).await {
                Ok(permissions) => permissions,
                Err(error) => return requests.iter().map(|_| Proposed::Done(Err(error.clone().into()))).collect(),
            };
            denials.extend(requests.iter().enumerate().filter_map(|(at, it)| Some((at, denial_of(&permissions, it)?))));
        }
        let audited = prepare_sessions(principal, &permissions, &mut requests);
        denials.iter().rev().for_each(|(at, _)| drop(requests.remove(*at)));
        let flow = flow_of(principal, &permissions);
        let mut outcomes = self.entries.propose(flow, permissions.state, requests, deadline).await;
        denials.into_iter().for_each(|(at, denial)| outcomes.insert(at, Proposed::Done(denial)));
        for (at, mut line) in audited {
            line.set_outcome(match &outcomes[at] {
                Proposed::Done(Ok(Reply::SessionClosed { .. })) => Ok(()),
                Proposed::Done(Err(error)) => Err(error.code()),
                _ => Err(AuthError::Changing.code()),
            });
        }
        outcomes
    }

    /// Proposes a multi-version command of the node itself, without checks.
    pub(crate) async fn propose_own_mvcc(&self, command: kv_api::mvcc::Command) -> Result<kv_api::mvcc::Reply, Error> {
        let (mut request, deadline) =
            (Command::from(command).into(), Instant::now() + self.backend.settings.request_timeout);
        for _ in 0..ATTEMPTS_MAX {
            match self.entries.propose(Flow::default(), self.auth.users(), vec![request], deadline).await.remove(0) {
                Proposed::Done(outcome) => return mvcc::outcome_in(outcome?),
                Proposed::UsersChanged(unapplied) => request = *unapplied,
            }
        }
        Err(AuthError::Changing.into())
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
        denial => Err(denial.into()),
    })
}

/// Sets the address and the owner of each new session, overriding what the client has sent. Returns an audit line for
/// each request that closes another user's session, with the request's position.
fn prepare_sessions(
    principal: &Principal,
    permissions: &Permissions,
    requests: &mut [Request],
) -> Vec<(usize, AuditLine)> {
    let mut audited = Vec::new();
    for (at, request) in requests.iter_mut().enumerate() {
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

/// Returns the flow of a request. A client is a user at an address, in one API: HTTP needs a connection for each concurrent
/// request, and must not displace the other APIs for that reason.
fn flow_of(principal: &Principal, permissions: &Permissions) -> Flow {
    let (mut hasher, caller) = (DefaultHasher::new(), principal.caller());
    (principal.address(), caller.api, permissions.account()).hash(&mut hasher);
    Flow { client: hasher.finish(), connection: caller.port.into() }
}

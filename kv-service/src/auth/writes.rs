//! Proposes the writes that a principal may make.

use std::time::Duration;

use kv_machine::{Batch, Command, Reply, Request};
use tokio::time::Instant;

use super::{ATTEMPTS_MAX, AuditLine, AuthError, Need, Permissions, Principal};
use crate::service::{Service, SubmitError};

type Outcome = Result<Reply, AuthError>;

impl Service {
    /// Proposes the allowed requests as one entry, and returns a reply or a denial for each request. Each must have passed
    /// [`Command::check`] and [`Service::check_space`]. The users at the entry's place in the log decide,
    /// however far this node lags.
    ///
    /// # Errors
    /// [`SubmitError`], which holds for all requests.
    pub async fn submit(
        &self,
        principal: &Principal,
        requests: Vec<Request>,
        timeout: Duration,
    ) -> Result<Vec<Outcome>, SubmitError> {
        let (since, mut left) = (Instant::now(), timeout);
        let mut batch = Batch { requests };
        for _ in 0..ATTEMPTS_MAX {
            let check_all = |permissions: &Permissions| {
                batch.requests.iter().try_for_each(|request| permissions.check(Need::Write(request)))
            };
            let mut permissions = self.permissions(principal);
            let is_allowed = check_all(&permissions).is_ok();
            if !is_allowed {
                permissions = self.permissions_for(principal, &check_all).await?;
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
                    Some(Ok(Reply::SessionClosed { .. })) => 200,
                    Some(Err(denial)) => denial.code().status(),
                    _ => AuthError::Changing.code().status(),
                });
            }
            if let Some(outcomes) = outcomes {
                return Ok(outcomes);
            }
            left = timeout.saturating_sub(since.elapsed());
        }
        Err(AuthError::Changing.into())
    }

    /// Proposes a part of the batch. Returns `None` if the users have changed.
    async fn propose_allowed(
        &self,
        permissions: &Permissions,
        batch: &Batch,
        timeout: Duration,
    ) -> Result<Option<Vec<Outcome>>, SubmitError> {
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
}

fn denial_of(permissions: &Permissions, request: &Request) -> Option<Outcome> {
    let is_close = matches!(request.command, Command::CloseSession { .. });
    Some(match permissions.check(Need::Write(request)).err()? {
        // This reply makes a client whose session is older than its user open a new session.
        AuthError::ForeignSession if !is_close => Ok(Reply::SessionExpired),
        denial => Err(denial),
    })
}

/// Gives each new session its address and owner, whatever the client has sent. Returns an audit line for each request that
/// ends a session of another user, with its position.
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

//! The audit log: one line for each administrative request and each failed login, with the target `audit`.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use kv_api::protocol::ErrorCode;
use kv_machine::AuthState;
use parking_lot::Mutex;

use super::principal::Principal;

/// The maximum length of an action, in characters. Longer texts are truncated.
const ACTION_CHARS_MAX: usize = 1500;
/// The maximum number of lines per second for denied requests. Without a limit, any host could flood the log with them
/// and displace other lines.
const DENIALS_PER_SECOND_MAX: u32 = 20;

static DENIALS: Mutex<DenialLimit> = Mutex::new(DenialLimit::UNUSED);
/// Failed logins have a limit of their own, so that they do not displace the denials of administrative requests.
static FAILED_LOGINS: Mutex<DenialLimit> = Mutex::new(DenialLimit::UNUSED);

struct DenialLimit {
    second_began: Option<Instant>,
    logged: u32,
    /// The number of lines that were omitted since the last logged line.
    omitted: u64,
}

impl DenialLimit {
    const UNUSED: DenialLimit = DenialLimit { second_began: None, logged: 0, omitted: 0 };

    /// Returns `None` if this line must be omitted. Otherwise returns the number of lines omitted before it.
    fn pass(&mut self, is_denial: bool, now: Instant) -> Option<u64> {
        if self.second_began.is_none_or(|began| now >= began + Duration::from_secs(1)) {
            (self.second_began, self.logged) = (Some(now), 0);
        }
        if is_denial && self.logged == DENIALS_PER_SECOND_MAX {
            self.omitted += 1;
            return None;
        }
        self.logged += u32::from(is_denial);
        Some(std::mem::take(&mut self.omitted))
    }
}

/// A pending audit line. The line is logged on drop, so a client cannot avoid the audit by disconnecting. If no outcome
/// was set by then, the outcome is logged as unknown.
#[derive(Debug)]
pub struct AuditLine {
    who: String,
    from: IpAddr,
    action: String,
    outcome: Option<Result<(), ErrorCode>>,
    is_let_in: bool,
    is_login: bool,
}

impl AuditLine {
    pub(crate) fn new(principal: &Principal, state: &AuthState, action: String) -> AuditLine {
        let (who, from) = (principal.describe(state), principal.address());
        AuditLine { who, from, action, outcome: None, is_let_in: false, is_login: false }
    }

    /// Logs that the principal has sent a wrong password or token.
    pub(super) fn log_failed_login(principal: &Principal, state: &AuthState) {
        let mut line = AuditLine::new(principal, state, "log in".to_owned());
        line.is_login = true;
        line.set_outcome(Err(ErrorCode::Unauthenticated));
    }

    /// Returns whether a client without the admin role can cause this line, which must therefore be rate-limited.
    fn is_denial(&self) -> bool {
        match self.outcome {
            Some(Ok(())) => false,
            Some(Err(ErrorCode::Unauthenticated | ErrorCode::Forbidden)) => true,
            _ => !self.is_let_in,
        }
    }

    /// Records that the principal has passed the check as an admin. Also updates the logged name, because this node
    /// may have learned about the user during the check.
    pub(crate) fn let_in(&mut self, principal: &Principal, state: &AuthState) {
        self.is_let_in = true;
        self.who = principal.describe(state);
    }

    /// Appends a detail to the description of the action. The detail must not contain a secret.
    pub fn add_detail(&mut self, detail: &str) {
        self.action = format!("{}: {detail}", self.action);
    }

    /// Records how the request ended.
    pub fn set_outcome(&mut self, outcome: Result<(), ErrorCode>) {
        self.outcome = Some(outcome);
    }
}

impl Drop for AuditLine {
    fn drop(&mut self) {
        let outcome = match self.outcome {
            Some(Ok(())) => "ok",
            Some(Err(ErrorCode::NotLeader)) => "redirected",
            Some(Err(ErrorCode::Unauthenticated | ErrorCode::Forbidden)) => "denied",
            Some(Err(ErrorCode::UnknownOutcome)) | None => "unknown",
            Some(Err(_)) => "failed",
        };
        let limit = if self.is_login { &FAILED_LOGINS } else { &DENIALS };
        let passed = limit.lock().pass(self.is_denial(), Instant::now());
        let Some(omitted) = passed else { return };
        let status = self.outcome.map(|outcome| outcome.map_or_else(ErrorCode::status, |()| 200));
        let omitted = (omitted > 0).then_some(omitted);
        // Both log formats quote and escape a string, so it can neither end the line nor add a field.
        let action: String = self.action.chars().take(ACTION_CHARS_MAX).collect();
        tracing::info!(target: "audit", who = self.who, from = %self.from, action, outcome, status, omitted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_denials_is_counted_and_displaces_no_other_line() {
        let (mut limit, now) = (DenialLimit::UNUSED, Instant::now());
        assert_eq!((0..100).filter_map(|_| limit.pass(true, now)).count(), 20);
        assert_eq!([limit.pass(false, now), limit.pass(true, now)], [Some(80), None]);
        assert_eq!(limit.pass(true, now + Duration::from_secs(1)), Some(1));
    }

    #[tokio::test]
    async fn the_failed_requests_of_a_user_without_the_admin_role_are_rate_limited() {
        use kv_machine::{AuthChange, Grant, User, UserRole};

        use crate::auth::{Caller, Need};

        let log = crate::testing::FakeLog::alone();
        log.change_users(&AuthChange::SetEnabled(true));
        let service = log.service();
        let certificate = transport_quic::CertificateName::client("ada", "test").ok().map(Into::into);
        let ada = Principal::new(
            Caller {
                address: [10, 0, 0, 1].into(),
                port: 0,
                api: crate::auth::Api::Http,
                certificate,
                is_encrypted: true,
            },
            None,
        );
        for (role, is_limited) in [(UserRole::Write, true), (UserRole::Admin, false)] {
            let user = User { id: 1, grants: vec![Grant::on_prefix(role, "a/")], ..User::default() };
            log.change_users(&AuthChange::PutUser { name: "ada".into(), user });
            let mut line = service.auth().audit(&ada, "change the users".to_owned());
            assert_eq!(service.auth().authorize_audited(&ada, Need::User, &mut line).await, Ok(()));
            line.set_outcome(Err(ErrorCode::BadInput));
            assert_eq!(line.is_denial(), is_limited);
        }
    }
}

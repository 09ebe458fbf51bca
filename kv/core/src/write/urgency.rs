//! Recognizes the requests that decide how long leases and sessions live. An overloaded node never holds them back.
//!
//! A client gives up its lease or session if a renewal gets no response in time. So a renewal also takes an early
//! reply, and waits neither for a lagging node nor for a slow command. No read may take such an entry for its barrier.

use kv_api::mvcc::{self, LeaseCommand};
use kv_api::{Command, Request};
use replica::proposer::Class;

pub(super) fn class_of(requests: &[Request]) -> Class {
    let is_urgent = |request: &Request| is_renewal(&request.command) || is_revocation(&request.command);
    if requests.iter().all(is_urgent) { Class::Urgent } else { Class::Normal }
}

pub(super) fn takes_early_reply(requests: &[Request]) -> bool {
    requests.iter().all(|request| is_renewal(&request.command))
}

/// Only the state machine can open a session, so the renewals in the same entry would wait for it.
pub(super) fn opens_session(requests: &[Request]) -> bool {
    requests.iter().any(|request| matches!(request.command, Command::OpenSession { .. }))
}

/// Opening a session counts too, because the session's time to live begins with it.
fn is_renewal(command: &Command) -> bool {
    matches!(command, Command::OpenSession { .. } | Command::KeepAlive { .. })
        || matches!(lease_command(command), Some(LeaseCommand::Renew { .. }))
}

fn is_revocation(command: &Command) -> bool {
    matches!(command, Command::CloseSession { .. })
        || matches!(lease_command(command), Some(LeaseCommand::Revoke { .. }))
}

fn lease_command(command: &Command) -> Option<&LeaseCommand> {
    let Command::Mvcc(command) = command else { return None };
    let (mvcc::Command::Lease(command) | mvcc::Command::UserLease { command, .. }) = &**command else { return None };
    Some(command)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::atomic::Ordering;

    use consensus_api::{Applied, LogIndex, Rejection, RequestError};
    use kv_api::mvcc::LeaseId;

    use super::*;
    use crate::Error;
    use crate::testing::{FakeLog, Outcome, anonymous};

    const LEASE: LeaseId = LeaseId(1);

    #[tokio::test]
    async fn only_a_renewal_takes_the_reply_of_the_leader_and_only_a_grant_waits_for_room() {
        let log = FakeLog::alone();
        let (writer, principal) = (log.service().mvcc_writer(), anonymous());
        for (command, early_proposals, class) in [
            (LeaseCommand::Grant { lease: LEASE, ttl_s: 5 }, 0, Class::Normal),
            (LeaseCommand::Renew { lease: LEASE }, 1, Class::Urgent),
            (LeaseCommand::Revoke { lease: LEASE }, 0, Class::Urgent),
        ] {
            let command = mvcc::Command::Lease(command);
            assert_eq!(class_of(&[Command::from(command.clone()).into()]), class);
            writer.execute(&principal, command).await.unwrap();
            assert_eq!(log.early_proposals.swap(0, Ordering::Relaxed), early_proposals);
        }
    }

    #[tokio::test]
    async fn only_a_renewal_is_repeated_after_an_unknown_outcome() {
        let log = FakeLog::alone();
        let (writer, principal) = (log.service().mvcc_writer(), anonymous());
        log.outcomes.lock().push_back(Outcome::AppliedUnknown);
        let grant = mvcc::Command::Lease(LeaseCommand::Grant { lease: LEASE, ttl_s: 5 });
        assert!(matches!(writer.execute(&principal, grant).await, Err(Error::Unknown(_))));
        log.outcomes.lock().push_back(Outcome::Error(RequestError::Unknown { waited_ms: 1 }));
        writer.execute(&principal, mvcc::Command::Lease(LeaseCommand::Renew { lease: LEASE })).await.unwrap();
        assert_eq!(*log.batches.lock(), [1, 1, 1]);
    }

    #[tokio::test]
    async fn the_renewals_of_a_batch_share_an_entry_and_get_their_own_replies() {
        let log = FakeLog::alone();
        let (writer, principal) = (log.service().mvcc_writer(), anonymous());
        writer.execute(&principal, mvcc::Command::Lease(LeaseCommand::Grant { lease: LEASE, ttl_s: 5 })).await.unwrap();
        log.outcomes.lock().push_back(Outcome::AppliedUnknown);
        let outcomes = writer.renew(&principal, &[LeaseId(2), LEASE, LeaseId(3)]).await;
        assert!(matches!(outcomes[..], [Err(Error::Mvcc(_)), Ok(_), Err(Error::Mvcc(_))]), "{outcomes:?}");
        assert_eq!(*log.batches.lock(), [1, 3, 3]);
    }

    #[tokio::test]
    async fn a_renewal_is_not_reported_as_rejected_if_its_first_copy_may_have_taken_effect() {
        for is_early_reply in [false, true] {
            let log = FakeLog::alone();
            if is_early_reply {
                let reply = kv_api::Replies { replies: vec![kv_machine::UNCERTAIN_RENEWAL] }.encode().unwrap();
                *log.early_reply.lock() = Some(Applied { index: LogIndex(9), reply });
            } else {
                log.outcomes.lock().push_back(Outcome::AppliedUnknown);
            }
            log.outcomes.lock().push_back(Outcome::Error(Rejection::NoLeader.into()));
            let renewal = mvcc::Command::Lease(LeaseCommand::Renew { lease: LEASE });
            let outcome = log.service().mvcc_writer().execute(&anonymous(), renewal).await;
            assert!(matches!(outcome, Err(Error::Unknown(_))), "{outcome:?}");
        }
    }
}

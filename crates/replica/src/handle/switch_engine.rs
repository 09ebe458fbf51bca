//! Switches the engine of a running cluster; see `engine_core::switchable`.
//!
//! The request names the engine, and changes nothing if that engine is already running. So it is safe to retry.

use consensus_api::{EngineName, Era, Permit, Rejection, RequestError, VOID_REPLY};
use runtime::time::Instant;

use crate::driver::Request;
use crate::handle::{RETRY_PAUSE, Replica};
use crate::pending::Response;

impl Replica {
    /// Returns this node's era once it has applied the request's entry.
    pub(crate) async fn switch_to(
        &self,
        to: EngineName,
        permit: &dyn Permit,
        deadline: Instant,
    ) -> Result<Era, RequestError> {
        let (since, mut may_be_applied) = (Instant::now(), false);
        let request = |id| Request::SwitchEngine { id, to };
        loop {
            let error = match self.request_if_permitted(permit, deadline, request).await {
                Ok(Some(Response::Applied(applied))) if applied.reply == VOID_REPLY => Rejection::ChangePending.into(),
                Ok(Some(Response::Applied(_))) => return Ok(self.shared.read().engine.ballot.era()),
                Ok(other) => self.unexpected(other, since),
                Err(error) => error,
            };
            let is_unknown = matches!(error, RequestError::Unknown { .. });
            let is_early = matches!(
                error,
                RequestError::Rejected(Rejection::NotReady | Rejection::Busy | Rejection::ChangePending)
            );
            may_be_applied |= is_unknown;
            if !(is_unknown || is_early) || Instant::now() + RETRY_PAUSE >= deadline {
                // A rejection of the last attempt says nothing about an earlier one.
                return Err(if may_be_applied { self.unexpected(None, since) } else { error });
            }
            self.pause(RETRY_PAUSE, deadline).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::{ReplicatedLog, RequestId};

    use super::*;
    use crate::handle::test_harness::{Harness, TEST_TIMEOUT};

    const NEXT: EngineName = EngineName::new("next");

    async fn next_switch(harness: &Harness) -> RequestId {
        let Request::SwitchEngine { id, to: NEXT } = harness.next_request().await else { panic!("not a switch") };
        id
    }

    #[tokio::test(start_paused = true)]
    async fn a_switch_is_repeated_until_it_takes_effect() {
        let harness = Harness::new();
        let (switched, ()) = tokio::join!(harness.replica.switch_engine(NEXT, TEST_TIMEOUT), async {
            harness.respond(next_switch(&harness).await, Response::Rejected(Rejection::ChangePending));
            harness.respond(next_switch(&harness).await, Response::Unknown);
            harness.applied(next_switch(&harness).await, VOID_REPLY);
            harness.applied(next_switch(&harness).await, b"");
        });
        assert!(switched.is_ok(), "{switched:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejection_after_an_outstanding_attempt_is_an_unknown_outcome() {
        let harness = Harness::new();
        let (switched, ()) = tokio::join!(harness.replica.switch_engine(NEXT, TEST_TIMEOUT), async {
            harness.respond(next_switch(&harness).await, Response::Unknown);
            harness.respond(next_switch(&harness).await, Response::Rejected(Rejection::NoQuorum { waited_ms: 1 }));
        });
        assert!(matches!(switched, Err(RequestError::Unknown { .. })), "{switched:?}");
    }
}

//! Transfers leadership to another node (Ongaro's thesis, §3.10).
//!
//! The leader responds only if it rejects the transfer. Success shows as a role change: another node leads.

use std::time::Duration;

use consensus_api::{NodeId, Rejection, ReplicatedLog, RequestError, Role};
use runtime::time::{Instant, timeout_at};

use crate::driver::Request;
use crate::handle::{RETRY_PAUSE, Replica, millis};
use crate::pending::{Awaits, Response};

impl Replica {
    /// Transfers leadership to the best successor, so that the cluster need not wait for an election
    /// timeout after a shutdown. Does nothing unless this node leads and another voter exists. A failure is only
    /// logged.
    pub async fn transfer_before_shutdown(&self, timeout: Duration) {
        let engine = self.shared.read().engine;
        if engine.role != Role::Leader || !engine.membership.all_voters().any(|voter| voter != self.node) {
            return;
        }
        match self.transfer_leadership(None, timeout).await {
            Ok(()) => tracing::info!("leadership transferred"),
            Err(error) => tracing::warn!(%error, "leadership not transferred"),
        }
    }

    /// Returns once `to` leads or, if `to` is `None`, once any node other than the current leader leads.
    pub(crate) async fn transfer(&self, to: Option<NodeId>, deadline: Instant) -> Result<(), RequestError> {
        let since = Instant::now();
        let mut role = self.shared.role.subscribe();
        let before = tokio::select! {
            biased;
            known = timeout_at(deadline, role.wait_for(|role| role.leader.is_some())) => {
                known.ok().and_then(Result::ok).and_then(|role| role.leader).ok_or(Rejection::NoLeader)?
            }
            _ = self.stopped() => return Err(self.stopped_error()),
        };
        let is_done = |leader: Option<NodeId>| match to {
            Some(to) => leader == Some(to),
            None => leader.is_some_and(|leader| leader != before),
        };
        let request = |id| Request::TransferLeadership { id, to };
        loop {
            let response = tokio::select! {
                biased;
                Ok(_) = role.wait_for(|role| is_done(role.leader)) => return Ok(()),
                response = self.request_leader(deadline, self.admin_timeout, Awaits::Index, request) => response?,
            };
            match response {
                Some(Response::Rejected(Rejection::NotReady | Rejection::Busy | Rejection::ChangePending))
                    if Instant::now() < deadline =>
                {
                    self.pause(RETRY_PAUSE, deadline).await;
                }
                // The request was lost, or a third node was elected. Ask the current leader.
                Some(Response::Unknown) | None if Instant::now() < deadline => {}
                Some(Response::Unknown) | None => {
                    return Err(RequestError::Unknown { waited_ms: millis(since.elapsed()) });
                }
                other => return Err(self.unexpected(other, since)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use bytes::Bytes;
    use consensus_api::RequestId;

    use super::*;
    use crate::handle::test_harness::{ATTEMPT, Harness, TEST_TIMEOUT, led_by, members, without_leader};

    impl Harness {
        async fn next_transfer(&self) -> (RequestId, Option<NodeId>) {
            match self.next_request().await {
                Request::TransferLeadership { id, to } => (id, to),
                _ => panic!("not a leader transfer"),
            }
        }

        async fn next_proposal(&self) -> RequestId {
            match self.next_request().await {
                Request::Propose { id, .. } => id,
                _ => panic!("not a proposal"),
            }
        }

        async fn transfer_to(&self, to: Option<u64>) -> Result<(), RequestError> {
            self.replica.transfer_leadership(to.map(NodeId), TEST_TIMEOUT).await
        }
    }

    #[tokio::test]
    async fn a_transfer_ends_when_the_target_or_without_a_target_any_other_node_leads() {
        for (to, next) in [(Some(3), 3), (None, 1)] {
            let harness = Harness::new();
            let (done, ()) = tokio::join!(harness.transfer_to(to), async {
                assert_eq!(harness.next_transfer().await.1, to.map(NodeId));
                harness.set_role(without_leader());
                tokio::task::yield_now().await;
                harness.set_role(led_by(next));
            });
            assert_eq!(done, Ok(()));
            assert_eq!(harness.transfer_to(Some(next)).await, Ok(()), "it leads already");
            assert!(harness.has_no_request());
        }
    }

    #[tokio::test]
    async fn a_transfer_reports_the_rejection_of_the_leader() {
        let harness = Harness::new();
        let failed = Rejection::TransferFailed { to: Some(NodeId(3)) };
        let (done, ()) = tokio::join!(harness.transfer_to(Some(3)), async {
            for reason in [Rejection::NotReady, failed.clone()] {
                harness.reject(harness.next_transfer().await.0, reason);
            }
        });
        assert_eq!(done, Err(failed.into()));
    }

    #[tokio::test]
    async fn a_transfer_asks_a_third_node_if_that_was_elected() {
        let harness = Harness::new();
        let (done, ()) = tokio::join!(harness.transfer_to(Some(3)), async {
            harness.next_transfer().await;
            harness.set_role(led_by(1));
            harness.next_transfer().await;
            harness.set_role(led_by(3));
        });
        assert_eq!(done, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_transfer_request_is_repeated() {
        let harness = Harness::new();
        let (done, ()) = tokio::join!(harness.transfer_to(Some(3)), async {
            harness.next_transfer().await;
            let lost = Instant::now();
            harness.next_transfer().await;
            assert!(lost.elapsed() < 2 * ATTEMPT, "{:?}", lost.elapsed());
            harness.set_role(led_by(3));
        });
        assert_eq!(done, Ok(()));
    }

    #[tokio::test]
    async fn a_transfer_without_a_response_has_an_unknown_outcome_and_without_a_leader_is_rejected() {
        let harness = Harness::new();
        let short = Duration::from_millis(20);
        let done = harness.replica.transfer_leadership(Some(NodeId(3)), short).await;
        assert!(matches!(done, Err(RequestError::Unknown { waited_ms: 20.. })), "{done:?}");
        harness.set_role(without_leader());
        assert_eq!(harness.replica.transfer_leadership(None, short).await, Err(Rejection::NoLeader.into()));
    }

    #[tokio::test]
    async fn a_leader_transfers_leadership_before_shutdown_if_there_is_another_voter() {
        let harness = Harness::new();
        harness.replica.transfer_before_shutdown(TEST_TIMEOUT).await;
        harness.set_role(led_by(1));
        harness.set_members(members(1, &[1], &[2]), false);
        harness.replica.transfer_before_shutdown(TEST_TIMEOUT).await;
        assert!(harness.has_no_request(), "it followed, and then there was no other voter");
        harness.set_members(members(2, &[1, 2], &[]), false);
        let ((), ()) = tokio::join!(harness.replica.transfer_before_shutdown(TEST_TIMEOUT), async {
            assert_eq!(harness.next_transfer().await.1, None);
            harness.set_role(led_by(2));
        });
    }

    /// During a transfer the leader rejects proposals and names its successor.
    #[tokio::test(start_paused = true)]
    async fn a_proposal_during_a_transfer_reaches_the_new_leader_at_once_with_few_attempts() {
        let harness = Harness::new();
        let proposal = harness.replica.propose(Bytes::from("x"), TEST_TIMEOUT);
        let (applied, waited) = tokio::join!(proposal, async {
            let mut attempts = 0;
            let until = Instant::now() + 5 * RETRY_PAUSE;
            while let Ok(id) = timeout_at(until, harness.next_proposal()).await {
                attempts += 1;
                harness.reject(id, Rejection::NotLeader { leader: Some(NodeId(3)) });
            }
            assert!((2..=6).contains(&attempts), "{attempts} in five pauses");
            let elected = Instant::now();
            harness.set_role(led_by(3));
            harness.applied(harness.next_proposal().await, b"done");
            elected.elapsed()
        });
        assert_eq!(applied.unwrap().reply, "done");
        assert!(waited < RETRY_PAUSE / 2, "{waited:?} after the election");
    }

    #[tokio::test(start_paused = true)]
    async fn a_proposal_waits_for_a_slow_transfer_but_is_rejected_before_its_timeout() {
        let (harness, since, reason) =
            (Harness::new(), Instant::now(), Rejection::NotLeader { leader: Some(NodeId(3)) });
        let reject = async {
            loop {
                harness.reject(harness.next_proposal().await, reason.clone());
            }
        };
        let timeout = 8 * harness.replica.attempt_timeout;
        tokio::select! {
            write = harness.replica.propose(Bytes::from("x"), timeout) => assert_eq!(write, Err(reason.clone().into())),
            () = reject => {}
        }
        assert!((timeout / 2..timeout).contains(&since.elapsed()), "{:?}", since.elapsed());
    }

    /// The old leader's rejection may arrive after the new leader is known.
    #[tokio::test(start_paused = true)]
    async fn a_late_rejection_by_the_old_leader_causes_no_pause() {
        let harness = Harness::new();
        let (applied, waited) = tokio::join!(harness.replica.propose(Bytes::from("x"), TEST_TIMEOUT), async {
            let id = harness.next_proposal().await;
            harness.set_role(led_by(3));
            for _ in 0..10 {
                tokio::task::yield_now().await;
            }
            let refused = Instant::now();
            harness.reject(id, Rejection::NotLeader { leader: Some(NodeId(3)) });
            harness.applied(harness.next_proposal().await, b"done");
            refused.elapsed()
        });
        assert!(applied.is_ok() && waited < RETRY_PAUSE / 2, "{waited:?}");
    }
}

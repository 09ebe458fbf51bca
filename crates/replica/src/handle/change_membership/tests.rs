#![allow(clippy::unwrap_used, clippy::expect_used)]

use consensus_api::{NodeId, StoreId};

use super::*;
use crate::handle::test_harness::{ATTEMPT, Harness, led_by, members};

impl Harness {
    /// Applies the next requested step, and returns it.
    async fn apply_next(&self) -> Arc<Membership> {
        let (id, step) = self.next_change().await;
        self.set_members(Membership { version: step.version + 1, ..Membership::clone(&step) }, false);
        self.applied(id, b"");
        step
    }

    async fn reject_next(&self, reason: Rejection) -> Arc<Membership> {
        let (id, step) = self.next_change().await;
        self.reject(id, reason);
        step
    }

    /// Leaves the next step without a response.
    async fn ignore_next(&self) -> Arc<Membership> {
        let (_, step) = self.next_change().await;
        self.replica.pending.fail_pending_entries();
        step
    }

    /// Rejects the request `id`. Returns the pause before the next request, and sets `id` to that request's id.
    async fn pause_after(&self, id: &mut RequestId, reason: Rejection) -> Duration {
        self.reject(*id, reason);
        let refused = Instant::now();
        *id = self.next_change().await.0;
        refused.elapsed()
    }
}

fn moved(asked: u64, current: u64) -> Rejection {
    Rejection::MembershipChanged { expected: asked, current }
}

fn lags(behind: u64) -> Rejection {
    Rejection::LearnerLags { node: NodeId(4), behind }
}

#[tokio::test]
async fn nothing_is_requested_if_the_target_is_in_force() {
    let harness = Harness::new();
    assert!(harness.change(members(0, &[1, 2, 3], &[])).await.is_ok());
    assert!(harness.has_no_request());
}

#[tokio::test]
async fn a_new_voter_is_a_learner_until_it_has_caught_up() {
    let harness = Harness::new();
    let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2, 3, 4], &[])), async {
        assert_eq!(*harness.apply_next().await, members(0, &[1, 2, 3], &[4]));
        for behind in [5000, 1200] {
            assert_eq!(*harness.reject_next(lags(behind)).await, members(1, &[1, 2, 3, 4], &[]));
        }
        assert_eq!(*harness.apply_next().await, members(1, &[1, 2, 3, 4], &[]));
    });
    assert_eq!(done, Ok(LogIndex(2)));
}

/// A permit that gives these decisions, the last one first.
struct Decisions(parking_lot::Mutex<Vec<Result<(), Rejection>>>);

#[async_trait::async_trait]
impl Permit for Decisions {
    async fn check(&self) -> Result<(), Rejection> {
        self.0.lock().pop().unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn a_promotion_that_waits_for_its_learner_ends_with_its_permit() {
    let harness = Harness::new();
    let permit = Decisions(vec![Err(Rejection::NotPermitted), Ok(()), Err(Rejection::NotReady), Ok(())].into());
    let target = Arc::new(members(0, &[1, 2, 3, 4], &[]));
    let (done, ()) =
        tokio::join!(harness.replica.change_membership_while(&permit, target, Duration::from_secs(60)), async {
            harness.apply_next().await;
            harness.reject_next(lags(5000)).await;
        });
    assert_eq!(done, Err(Rejection::NotPermitted.into()));
    assert!(harness.has_no_request());
}

#[tokio::test]
async fn temporary_rejections_are_retried_and_others_returned_at_once() {
    let harness = Harness::new();
    let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2], &[])), async {
        for reason in [
            Rejection::NotReady,
            Rejection::ChangePending,
            Rejection::Busy,
            Rejection::NoLeader,
            Rejection::NotLeader { leader: Some(NodeId(3)) },
        ] {
            harness.reject_next(reason).await;
        }
        harness.reject_next(Rejection::Unsupported { what: "this".into() }).await;
    });
    assert_eq!(done, Err(Rejection::Unsupported { what: "this".into() }.into()));
}

#[tokio::test]
async fn a_change_ends_when_the_members_are_in_force_here_not_when_their_entry_is_applied() {
    let harness = Harness::new();
    let target = members(0, &[1, 4, 5], &[]);
    harness.set_members(members(0, &[1, 2, 3], &[4, 5]), false);
    let change = harness.change(target.clone());
    tokio::pin!(change);
    let (id, _) = tokio::select! {
        step = harness.next_change() => step,
        done = &mut change => panic!("{done:?}"),
    };
    let joint = Membership { outgoing: [1, 2, 3].map(NodeId).into(), ..target.clone() };
    for (version, current) in [(1, joint), (2, target.clone())] {
        harness.set_members(Membership { version, ..current }, true);
        harness.applied(id, b"");
        for _ in 0..20 {
            tokio::task::yield_now().await;
            assert_eq!(futures_util::future::poll_immediate(&mut change).await, None);
        }
    }
    harness.set_members(Membership { version: 2, ..target }, false);
    assert!(change.await.is_ok());
}

#[tokio::test]
async fn a_change_based_on_an_old_version_is_rejected() {
    let harness = Harness::new();
    harness.set_members(members(3, &[1, 2, 3], &[]), false);
    assert_eq!(harness.change(members(2, &[1, 2], &[])).await, Err(moved(2, 3).into()));
    assert!(harness.has_no_request());
    let (done, _) = tokio::join!(harness.change(members(3, &[1, 2], &[])), harness.reject_next(moved(3, 4)));
    assert_eq!(done, Err(moved(3, 4).into()), "this node is behind, and the caller was too");
}

/// The entry is void, or another change has followed it.
#[tokio::test]
async fn a_concurrent_change_is_not_overwritten() {
    for (reply, current, asked) in [(VOID_REPLY, members(1, &[1, 3], &[]), 0), (b"", members(2, &[1, 2], &[4]), 1)] {
        let harness = Harness::new();
        let version = current.version;
        let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2, 3, 4], &[])), async {
            let (id, _) = harness.next_change().await;
            harness.set_members(current, false);
            harness.applied(id, reply);
        });
        assert_eq!(done, Err(moved(asked, version).into()));
        assert!(harness.has_no_request());
    }
}

#[tokio::test]
async fn at_the_deadline_the_last_rejection_is_returned() {
    let harness = Harness::new();
    harness.set_members(members(0, &[1, 2, 3], &[4]), false);
    let target = Arc::new(members(0, &[1, 2, 3, 4], &[]));
    let mut behind = 9000;
    let done = tokio::select! {
        done = harness.replica.change_membership(target, Duration::from_millis(200)) => done,
        _ = async { loop {
            behind -= 1;
            harness.reject_next(lags(behind)).await;
        } } => unreachable!(),
    };
    let Err(RequestError::Rejected(Rejection::LearnerLags { behind: last, .. })) = done else { panic!("{done:?}") };
    assert!(last <= 8998 && last >= behind, "{last} of {behind}: retried, with pauses");
    assert!(behind > 8900, "{behind}");
}

#[tokio::test]
async fn another_change_that_does_not_end_is_reported_as_pending() {
    let harness = Harness::new();
    harness.set_members(members(0, &[1, 2, 3], &[]), true);
    let target = Arc::new(members(0, &[1, 2], &[]));
    let done = harness.replica.change_membership(target, Duration::from_millis(20)).await;
    assert_eq!(done, Err(Rejection::ChangePending.into()));
}

#[tokio::test]
async fn the_members_show_the_outcome_of_a_step_whose_response_was_lost() {
    let harness = Harness::new();
    let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2, 3, 4], &[])), async {
        let step = harness.ignore_next().await;
        // This node repeats the step, since it does not know of the change yet. The leader does.
        assert_eq!(harness.reject_next(moved(0, 1)).await, step);
        harness.set_members(Membership { version: 1, ..Membership::clone(&step) }, false);
        assert_eq!(*harness.apply_next().await, members(1, &[1, 2, 3, 4], &[]));
    });
    assert!(done.is_ok(), "{done:?}");
    // Another change came first; or the step was applied and undone since.
    for (version, expected) in [(1, Some(moved(0, 1))), (2, None)] {
        let harness = Harness::new();
        let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2], &[])), async {
            harness.ignore_next().await;
            harness.reject_next(moved(0, version)).await;
            harness.set_members(members(version, &[1, 3], &[]), false);
        });
        match expected {
            Some(reason) => assert_eq!(done, Err(reason.into())),
            None => assert!(matches!(done, Err(RequestError::Unknown { .. })), "{done:?}"),
        }
    }
}

#[tokio::test]
async fn a_repeated_step_succeeds_though_one_of_its_two_entries_is_void() {
    let harness = Harness::new();
    let target = members(0, &[1, 2], &[]);
    let (done, ()) = tokio::join!(harness.change(target.clone()), async {
        harness.next_change().await;
        harness.set_role(led_by(3));
        let (id, step) = harness.next_change().await;
        assert_eq!(*step, target);
        harness.applied(id, VOID_REPLY);
        tokio::task::yield_now().await;
        harness.set_members(Membership { version: 1, ..target.clone() }, false);
    });
    assert!(done.is_ok(), "{done:?}");
}

#[tokio::test]
async fn a_rejected_second_attempt_leaves_the_outcome_of_the_first_unknown() {
    let harness = Harness::new();
    let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2], &[])), async {
        harness.ignore_next().await;
        harness.reject_next(Rejection::Unsupported { what: "this".into() }).await;
    });
    assert!(matches!(done, Err(RequestError::Unknown { .. })), "{done:?}");
}

#[tokio::test]
async fn an_unresolved_step_has_an_unknown_outcome_at_the_deadline() {
    let harness = Harness::new();
    let target = Arc::new(members(0, &[1, 2], &[]));
    let (done, ()) = tokio::join!(harness.replica.change_membership(target, Duration::from_millis(100)), async {
        harness.ignore_next().await;
        harness.reject_next(moved(0, 1)).await;
    });
    assert!(matches!(done, Err(RequestError::Unknown { waited_ms: 100.. })), "{done:?}");
}

#[tokio::test(start_paused = true)]
async fn a_step_without_a_response_is_repeated_long_before_the_deadline() {
    let harness = Harness::new();
    let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2], &[])), async {
        let (_, lost) = harness.next_change().await;
        let since = Instant::now();
        assert_eq!(harness.apply_next().await, lost);
        assert!(since.elapsed() < 2 * ATTEMPT, "{:?}", since.elapsed());
    });
    assert!(done.is_ok(), "{done:?}");
}

#[tokio::test(start_paused = true)]
async fn retries_for_a_lagging_learner_back_off_until_the_role_or_the_members_change() {
    let harness = Harness::new();
    harness.set_members(members(0, &[1, 2, 3], &[4]), false);
    let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2, 3, 4], &[])), async {
        let (mut id, step) = harness.next_change().await;
        for expected in [20, 40, 80, 160, 320, 500, 500] {
            let paused = harness.pause_after(&mut id, lags(5000)).await;
            assert!(paused.as_millis().abs_diff(expected) <= 2, "{paused:?} of {expected} ms");
        }
        let paused = harness.pause_after(&mut id, Rejection::NotReady).await;
        assert!(paused < 2 * RETRY_PAUSE, "{paused:?}");
        let (paused, ()) = tokio::join!(harness.pause_after(&mut id, lags(5000)), async {
            runtime::time::sleep(RETRY_PAUSE).await;
            harness.set_role(led_by(3));
        });
        assert!(paused < 2 * RETRY_PAUSE, "{paused:?}");
        harness.set_members(Membership { version: 1, ..Membership::clone(&step) }, false);
        harness.applied(id, b"");
    });
    assert!(done.is_ok(), "{done:?}");
}

#[tokio::test(start_paused = true)]
async fn a_change_ends_once_the_leader_has_waited_for_the_voters_in_vain() {
    let harness = Harness::new();
    let down = Rejection::VoterDown { down: NodeId(2), working: NodeId(3) };
    for reason in [Rejection::NoLiveMajority { voters: 2, responding: 1 }, down] {
        let (done, _) = tokio::join!(harness.change(members(0, &[1, 2], &[])), harness.reject_next(reason.clone()));
        assert_eq!(done, Err(reason.into()));
    }
}

#[tokio::test]
async fn a_rejection_by_an_outdated_leader_is_retried() {
    let harness = Harness::new();
    harness.set_members(members(3, &[1, 2, 3], &[]), false);
    let (done, _) = tokio::join!(harness.change(members(3, &[1, 2], &[])), async {
        harness.reject_next(moved(3, 2)).await;
        harness.apply_next().await;
    });
    assert!(done.is_ok(), "{done:?}");
}

#[tokio::test]
async fn a_node_behind_its_caller_catches_up_before_the_first_step() {
    let harness = Harness::new();
    let (done, ()) = tokio::join!(harness.change(members(4, &[1], &[])), async {
        let Request::Read { id, mode: ReadMode::Index } = harness.next_request().await else { panic!("a read") };
        harness.set_members(members(4, &[1, 2], &[]), false);
        harness.respond(id, Response::Ready(LogIndex(9)));
        assert_eq!(*harness.apply_next().await, members(4, &[1], &[]));
    });
    assert!(done.is_ok(), "{done:?}");
    let (done, ()) = tokio::join!(harness.change(members(99, &[1, 2], &[])), async {
        let Request::Read { id, .. } = harness.next_request().await else { panic!("a read") };
        harness.respond(id, Response::Ready(LogIndex(9)));
    });
    assert_eq!(done, Err(moved(99, 5).into()), "no node has that version");
}

#[tokio::test]
async fn an_invalid_membership_is_rejected_before_the_first_step() {
    let harness = Harness::new();
    let mut target = members(0, &[1, 2, 3, 4], &[]);
    target.members.get_mut(&NodeId(2)).unwrap().store = StoreId(77);
    let done = harness.change(target).await;
    assert!(matches!(done, Err(RequestError::Rejected(Rejection::InvalidMembership { .. }))), "{done:?}");
    assert!(harness.has_no_request());
}

#[tokio::test]
async fn a_change_ends_with_the_reason_when_the_replica_stops() {
    let harness = Harness::new();
    harness.set_members(members(0, &[1, 2, 3], &[]), true);
    let (done, ()) = tokio::join!(harness.change(members(0, &[1, 2], &[])), async {
        tokio::task::yield_now().await;
        harness.replica.pending.stop("the disk is on fire");
        harness.stopped.send_replace(Some(Ok(())));
    });
    assert!(matches!(&done, Err(RequestError::Stopped { reason }) if reason.contains("on fire")), "{done:?}");
}

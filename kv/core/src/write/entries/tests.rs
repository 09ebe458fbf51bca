//! Tests which writes share an entry, and that sharing does not change their outcomes.

#![allow(clippy::unwrap_used)]

use futures_util::future::join_all;
use kv_api::Expect;
use kv_machine::AuthChange;
use replica::throttle::WAIT_MAX;

use super::*;
use crate::auth::{Caller, Principal};
use crate::error::AuthError;
use crate::testing::{FakeLog, Outcome, anonymous};

const TIMEOUT: Duration = Duration::from_secs(5);

fn put(expect: Expect) -> (Command, Duration) {
    (Command::Put { key: "k".into(), value: "v".into(), expect }, TIMEOUT)
}

fn written(version: u64) -> Result<Reply, Error> {
    Ok(Reply::Written { version, revision: version })
}

/// Runs `writes` while another entry is in progress, so that they wait for a shared entry.
async fn behind_an_entry<R>(log: &FakeLog, service: &crate::Service, writes: impl Future<Output = R>) -> R {
    let gate = log.gate.lock().await;
    let first = service.write().entries.propose(
        Flow::default(),
        log.kv.auth(),
        vec![put(Expect::Any).0.into()],
        Instant::now() + TIMEOUT,
    );
    let (mut first, mut writes) = (Box::pin(first), Box::pin(writes));
    assert!(futures_util::poll!(&mut first).is_pending());
    let _ = (log.batches.lock().pop(), log.timeouts.lock().pop());
    let early = futures_util::poll!(&mut writes);
    drop((first, gate));
    match early {
        std::task::Poll::Ready(outcome) => outcome,
        std::task::Poll::Pending => writes.await,
    }
}

/// Executes the commands concurrently, as the requests of separate clients.
async fn under_load(log: &Arc<FakeLog>, commands: Vec<(Command, Duration)>) -> Vec<Result<Reply, Error>> {
    let (service, principal) = (log.service(), anonymous());
    let execute = |(command, timeout): (Command, _)| service.write().execute(&principal, command.into(), timeout);
    behind_an_entry(log, &service, join_all(commands.into_iter().map(execute))).await
}

#[tokio::test(start_paused = true)]
async fn a_lone_write_is_proposed_in_its_first_poll() {
    let (service, principal) = (FakeLog::alone().service(), anonymous());
    let write = service.write().execute(&principal, put(Expect::Any).0.into(), TIMEOUT);
    assert_eq!(futures_util::FutureExt::now_or_never(write), Some(written(1)));
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_share_an_entry_and_get_their_own_replies() {
    let log = FakeLog::alone();
    let replies = under_load(&log, vec![put(Expect::Any), put(Expect::Version(7)), put(Expect::Any)]).await;
    assert_eq!(replies, [written(1), Ok(Reply::Mismatch { version: 1, mod_revision: 1 }), written(2)]);
    assert_eq!(*log.batches.lock(), [3]);
}

#[tokio::test(start_paused = true)]
async fn groups_of_writes_share_an_entry_and_only_the_unexecuted_write_is_proposed_again() {
    let log = FakeLog::alone();
    let (service, principal) = (log.service(), anonymous());
    let writer = service.write();
    let mut replies = [7, 8, 9, 10].map(|version| written(version).unwrap());
    replies[2] = Reply::SessionFull { limit: SessionLimit::Entry };
    *log.reply.lock() = Some(Replies { replies: replies.to_vec() }.encode().unwrap());
    let write = writer.check(&principal, put(Expect::Any).0.into()).await.unwrap();
    let group = || writer.execute_all(&principal, vec![write.clone(); 2], TIMEOUT);
    let (first, second) = behind_an_entry(&log, &service, async { tokio::join!(group(), group()) }).await;
    assert_eq!(first, [written(7), written(8)]);
    assert!(matches!(second[0], Ok(Reply::Written { version: ..7, .. })) && second[1] == written(10), "{second:?}");
    assert_eq!(*log.batches.lock(), [4, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_short_timeout_does_not_apply_to_the_writes_of_other_clients() {
    let (log, short) = (FakeLog::alone(), Duration::from_secs(1));
    under_load(&log, vec![put(Expect::Any), (put(Expect::Any).0, short), put(Expect::Any)]).await;
    assert_eq!(*log.batches.lock(), [2, 1]);
    let timeouts = log.timeouts.lock().clone();
    assert!(timeouts[1] <= short && timeouts[0] >= TIMEOUT - WAIT_MAX, "{timeouts:?}");
}

#[tokio::test(start_paused = true)]
async fn the_rejection_of_a_shared_entry_is_definite_for_each_write() {
    let log = FakeLog::alone();
    log.outcomes.lock().push_back(Outcome::Error(Rejection::NoLeader.into()));
    let rejected = Err(Error::Log(Rejection::NoLeader));
    assert_eq!(under_load(&log, vec![put(Expect::Any); 2]).await, vec![rejected; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_shared_entry_without_a_reply_is_not_repeated() {
    let log = FakeLog::alone();
    log.outcomes.lock().push_back(Outcome::AppliedUnknown);
    let replies = under_load(&log, vec![put(Expect::Any); 2]).await;
    assert!(replies.iter().all(|reply| matches!(reply, Err(Error::Unknown(_)))), "{replies:?}");
    assert_eq!(*log.batches.lock(), [2]);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_exceeds_a_limit_of_the_shared_entry_gets_its_own_entry() {
    let log = FakeLog::alone();
    let replies = vec![written(1).unwrap(), Reply::SessionFull { limit: SessionLimit::Entry }];
    *log.reply.lock() = Some(Replies { replies }.encode().unwrap());
    let replies = under_load(&log, vec![put(Expect::Any); 2]).await;
    assert!(replies.iter().all(|reply| matches!(reply, Ok(Reply::Written { .. }))), "{replies:?}");
    assert_eq!(*log.batches.lock(), [2, 1]);
}

#[tokio::test]
async fn queued_writes_are_checked_again_if_the_users_change_before_their_entry() {
    let log = FakeLog::alone();
    log.unapplied.lock().push(log.kv.auth().encode_change(&AuthChange::SetEnabled(true)).unwrap());
    let denied = Err(Error::from(AuthError::Anonymous));
    assert_eq!(under_load(&log, vec![put(Expect::Any); 2]).await, vec![denied; 2]);
    assert!(log.kv.get(b"k").unwrap().is_none());
}

#[tokio::test]
async fn a_denied_write_is_not_proposed() {
    let log = FakeLog::alone();
    log.change_users(&AuthChange::SetEnabled(true));
    assert_eq!(under_load(&log, vec![put(Expect::Any)]).await, [Err(Error::from(AuthError::Anonymous))]);
    assert!(log.batches.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_new_session_takes_an_early_reply_under_load() {
    let log = FakeLog::alone();
    under_load(&log, vec![put(Expect::Any), (Command::open_session(60_000), TIMEOUT)]).await;
    assert_eq!(log.early_proposals.load(std::sync::atomic::Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn a_shared_entry_is_given_up_once_its_clients_have_left() {
    let log = FakeLog::alone();
    let (service, principal, gate) = (log.service(), anonymous(), log.gate.lock().await);
    let puts = (0..3).map(|_| service.write().execute(&principal, put(Expect::Any).0.into(), TIMEOUT));
    runtime::time::timeout(TIMEOUT / 2, join_all(puts)).await.unwrap_err();
    runtime::time::sleep(WAIT_MAX).await;
    drop(gate);
    runtime::time::sleep(WAIT_MAX).await;
    assert_eq!(*log.batches.lock(), [1, 2]);
    assert!(log.kv.get(b"k").unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_refusal_names_the_full_queue_and_comes_after_half_of_the_timeout() {
    let log = FakeLog::alone();
    let (service, principal, _gate) = (log.service(), anonymous(), log.gate.lock().await);
    log.pressure.lock().state_machine = TIMEOUT;
    let (write, began) = (|| service.write().execute(&principal, put(Expect::Any).0.into(), TIMEOUT), Instant::now());
    let refused = tokio::select! { biased; _ = write() => panic!("the gate is closed"), refused = write() => refused };
    assert_eq!(refused, Err(Error::Busy("too many writes wait for the state machine; retry in a second")));
    assert!((TIMEOUT / 2..TIMEOUT * 6 / 10).contains(&began.elapsed()));
    assert_eq!(*log.batches.lock(), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_cluster_with_room_holds_no_write_back_whatever_its_past() {
    let log = FakeLog::alone();
    let (service, principal) = (log.service(), anonymous());
    let write = || service.write().execute(&principal, put(Expect::Any).0.into(), TIMEOUT);
    log.pressure.lock().state_machine = TIMEOUT;
    write().await.unwrap();
    *log.pressure.lock() = Pressure::default();
    runtime::time::sleep(TIMEOUT).await;
    let _gate = log.gate.lock().await;
    runtime::time::timeout(2 * WAIT_MAX, join_all((0..1000).map(|_| write()))).await.unwrap_err();
    assert_eq!(log.batches.lock().iter().sum::<usize>(), 1001);
}

#[tokio::test(start_paused = true)]
async fn the_write_of_another_connection_passes_a_flood() {
    let log = FakeLog::alone();
    let (service, flooding, gate) = (log.service(), anonymous(), log.gate.lock().await);
    let quiet = Principal::new(Caller { port: 1, ..flooding.caller().clone() }, None);
    log.pressure.lock().state_machine = TIMEOUT;
    let write = |principal| service.write().execute(principal, put(Expect::Any).0.into(), TIMEOUT);
    let open = async {
        runtime::time::sleep(TIMEOUT / 10).await;
        drop(gate);
    };
    let (_, outcome, ()) = tokio::join!(biased; join_all((0..100).map(|_| write(&flooding))), write(&quiet), open);
    assert!(matches!(outcome, Ok(Reply::Written { version: ..=3, .. })), "{outcome:?}");
}

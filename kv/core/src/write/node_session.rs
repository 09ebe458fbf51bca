//! Repeats a batch of the [queue](super::queue) until it gets a reply, and executes each write at most once.
//!
//! The clients of etcd's API have no sessions, so the node opens its own (Raft thesis §6.3). If a batch gets no reply,
//! for example because the leader failed, the node proposes it again with the same sequence numbers. For writes that
//! were already executed, the state machine returns the stored replies. The sessions of clients cannot use up the
//! capacity for these sessions and their replies.
//!
//! ```text
//!   writes ──▶ queue ──▶ batch + an idle session ──▶ the log
//!                               ▲────── no reply ──────┘         until the deadline; then `Error::Unknown`
//! ```

use std::net::Ipv4Addr;
use std::time::Duration;

use consensus_api::RequestError;
use kv_api::{Batch, Command, Reply, Request, SessionId, SessionOwner, SessionTag, mvcc};
use kv_machine::{AuthState, SESSION_TTL_MS_DEFAULT};
use runtime::time::Instant;

use super::waiter::{Response, Waiter, all_left};
use super::{Admitted, Writer};
use crate::error::{AuthError, Error, Unknown};

const SESSIONS_FULL: Error = Error::Busy("the sessions of the cluster are full; retry in a second");

/// A session that executes one batch at a time. It is opened on demand, and may expire while it is idle.
#[derive(Default)]
pub(super) struct NodeSession {
    id: Option<SessionId>,
    last_number: u64,
    /// The outstanding writes of the batch, with their sequence numbers.
    writes: Vec<(u64, (Admitted, Waiter))>,
    /// Whether an attempt to propose the writes got no reply. After such an attempt, no error proves that the writes
    /// were not applied.
    is_in_doubt: bool,
}

impl NodeSession {
    /// Executes the writes, and sends each result to its client.
    pub(super) async fn execute(&mut self, writer: &Writer, writes: Vec<(Admitted, Waiter)>) {
        let Some((users, deadline)) = writes.first().map(|(_, first)| (first.users.clone(), first.deadline.end()))
        else {
            return;
        };
        self.writes = (self.last_number + 1..).zip(writes).collect();
        self.last_number += self.writes.len() as u64;
        self.is_in_doubt = false;
        while !self.writes.is_empty() {
            let timeout = deadline.saturating_duration_since(Instant::now());
            match self.id {
                _ if timeout.is_zero() => self.fail(Error::Unavailable("no quorum responded in time; retry".into())),
                None => self.open(writer, timeout).await,
                Some(id) => self.propose(writer, id, &users, timeout).await,
            }
            self.writes.retain(|(_, (_, waiter))| !waiter.response.is_closed());
        }
    }

    async fn open(&mut self, writer: &Writer, timeout: Duration) {
        let (client, nonce) =
            (Ipv4Addr::UNSPECIFIED.into(), SessionOwner::Node.nonce(runtime::random_from(rand::random)));
        match writer.propose_own(Command::OpenSession { ttl_ms: SESSION_TTL_MS_DEFAULT, client, nonce }, timeout).await
        {
            Ok(Reply::SessionOpened { session, .. }) => self.id = Some(session),
            Ok(_) => self.fail(SESSIONS_FULL),
            // Try again. If the session was opened but its reply was lost, it expires unused.
            Err(Error::Unknown(Unknown::Log(RequestError::Unknown { .. }))) => {}
            Err(error) => self.fail(error),
        }
    }

    async fn propose(&mut self, writer: &Writer, id: SessionId, users: &AuthState, timeout: Duration) {
        let acked_below = self.writes[0].0;
        let requests = self.writes.iter().map(|(number, (request, _))| Request {
            session: Some(SessionTag { session: id, number: *number, acked_below }),
            command: request.command().clone(),
        });
        let batch = Batch { requests: requests.collect() };
        let outcome = tokio::select! {
            biased;
            outcome = writer.propose(users, &batch, timeout) => outcome,
            () = all_left(&mut self.writes, |(_, (_, waiter))| waiter) => return,
        };
        match outcome {
            Ok(Some(replies)) => self.on_replies(replies),
            Ok(None) if self.is_in_doubt => self.fail(AuthError::Changing.into()),
            Ok(None) => self.respond_to_all(&Response::NotExecuted),
            Err(Error::Unknown(Unknown::Log(RequestError::Unknown { .. }))) => self.is_in_doubt = true,
            Err(error) => self.fail(error),
        }
    }

    fn on_replies(&mut self, replies: Vec<Reply>) {
        let count = replies.len();
        for ((number, (request, waiter)), reply) in std::mem::take(&mut self.writes).into_iter().zip(replies) {
            if reply == Reply::SessionExpired {
                self.id = None;
            }
            if reply == Reply::SessionExpired || reply.is_retryable() {
                self.writes.push((number, (request, waiter)));
            } else {
                waiter.respond(Response::Done(Ok(reply)));
            }
        }
        match self.id {
            // A new session could not deduplicate the writes that the unacknowledged attempt may have executed.
            None if self.is_in_doubt => self.fail(Unknown::Abandoned("the node's session has expired").into()),
            Some(_) if self.writes.len() == count => self.fail(SESSIONS_FULL),
            _ => {}
        }
    }

    fn fail(&mut self, error: Error) {
        let is_wrongly_definite = self.is_in_doubt && !matches!(error, Error::Unknown(_));
        // Drop the original message: a client could mistake it for a definite failure.
        let error = if is_wrongly_definite { Unknown::Abandoned("the leader did not respond").into() } else { error };
        self.respond_to_all(&Response::Done(Err(error)));
    }

    fn respond_to_all(&mut self, response: &Response) {
        self.writes.drain(..).for_each(|(_, (_, waiter))| waiter.respond(response.clone()));
    }
}

/// Returns the outcome in the state machine's reply to a multi-version command.
pub(super) fn outcome_in(reply: Reply) -> Result<mvcc::Reply, Error> {
    match reply {
        Reply::Mvcc(outcome) => Ok((*outcome)?),
        reply if reply.is_retryable() => Err(SESSIONS_FULL),
        Reply::TooLarge { what, found, limit } => Err(mvcc::Rejection::TooLarge { what, found, limit }.into()),
        reply => Err(Unknown::InvalidReply(format!("{reply:?}")).into()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use consensus_api::Rejection;
    use futures_util::future::join_all;
    use kv_machine::AuthChange;

    use super::*;
    use crate::testing::{FakeLog, Outcome};
    use crate::write::queue::ProposalQueue;

    struct SessionFixture {
        log: Arc<FakeLog>,
        writer: Arc<Writer>,
        queue: Arc<ProposalQueue>,
    }

    impl SessionFixture {
        /// Starts a node with an open session, and with the key at version 1.
        async fn start() -> SessionFixture {
            let log = FakeLog::alone();
            let service = log.service();
            let node = SessionFixture { log, writer: service.writer.clone(), queue: ProposalQueue::with_retries() };
            assert!(matches!(node.put([]).await, Response::Done(Ok(_))));
            node
        }

        async fn put(&self, outcomes: impl IntoIterator<Item = Outcome>) -> Response {
            self.log.outcomes.lock().extend(outcomes);
            let put = mvcc::Put { key: "k".into(), value: Some("v".into()), ..Default::default() };
            let request = self.writer.admit_mvcc(mvcc::Command::Op(mvcc::Op::Put(put))).await.unwrap();
            let deadline = Instant::now() + Duration::from_secs(60);
            self.queue.write(&self.writer, request, self.log.kv.auth(), deadline, None).await
        }

        fn version(&self) -> u64 {
            self.log.kv.get(b"k").unwrap().unwrap().version
        }

        fn end_session(&self) {
            let session = self.log.kv.open_sessions(None, 1).sessions[0].session;
            self.log.unapplied.lock().push(Command::CloseSession { session }.encode().unwrap());
        }

        fn change_users(&self) {
            let change = self.log.kv.auth().encode_change(&AuthChange::SetEnabled(true)).unwrap();
            self.log.unapplied.lock().push(change);
        }
    }

    fn lost() -> Outcome {
        Outcome::Error(RequestError::Unknown { waited_ms: 1 })
    }

    #[tokio::test]
    async fn a_write_without_a_reply_is_repeated_and_applied_once() {
        let node = SessionFixture::start().await;
        let response = node.put([lost(), Outcome::AppliedUnknown, Outcome::AppliedUnknown]).await;
        let Response::Done(Ok(reply)) = response else { panic!("{response:?}") };
        assert_eq!(outcome_in(reply).unwrap().revision, 3);
        assert_eq!(node.version(), 2);
    }

    #[tokio::test]
    async fn a_rejection_is_definite_only_if_every_copy_got_a_reply() {
        let node = SessionFixture::start().await;
        let rejected = || Outcome::Error(Rejection::NoLeader.into());
        assert!(matches!(
            node.put([Outcome::AppliedUnknown, rejected()]).await,
            Response::Done(Err(Error::Unknown(_)))
        ));
        assert_eq!(node.put([rejected()]).await, Response::Done(Err(Error::Log(Rejection::NoLeader))));
        assert_eq!(node.version(), 2);
    }

    #[tokio::test]
    async fn a_write_in_doubt_never_moves_to_another_session() {
        let node = SessionFixture::start().await;
        node.end_session();
        assert!(matches!(node.put([]).await, Response::Done(Ok(_))));
        node.end_session();
        assert!(matches!(node.put([lost()]).await, Response::Done(Err(Error::Unknown(_)))));
        assert_eq!(node.version(), 2);
    }

    #[tokio::test]
    async fn a_write_in_doubt_is_not_submitted_anew_for_other_users() {
        let node = SessionFixture::start().await;
        node.change_users();
        assert_eq!(node.put([]).await, Response::NotExecuted);
        node.change_users();
        assert!(matches!(node.put([lost()]).await, Response::Done(Err(Error::Unknown(_)))));
        assert_eq!(node.version(), 1);
    }

    #[tokio::test]
    async fn the_node_opens_its_sessions_with_the_capacity_for_nodes() {
        let node = SessionFixture::start().await;
        assert_eq!(node.log.kv.open_sessions(None, 1).sessions[0].session.owner(), SessionOwner::Node);
    }

    #[tokio::test]
    async fn waiting_writes_share_an_entry() {
        let node = SessionFixture::start().await;
        join_all((0..20).map(|_| node.put([]))).await;
        assert_eq!((node.log.batches.lock().pop(), node.version()), (Some(20), 21));
    }
}

//! Proposes the writes of all clients in batches, and each at most once.
//!
//! etcd's clients have no sessions, so the node uses its own (Raft thesis §6.3). If a leader fails with a batch, the node
//! sends the batch again under the same numbers, and the state machine repeats the replies to what it has executed.
//!
//! ```text
//!   writes ──▶ queue ──▶ batch + an idle session ──▶ the log
//!                               ▲───── no answer ──────┘         until the deadline; then `Error::Unknown`
//! ```

use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use consensus_api::RequestError;
use etcd_api::Error;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kv_machine::{
    AuthState, BATCH_RESULT_BYTES_MAX, BATCH_WRITTEN_BYTES_MAX, Batch, Command, Reply, Request, SESSION_TTL_MS_DEFAULT,
    SessionId, SessionTag, mvcc,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use super::errors;
use crate::auth::{ATTEMPTS_MAX, AuthError};
use crate::service::{Service, SubmitError};

/// The maximum number of batches in progress. Each batch has a session.
const BATCHES_MAX: usize = 4;
const BATCH_WRITES_MAX: usize = 1024;
/// The maximum size of a batch. A single write may be larger.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The maximum size of all outstanding writes, which bounds the queue. Each write counts an extra [`WRITE_BYTES`].
const PENDING_BYTES_MAX: usize = 64 << 20;
const WRITE_BYTES: usize = 1 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Done(Result<mvcc::Reply, Error>),
    /// Nothing was applied. Check the permissions again.
    UsersChanged,
}

struct Write {
    command: Command,
    /// The version of the users that allows the write.
    users: Arc<AuthState>,
    deadline: Instant,
    answer: oneshot::Sender<Answer>,
    _room: OwnedSemaphorePermit,
}

impl Write {
    fn answer(self, answer: Answer) {
        // The client may be gone.
        let _ = self.answer.send(answer);
    }
}

pub(super) struct Proposer {
    queue: mpsc::UnboundedSender<Write>,
    room: Arc<Semaphore>,
}

impl Proposer {
    /// Spawns a task that ends when the result is dropped.
    pub(super) fn start(service: Arc<Service>) -> Proposer {
        let (queue, writes) = mpsc::unbounded_channel();
        tokio::spawn(run(service, writes));
        Proposer { queue, room: Arc::new(Semaphore::new(PENDING_BYTES_MAX)) }
    }

    /// Proposes a write. Returns within twice the timeout, because a batch has the deadline of its last write.
    pub(super) async fn write(&self, command: Command, users: Arc<AuthState>, timeout: Duration) -> Answer {
        let bytes = u32::try_from(WRITE_BYTES + command.bytes()).unwrap_or(u32::MAX);
        let Ok(room) = self.room.clone().try_acquire_many_owned(bytes) else { return Answer::Done(Err(Error::Busy)) };
        let (answer, answered) = oneshot::channel();
        if self.queue.send(Write { command, users, deadline: Instant::now() + timeout, answer, _room: room }).is_err() {
            return Answer::Done(Err(Error::Stopping));
        }
        answered.await.unwrap_or_else(|_| Answer::Done(Err(Error::Unknown("the node has stopped".into()))))
    }
}

async fn run(service: Arc<Service>, mut queue: mpsc::UnboundedReceiver<Write>) {
    let (mut waiting, mut idle, mut batches) = (VecDeque::new(), Vec::<Session>::new(), FuturesUnordered::new());
    loop {
        tokio::select! {
            biased;
            Some(session) = batches.next() => idle.push(session),
            write = queue.recv(), if batches.len() < BATCHES_MAX => match write {
                Some(write) => waiting.push_back(write),
                None => return,
            },
        }
        // Yield, so that requests which have arrived meanwhile join the batch.
        tokio::task::yield_now().await;
        waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()));
        while batches.len() < BATCHES_MAX && !waiting.is_empty() {
            batches.push(idle.pop().unwrap_or_default().execute(&service, next_batch(&mut waiting)));
        }
    }
}

/// Takes the writes that fit into one entry of the log.
fn next_batch(waiting: &mut VecDeque<Write>) -> Vec<Write> {
    let (mut batch, now) = (Vec::<Write>::new(), Instant::now());
    let (mut bytes, mut result_bytes, mut written_bytes) = (0, 0, 0);
    while let Some(write) = waiting.pop_front() {
        if write.deadline <= now || write.answer.is_closed() {
            write.answer(Answer::Done(Err(Error::Unavailable("earlier writes took too long; retry".into()))));
            continue;
        }
        bytes += write.command.bytes();
        result_bytes += write.command.result_bytes_max();
        written_bytes += write.command.written_bytes_max();
        let is_full = batch.len() == BATCH_WRITES_MAX
            || bytes > BATCH_BYTES_MAX
            || result_bytes > BATCH_RESULT_BYTES_MAX
            || written_bytes > BATCH_WRITTEN_BYTES_MAX;
        if batch.first().is_some_and(|first| is_full || first.users.version != write.users.version) {
            waiting.push_front(write);
            break;
        }
        batch.push(write);
    }
    batch
}

/// A session with one batch at a time. It is opened when it is needed, and expires while it is idle.
#[derive(Default)]
struct Session {
    id: Option<SessionId>,
    last_number: u64,
    /// The outstanding writes of the batch, with their sequence numbers.
    writes: Vec<(u64, Write)>,
    /// Whether an attempt to propose the writes got no reply. From then on no error proves that they were not applied.
    is_in_doubt: bool,
}

impl Session {
    /// Executes the writes, and sends each its result.
    async fn execute(mut self, service: &Service, writes: Vec<Write>) -> Session {
        let Some((users, deadline)) = writes.last().map(|last| (last.users.clone(), last.deadline)) else {
            return self;
        };
        self.writes = (self.last_number + 1..).zip(writes).collect();
        self.last_number += self.writes.len() as u64;
        self.is_in_doubt = false;
        while !self.writes.is_empty() {
            let timeout = deadline.saturating_duration_since(Instant::now());
            match self.id {
                _ if timeout.is_zero() => self.fail(Error::Unavailable("no quorum answered in time".into())),
                None => self.open(service, timeout).await,
                Some(id) => self.propose(service, id, &users, timeout).await,
            }
        }
        self
    }

    async fn open(&mut self, service: &Service, timeout: Duration) {
        // The upper half of the nonce names the owner, and zero is no user.
        let (client, nonce) = (Ipv4Addr::UNSPECIFIED.into(), rand::random::<u32>().into());
        match service.propose_own(Command::OpenSession { ttl_ms: SESSION_TTL_MS_DEFAULT, client, nonce }, timeout).await
        {
            Ok(Reply::SessionOpened { session, .. }) => self.id = Some(session),
            Ok(_) => self.fail(Error::Busy),
            // A session whose reply is lost expires.
            Err(SubmitError::Log(RequestError::Unknown { .. })) => {}
            Err(error) => self.fail(errors::of_write(error)),
        }
    }

    async fn propose(&mut self, service: &Service, id: SessionId, users: &AuthState, timeout: Duration) {
        let acked_below = self.writes[0].0;
        let requests = self.writes.iter().map(|(number, write)| Request {
            session: Some(SessionTag { session: id, number: *number, acked_below }),
            command: write.command.clone(),
        });
        let batch = Batch { requests: requests.collect() };
        match service.propose(users, &batch, timeout).await {
            Ok(Some(replies)) => self.on_replies(replies),
            Ok(None) if self.is_in_doubt => self.fail(errors::of_auth(AuthError::Changing)),
            Ok(None) => self.answer_all(&Answer::UsersChanged),
            Err(SubmitError::Log(RequestError::Unknown { .. })) => self.is_in_doubt = true,
            Err(error) => self.fail(errors::of_write(error)),
        }
    }

    fn on_replies(&mut self, replies: Vec<Reply>) {
        let count = replies.len();
        for ((number, write), reply) in std::mem::take(&mut self.writes).into_iter().zip(replies) {
            if reply == Reply::SessionExpired {
                self.id = None;
            }
            if reply == Reply::SessionExpired || reply.is_retryable() {
                self.writes.push((number, write));
            } else {
                write.answer(Answer::Done(errors::outcome_in(reply)));
            }
        }
        match self.id {
            // Another session would not recognize what the attempt without a reply has executed.
            None if self.is_in_doubt => self.fail(Error::Unknown("the node's session has ended".into())),
            Some(_) if self.writes.len() == count => self.fail(Error::Busy),
            _ => {}
        }
    }

    fn fail(&mut self, error: Error) {
        let is_wrongly_definite = self.is_in_doubt && !matches!(error, Error::Unknown(_));
        // Drop the original message: a client could mistake it for a definite failure.
        let error = if is_wrongly_definite { Error::Unknown("the leader did not answer".into()) } else { error };
        self.answer_all(&Answer::Done(Err(error)));
    }

    fn answer_all(&mut self, answer: &Answer) {
        self.writes.drain(..).for_each(|(_, write)| write.answer(answer.clone()));
    }
}

impl Service {
    /// Proposes a command of the node itself that may be executed twice.
    pub(crate) async fn propose_mvcc(&self, command: mvcc::Command) -> Result<mvcc::Reply, Error> {
        let reply = self.propose_own(Command::Mvcc(Box::new(command)), self.request_timeout).await;
        errors::outcome_in(reply.map_err(errors::of_write)?)
    }

    /// Proposes a command without a session and without checking permissions.
    async fn propose_own(&self, command: Command, timeout: Duration) -> Result<Reply, SubmitError> {
        let batch = Batch { requests: vec![command.into()] };
        for _ in 0..ATTEMPTS_MAX {
            if let Some(mut replies) = self.propose(&self.kv.auth(), &batch, timeout).await? {
                return Ok(replies.remove(0));
            }
        }
        Err(AuthError::Changing.into())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use consensus_api::{Membership, Rejection};
    use futures_util::future::join_all;
    use kv_machine::{AuthChange, KvLimits};

    use super::*;
    use crate::test_service::{self, FakeLog, Outcome};

    struct Node {
        log: Arc<FakeLog>,
        service: Arc<Service>,
        proposer: Proposer,
    }

    impl Node {
        /// With an open session, and the key at version 1.
        async fn start() -> Node {
            let (log, service) = test_service::service(KvLimits::default(), Membership::default());
            let service = Arc::new(service);
            let node = Node { log, proposer: Proposer::start(service.clone()), service };
            assert!(matches!(node.put([]).await, Answer::Done(Ok(_))));
            node
        }

        async fn put(&self, outcomes: impl IntoIterator<Item = Outcome>) -> Answer {
            self.log.outcomes.lock().unwrap().extend(outcomes);
            let put = mvcc::Put { key: "k".into(), value: Some("v".into()), ..Default::default() };
            let command = Command::Mvcc(Box::new(mvcc::Command::Op(mvcc::Op::Put(put))));
            self.proposer.write(command, self.service.kv.auth(), Duration::from_secs(60)).await
        }

        fn version(&self) -> u64 {
            self.service.kv.get(b"k").unwrap().unwrap().version
        }

        fn end_session(&self) {
            let session = self.service.kv.open_sessions(None, 1).sessions[0].session;
            self.log.unapplied.lock().unwrap().push(Command::CloseSession { session }.encode().unwrap());
        }

        fn change_users(&self) {
            let change = self.service.kv.auth().encode_change(&AuthChange::SetEnabled(true)).unwrap();
            self.log.unapplied.lock().unwrap().push(change);
        }
    }

    fn lost() -> Outcome {
        Outcome::Error(RequestError::Unknown { waited_ms: 1 })
    }

    #[tokio::test]
    async fn a_write_without_an_answer_is_repeated_and_applied_once() {
        let node = Node::start().await;
        let answer = node.put([lost(), Outcome::AppliedUnknown, Outcome::AppliedUnknown]).await;
        assert!(matches!(answer, Answer::Done(Ok(mvcc::Reply { revision: 3, .. }))), "{answer:?}");
        assert_eq!(node.version(), 2);
    }

    #[tokio::test]
    async fn a_rejection_is_definite_only_if_every_copy_was_answered() {
        let node = Node::start().await;
        let rejected = || Outcome::Error(Rejection::NoLeader.into());
        assert!(matches!(node.put([Outcome::AppliedUnknown, rejected()]).await, Answer::Done(Err(Error::Unknown(_)))));
        assert_eq!(node.put([rejected()]).await, Answer::Done(Err(Error::NoLeader)));
        assert_eq!(node.version(), 2);
    }

    #[tokio::test]
    async fn a_write_in_doubt_never_moves_to_another_session() {
        let node = Node::start().await;
        node.end_session();
        assert!(matches!(node.put([]).await, Answer::Done(Ok(_))));
        node.end_session();
        assert!(matches!(node.put([lost()]).await, Answer::Done(Err(Error::Unknown(_)))));
        assert_eq!(node.version(), 2);
    }

    #[tokio::test]
    async fn a_write_in_doubt_is_not_submitted_anew_for_other_users() {
        let node = Node::start().await;
        node.change_users();
        assert_eq!(node.put([]).await, Answer::UsersChanged);
        node.change_users();
        assert!(matches!(node.put([lost()]).await, Answer::Done(Err(Error::Unknown(_)))));
        assert_eq!(node.version(), 1);
    }

    #[tokio::test]
    async fn waiting_writes_share_an_entry() {
        let node = Node::start().await;
        join_all((0..20).map(|_| node.put([]))).await;
        assert_eq!((node.log.batches.lock().unwrap().pop(), node.version()), (Some(20), 21));
    }
}

//! Proposes typed commands, and repeats them until their outcome is known.
//!
//! ```text
//!   command ──▶ wait for its version ──▶ the proposer ──▶ a batch with a number in this node's session ──▶ the log
//!                                                           ▲── no leader, or the reply was lost with a snapshot ──┘
//! ```

use std::sync::Arc;

use bytes::Bytes;
use consensus_api::session::SessionNumbers;
use consensus_api::{Data, Rejection, ReplicatedLog, RequestError, codec};
use parking_lot::Mutex;
use replica::proposer::{Class, Flow, Write};
use runtime::time::{Instant, timeout_at};

use super::entries::Proposed;
use super::handle::{Node, RETRY_PAUSE, Shared, may_retry, time_until};
use crate::machine::{
    AGE_MAX, BatchedCommand, BoxError, CommandBatch, Envelope, Format, KEYS_MAX, Machine, Outcome, Progress, SessionId,
    encoding,
};

/// The maximum length of an idempotency key, in bytes.
const KEY_BYTES_MAX: usize = 256;

/// This node's session.
pub(super) struct NodeSession {
    id: u64,
    numbers: Mutex<SessionNumbers>,
    pub(super) progress: Arc<Progress>,
}

impl NodeSession {
    pub(super) fn new(boot: u64, progress: Arc<Progress>) -> NodeSession {
        NodeSession { id: boot, numbers: Mutex::new(SessionNumbers::starting_at(1)), progress }
    }
}

/// A command without its type.
#[derive(Clone)]
pub(crate) struct EncodedCommand {
    /// The version of the state machine that the command requires.
    version: u32,
    bytes: Vec<u8>,
    pub(super) exact_hash: u64,
}

impl EncodedCommand {
    pub(crate) fn new<M: Machine>(command: M::Input) -> Result<EncodedCommand, BoxError> {
        let (bytes, exact_hash) = encoding::encode_command(&command)?;
        Ok(EncodedCommand { version: M::version_for(&command), bytes, exact_hash })
    }
}

/// A command and its idempotency key, which may be empty.
pub(super) struct KeyedCommand {
    pub(super) key: String,
    pub(super) encoded: EncodedCommand,
}

impl KeyedCommand {
    pub(super) fn batched(&self) -> BatchedCommand<'_> {
        BatchedCommand { version: self.encoded.version, key: &self.key, encoded: &self.encoded.bytes }
    }
}

/// A number of the session, which is outstanding until it is dropped.
struct Outstanding<'a> {
    numbers: &'a Mutex<SessionNumbers>,
    number: u64,
}

impl Drop for Outstanding<'_> {
    fn drop(&mut self) {
        self.numbers.lock().responded(self.number);
    }
}

/// Returns the reply in the outcome of a command, whose entry has allowed `keys_max` keys.
pub(super) fn reply_of(outcome: Outcome, keys_max: u64) -> Result<Bytes, RequestError> {
    match outcome {
        Outcome::Executed(reply) | Outcome::Repeated(reply) => {
            let reason = "it is not decoded as it was encoded, or it is too large to keep";
            reply.map(|reply| reply.0).ok_or_else(|| RequestError::ReplyLost { reason: reason.into() })
        }
        Outcome::Expired => Err(Rejection::NotReady.into()),
        Outcome::Full => Err(Rejection::TooManyKeys { limit: keys_max }.into()),
        Outcome::Invalid => unreachable!("the adapter decodes every envelope"),
    }
}

fn invalid(reason: String) -> RequestError {
    Rejection::InvalidCommand { reason }.into()
}

impl<M: Machine> Node<M> {
    /// Replicates a command, and returns the state machine's reply once this node has applied it. The node repeats the
    /// command through changes of leader until the [request timeout](crate::Builder::request_timeout), and the state
    /// machine executes it at most once. An encoded command has at most 7 MiB by default.
    ///
    /// # Errors
    /// After [`RequestError::Rejected`] the command was not applied, and never will be. After
    /// [`RequestError::ReplyLost`] it was applied. After any other error it may have been applied, or may be applied later;
    /// use [`propose_with_key`](Node::propose_with_key) for a command that you want to repeat then.
    pub async fn propose(&self, command: M::Input) -> Result<M::Output, RequestError> {
        self.propose_typed(None, command).await
    }

    /// Works like [`propose`](Node::propose), but executes only the first command with this idempotency key. A later call
    /// with the key, at any node and whatever its command, returns the first reply. So a client that gets no reply can
    /// safely repeat its request at another node.
    ///
    /// The key has 1 to 256 bytes, and must be unique among all clients. The cluster remembers it for the
    /// [time to live](crate::Builder::key_ttl), together with its reply.
    ///
    /// # Errors
    /// Fails like [`propose`](Node::propose). A rejection only means that this call had no effect. While the
    /// cluster's memory for keys is full, a new key gets [`Rejection::TooManyKeys`].
    pub async fn propose_with_key(&self, key: &str, command: M::Input) -> Result<M::Output, RequestError> {
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            return Err(invalid(format!("its key has {} bytes; use 1 to {KEY_BYTES_MAX} bytes", key.len())));
        }
        self.propose_typed(Some(key), command).await
    }

    async fn propose_typed(&self, key: Option<&str>, command: M::Input) -> Result<M::Output, RequestError> {
        let encoded = EncodedCommand::new::<M>(command)
            .map_err(|error| invalid(format!("{error}; use a type that decodes what it encodes")))?;
        let reply = self.propose_encoded(key, encoded).await?;
        encoding::decode(&reply)
            .map_err(|error| RequestError::ReplyLost { reason: format!("cannot decode it: {error}") })
    }
}

impl<M> Node<M> {
    /// Proposes an encoded command, and returns the encoded reply.
    pub(crate) async fn propose_encoded(
        &self,
        key: Option<&str>,
        encoded: EncodedCommand,
    ) -> Result<Bytes, RequestError> {
        let (shared, deadline) = (&self.shared, self.shared.deadline());
        // The rare case is boxed, because each call would otherwise move its large future.
        if encoded.version > shared.session.progress.version() {
            Box::pin(shared.as_member(shared.check_version(encoded.version, deadline))).await?;
        }
        let mut command = KeyedCommand { key: key.unwrap_or_default().into(), encoded };
        loop {
            let write =
                Write { commands: vec![command], key: (), flow: Flow::default(), class: Class::Normal, deadline };
            match shared.proposer.submit(shared, write).await.remove(0) {
                Proposed::Done(reply) => return reply,
                Proposed::Refused(refused, Rejection::NoLeader) if may_retry(deadline) => command = *refused,
                Proposed::Refused(_, rejection) => return Err(rejection.into()),
            }
        }
    }
}

impl Shared {
    pub(super) fn key_ttl_ms(&self) -> u64 {
        u64::try_from(self.settings.key_ttl.as_millis()).unwrap_or(u64::MAX)
    }

    /// Proposes an entry under the next number of this node's session.
    pub(super) async fn propose_in_session(&self, command: Data, deadline: Instant) -> Result<Bytes, RequestError> {
        let NodeSession { id, numbers, progress } = &self.session;
        let (number, created) = (numbers.lock().allocate(), progress.log_time());
        let _outstanding = Outstanding { numbers, number };
        let (session, acked_below) = (SessionId::Process(*id), numbers.lock().acked_below());
        let version = Format::LATEST_MARK;
        self.repeat(Envelope { version, session, number, acked_below, ttl_ms: 0, created, command }, deadline).await
    }

    /// Waits for the members' reports, which a node lacks for a second after its start.
    async fn check_version(&self, required: u32, deadline: Instant) -> Result<(), RequestError> {
        let halfway = deadline - time_until(deadline) / 2;
        let reached = timeout_at(halfway, self.wait_for_version(required)).await;
        let current = || self.version_in(&self.replica.status());
        reached.unwrap_or_else(|_| Err(Rejection::VersionNotReached { required, current: current() }.into()))
    }

    /// Proposes the envelope until it has an outcome.
    async fn repeat(&self, mut envelope: Envelope, deadline: Instant) -> Result<Bytes, RequestError> {
        // Once an attempt may have been applied, the rejection of a later attempt proves nothing.
        let (since, mut is_in_doubt) = (Instant::now(), false);
        let unknown =
            || RequestError::Unknown { waited_ms: u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX) };
        loop {
            let rejection = match self.attempt(&envelope, deadline).await {
                // The session may have forgotten an earlier attempt.
                Ok(Outcome::Expired) if is_in_doubt && since.elapsed() > AGE_MAX / 2 => return Err(unknown()),
                // This node had not seen a recent log time, as in a cluster that was idle.
                Ok(Outcome::Expired) if Instant::now() < deadline => {
                    let progress = &self.session.progress;
                    let Some(mut batch) = CommandBatch::of(&envelope) else {
                        unreachable!("this node has encoded the batch")
                    };
                    batch.terms.ages = Some(*progress.ages.lock());
                    (envelope.command, envelope.created) = (batch.encode(), progress.log_time());
                    continue;
                }
                Ok(outcome) => match reply_of(outcome, KEYS_MAX as u64) {
                    Err(RequestError::Rejected(rejection)) => rejection,
                    reply => return reply,
                },
                Err(RequestError::Rejected(rejection)) => rejection,
                Err(RequestError::Unknown { .. }) => {
                    is_in_doubt = true;
                    Rejection::NoLeader
                }
                Err(error) => return Err(error),
            };
            let is_transient = is_in_doubt || matches!(rejection, Rejection::NoLeader | Rejection::NotLeader { .. });
            if !is_transient || !may_retry(deadline) {
                return Err(if is_in_doubt { unknown() } else { rejection.into() });
            }
            runtime::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn attempt(&self, envelope: &Envelope, deadline: Instant) -> Result<Outcome, RequestError> {
        let entry = codec::encode(envelope).map_err(|error| invalid(format!("{error}; split it")))?;
        let applied = self.replica.append(entry, time_until(deadline)).await?;
        Ok(Outcome::decode(applied.reply))
    }
}

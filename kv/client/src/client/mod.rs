//! The client of the native protocol: many concurrent requests on one connection, each write applied exactly once.
//!
//! ```text
//!   put, get, txn … ──▶ window ──▶ driver: tracker ─▶ link ═══ TLS ═══▶ the leader
//!                                    │  session, numbers, retries
//!   watches ── a shared connection ──┴──────────────── TLS ═══▶ any node
//! ```

mod addresses;
mod builder;
mod clock;
mod dial;
mod distances;
mod driver;
mod error;
mod id_map;
mod leader_loss;
mod link;
mod liveness;
mod request_tracker;
mod route;
mod scan;
mod session;
mod stream_end;
mod submissions;
#[cfg(test)]
mod tests;
mod watch;
mod watch_link;

use std::sync::{Arc, Weak};
use std::time::Duration;

use consensus_api::Data;
use kv_api::{
    Command, CommandError, Compare, Deleted, Expect, Item, KeyRange, Operation, Reply, SessionId, Txn, TxnReply,
    Written,
};
use runtime::time::Instant;
use tokio::sync::{Semaphore, oneshot, watch as seen};

use crate::WatchPosition;
use crate::protocol::Consistency;
use crate::wire::{FRAME_BYTES_MAX, Request, Response};
use driver::DriverStatus;
use request_tracker::RequestKind;
use submissions::{Caller, Submission, Submissions};

pub use builder::ClientBuilder;
pub use error::ClientError;
pub use scan::Scan;
pub use watch::Watch;

const CLOSED: &str = "the client was closed";

struct Inner {
    dialer: Arc<dial::Dialer>,
    submissions: Arc<Submissions>,
    status: seen::Receiver<DriverStatus>,
    watches: Weak<tokio::sync::Notify>,
    watch_links: watch_link::WatchLinks,
    window: Arc<Semaphore>,
    request_timeout: Duration,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.submissions.close();
    }
}

/// A client of a cluster. It is cheap to clone; clones share the connection, the window and the session.
///
/// The cluster applies each write exactly once. The client retries a request until it has a response or the request
/// timeout expires.
/// While the cluster is overloaded, it retries only about one request in five.
/// Concurrent requests have no order: await each request before sending the next if the order matters.
/// Dropping a request's future does not undo a write that was sent.
///
/// The client moves to another node if its node sends nothing for three round trips and about 20 ms after a
/// response was due. A node that is only slow keeps its requests.
///
/// The connection closes when the last clone and its watches are dropped. The session then expires after its TTL;
/// [`Client::close`] ends it at once.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("session", &self.session_id()).finish_non_exhaustive()
    }
}

impl Client {
    /// Returns a builder with the default settings. Set its endpoints before you connect.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::new()
    }

    /// Reads a key, linearizably. Returns `None` if it does not exist.
    pub async fn get(&self, key: impl Into<Data>) -> Result<Option<Item>, ClientError> {
        self.get_as(key, Consistency::Linearizable).await
    }

    /// Reads a key with the given consistency.
    pub async fn get_as(&self, key: impl Into<Data>, consistency: Consistency) -> Result<Option<Item>, ClientError> {
        match self.send(RequestKind::Read(Request::Get { key: key.into(), consistency })).await? {
            Response::Got(item) => Ok(item),
            other => Err(unexpected_read_response(&other)),
        }
    }

    /// Sets a key's value.
    pub async fn put(&self, key: impl Into<Data>, value: impl Into<Data>) -> Result<Written, ClientError> {
        self.put_if(key, value, Expect::Any).await
    }

    /// Sets a key's value if the condition holds.
    ///
    /// # Errors
    /// [`ClientError::VersionMismatch`] if the condition does not hold.
    pub async fn put_if(
        &self,
        key: impl Into<Data>,
        value: impl Into<Data>,
        expect: Expect,
    ) -> Result<Written, ClientError> {
        self.write(Command::Put { key: key.into(), value: value.into(), expect }).await
    }

    /// Sets a key's value if the key has this version; zero means that it must not exist.
    pub async fn put_if_version(
        &self,
        key: impl Into<Data>,
        value: impl Into<Data>,
        version: u64,
    ) -> Result<Written, ClientError> {
        self.put_if(key, value, Expect::Version(version)).await
    }

    /// Sets an ephemeral key, which is deleted when the client's session ends. The session ends when the client is
    /// closed, or expires after its TTL without contact.
    pub async fn put_ephemeral(
        &self,
        key: impl Into<Data>,
        value: impl Into<Data>,
        expect: Expect,
    ) -> Result<Written, ClientError> {
        self.write(Command::PutEphemeral { key: key.into(), value: value.into(), expect }).await
    }

    /// Appends to a key's value. Creates the key if it does not exist.
    pub async fn append(&self, key: impl Into<Data>, suffix: impl Into<Data>) -> Result<Written, ClientError> {
        self.append_if(key, suffix, Expect::Any).await
    }

    /// Appends to a key's value if the condition holds.
    ///
    /// # Errors
    /// [`ClientError::VersionMismatch`] if the condition does not hold.
    pub async fn append_if(
        &self,
        key: impl Into<Data>,
        suffix: impl Into<Data>,
        expect: Expect,
    ) -> Result<Written, ClientError> {
        self.write(Command::Append { key: key.into(), suffix: suffix.into(), expect }).await
    }

    /// Deletes a key. The result says whether the key existed.
    pub async fn delete(&self, key: impl Into<Data>) -> Result<Deleted, ClientError> {
        self.delete_if(key, Expect::Any).await
    }

    /// Deletes a key if the condition holds.
    ///
    /// # Errors
    /// [`ClientError::VersionMismatch`] if the condition does not hold.
    pub async fn delete_if(&self, key: impl Into<Data>, expect: Expect) -> Result<Deleted, ClientError> {
        match self.command(Command::Delete { key: key.into(), expect }).await? {
            Reply::Deleted { deleted, revision } => Ok(Deleted { deleted, revision }),
            other => Err(unexpected_write_response(&other)),
        }
    }

    /// Sets a key's value to `new` if its current value is `old` (compare-and-swap). Returns whether the value was set.
    pub async fn cas(
        &self,
        key: impl Into<Data>,
        old: impl Into<Data>,
        new: impl Into<Data>,
    ) -> Result<bool, ClientError> {
        let key: Data = key.into();
        let txn = Txn::new().when(Compare::value(key.clone(), old)).then(Operation::put(key, new));
        Ok(self.txn(txn).await?.succeeded)
    }

    /// Runs a transaction atomically. Comparisons that do not hold are not an error: the reply's `succeeded` is then
    /// false. A transaction that only reads needs no session, and fails as a get does.
    pub async fn txn(&self, txn: Txn) -> Result<TxnReply, ClientError> {
        match self.command(Command::Txn(txn)).await? {
            Reply::Txn { succeeded, revision, results } => Ok(TxnReply { succeeded, revision, results }),
            other => Err(unexpected_write_response(&other)),
        }
    }

    /// Returns the keys of a range, in order, as a [`Stream`](futures_core::Stream) that reads a page at a time.
    ///
    /// Each page is a linearizable read at a single revision, but different pages may have different revisions.
    pub fn scan(&self, range: KeyRange) -> Scan {
        Scan::new(self.clone(), range)
    }

    /// Watches the keys with a prefix, from a revision on; see [`Watch`]. With `None` the watch starts now: it delivers
    /// every write after this call returns, and none that was acknowledged before the call.
    ///
    /// # Errors
    /// [`ClientError::Compacted`] if the cluster no longer has the changes from `from_revision` on;
    /// [`ClientError::TooManyWatches`], [`ClientError::TooLarge`], [`ClientError::NoResponse`].
    pub async fn watch(&self, prefix: impl Into<Data>, from_revision: Option<u64>) -> Result<Watch, ClientError> {
        self.watch_range(KeyRange::prefix(prefix), from_revision).await
    }

    /// Watches an arbitrary key range; see [`Client::watch`].
    pub async fn watch_range(&self, range: KeyRange, from_revision: Option<u64>) -> Result<Watch, ClientError> {
        Watch::begin(self.clone(), range, from_revision.map(WatchPosition::before)).await
    }

    /// Returns the id of the open session, if any. The first write opens a session. If a session ends after it has had
    /// ephemeral keys, the next write fails with [`ClientError::SessionExpired`], and the write after that opens a new
    /// session.
    pub fn session_id(&self) -> Option<SessionId> {
        self.inner.status.borrow().session
    }

    /// Waits until `session` has ended or may have expired, or until the client is closed. Even without a connection, it
    /// returns before a node can expire the session, if no node's clock runs more than 1 % faster than this machine's.
    /// Stop all work that relies on the session's ephemeral keys then.
    pub async fn session_ended(&self, session: SessionId) {
        let mut status = self.inner.status.clone();
        // A stopped driver has no session.
        let _ = status.wait_for(|status| status.session != Some(session)).await;
    }

    /// Ends the session, which deletes its ephemeral keys, and fails the pending requests of all clones.
    ///
    /// # Errors
    /// [`ClientError::NoResponse`] if the cluster did not confirm it in time. The session then expires by itself.
    pub async fn close(self) -> Result<(), ClientError> {
        let closed = match self.session_id() {
            Some(session) => self.send(RequestKind::Close(session)).await.map(drop),
            None => Ok(()),
        };
        self.inner.window.close();
        self.inner.submissions.close();
        let mut status = self.inner.status.clone();
        while status.changed().await.is_ok() {}
        closed
    }

    async fn write(&self, command: Command) -> Result<Written, ClientError> {
        match self.command(command).await? {
            Reply::Written { version, revision } => Ok(Written { version, revision }),
            other => Err(unexpected_write_response(&other)),
        }
    }

    /// Sends a command, and converts a mismatch or an exceeded size limit into an error.
    async fn command(&self, command: Command) -> Result<Reply, ClientError> {
        // In the session, a read would cost a renewal, and so a sync on every node.
        let kind = match command.is_read_only() {
            true => RequestKind::Read(Request::Write(command.into())),
            false => RequestKind::Write(command),
        };
        match self.send(kind).await? {
            Response::Reply(Reply::Mismatch { version, mod_revision }) => {
                Err(ClientError::VersionMismatch { version, mod_revision })
            }
            Response::Reply(Reply::TooLarge { what, found, limit }) => {
                Err(ClientError::TooLarge { message: CommandError::TooLarge { what, found, limit }.to_string() })
            }
            Response::Reply(reply) => Ok(reply),
            other => Err(unexpected_write_response(&other)),
        }
    }

    async fn send(&self, kind: RequestKind) -> Result<Response, ClientError> {
        // Leave space for the rest of the frame.
        const LIMIT: usize = FRAME_BYTES_MAX - (64 << 10);
        let found = kind.bytes();
        if found > LIMIT {
            let message = format!("the request has {found} bytes, over the limit of {LIMIT}; split it");
            return Err(ClientError::TooLarge { message });
        }
        let deadline = Instant::now() + self.inner.request_timeout;
        let is_write = matches!(kind, RequestKind::Write(_));
        let unsent = |reason: &str| {
            let reason = reason.to_owned();
            if is_write { ClientError::NotApplied { reason } } else { ClientError::NoResponse { reason } }
        };
        let window = &self.inner.window;
        // Set a timer only if the window is full: a timer costs more than a permit. The second half of the time is for
        // the cluster, or an overloaded client would send only requests that time out.
        let permit = match window.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => {
                match runtime::time::timeout(self.inner.request_timeout / 2, window.clone().acquire_owned()).await {
                    Ok(Ok(permit)) => permit,
                    Ok(Err(_)) => return Err(unsent(CLOSED)),
                    Err(_) => return Err(unsent("the window was full for half of the request timeout")),
                }
            }
        };
        let (response, responded) = oneshot::channel();
        let caller = Caller { response, _permit: Some(permit) };
        if !self.inner.submissions.push(Submission { kind, deadline, caller }) {
            return Err(unsent(CLOSED));
        }
        responded.await.unwrap_or_else(|_| {
            Err(if is_write { ClientError::Unknown { reason: CLOSED.to_owned() } } else { unsent(CLOSED) })
        })
    }
}

/// Returns the error for a response that does not match its write. The write's outcome is then unknown.
fn unexpected_write_response(response: &impl std::fmt::Debug) -> ClientError {
    ClientError::Unknown { reason: format!("the node's response does not fit the request: {response:?}") }
}

fn unexpected_read_response(response: &Response) -> ClientError {
    ClientError::NoResponse { reason: format!("the node's response does not fit the request: {response:?}") }
}

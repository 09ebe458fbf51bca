//! Sessions over HTTP: exactly-once writes and ephemeral keys.
//!
//! ```text
//!   open ──▶ put #1 ─▶ answered
//!            put #2 ─✗ connection lost ─▶ put #2 at another node ─▶ the first reply, not a second write
//!            keep alive, three times per TTL
//!   close ─▶ deletes the session's ephemeral keys, as its expiry does
//! ```
//!
//! Each write also acknowledges earlier replies, so that the cluster can discard them. A write that timed out or was
//! cancelled counts as answered: a copy in flight may still be applied, but not after a later write of the session.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use kv_api::{Deleted, DeletedPage, SessionId, SessionPage, Txn, TxnReply, Written};
use parking_lot::Mutex;
use runtime::time::{Instant, since_boot, sleep};

use super::call::Retry;
use super::client::{APPEND, HttpClient, KEYS_PATH, ReadOptions, TXN_PATH, WriteOptions, key_path, push_parameter};
use super::endpoints::ROUND_BACKOFF;
use super::failures::millis;
use crate::error::HttpError;
use crate::protocol::{
    AFTER_PARAMETER, CONSISTENCY_PARAMETER, ErrorCode, PREFIX_PARAMETER, SessionEndReply, SessionReply, SessionRequest,
};
use crate::session_lifetime::{RENEWALS_PER_TTL, lifetime_min};
use consensus_api::session::SessionNumbers;

/// The longest wait between two readings of the clock. Timers stand still while the machine is suspended, but sessions age.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(1);
const SESSIONS_PATH: &str = "/v1/sessions";

/// A client's session. Clones share its numbers. Writes may run concurrently.
#[derive(Clone, Debug)]
pub struct HttpSession {
    client: HttpClient,
    id: SessionId,
    numbers: Arc<Mutex<SessionNumbers>>,
    confirmed: Arc<Mutex<Renewal>>,
    has_ephemeral_keys: Arc<AtomicBool>,
}

/// An open or keep-alive request that has succeeded.
#[derive(Clone, Copy, Debug)]
struct Renewal {
    sent_at: Instant,
    /// The same time by a clock that also advances while the machine is suspended.
    sent_since_boot: Duration,
    ttl: Duration,
}

/// A write's number in its session, acknowledged when dropped.
#[derive(Debug)]
pub(crate) struct Tag {
    pub(crate) session: SessionId,
    pub(crate) number: u64,
    pub(crate) acked_below: u64,
    numbers: Arc<Mutex<SessionNumbers>>,
}

impl Drop for Tag {
    fn drop(&mut self) {
        self.numbers.lock().responded(self.number);
    }
}

impl HttpClient {
    /// Opens a session that expires after `ttl` without contact. The cluster clamps `ttl` to its limits.
    ///
    /// # Errors
    /// If the response is lost, a session may be left open; it expires by itself.
    pub async fn open_session(&self, ttl: Duration, timeout: Duration) -> Result<HttpSession, HttpError> {
        self.begin_session(SESSIONS_PATH.to_owned(), Some(ttl), timeout).await
    }

    /// Takes over a session that was opened elsewhere. The cluster supplies the next request number, so the previous
    /// owner must not write in the session any more. A `ttl` of `None` keeps the current TTL.
    ///
    /// # Errors
    /// [`ErrorCode::SessionExpired`] if the session has ended or never existed.
    pub async fn resume_session(
        &self,
        id: SessionId,
        ttl: Option<Duration>,
        timeout: Duration,
    ) -> Result<HttpSession, HttpError> {
        self.begin_session(keep_alive_path(id), ttl, timeout).await
    }

    async fn begin_session(
        &self,
        path: String,
        ttl: Option<Duration>,
        timeout: Duration,
    ) -> Result<HttpSession, HttpError> {
        let body = SessionRequest { ttl_ms: ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)) };
        let (reply, renewal) = self.send_renewal(path, Some(&body), timeout).await?;
        Ok(HttpSession {
            client: self.clone(),
            id: reply.session,
            numbers: Arc::new(Mutex::new(SessionNumbers::starting_at(reply.next_request))),
            confirmed: Arc::new(Mutex::new(renewal)),
            has_ephemeral_keys: Arc::default(),
        })
    }

    async fn send_renewal(
        &self,
        path: String,
        body: Option<&SessionRequest>,
        timeout: Duration,
    ) -> Result<(SessionReply, Renewal), HttpError> {
        // Read the clocks before sending, because the cluster may start the TTL at any time from then on.
        let (sent_at, sent_since_boot) = (Instant::now(), since_boot());
        let reply: SessionReply = self.json(Retry::Safe, Method::POST, path, body, timeout, None).await?;
        let ttl = Duration::from_millis(reply.ttl_ms);
        Ok((reply, Renewal { sent_at, sent_since_boot, ttl }))
    }

    /// Ends a session and deletes its ephemeral keys.
    pub async fn end_session(&self, id: SessionId, timeout: Duration) -> Result<SessionEndReply, HttpError> {
        let path = format!("{SESSIONS_PATH}/{id}");
        self.json(Retry::Safe, Method::DELETE, path, None::<&()>, timeout, None).await
    }

    /// Lists one page of the open sessions of all clients, starting after the session `after`.
    pub async fn sessions(&self, after: Option<SessionId>, options: ReadOptions) -> Result<SessionPage, HttpError> {
        let mut path_and_query = SESSIONS_PATH.to_owned();
        push_parameter(&mut path_and_query, CONSISTENCY_PARAMETER, options.consistency.as_str().as_bytes());
        if let Some(after) = after {
            push_parameter(&mut path_and_query, AFTER_PARAMETER, after.to_string().as_bytes());
        }
        self.json(Retry::Safe, Method::GET, path_and_query, None::<&()>, options.timeout, None).await
    }
}

fn keep_alive_path(id: SessionId) -> String {
    format!("{SESSIONS_PATH}/{id}/keep-alive")
}

impl HttpSession {
    /// Returns the session's id, with which another process can call [`HttpClient::resume_session`].
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// Returns how long the session lives without contact.
    pub fn ttl(&self) -> Duration {
        self.confirmed.lock().ttl
    }

    /// Returns when the last successful open or keep-alive request was sent.
    pub fn confirmed(&self) -> Instant {
        self.confirmed.lock().sent_at
    }

    /// Returns the time before which no node expires the session, if no node's clock runs more than 1 % faster than this
    /// machine's. Work that relies on the session's ephemeral keys must end within this time.
    pub fn time_left(&self) -> Duration {
        let Renewal { sent_since_boot, ttl, .. } = *self.confirmed.lock();
        (sent_since_boot + lifetime_min(ttl)).saturating_sub(since_boot())
    }

    /// Returns whether this process has sent a write of an ephemeral key in the session. Such keys are deleted when the
    /// session ends.
    pub fn has_ephemeral_keys(&self) -> bool {
        self.has_ephemeral_keys.load(Ordering::Relaxed)
    }

    /// Renews the session. Returns its TTL.
    ///
    /// # Errors
    /// [`ErrorCode::SessionExpired`] if the session has ended.
    pub async fn keep_alive(&self, timeout: Duration) -> Result<Duration, HttpError> {
        let (_, renewal) = self.client.send_renewal(keep_alive_path(self.id), None, timeout).await?;
        let mut confirmed = self.confirmed.lock();
        if renewal.sent_at >= confirmed.sent_at {
            *confirmed = renewal;
        }
        Ok(renewal.ttl)
    }

    /// Renews the session, and tries again as long as it has [time left](HttpSession::time_left).
    ///
    /// # Errors
    /// [`ErrorCode::SessionExpired`] if the session has ended, and the last error if it may have expired.
    pub async fn renew(&self) -> Result<(), HttpError> {
        let mut failure = HttpError::Timeout { waited_ms: millis(self.ttl()) };
        let attempts = async {
            let mut rounds = 0;
            loop {
                match self.keep_alive(self.time_left()).await {
                    Err(error) if error.code() != Some(ErrorCode::SessionExpired) => failure = error,
                    outcome => return outcome.map(drop),
                }
                sleep(ROUND_BACKOFF.delay(rounds, runtime::random())).await;
                rounds += 1;
            }
        };
        let outcome = tokio::select! {
            biased;
            () = self.wait_until_left(Duration::ZERO) => None,
            outcome = attempts => Some(outcome),
        };
        outcome.unwrap_or(Err(failure))
    }

    /// Keeps the session alive while this future is polled, and [follows the members](HttpClient::following_members). Returns
    /// when the session has ended, or when it has no [time left](HttpSession::time_left).
    pub async fn keep(&self) -> HttpError {
        let renewing = async {
            loop {
                self.wait_until_left(lifetime_min(self.ttl()) - self.ttl() / RENEWALS_PER_TTL).await;
                if let Err(error) = self.renew().await {
                    return error;
                }
            }
        };
        self.client.following_members(renewing).await
    }

    async fn wait_until_left(&self, left: Duration) {
        while let Some(wait) = self.time_left().checked_sub(left).filter(|wait| !wait.is_zero()) {
            sleep(wait.min(CLOCK_POLL_INTERVAL)).await;
        }
    }

    /// Ends the session and deletes its ephemeral keys. After an error the session expires by itself.
    pub async fn close(&self, timeout: Duration) -> Result<SessionEndReply, HttpError> {
        self.client.end_session(self.id, timeout).await
    }

    /// Sets a key's value; see [`HttpClient::put`]. The write is retried if its response is lost, and is applied once.
    ///
    /// # Errors
    /// Fails like [`HttpClient::put`], or with [`ErrorCode::SessionExpired`] if the session has ended and the write was
    /// not applied.
    pub async fn put(&self, key: &[u8], value: Bytes, options: WriteOptions) -> Result<Written, HttpError> {
        self.has_ephemeral_keys.fetch_or(options.ephemeral, Ordering::Relaxed);
        self.client.write(Method::PUT, key_path(key)?, value, options, Some(&self.tag())).await
    }

    /// Appends to a key's value; see [`HttpClient::append`].
    pub async fn append(&self, key: &[u8], suffix: Bytes, options: WriteOptions) -> Result<Written, HttpError> {
        self.client.write(Method::POST, key_path(key)? + APPEND, suffix, options, Some(&self.tag())).await
    }

    /// Removes a key; see [`HttpClient::delete`].
    pub async fn delete(&self, key: &[u8], options: WriteOptions) -> Result<Deleted, HttpError> {
        self.client.write(Method::DELETE, key_path(key)?, Bytes::new(), options, Some(&self.tag())).await
    }

    /// Removes the first page of the keys with a prefix, atomically. Call it again while the reply has `more`.
    pub async fn delete_prefix(&self, prefix: &[u8], timeout: Duration) -> Result<DeletedPage, HttpError> {
        let mut path = KEYS_PATH.to_owned();
        push_parameter(&mut path, PREFIX_PARAMETER, prefix);
        self.client.json(Retry::Deduplicated, Method::DELETE, path, None::<&()>, timeout, Some(&self.tag())).await
    }

    /// Runs a transaction; see [`HttpClient::txn`].
    pub async fn txn(&self, txn: &Txn, timeout: Duration) -> Result<TxnReply, HttpError> {
        self.has_ephemeral_keys.fetch_or(txn.is_ephemeral(), Ordering::Relaxed);
        let tag = self.tag();
        self.client.json(Retry::Deduplicated, Method::POST, TXN_PATH.into(), Some(txn), timeout, Some(&tag)).await
    }

    fn tag(&self) -> Tag {
        let mut numbers = self.numbers.lock();
        let (number, acked_below) = (numbers.allocate(), numbers.acked_below());
        Tag { session: self.id, number, acked_below, numbers: self.numbers.clone() }
    }
}

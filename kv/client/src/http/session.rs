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
use kv_api::{Deleted, SessionId, SessionPage, Txn, TxnReply, Written};
use parking_lot::Mutex;
use runtime::time::Instant;

use super::call::Retry;
use super::client::{APPEND, HttpClient, ReadOptions, TXN_PATH, WriteOptions, key_path, push_parameter};
use crate::error::HttpError;
use crate::protocol::{
    AFTER_PARAMETER, CONSISTENCY_PARAMETER, ErrorCode, SessionEndReply, SessionReply, SessionRequest,
};
use consensus_api::session::SessionNumbers;

/// The number of keep-alives per TTL.
const RENEWALS_PER_TTL: u32 = 3;
const SESSIONS_PATH: &str = "/v1/sessions";

/// A client's session. Clones share its numbers. Writes may run concurrently.
#[derive(Clone, Debug)]
pub struct HttpSession {
    client: HttpClient,
    id: SessionId,
    ttl: Duration,
    numbers: Arc<Mutex<SessionNumbers>>,
    confirmed: Arc<Mutex<Instant>>,
    has_ephemeral_keys: Arc<AtomicBool>,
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
        // Read the clock before sending, because the cluster may start the TTL at any time from then on.
        let sent = Instant::now();
        let reply: SessionReply = self.json(Retry::Safe, Method::POST, path, Some(&body), timeout, None).await?;
        Ok(HttpSession {
            client: self.clone(),
            id: reply.session,
            ttl: Duration::from_millis(reply.ttl_ms),
            numbers: Arc::new(Mutex::new(SessionNumbers::starting_at(reply.next_request))),
            confirmed: Arc::new(Mutex::new(sent)),
            has_ephemeral_keys: Arc::default(),
        })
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
        self.ttl
    }

    /// Returns when the last successful open or keep-alive request was sent. The session does not expire until at least
    /// one TTL after that time.
    pub fn confirmed(&self) -> Instant {
        *self.confirmed.lock()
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
        let sent = Instant::now();
        let path = keep_alive_path(self.id);
        let reply: SessionReply = self.client.json(Retry::Safe, Method::POST, path, None::<&()>, timeout, None).await?;
        let mut confirmed = self.confirmed.lock();
        *confirmed = sent.max(*confirmed);
        Ok(Duration::from_millis(reply.ttl_ms))
    }

    /// Keeps the session alive while this future is polled. Returns when the session has ended, or when no renewal
    /// succeeded for its whole TTL.
    pub async fn keep(&self) -> HttpError {
        let pause = self.ttl / RENEWALS_PER_TTL;
        let mut next = self.confirmed() + pause;
        loop {
            runtime::time::sleep_until(next).await;
            next = Instant::now() + pause;
            let left = (self.confirmed() + self.ttl).saturating_duration_since(Instant::now());
            match self.keep_alive(left).await {
                Err(error) if error.code() == Some(ErrorCode::SessionExpired) => return error,
                Err(error) if self.confirmed().elapsed() + pause >= self.ttl => return error,
                _ => {}
            }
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

//! A distributed lock. The holder owns an ephemeral key, and other clients wait for it with a watch.
//!
//! ```text
//!   ada    txn: no key? put it, ephemeral ✓ ── holds ── delete ─┐
//!   bert   txn ✗ ── watches the key ───────────────────────────▶ gone ── txn ✓ ── holds ── its session ends ─┐
//!   ada                                     txn ✗ ── watches ──────────────────────────────────────────────▶ gone ── txn ✓
//! ```
//!
//! `cargo run --bin lock -- 127.0.0.1:7001` shows this on a cluster of development nodes.
//!
//! A holder that crashes loses the lock once its session has expired. A partitioned holder gives its work up before
//! that. A request that it has already sent can still arrive later. So requests under the lock should contain its revision,
//! which grows with every holder, and a service should reject them once it has seen a higher revision (a fencing token).

use std::error::Error;

use bytes::Bytes;
use kv_client::{Client, ClientError, Compare, Expect, KeyRange, Operation, OperationResult, SessionId, Txn};

/// An acquired lock.
struct Lock {
    client: Client,
    key: Bytes,
    /// The session that owns the key.
    session: SessionId,
    /// The revision at which the lock was acquired. It is higher than the revision of every earlier holder.
    revision: u64,
}

impl Lock {
    /// Waits until the lock is free and acquires it. The tasks of one client need different names as `holder`.
    async fn acquire(client: &Client, key: impl Into<Bytes>, holder: &str) -> Result<Lock, ClientError> {
        let key = key.into();
        loop {
            let Some(session) = client.session_id() else {
                // The first write opens a session, even if it changes nothing.
                match client.txn(Txn::new().then(Operation::get(key.clone()))).await {
                    Ok(_) | Err(ClientError::Unknown { .. } | ClientError::SessionExpired) => continue,
                    Err(error) => return Err(error),
                }
            };
            // A key from an earlier session is about to be deleted, so the value must tell the sessions apart.
            let value = Bytes::from(format!("{holder} {session}"));
            let take = Txn::new()
                .when(Compare::absent(key.clone()))
                .then(Operation::put_ephemeral(key.clone(), value.clone()))
                .otherwise(Operation::get(key.clone()));
            let outcome = match client.txn(take).await {
                // The transaction may have been applied; the next attempt finds out. If a session that held earlier
                // locks has expired, a new session begins.
                Err(ClientError::Unknown { .. } | ClientError::SessionExpired) => continue,
                outcome => outcome?,
            };
            let revision = match outcome.results.into_iter().next() {
                Some(OperationResult::Got { item: Some(found) }) => {
                    (found.item.value.0 == value).then_some(found.item.mod_revision)
                }
                _ => Some(outcome.revision),
            };
            match revision {
                Some(revision) if client.session_id() == Some(session) => {
                    return Ok(Lock { client: client.clone(), key, session, revision });
                }
                // The session has changed meanwhile, so it is unclear which session owns the key.
                Some(revision) => {
                    Lock { client: client.clone(), key: key.clone(), session, revision }.release().await?
                }
                None => wait_until_gone(client, &key, outcome.revision).await?,
            }
        }
    }

    /// Runs `work`, and gives it up before the lock can pass to another client.
    async fn while_held<R>(&self, work: impl Future<Output = R>) -> Result<R, ClientError> {
        tokio::select! {
            biased;
            () = self.client.session_ended(self.session) => Err(ClientError::SessionExpired),
            outcome = work => Ok(outcome),
        }
    }

    /// Releases the lock, unless it was lost already.
    async fn release(self) -> Result<(), ClientError> {
        match self.client.delete_if(self.key, Expect::ModRevision(self.revision)).await {
            Err(ClientError::VersionMismatch { .. }) => Ok(()),
            outcome => outcome.map(drop),
        }
    }
}

/// Returns when the key may have been removed after `revision`.
async fn wait_until_gone(client: &Client, key: &Bytes, revision: u64) -> Result<(), ClientError> {
    // Watch only this key: the next possible key is the same key followed by a zero byte.
    let range = KeyRange::between(key.clone(), [&key[..], &[0]].concat());
    let mut watch = match client.watch_range(range, Some(revision + 1)).await {
        // The history since then is compacted: check the key again.
        Err(ClientError::Compacted { .. }) => return Ok(()),
        begun => begun?,
    };
    while let Some(change) = watch.next().await {
        match change {
            Ok(change) if change.item.is_none() => break,
            Ok(_) => {}
            Err(ClientError::Compacted { .. }) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7001".to_owned());
    let connect = || Client::builder().endpoints(endpoints.split(',')).development().connect();
    let (ada, bert) = (connect().await?, connect().await?);

    let lock = Lock::acquire(&ada, "lock/door", "ada").await?;
    lock.while_held(async { println!("ada holds the lock, at revision {}", lock.revision) }).await?;
    let waiting = tokio::spawn({
        let bert = bert.clone();
        async move { Lock::acquire(&bert, "lock/door", "bert").await }
    });
    lock.release().await?;
    let lock = waiting.await??;
    println!("ada has released it and bert holds it, at revision {}", lock.revision);

    let waiting = tokio::spawn({
        let ada = ada.clone();
        async move { Lock::acquire(&ada, "lock/door", "ada").await }
    });
    // This ends bert's session, as a crash would after its time to live, and removes its keys.
    drop(lock);
    bert.close().await?;
    let lock = waiting.await??;
    println!("bert's session has ended and ada holds it, at revision {}", lock.revision);
    lock.release().await?;
    Ok(ada.close().await?)
}

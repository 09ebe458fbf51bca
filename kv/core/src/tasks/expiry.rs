//! Expires sessions and leases. Every node advances its timers, since any node may lead, and the leader proposes the entries.

use consensus_api::{MonoTime, Role};
use futures_util::stream::{FuturesUnordered, StreamExt};
use kv_machine::{EXPIRY_POLL_INTERVAL, Expiry};
use runtime::time::{since_boot, sleep};

use crate::backend::Backend;

/// Never returns.
pub(crate) async fn run(backend: &Backend) {
    let (mut pending, mut proposals) = (Vec::new(), FuturesUnordered::new());
    loop {
        if let Some(expiry) = poll(backend, &pending).await {
            pending.push(expiry.clone());
            proposals.push(propose(backend, expiry));
        }
        // Only a bounded number of owners is pending, so the next poll follows an outcome at once.
        tokio::select! {
            biased;
            Some(ended) = proposals.next() => pending.retain(|expiry| *expiry != ended),
            () = sleep(EXPIRY_POLL_INTERVAL) => {}
        }
    }
}

/// Proposes the entry, which bypasses admission as renewals do. Returns the entry once it is applied or may be proposed again.
async fn propose(backend: &Backend, expiry: Expiry) -> Expiry {
    let Ok(entry) = expiry.encode() else { unreachable!("an expiry names a bounded number of owners") };
    if let Err(error) = backend.log.propose_with_early_reply(entry, backend.settings.request_timeout).await {
        tracing::debug!(%error, "cannot expire sessions and leases; retrying");
        sleep(EXPIRY_POLL_INTERVAL).await;
    }
    expiry
}

async fn poll(backend: &Backend, pending: &[Expiry]) -> Option<Expiry> {
    let clock = || MonoTime::default() + since_boot();
    // Waking another thread for every poll would slow down a lone client.
    if backend.kv.try_poll_expiry(clock) {
        return None;
    }
    let is_leader = backend.log.status().engine.role == Role::Leader;
    // The engine runs on this thread, and must not wait for the state machine.
    let (kv, pending) = (backend.kv.clone(), is_leader.then(|| pending.to_vec()));
    runtime::task::spawn_blocking(move || kv.poll_expiry(clock, pending.as_deref())).await.ok()?
}

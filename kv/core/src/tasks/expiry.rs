//! Expires sessions and leases. Every node advances its timers, since any node may lead, and the leader proposes the entries.

use std::convert::Infallible;

use consensus_api::{MonoTime, Role};
use kv_machine::{EXPIRY_POLL_INTERVAL, Expiry};
use runtime::time::{since_boot, sleep};

use crate::backend::Backend;

/// Never returns.
pub(crate) async fn run(backend: &Backend) {
    loop {
        // One entry ends only a bounded number of owners, so the next poll follows a success at once.
        let has_expired = match poll(backend, true).await {
            Some(expiry) => tokio::select! {
                biased;
                has_expired = propose(backend, expiry) => has_expired,
                never = keep_polling(backend) => match never {},
            },
            None => false,
        };
        if !has_expired {
            sleep(EXPIRY_POLL_INTERVAL).await;
        }
    }
}

/// Proposes the entry, which bypasses admission as renewals do. Returns whether this node has applied it.
async fn propose(backend: &Backend, expiry: Expiry) -> bool {
    let applied = backend.propose_with_early_reply(expiry.encode(), backend.settings.request_timeout).await;
    applied.inspect_err(|error| tracing::debug!(%error, "cannot expire sessions and leases; retrying")).is_ok()
}

async fn keep_polling(backend: &Backend) -> Infallible {
    loop {
        sleep(EXPIRY_POLL_INTERVAL).await;
        poll(backend, false).await;
    }
}

async fn poll(backend: &Backend, may_propose: bool) -> Option<Expiry> {
    if !backend.kv.may_need_poll() {
        return None;
    }
    let (kv, is_leader) = (backend.kv.clone(), backend.log.status().engine.role == Role::Leader);
    // The engine runs on this thread, and must not wait for the state machine.
    let poll = move || kv.poll_expiry(|| MonoTime::default() + since_boot(), may_propose && is_leader);
    runtime::task::spawn_blocking(poll).await.ok()?
}

//! Expires leases. Every node runs this, with or without `--etcd`, since any node may lead.

use std::time::Duration;

use consensus_api::{Ballot, Role};
use kv_api::mvcc::{Command, LeaseCommand};

use crate::backend::Backend;
use crate::write::Writer;

/// A lease may wait for two polls: a leader's first lease begins with its first `Expire`.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Proposes expiry commands while this node is the leader. Never returns.
pub(crate) async fn run(backend: &Backend, writer: &Writer) {
    loop {
        runtime::time::sleep(POLL_INTERVAL).await;
        // One entry expires only a bounded number of leases, so repeat until none is due.
        while let Some(command) = next_command(backend).await {
            if let Err(error) = writer.propose_own_mvcc(Command::Lease(command)).await {
                tracing::debug!(%error, "cannot expire leases; retrying");
                break;
            }
        }
    }
}

async fn next_command(backend: &Backend) -> Option<LeaseCommand> {
    if !backend.kv.may_have_leases() {
        return None;
    }
    leading_ballot(backend)?;
    let kv = backend.kv.clone();
    // The engine runs on this thread, and must not wait for the state machine.
    let expiry = runtime::task::spawn_blocking(move || kv.lease_expiry()).await.ok()??;
    // Get the ballot after the read, so that the read's log time cannot come from a later leader.
    let leader = leading_ballot(backend)?;
    (expiry.is_due || expiry.leader != leader).then_some(LeaseCommand::Expire { leader, due_before: expiry.now })
}

fn leading_ballot(backend: &Backend) -> Option<Ballot> {
    let engine = backend.log.status().engine;
    (engine.role == Role::Leader).then_some(engine.ballot)
}

//! Recognizes the batches that decide how long leases and sessions live.
//!
//! A client gives up its lease or session if a renewal gets no response in time. So these batches take the leader's
//! reply, and do not wait until a lagging node has applied them. They also bypass admission, so an
//! overloaded node never rejects them. No read may take such an entry for its barrier.

use kv_api::mvcc::{self, LeaseCommand};
use kv_api::{Batch, Command};

/// Returns whether all requests renew a lease or a session, or open a session, which a node needs to renew leases.
pub(super) fn is_urgent(batch: &Batch) -> bool {
    batch.requests.iter().all(|request| match &request.command {
        Command::Mvcc(command) => matches!(
            **command,
            mvcc::Command::Lease(LeaseCommand::Renew { .. })
                | mvcc::Command::UserLease { command: LeaseCommand::Renew { .. }, .. }
        ),
        command => matches!(command, Command::OpenSession { .. } | Command::KeepAlive { .. }),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::atomic::Ordering;

    use kv_api::mvcc::LeaseId;

    use super::*;
    use crate::testing::{FakeLog, anonymous};

    #[tokio::test]
    async fn only_a_renewal_of_a_lease_takes_the_reply_of_the_leader() {
        let (log, lease) = (FakeLog::alone(), LeaseId(1));
        let publish = mvcc::Command::Publish { node: consensus_api::NodeId(1), client_url: None };
        log.apply_command(Command::from(publish).encode().unwrap());
        let (writer, principal) = (log.service().mvcc_writer(), anonymous());
        // The first write and the first renewal each open a session too.
        for (command, early_proposals) in [
            (LeaseCommand::Grant { lease, ttl_s: 5 }, 1),
            (LeaseCommand::Renew { lease }, 2),
            (LeaseCommand::Renew { lease }, 1),
            (LeaseCommand::Revoke { lease }, 0),
        ] {
            writer.execute(&principal, mvcc::Command::Lease(command)).await.unwrap();
            assert_eq!(log.early_proposals.swap(0, Ordering::Relaxed), early_proposals);
        }
    }
}

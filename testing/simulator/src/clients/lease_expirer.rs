//! Replaces the service's task that expires etcd leases. Every node that considers itself the leader proposes `Expire`
//! when a lease is due, and when the last `Expire` came from another leader.

use std::time::Duration;

use consensus_api::{MonoTime, Role};
use kv_machine::Command;
use kv_machine::mvcc::{self, LeaseCommand};

use super::ClientError;
use super::propose::propose;
use crate::world::World;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct LeaseExpirer {
    pub(super) wakes_at: MonoTime,
}

impl LeaseExpirer {
    pub(super) fn wake(&mut self, world: &mut World) -> Result<(), ClientError> {
        if self.wakes_at > world.now() {
            return Ok(());
        }
        self.wakes_at = world.now() + POLL_INTERVAL;
        for node in world.ids() {
            if let Some(status) = world.status(node).filter(|status| status.role == Role::Leader)
                && let Some(expiry) = world.reader(node).and_then(|reader| reader.lease_expiry())
                && (expiry.is_due || expiry.leader != status.ballot)
            {
                let expire = LeaseCommand::Expire { leader: status.ballot, due_before: expiry.now };
                propose(world, node, Command::from(mvcc::Command::Lease(expire)))?;
            }
        }
        Ok(())
    }
}

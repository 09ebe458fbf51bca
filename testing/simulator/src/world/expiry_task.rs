//! Replaces the service's task that expires sessions and leases. Every node advances its timers, and a node that considers
//! itself the leader proposes the expiries that are due.

use std::time::Duration;

use consensus_api::{MonoTime, NodeId, RequestId, Role};
use kv_machine::{EXPIRY_POLL_INTERVAL, Expiry};

use crate::checks::Violation;
use crate::world::World;

/// The service's default timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum encoded size of an owner, and of the rest of an expiry.
const OWNER_BYTES_MAX: usize = 17;
const REST_BYTES_MAX: usize = 32;

/// An expiry whose outcome its proposer does not know yet.
#[derive(Clone, Debug)]
pub(crate) struct PendingExpiry {
    expiry: Expiry,
    request: RequestId,
    /// When the request times out.
    until: MonoTime,
}

/// Splits an expiry, because some runs have a far lower limit on the size of a command than the service.
fn parts_of(expiry: &Expiry, bytes_max: usize) -> Vec<Expiry> {
    let parts = expiry.owners.chunks((bytes_max.saturating_sub(REST_BYTES_MAX) / OWNER_BYTES_MAX).max(1));
    let parts: Vec<Expiry> = parts.map(|owners| Expiry { owners: owners.to_vec(), bound: expiry.bound }).collect();
    if parts.is_empty() { vec![expiry.clone()] } else { parts }
}

impl World {
    pub(super) fn poll_expiry(&mut self, id: NodeId) -> Result<(), Violation> {
        let now = self.now;
        let Some(mut proposed) = self.process_mut(id).map(|it| std::mem::take(&mut it.expiries)) else { return Ok(()) };
        proposed
            .retain(|it| now < it.until && self.acknowledged_at(it.request).is_none() && !self.is_rejected(it.request));
        let Some((node, process)) = self.nodes.get(&id).zip(self.process(id)) else { return Ok(()) };
        let pending: Vec<Expiry> = proposed.iter().map(|it| it.expiry.clone()).collect();
        let pending = (process.reported.0 == Role::Leader).then_some(&pending[..]);
        let due = process.machine.reader().poll_expiry(|| node.local(now), pending);
        for expiry in due.map(|it| parts_of(&it, self.config.limits.command_bytes_max)).unwrap_or_default() {
            let request = self.propose(id, expiry.encode().map_err(|error| Violation::engine(id, error))?)?;
            proposed.extend(request.map(|request| PendingExpiry { expiry, request, until: now + TIMEOUT }));
        }
        if let Some(process) = self.process_mut(id) {
            (process.polls_at, process.expiries) = (now + EXPIRY_POLL_INTERVAL, proposed);
        }
        Ok(())
    }
}

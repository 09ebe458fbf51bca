//! Replaces the service's task that expires sessions and leases. Every node advances its timers, and a node that considers
//! itself the leader proposes one expiry at a time.

use std::time::Duration;

use consensus_api::{NodeId, Role};
use kv_machine::{EXPIRY_POLL_INTERVAL, Expiry};

use crate::checks::Violation;
use crate::world::World;

/// The service's default timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum encoded size of an owner, and of the rest of an expiry.
const OWNER_BYTES_MAX: usize = 17;
const REST_BYTES_MAX: usize = 32;

/// Splits an expiry, because some runs have a far lower limit on the size of a command than the service.
fn parts_of(expiry: &Expiry, bytes_max: usize) -> Vec<Expiry> {
    let parts = expiry.owners.chunks((bytes_max.saturating_sub(REST_BYTES_MAX) / OWNER_BYTES_MAX).max(1));
    let parts: Vec<Expiry> = parts.map(|owners| Expiry { owners: owners.to_vec(), bound: expiry.bound }).collect();
    if parts.is_empty() { vec![expiry.clone()] } else { parts }
}

impl World {
    pub(super) fn poll_expiry(&mut self, id: NodeId) -> Result<(), Violation> {
        let now = self.now;
        let Some((node, process)) = self.nodes.get(&id).zip(self.process(id)) else { return Ok(()) };
        let is_waiting = process.expiry.is_some_and(|(request, until)| {
            now < until && self.acknowledged_at(request).is_none() && !self.is_rejected(request)
        });
        let may_propose = !is_waiting && process.reported.0 == Role::Leader;
        let expiry = process.machine.reader().poll_expiry(|| node.local(now), may_propose);
        let mut request = None;
        for part in expiry.map(|it| parts_of(&it, self.config.limits.command_bytes_max)).unwrap_or_default() {
            request = self.propose(id, part.encode().map_err(|error| Violation::engine(id, error))?)?;
        }
        if let Some(process) = self.process_mut(id) {
            process.polls_at = now + EXPIRY_POLL_INTERVAL;
            process.expiry = request.map(|request| (request, now + TIMEOUT)).or(process.expiry);
        }
        Ok(())
    }
}

//! Executes lease commands. Leases and sessions share the limit on the records that one entry removes.

use consensus_api::{Ballot, LogTime};
use kv_api::mvcc::{LeaseCommand, LeaseId, Outcome, Rejection};
use kv_api::{BATCH_WRITTEN_BYTES_MAX, CommandError, Quantity};

use super::Executor;
use crate::sessions::leases::LeaderRecord;
use crate::state::owner::Owner;

/// The error that a full batch returns, so that the proposer retries in another batch.
const ENTRY_FULL: CommandError = CommandError::TooLarge {
    what: Quantity::BatchBytes,
    found: BATCH_WRITTEN_BYTES_MAX as u64 + 1,
    limit: BATCH_WRITTEN_BYTES_MAX as u64,
};

impl Executor<'_> {
    /// Executes the command, and keeps its changes. A new lease belongs to `user`.
    ///
    /// # Errors
    /// If this entry has reached its limit of removed records.
    pub(crate) fn execute_lease(
        &mut self,
        command: LeaseCommand,
        user: Option<u32>,
    ) -> Result<Result<Outcome, Rejection>, CommandError> {
        if matches!(command, LeaseCommand::Grant { .. } | LeaseCommand::Renew { .. }) {
            self.sessions.timers.renewals.on_renewal(self.now);
        }
        let (is_full, leases) = (!self.may_end_session(), &mut self.sessions.leases);
        let granted = |ttl_s| Outcome::Lease { ttl_s };
        Ok(match command {
            LeaseCommand::Grant { lease, ttl_s } => leases.grant(lease, ttl_s, user, self.now).map(granted),
            LeaseCommand::Renew { lease } => leases.renew(lease, self.now).map(granted),
            LeaseCommand::Revoke { lease } if leases.record(lease).is_none() => Err(Rejection::LeaseNotFound),
            LeaseCommand::Revoke { .. } | LeaseCommand::Expire { .. } if is_full => return Err(ENTRY_FULL),
            LeaseCommand::Revoke { lease } => {
                self.end_lease(lease);
                Ok(Outcome::Done)
            }
            LeaseCommand::Expire { leader, due_before } => {
                self.expire_leases(leader, due_before.min(self.now));
                Ok(Outcome::Done)
            }
        })
    }

    fn expire_leases(&mut self, ballot: Ballot, due_before: LogTime) {
        let leases = &mut self.sessions.leases;
        // A lower ballot counts too, because ballots restart in a restored cluster.
        if leases.leader().ballot != ballot {
            leases.set_leader(LeaderRecord { ballot, since: self.now });
            leases.is_leader_modified = true;
            // Resetting the deadlines is about as much work as ending the leases.
            self.ended_records += leases.ids().len();
        }
        while self.may_end_session()
            && let Some(lease) = self.sessions.leases.first_due(due_before)
        {
            self.end_lease(lease);
        }
    }

    /// Ends the leases of a removed user. Those that exceed the limit of this entry accept no renewal and no key, and
    /// the leader's next expiries end them.
    pub(crate) fn end_leases_of(&mut self, user: u32) {
        self.sessions.leases.expire_all_of(user);
        while self.may_end_session()
            && let Some(lease) = self.sessions.leases.first_orphaned()
        {
            self.end_lease(lease);
        }
    }

    /// Ends a lease and deletes its keys in their order, all at one revision.
    pub(super) fn end_lease(&mut self, lease: LeaseId) {
        self.sessions.assume(Owner::Lease(lease), self.now);
        let keys = self.sessions.leases.end(lease);
        self.ended_records += 1 + keys.len();
        for key in keys {
            self.overlay.stage_delete(key, Some(Owner::Lease(lease)));
        }
        self.keep_staged();
    }
}

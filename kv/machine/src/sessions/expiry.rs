//! Expires sessions and leases, **never before their time to live has passed since their last renewal was sent**.
//!
//! Each node keeps [timers](RenewalTimers) for the renewals that it has applied. The leader proposes an [`Expiry`] with the
//! owners whose timers have elapsed, and that entry ends those that were not renewed meanwhile. Nothing else depends on a
//! timer, so all replicas compute the same state.
//!
//! An outage does not count, because no client can renew during it. A node recognises an outage by the missing entries:
//! the cluster ticks while there are owners, and the timers stop two ticks after the last entry.
//!
//! Entries of version 0.2 have no `Expiry`. In such a log, a session ends at the first entry after its deadline, and a lease
//! at a [`LeaseCommand::Expire`](kv_api::mvcc::LeaseCommand::Expire). The first later batch or `Expiry` ends that rule.

use std::collections::BTreeSet;
use std::time::Duration;

use consensus_api::session::{AgeBound, RenewalTimers, deadline};
use consensus_api::{LogTime, MonoTime};
use kv_api::SessionId;
use serde::{Deserialize, Serialize};

use super::{SESSION_TTL_MS_MIN, Sessions};
use crate::state::owner::Owner;

/// How often a node should [advance its timers](crate::KvReader::poll_expiry). An expiry is late by up to two intervals and
/// two commits.
pub const EXPIRY_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// How often the cluster ticks within the shortest time to live.
///
/// An outage counts for [`TICKS_COUNTED_MAX`] ticks, which is a quarter of the time to live. Clients renew three times per
/// time to live, so a live session still has 1 - 1/3 - 1/4 = 5/12 of its time left when the outage ends.
const TICKS_PER_TTL: u64 = 8;
/// One interval passes between two ticks, and the second allows a tick to be late.
const TICKS_COUNTED_MAX: u32 = 2;
/// The interval for the shortest time to live. The sessions and leases of a removed user get it too.
const TICK_INTERVAL_MIN_MS: u64 = SESSION_TTL_MS_MIN / TICKS_PER_TTL;
/// Limits what an outage takes from a long time to live to 4 s.
const TICK_INTERVAL_MAX_MS: u64 = 2_000;
/// The maximum number of owners in all pending entries, which then have about 70 KB.
const OWNERS_MAX: usize = 4096;

/// A log entry that ends sessions and leases, and records the ages of the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiry {
    /// The owners whose time to live has passed on the proposer's clock. A lease has its [id as an
    /// owner](kv_api::mvcc::LeaseId::as_owner).
    pub owners: Vec<SessionId>,
    /// The ages that the proposer has measured. An owner that was renewed at or after `renewed_before` stays.
    pub bound: AgeBound,
}

/// What this node has observed. It is not replicated.
#[derive(Debug, Default)]
pub(crate) struct LocalTimers {
    pub(crate) renewals: RenewalTimers,
    polled_at: Option<MonoTime>,
    /// The log time of the last entry, and whether that entry has followed the last poll.
    applied: LogTime,
    has_applied: bool,
    /// The time that the timers have counted since the last entry.
    quiet: Duration,
}

impl LocalTimers {
    pub(crate) fn after_load(applied: LogTime) -> LocalTimers {
        LocalTimers { renewals: RenewalTimers::after_load(), applied, ..LocalTimers::default() }
    }

    pub(crate) fn on_entry(&mut self, log_time: LogTime) {
        (self.applied, self.has_applied) = (log_time, true);
    }

    /// Returns an estimate of the current log time.
    pub(crate) fn now(&self) -> LogTime {
        let quiet = if self.has_applied { Duration::ZERO } else { self.quiet };
        deadline(self.applied, u64::try_from(quiet.as_millis()).unwrap_or(u64::MAX))
    }
}

impl Sessions {
    /// Returns how often the log needs a tick, or `None` if nothing can expire.
    pub(crate) fn tick_interval(&self) -> Option<Duration> {
        let ttl_ms = self.deadlines.shortest_ttl_ms().into_iter().chain(self.leases.shortest_ttl_ms()).min()?;
        Some(Duration::from_millis((ttl_ms / TICKS_PER_TTL).clamp(TICK_INTERVAL_MIN_MS, TICK_INTERVAL_MAX_MS)))
    }

    pub(crate) fn needs_poll(&self) -> bool {
        self.tick_interval().is_some() || self.timers.renewals.has_untimed()
    }

    /// Advances the timers to `now`, which was read after the last entry was applied.
    pub(crate) fn advance_timers(&mut self, now: MonoTime) {
        let quiet_max = self.tick_interval().unwrap_or_default() * TICKS_COUNTED_MAX;
        let timers = &mut self.timers;
        let elapsed = now.since(timers.polled_at.replace(now).unwrap_or(now));
        let counted = elapsed.min(quiet_max.saturating_sub(timers.quiet));
        timers.quiet = if std::mem::take(&mut timers.has_applied) { Duration::ZERO } else { timers.quiet + counted };
        timers.renewals.advance(counted, self.age_bound.unwrap_or_default());
    }

    /// Returns the entry that the leader should propose beside the `pending` entries, if any. So no owner waits for the commit
    /// of another owner's expiry.
    pub(crate) fn due_expiry(&self, pending: &[Expiry]) -> Option<Expiry> {
        let (timers, (bound, is_bound_due)) = (&self.timers, self.age_bound_to_propose()?);
        let has_elapsed = |owner: &Owner| {
            let renewal = self.renewal_of(*owner).filter(|(renewed_at, _)| *renewed_at < bound.renewed_before);
            renewal.is_some_and(|(renewed_at, ttl_ms)| timers.renewals.has_elapsed(renewed_at, ttl_ms))
        };
        let proposed: BTreeSet<SessionId> = pending.iter().flat_map(|expiry| &expiry.owners).copied().collect();
        let elapsed =
            self.overdue().filter(has_elapsed).map(Owner::to_stored).filter(|owner| !proposed.contains(owner));
        let owners: Vec<SessionId> = elapsed.take(OWNERS_MAX.saturating_sub(proposed.len())).collect();
        let is_due = !owners.is_empty() || pending.is_empty() && is_bound_due;
        is_due.then_some(Expiry { owners, bound })
    }

    /// Returns false only if no expiry is due. The time that it takes does not depend on the number of owners.
    pub(crate) fn may_have_due_expiry(&self) -> bool {
        self.overdue().next().is_some() || self.age_bound_to_propose().is_some_and(|(_, is_due)| is_due)
    }

    /// Returns the owners whose deadline has passed in log time.
    fn overdue(&self) -> impl Iterator<Item = Owner> {
        let now = self.timers.now();
        self.deadlines.all_before(now).map(|id| Owner::Session(*id)).chain(self.leases.all_due(now).map(Owner::Lease))
    }

    /// Returns the ages that this node has measured, and whether they need an entry of their own. Without owners, returns `None`.
    fn age_bound_to_propose(&self) -> Option<(AgeBound, bool)> {
        let since = self.deadlines.renewed_since().into_iter().chain(self.leases.renewed_since()).min()?;
        let bound = self.timers.renewals.bound(since, self.timers.applied);
        Some((bound, bound.is_due_after(self.age_bound.unwrap_or_default().renewed_before.max(since))))
    }

    /// Returns whether an [`Expiry`] with this bound and the log time `now` ends an owner that it names.
    ///
    /// The deadline must have passed in log time too. A node that applies one entry under each of many short-lived leaders
    /// counts two ticks each time, although no client may have found any of these leaders.
    pub(crate) fn is_ended_by(&self, owner: Owner, bound: AgeBound, now: LogTime) -> bool {
        let is_over = |(renewed_at, ttl_ms)| renewed_at < bound.renewed_before && deadline(renewed_at, ttl_ms) < now;
        self.renewal_of(owner).is_some_and(is_over)
    }

    /// Keeps the bound if it is the latest. From the first call on, only an [`Expiry`] ends a session by its time to live.
    pub(crate) fn record_bound(&mut self, bound: AgeBound) {
        if self.age_bound.is_none_or(|latest| latest.renewed_before < bound.renewed_before) {
            (self.age_bound, self.modified.has_age_bound) = (Some(bound), true);
        }
    }

    /// Returns the log time of an owner's last renewal, and its time to live in milliseconds.
    fn renewal_of(&self, owner: Owner) -> Option<(LogTime, u64)> {
        match owner {
            Owner::Session(id) => self.open.get(&id).map(|session| (session.head.last_active, session.head.ttl_ms)),
            Owner::Lease(id) => self.leases.record(id).map(|record| (record.renewed_at, record.ttl_ms())),
        }
    }
}

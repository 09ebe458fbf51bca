//! The leases of etcd's API: replicated state that owns keys, like sessions.
//!
//! A lease [expires](super::expiry) like a session. Only entries of version 0.2 have the command
//! [`Expire`](kv_api::mvcc::LeaseCommand::Expire), whose first use by a leader moves the deadlines:
//!
//! ```text
//!   start    = max(last renewal, first Expire of the leader), but at most last renewal + time to live
//!   deadline = start + time to live
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use consensus_api::session::{Deadlines, deadline};
use consensus_api::{Ballot, Data, LogTime};
use kv_api::mvcc::{LEASE_TTL_S_MAX, LEASE_TTL_S_MIN, LeaseId, LeaseInfo, Rejection};
use kv_api::{ImportedLease, KeySet};
use serde::{Deserialize, Serialize};

/// The maximum number of leases. Like the other limits, it is a constant because it affects the result of commands.
pub const LEASES_MAX: usize = 1 << 18;
/// The maximum number of leases that one user may have granted, so that the user leaves leases for the others.
pub const LEASES_PER_USER_MAX: usize = LEASES_MAX / 4;
/// The number of keys at which a lease accepts no more, since one entry deletes them all. The last transaction may
/// exceed this limit.
pub const LEASE_KEYS_MAX: usize = 1 << 17;
/// Like [`LEASE_KEYS_MAX`], but limits the total size in bytes of a lease's keys, without their values.
pub const LEASE_KEY_BYTES_MAX: usize = 64 << 20;

/// The stored state of a lease.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseRecord {
    ttl_s: u64,
    pub(super) renewed_at: LogTime,
    /// The id of the user who has granted the lease, if the grant named a user.
    pub(crate) user: Option<u32>,
    /// The part of the time to live that had elapsed before the lease was imported. A renewal resets it. An earlier
    /// `renewed_at` cannot express that, because the log time of a new cluster begins at zero.
    elapsed_s: u64,
}

impl LeaseRecord {
    /// Returns whether the lease only waits to be ended; see [`Leases::expire_all_of`].
    fn is_orphaned(self) -> bool {
        self.ttl_s == 0
    }

    pub(super) fn ttl_ms(self) -> u64 {
        self.ttl_s.saturating_sub(self.elapsed_s) * 1000
    }

    /// Returns when the lease's time to live began.
    fn start(self, leader: LeaderRecord) -> LogTime {
        self.renewed_at.max(leader.since).min(deadline(self.renewed_at, self.ttl_ms()))
    }
}

/// The leader of the last `Expire` command.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LeaderRecord {
    pub(crate) ballot: Ballot,
    pub(crate) since: LogTime,
}

#[derive(Debug)]
struct Lease {
    record: LeaseRecord,
    /// The lease's keys. They are not stored, because each item names its lease.
    keys: BTreeSet<Bytes>,
    key_bytes: usize,
}

/// A lease id that sorts as an unsigned number. Leases with equal deadlines expire in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct UnsignedId(u64);

impl UnsignedId {
    fn of(id: LeaseId) -> UnsignedId {
        UnsignedId(id.0.cast_unsigned())
    }

    fn lease(self) -> LeaseId {
        LeaseId(self.0.cast_signed())
    }
}

#[derive(Debug, Default)]
pub(crate) struct Leases {
    granted: BTreeMap<LeaseId, Lease>,
    /// The number of leases of each user that has any.
    counts_of_users: BTreeMap<u32, usize>,
    deadlines: Deadlines<UnsignedId>,
    leader: LeaderRecord,
    /// The records that differ from the table.
    pub(crate) modified: BTreeSet<LeaseId>,
    pub(crate) is_leader_modified: bool,
}

impl Leases {
    pub(crate) fn insert(&mut self, id: LeaseId, record: LeaseRecord) {
        self.deadlines.add(UnsignedId::of(id), record.start(self.leader), record.ttl_ms());
        let before = self.granted.insert(id, Lease { record, keys: BTreeSet::new(), key_bytes: 0 });
        assert!(before.is_none(), "{id:?} was granted twice");
        if let Some(user) = record.user {
            *self.counts_of_users.entry(user).or_default() += 1;
        }
    }

    /// Grants a lease, and returns its time to live in seconds, clamped to the limits.
    pub(crate) fn grant(&mut self, id: LeaseId, ttl_s: u64, user: Option<u32>, now: LogTime) -> Result<u64, Rejection> {
        // Zero stands for no lease.
        if id.0 == 0 {
            return Err(Rejection::LeaseNotFound);
        }
        if self.granted.contains_key(&id) {
            return Err(Rejection::LeaseExists);
        }
        if self.granted.len() >= LEASES_MAX {
            return Err(Rejection::TooManyLeases { max: LEASES_MAX as u64 });
        }
        if user.and_then(|user| self.counts_of_users.get(&user)).is_some_and(|count| *count >= LEASES_PER_USER_MAX) {
            return Err(Rejection::TooManyLeasesOfUser { max: LEASES_PER_USER_MAX as u64 });
        }
        let ttl_s = ttl_s.clamp(LEASE_TTL_S_MIN, LEASE_TTL_S_MAX);
        self.insert(id, LeaseRecord { ttl_s, renewed_at: now, user, elapsed_s: 0 });
        self.modified.insert(id);
        Ok(ttl_s)
    }

    /// Grants a lease without a user, which has only its remaining time until it is renewed.
    pub(crate) fn import(&mut self, lease: ImportedLease, now: LogTime) -> Result<(), Rejection> {
        let id = LeaseId(lease.id);
        let ttl_s = self.grant(id, lease.ttl_s, None, now)?;
        self.end(id);
        let elapsed_s = ttl_s - lease.remaining_s.clamp(1, ttl_s);
        self.insert(id, LeaseRecord { ttl_s, renewed_at: now, user: None, elapsed_s });
        Ok(())
    }

    /// Returns what a renewal of the lease would return, or `None` if it would fail.
    pub(crate) fn granted_ttl_s(&self, id: LeaseId) -> Option<u64> {
        self.record(id).filter(|record| !record.is_orphaned()).map(|record| record.ttl_s)
    }

    /// Restarts the time to live, even after the deadline, and returns it in seconds.
    pub(crate) fn renew(&mut self, id: LeaseId, now: LogTime) -> Result<u64, Rejection> {
        let lease = self.granted.get_mut(&id).filter(|lease| !lease.record.is_orphaned());
        let record = &mut lease.ok_or(Rejection::LeaseNotFound)?.record;
        self.deadlines.remove(UnsignedId::of(id), record.start(self.leader), record.ttl_ms());
        (record.renewed_at, record.elapsed_s) = (now, 0);
        self.deadlines.add(UnsignedId::of(id), record.start(self.leader), record.ttl_ms());
        self.modified.insert(id);
        Ok(record.ttl_s)
    }

    /// Gives all leases of a removed user the deadline zero, which no renewal or change of leader moves. Their records
    /// keep that deadline, because ending them may take several entries, between which a replica may restart.
    pub(crate) fn expire_all_of(&mut self, user: u32) {
        for (id, lease) in &mut self.granted {
            let record = &mut lease.record;
            if record.user == Some(user) {
                self.deadlines.remove(UnsignedId::of(*id), record.start(self.leader), record.ttl_ms());
                (record.ttl_s, record.renewed_at) = (0, LogTime::default());
                self.deadlines.add(UnsignedId::of(*id), record.start(self.leader), record.ttl_ms());
                self.modified.insert(*id);
            }
        }
    }

    /// Returns the first lease of a removed user, if any remains.
    pub(crate) fn first_orphaned(&self) -> Option<LeaseId> {
        self.first_due(LogTime { millis: 1 })
    }

    /// Ends a lease. The caller must delete the returned keys.
    pub(crate) fn end(&mut self, id: LeaseId) -> BTreeSet<Bytes> {
        let Some(Lease { record, keys, .. }) = self.granted.remove(&id) else { return BTreeSet::new() };
        self.deadlines.remove(UnsignedId::of(id), record.start(self.leader), record.ttl_ms());
        self.modified.insert(id);
        if let Some(user) = record.user
            && let Some(count) = self.counts_of_users.get_mut(&user)
        {
            *count -= 1;
            if *count == 0 {
                self.counts_of_users.remove(&user);
            }
        }
        keys
    }

    pub(crate) fn leader(&self) -> LeaderRecord {
        self.leader
    }

    /// Records a new leader, which restarts the time to live of all leases; see [`LeaseRecord::start`].
    pub(crate) fn set_leader(&mut self, leader: LeaderRecord) {
        (self.leader, self.deadlines) = (leader, Deadlines::default());
        for (id, lease) in &self.granted {
            self.deadlines.add(UnsignedId::of(*id), lease.record.start(leader), lease.record.ttl_ms());
        }
    }

    /// Checks that the lease exists and has capacity for another key.
    pub(crate) fn check_attach(&self, id: LeaseId) -> Result<(), Rejection> {
        let lease =
            self.granted.get(&id).filter(|lease| !lease.record.is_orphaned()).ok_or(Rejection::LeaseNotFound)?;
        if lease.keys.len() >= LEASE_KEYS_MAX || lease.key_bytes >= LEASE_KEY_BYTES_MAX {
            return Err(Rejection::LeaseFull { keys: lease.keys.len() as u64 });
        }
        Ok(())
    }

    /// Attaches a key. Returns false if the lease does not exist or already has the key.
    pub(crate) fn add_key(&mut self, id: LeaseId, key: &Bytes) -> bool {
        let Some(lease) = self.granted.get_mut(&id) else { return false };
        let is_new = lease.keys.insert(key.clone());
        if is_new {
            lease.key_bytes += key.len();
        }
        is_new
    }

    pub(crate) fn remove_key(&mut self, id: LeaseId, key: &[u8]) {
        if let Some(lease) = self.granted.get_mut(&id)
            && lease.keys.remove(key)
        {
            lease.key_bytes -= key.len();
        }
    }

    /// Returns whether the lease has a key that is not in `allowed`. Examines one key per range of the set.
    pub(crate) fn has_key_outside(&self, id: LeaseId, allowed: &KeySet<'_>) -> bool {
        let Some(lease) = self.granted.get(&id) else { return false };
        let mut next = lease.keys.first();
        while let Some(key) = next {
            let Some(missing) = allowed.first_missing(key) else { return false };
            if missing == key {
                return true;
            }
            next = lease.keys.range::<[u8], _>((Bound::Included(missing), Bound::Unbounded)).next();
        }
        false
    }

    pub(crate) fn record(&self, id: LeaseId) -> Option<&LeaseRecord> {
        self.granted.get(&id).map(|lease| &lease.record)
    }

    pub(crate) fn ids(&self) -> impl ExactSizeIterator<Item = LeaseId> {
        self.granted.keys().copied()
    }

    /// Returns the deadline and the id of each lease, in the order of the ids.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = (LogTime, LeaseId)> {
        self.granted
            .iter()
            .map(|(id, Lease { record, .. })| (deadline(record.start(self.leader), record.ttl_ms()), *id))
    }

    pub(crate) fn first(&self) -> Option<LeaseId> {
        self.ids().next()
    }

    /// Describes the lease, if it exists. `now` may be before the last renewal.
    pub(crate) fn info(&self, id: LeaseId, with_keys: bool, now: LogTime) -> Option<LeaseInfo> {
        let Lease { record, keys, .. } = self.granted.get(&id)?;
        let ttl_ms = record.ttl_ms();
        let remaining_ms = deadline(record.start(self.leader), ttl_ms).millis.saturating_sub(now.millis).min(ttl_ms);
        let keys = if with_keys { keys.iter().cloned().map(Data).collect() } else { Vec::new() };
        Some(LeaseInfo { granted_s: record.ttl_s, remaining_ms, keys })
    }

    /// Returns the lease with the earliest deadline, if that deadline is before `now`.
    pub(crate) fn first_due(&self, now: LogTime) -> Option<LeaseId> {
        self.deadlines.first_before(now).map(UnsignedId::lease)
    }

    /// Returns the leases whose deadlines are before `now`, with the earliest deadline first.
    pub(crate) fn all_due(&self, now: LogTime) -> impl Iterator<Item = LeaseId> {
        self.deadlines.all_before(now).map(|id| id.lease())
    }

    /// Returns a time at or before the last renewal of every lease. `Expire` may have moved a start by one time to live.
    pub(crate) fn renewed_since(&self) -> Option<LogTime> {
        self.deadlines.renewed_since().map(|since| if since <= self.leader.since { LogTime::default() } else { since })
    }

    pub(crate) fn shortest_ttl_ms(&self) -> Option<u64> {
        self.deadlines.shortest_ttl_ms()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const ID: LeaseId = LeaseId(1);

    fn with_keys(keys: impl IntoIterator<Item = Bytes>) -> Leases {
        let mut leases = Leases::default();
        leases.grant(ID, 10, None, LogTime::default()).unwrap();
        for key in keys {
            leases.check_attach(ID).unwrap();
            assert!(leases.add_key(ID, &key));
        }
        leases
    }

    #[test]
    fn the_number_of_leases_is_bounded() {
        let (mut leases, now) = (Leases::default(), LogTime::default());
        assert!((1..=LEASES_MAX as i64).all(|id| leases.grant(LeaseId(id), 10, None, now).is_ok()));
        let too_many = Rejection::TooManyLeases { max: LEASES_MAX as u64 };
        assert_eq!(leases.grant(LeaseId(-1), 10, None, now), Err(too_many));
        leases.end(ID);
        assert_eq!(leases.grant(LeaseId(-1), 10, None, now), Ok(10));
    }

    #[test]
    fn one_user_leaves_leases_for_the_others() {
        let (mut leases, now) = (Leases::default(), LogTime::default());
        assert!((1..=LEASES_PER_USER_MAX as i64).all(|id| leases.grant(LeaseId(id), 10, Some(1), now).is_ok()));
        let too_many = Rejection::TooManyLeasesOfUser { max: LEASES_PER_USER_MAX as u64 };
        assert_eq!(leases.grant(LeaseId(-1), 10, Some(1), now), Err(too_many));
        assert_eq!(leases.grant(LeaseId(-2), 10, Some(2), now), Ok(10));
        leases.end(ID);
        assert_eq!(leases.grant(LeaseId(-1), 10, Some(1), now), Ok(10));
    }

    #[test]
    fn the_total_key_size_of_a_lease_is_bounded() {
        let half = |byte| Bytes::from(vec![byte; LEASE_KEY_BYTES_MAX / 2]);
        let mut leases = with_keys([half(0), half(1)]);
        assert_eq!(leases.check_attach(ID), Err(Rejection::LeaseFull { keys: 2 }));
        leases.remove_key(ID, &half(0));
        assert_eq!(leases.check_attach(ID), Ok(()));
    }

    #[test]
    fn skipping_ranges_gives_the_same_result_as_checking_each_key() {
        use kv_api::KeyRange;

        let names: [&[u8]; 6] = [b"a", b"a\0", b"ab", b"a\xff", b"b", b"\xff"];
        let ranges = [
            KeyRange::default(),
            KeyRange::key("a"),
            KeyRange::prefix("a"),
            KeyRange::between("a\0", "ab"),
            KeyRange::between("ab", "c"),
            KeyRange::prefix(&b"\xff"[..]),
        ];
        let subset = |bits: usize| (0..6).filter(move |at| bits >> at & 1 == 1);
        for bits in 0..64 * 64 {
            let keys = subset(bits / 64).map(|at| Bytes::from(names[at]));
            let allowed = subset(bits % 64).map(|at| &ranges[at]);
            let expected = keys.clone().any(|key| !allowed.clone().any(|range| range.contains(&key)));
            assert_eq!(with_keys(keys).has_key_outside(ID, &allowed.collect()), expected, "{bits}");
        }
    }
}

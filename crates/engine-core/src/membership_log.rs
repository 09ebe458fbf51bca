//! Tracks the membership changes in a log, including uncommitted changes that may still be replaced.
//!
//! ```text
//!      committed                   uncommitted
//!   ──────────────┬──────────────────────────────────
//!    v3 … v4      │      v5 · · · another v5 · ·
//! ```
//!
//! The protocol decides which configuration is in effect. Raft uses the last configuration in the log, committed or not
//! (thesis §4.1). Multi-Paxos uses a committed configuration, starting some slots after its entry.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use consensus_api::{AppliedMembership, Entry, LogIndex, Membership, Payload, RecoveredLog};

/// The committed configuration, and the uncommitted changes that follow it in the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MembershipLog {
    committed: AppliedMembership,
    through: LogIndex,
    // The changes above `through`.
    uncommitted: BTreeMap<LogIndex, Arc<Membership>>,
}

impl MembershipLog {
    /// Restores the state from the tables, which contain every entry up to `applied`, and from the log.
    pub fn recovered(committed: AppliedMembership, applied: LogIndex, log: &RecoveredLog) -> MembershipLog {
        let uncommitted = log.memberships.iter().filter(|(index, _)| *index > applied).cloned().collect();
        MembershipLog { committed, through: applied, uncommitted }
    }

    /// Records an entry, which replaces any entry at its index.
    #[inline]
    pub fn put(&mut self, entry: &Entry) {
        match &entry.payload {
            Payload::Membership { membership, .. } if entry.index > self.through => {
                self.uncommitted.insert(entry.index, membership.clone());
            }
            // Fast path: without uncommitted changes, no lookup is needed.
            _ if self.uncommitted.is_empty() => {}
            _ => {
                self.uncommitted.remove(&entry.index);
            }
        }
    }

    /// Removes the uncommitted changes at these indexes, which a run of no-ops replaces.
    pub fn remove_range(&mut self, indexes: RangeInclusive<LogIndex>) {
        self.uncommitted.retain(|index, _| !indexes.contains(index));
    }

    /// Removes the uncommitted changes from `index` on.
    pub fn remove_from(&mut self, index: LogIndex) {
        self.uncommitted.split_off(&index);
    }

    /// Marks every entry up to `index` as committed. Returns whether this changes the committed members.
    pub fn commit_through(&mut self, index: LogIndex) -> bool {
        if index <= self.through {
            return false;
        }
        self.through = index;
        let mut changed = false;
        while let Some(first) = self.uncommitted.first_entry()
            && *first.key() <= index
        {
            let (at, members) = first.remove_entry();
            changed |= self.committed.apply(at, &members);
        }
        changed
    }

    /// Continues after a snapshot, which covers everything up to `index`.
    pub fn install(&mut self, committed: AppliedMembership, index: LogIndex) {
        if index >= self.through {
            self.committed = committed;
            self.through = index;
            self.uncommitted = self.uncommitted.split_off(&index.next());
        }
    }

    /// Returns the configuration as of the commit index.
    pub fn committed(&self) -> &AppliedMembership {
        &self.committed
    }

    /// Returns the index and the value of the last configuration in the log, committed or not.
    pub fn latest(&self) -> (LogIndex, &Arc<Membership>) {
        let uncommitted = self.uncommitted.last_key_value().map(|(index, members)| (*index, members));
        uncommitted.unwrap_or((self.committed.since, &self.committed.latest))
    }

    /// Returns every configuration that may become the latest if the end of the log is removed.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Membership>> + '_ {
        std::iter::once(&self.committed.latest).chain(self.uncommitted.values())
    }

    /// Returns the indexes of the uncommitted changes, in order.
    pub fn uncommitted(&self) -> impl Iterator<Item = LogIndex> + '_ {
        self.uncommitted.keys().copied()
    }

    /// Returns the uncommitted changes that directly succeed the committed configuration, in order. The first change to
    /// be committed voids the others.
    pub fn successors(&self) -> impl Iterator<Item = (LogIndex, &Arc<Membership>)> + '_ {
        let changes = self.uncommitted.iter().map(|(index, members)| (*index, members));
        changes.filter(|(_, members)| members.version == self.committed.latest.version + 1)
    }

    /// Returns whether the log contains an uncommitted membership change.
    pub fn has_uncommitted(&self) -> bool {
        !self.uncommitted.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::{Ballot, LogTime, RequestId};

    use super::*;

    fn entry(index: u64, payload: Payload) -> Entry {
        Entry { index: LogIndex(index), ballot: Ballot::ZERO, log_time: LogTime::default(), payload }
    }

    fn change(index: u64, version: u64) -> Entry {
        let membership = Arc::new(Membership { version, ..Membership::default() });
        entry(index, Payload::Membership { id: RequestId::default(), membership })
    }

    fn log() -> MembershipLog {
        let founders = AppliedMembership::initial(Arc::default());
        MembershipLog::recovered(founders, LogIndex(3), &RecoveredLog::default())
    }

    #[test]
    fn the_latest_change_counts_until_it_is_removed_or_replaced() {
        let mut log = log();
        log.put(&change(5, 1));
        log.put(&change(7, 2));
        assert_eq!((log.latest().0, log.latest().1.version), (LogIndex(7), 2));
        log.remove_from(LogIndex(6));
        assert_eq!(log.latest().0, LogIndex(5));
        log.put(&entry(5, Payload::Noop));
        assert!(!log.has_uncommitted());
        assert_eq!((log.latest().0, log.latest().1.version), (LogIndex::ZERO, 0));
    }

    #[test]
    fn committed_changes_stay_and_void_ones_have_no_effect() {
        let mut log = log();
        log.put(&change(5, 1));
        log.put(&change(7, 1));
        assert!(!log.commit_through(LogIndex(4)));
        assert!(log.commit_through(LogIndex(5)));
        assert!(!log.commit_through(LogIndex(9)), "the second change follows the founders");
        assert_eq!((log.committed().since, log.committed().latest.version), (LogIndex(5), 1));
        log.put(&change(8, 9));
        assert!(!log.has_uncommitted(), "committed entries do not change");
    }

    #[test]
    fn a_snapshot_replaces_what_it_covers() {
        let mut log = log();
        log.put(&change(5, 1));
        log.put(&change(9, 2));
        let mut installed = AppliedMembership::initial(Arc::default());
        assert!(installed.apply(LogIndex(5), &Arc::new(Membership { version: 1, ..Membership::default() })));
        log.install(installed.clone(), LogIndex(6));
        assert_eq!((log.committed(), log.latest().0), (&installed, LogIndex(9)));
        assert!(log.commit_through(LogIndex(9)));
    }
}

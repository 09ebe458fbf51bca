//! Prepares the tables of a backup for a new cluster, and chooses that cluster's first revision.
//!
//! The old cluster kept running after the backup, and so may other clusters that were restored from it. Their clients
//! know later revisions, with other changes. If the new cluster reused those revisions, a watch would miss changes, a
//! condition would hold for a different value, and a lock would have a lower fencing token than its last holder.
//!
//! So the revisions continue at the time of the restore, in microseconds. A cluster that averages fewer than a million
//! revisions per second never overtakes that clock. The new cluster has no changes at the skipped revisions, and
//! refuses to watch from them.

use std::sync::Arc;

use consensus_api::Tables;

use crate::apply::machine::KvMachine;
use crate::error::KvError;

/// The start of 2026, in microseconds since 1970. From then on, the integers that are exact in JSON last for 285 years.
const EPOCH_UNIX_US: u64 = 1_767_225_600_000_000;

/// How far a restored cluster is at least ahead of its backup if the clock is behind that backup. At 100,000 changes
/// per second, this many revisions last four months.
pub const RESTORED_REVISIONS_SKIPPED: u64 = 1_000_000_000_000;

/// Returns the revision at which a cluster begins that was restored from a backup with this revision.
pub(crate) fn restored_revision(revision: u64, restored_unix_us: u64) -> u64 {
    match restored_unix_us.saturating_sub(EPOCH_UNIX_US) {
        clock if clock > revision => clock,
        // The clock is wrong, or an import has brought higher revisions. The clock still tells two restores apart.
        _ => revision + RESTORED_REVISIONS_SKIPPED + restored_unix_us % RESTORED_REVISIONS_SKIPPED,
    }
}

/// Durably removes the members and the ballot of the last applied entry. A new cluster can start from the result, under
/// any engine, with [`KvMachine::bootstrap_at`].
///
/// # Errors
/// If the tables fail or are damaged. Discard them in that case.
pub fn strip_cluster_state<T: Tables>(tables: Arc<T>) -> Result<(), KvError> {
    KvMachine::open(tables)?.strip_cluster_state()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_US: u64 = 3_600_000_000;

    #[test]
    fn a_later_restore_is_ahead_of_an_earlier_one_whatever_its_backup() {
        let at = |hours: u64| EPOCH_UNIX_US + (10_000 + hours) * HOUR_US;
        let first = restored_revision(500, at(0));
        // The first cluster makes 100,000 revisions per second.
        for backup in [500, 900, first, first + HOUR_US / 10] {
            let (second, third) = (restored_revision(backup, at(1)), restored_revision(backup, at(2)));
            assert!(second > first + HOUR_US / 10 && third > second + HOUR_US / 10, "{backup}");
        }
    }

    #[test]
    fn a_clock_that_is_behind_the_backup_lowers_no_revision() {
        for (backup, unix_us) in [(500, 0), (1 << 52, EPOCH_UNIX_US + HOUR_US)] {
            let (first, second) = (restored_revision(backup, unix_us), restored_revision(backup, unix_us + HOUR_US));
            assert!(first >= backup + RESTORED_REVISIONS_SKIPPED && second == first + HOUR_US);
        }
    }
}

//! Decides which scheduled backups may be removed.
//!
//! The newest backup *supersedes* a backup of the same cluster whose index is not higher. Any other backup may hold
//! writes that the newest backup lacks: the cluster was bootstrapped again, restored or recovered, or a lagging node
//! has saved a stale backup. Such a backup stays, and does not count towards `--keep`.

use std::fs::File;
use std::path::{Path, PathBuf};

use crate::store::disk::{ExportOrigin, read_export_origin};

/// Returns the origin of a backup, or `None` if it is no regular file, is unreadable or names no cluster.
pub(super) fn origin_of(file: &Path) -> Option<ExportOrigin> {
    // Opening a named pipe whose writer has finished would block forever.
    if !file.is_file() {
        return None;
    }
    read_export_origin(File::open(file).ok()?).ok().flatten()
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Retention {
    /// The superseded backups beyond the number to keep.
    pub(super) removable: Vec<PathBuf>,
    /// The backups that the newest backup does not supersede.
    pub(super) protected: Vec<PathBuf>,
}

impl Retention {
    /// Classifies `backups`, which are sorted from the oldest to the newest. `keep` includes the newest backup. The
    /// lists of the result begin with their newest backup.
    pub(super) fn of(mut backups: Vec<(PathBuf, Option<ExportOrigin>)>, keep: usize) -> Retention {
        let mut retention = Retention::default();
        let Some((_, newest)) = backups.pop() else { return retention };
        let mut kept = 1;
        for (file, origin) in backups.into_iter().rev() {
            let is_superseded =
                newest.zip(origin).is_some_and(|(new, old)| old.cluster == new.cluster && old.index <= new.index);
            if !is_superseded {
                retention.protected.push(file);
            } else if kept < keep {
                kept += 1;
            } else {
                retention.removable.push(file);
            }
        }
        retention
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::{ClusterId, LogIndex};

    use super::*;

    fn at(cluster: u128, index: u64) -> Option<ExportOrigin> {
        Some(ExportOrigin { cluster: ClusterId(cluster), index: LogIndex(index) })
    }

    fn file(number: usize) -> PathBuf {
        PathBuf::from(number.to_string())
    }

    /// Asserts the retention of backups that are numbered from zero, of which two are to be kept.
    #[track_caller]
    fn check(origins: &[Option<ExportOrigin>], removable: &[usize], protected: &[usize]) {
        let backups = origins.iter().enumerate().map(|(number, origin)| (file(number), *origin)).collect();
        let files = |numbers: &[usize]| numbers.iter().copied().map(file).collect::<Vec<_>>();
        assert_eq!(Retention::of(backups, 2), Retention { removable: files(removable), protected: files(protected) });
    }

    #[test]
    fn backups_of_another_cluster_stay_whatever_their_index() {
        check(&[at(1, 5), at(1, 90), at(2, 3), at(2, 100), at(2, 100)], &[2], &[1, 0]);
    }

    #[test]
    fn a_stale_backup_does_not_replace_backups_with_later_writes() {
        check(&[at(1, 5), at(1, 90), at(1, 7), at(1, 7)], &[0], &[1]);
    }

    #[test]
    fn a_backup_of_unknown_origin_is_not_removed_and_replaces_nothing() {
        check(&[None, at(1, 1), at(1, 2), at(1, 3)], &[1], &[0]);
        check(&[at(1, 1), None, None], &[], &[1, 0]);
    }
}

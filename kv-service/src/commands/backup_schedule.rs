//! `snapshot save DIR --every 1h --keep 24`: backups on a schedule.
//!
//! ```text
//!   DIR/backup-000017-20260301T120000Z.snap      the number decides which is oldest, because a clock can go back
//! ```
//!
//! A backup is removed only after a backup that [supersedes](super::backup_retention) it is durable and checked. Files
//! with other names are left alone.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use kv_cli::stop::{Stop, hang_ups};
use kv_core::BoxError;
use kv_relay::duration;
use tokio::signal::unix::Signal;
use tokio::time::{Instant, sleep, sleep_until};

use super::backup_retention::Retention;
use crate::error::ServiceError;
use crate::store::disk::ExportOrigin;

const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(365 * 86_400);
/// The pause after the first failed backup. It doubles after each failure, up to the interval, because each attempt may
/// make the node take a snapshot.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
const SPARE_BYTES_MAX: u64 = 1 << 30;
const COMPLETE: &str = ".snap";
const PARTIAL: &str = ".partial";

/// Parses the value of `--every`.
pub(super) fn interval(text: &str) -> Result<Duration, BoxError> {
    let parsed = duration::parse(text, None)?.filter(|every| (INTERVAL_MIN..=INTERVAL_MAX).contains(every));
    Ok(parsed.ok_or("write a time between 100ms and 365d with its unit, such as 30m or 6h")?)
}

pub(super) struct Schedule<'a> {
    pub(super) dir: &'a Path,
    pub(super) every: Duration,
    /// The number of backups to keep, which is at least 1.
    pub(super) keep: usize,
    /// Reads the origin of a backup, if it is known.
    pub(super) origin_of: fn(&Path) -> Option<ExportOrigin>,
}

impl Schedule<'_> {
    /// Calls `save` with the name of each new backup, until Ctrl-C or SIGTERM. Reports a failed backup and tries again.
    ///
    /// # Errors
    /// Fails on wrong usage, if the directory cannot be used, or if another process saves backups in it.
    pub(super) async fn run(
        &self,
        save: impl AsyncFn(PathBuf) -> Result<(), ServiceError>,
    ) -> Result<(), ServiceError> {
        let (mut stop, hang_ups) = (Stop::listen(false)?, hang_ups()?);
        kv_cli::stop::ignore_other_signals()?;
        let _lock = self.lock()?;
        self.remove_partial_files()?;
        tokio::select! {
            failed = self.repeat(save) => failed,
            () = report(hang_ups) => Ok(()),
            _ = stop.requested() => self.remove_partial_files(),
        }
    }

    async fn repeat(&self, save: impl AsyncFn(PathBuf) -> Result<(), ServiceError>) -> Result<(), ServiceError> {
        sleep(self.first_pause()?).await;
        let mut pause = RETRY_PAUSE;
        loop {
            let due = Instant::now() + self.every;
            match save(self.next_file(SystemTime::now())?).await.and_then(|()| self.prune()) {
                Ok(()) => {
                    pause = RETRY_PAUSE;
                    sleep_until(due).await;
                }
                Err(error @ ServiceError::Usage(_)) => return Err(error),
                Err(error) => {
                    // Backups continue even if standard error is closed.
                    let _ = writeln!(io::stderr(), "kv-service: the backup failed and will be repeated: {error}");
                    sleep(self.every.min(pause)).await;
                    pause = pause.saturating_mul(2);
                }
            }
        }
    }

    /// Fails if a backup of this size would leave too little free space for a node on the same disk, which needs space
    /// to compact.
    pub(super) fn check_free_space(&self, bytes: u64) -> Result<(), ServiceError> {
        let disk = rustix::fs::statvfs(self.dir).map_err(io::Error::from).map_err(self.cannot("measure"))?;
        let [available, size] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        let needed = bytes.saturating_mul(3).saturating_add(SPARE_BYTES_MAX.min(size / 4));
        if available >= needed {
            return Ok(());
        }
        Err(ServiceError::Failed(format!(
            "{} has {available} bytes free, and needs {needed}; use a larger disk, or remove backups and lower --keep",
            self.dir.display()
        )))
    }

    fn lock(&self) -> Result<File, ServiceError> {
        let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(self.dir);
        let directory = made.and_then(|()| File::open(self.dir)).map_err(self.cannot("make"))?;
        match directory.try_lock() {
            Err(TryLockError::WouldBlock) => Err(ServiceError::Failed(format!(
                "another process saves backups in {}; stop it, or name another directory",
                self.dir.display()
            ))),
            // Continue without the lock on other errors, because NFS cannot lock a directory and is common for backups.
            Ok(()) | Err(TryLockError::Error(_)) => Ok(directory),
        }
    }

    /// Returns the time until the next backup is due, from the age of the newest backup. Without this pause, a few
    /// restarts would replace all older backups.
    fn first_pause(&self) -> Result<Duration, ServiceError> {
        let newest = self.list(COMPLETE)?.pop();
        let age = newest.and_then(|(_, file)| file.metadata().ok()?.modified().ok()?.elapsed().ok());
        Ok(age.map_or(Duration::ZERO, |age| self.every.saturating_sub(age)))
    }

    fn next_file(&self, now: SystemTime) -> Result<PathBuf, ServiceError> {
        let number = self.list(COMPLETE)?.last().map_or(1, |(number, _)| number.saturating_add(1));
        let time = humantime::format_rfc3339_seconds(now).to_string().replace(['-', ':'], "");
        Ok(self.dir.join(format!("backup-{number:06}-{time}{COMPLETE}")))
    }

    /// Removes the superseded backups beyond `keep`, and reports the backups that are not superseded.
    fn prune(&self) -> Result<(), ServiceError> {
        let backups = self.list(COMPLETE)?.into_iter().map(|(_, file)| {
            let origin = (self.origin_of)(&file);
            (file, origin)
        });
        let Retention { removable, protected } = Retention::of(backups.collect(), self.keep);
        if let Some(latest) = protected.first() {
            // Backups continue even if standard error is closed.
            let _ = writeln!(
                io::stderr(),
                "kv-service: the new backup may lack data of {} earlier backup(s), the latest of which is {}: they are \
                 of another or an unknown cluster, or have a higher index; they stay until you remove them",
                protected.len(),
                latest.display()
            );
        }
        removable.iter().try_for_each(fs::remove_file).map_err(self.cannot("remove an old file in"))
    }

    fn remove_partial_files(&self) -> Result<(), ServiceError> {
        let removed = self.list(PARTIAL)?.iter().try_for_each(|(_, file)| fs::remove_file(file));
        removed.map_err(self.cannot("remove an old file in"))
    }

    /// Returns the schedule's files with this ending and their numbers, the oldest first.
    fn list(&self, ending: &str) -> Result<Vec<(u64, PathBuf)>, ServiceError> {
        let mut found = Vec::new();
        for item in fs::read_dir(self.dir).map_err(self.cannot("list"))? {
            let item = item.map_err(self.cannot("list"))?;
            let number = item.file_name().to_str().filter(|name| name.ends_with(ending)).and_then(number_of);
            found.extend(number.map(|number| (number, item.path())));
        }
        found.sort();
        Ok(found)
    }

    fn cannot(&self, what: &str) -> impl FnOnce(io::Error) -> ServiceError {
        ServiceError::io(format!("cannot {what} the directory {}", self.dir.display()))
    }
}

/// Reports each SIGHUP. There is nothing to reload, because each backup reads the certificates again.
async fn report(mut hang_ups: Signal) {
    while hang_ups.recv().await.is_some() {
        // The terminal may be gone.
        let _ = writeln!(io::stderr(), "kv-service: received SIGHUP; the next backup reads the certificates again");
    }
}

fn number_of(name: &str) -> Option<u64> {
    let (number, time) = name.strip_prefix("backup-")?.split_once(COMPLETE)?.0.split_once('-')?;
    let is_time = time.replace(|c: char| c.is_ascii_digit(), "0") == "00000000T000000Z";
    number.parse().ok().filter(|_| is_time)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::cell::Cell;

    use consensus_api::{ClusterId, LogIndex};
    use tempfile::TempDir;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn same_origin(_: &Path) -> Option<ExportOrigin> {
        Some(ExportOrigin { cluster: ClusterId(1), index: LogIndex(1) })
    }

    fn numbers(schedule: &Schedule<'_>) -> Vec<u64> {
        schedule.list(COMPLETE).unwrap().into_iter().map(|(number, _)| number).collect()
    }

    #[test]
    fn the_newest_backups_and_all_other_files_stay_although_the_clock_goes_back() {
        let dir = TempDir::new().unwrap();
        let schedule = Schedule { dir: dir.path(), every: HOUR, keep: 2, origin_of: same_origin };
        for name in ["monday.snap", "backup-2026-03.snap", "backup-999998-20260301T120000Z.snap"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        for hours in [3, 2, 1] {
            fs::write(schedule.next_file(SystemTime::UNIX_EPOCH + HOUR * hours).unwrap(), "").unwrap();
        }
        schedule.prune().unwrap();
        assert_eq!(numbers(&schedule), [1_000_000, 1_000_001]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 4);
    }

    #[test]
    fn a_backup_that_would_take_half_of_the_free_space_is_refused() {
        let dir = TempDir::new().unwrap();
        let disk = rustix::fs::statvfs(dir.path()).unwrap();
        let schedule = Schedule { dir: dir.path(), every: HOUR, keep: 2, origin_of: same_origin };
        let error = schedule.check_free_space(disk.f_bavail * disk.f_frsize / 2).unwrap_err();
        assert!(error.to_string().contains("lower --keep"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn neither_failures_nor_restarts_remove_a_backup() {
        let dir = TempDir::new().unwrap();
        let schedule = Schedule { dir: dir.path(), every: HOUR, keep: 2, origin_of: same_origin };
        let calls = Cell::new(0);
        let save = async |file: PathBuf| match calls.replace(calls.get() + 1) {
            0..3 => fs::write(file, "").map_err(ServiceError::io("cannot write")),
            _ => Err(ServiceError::Failed("no leader".into())),
        };
        tokio::time::timeout(3 * HOUR + RETRY_PAUSE * 5, schedule.repeat(&save)).await.unwrap_err();
        assert_eq!((calls.get(), numbers(&schedule)), (6, vec![2, 3]));
        tokio::time::timeout(HOUR / 2, schedule.repeat(&save)).await.unwrap_err();
        assert_eq!(calls.get(), 6, "a restart waits until a backup is due");
    }
}

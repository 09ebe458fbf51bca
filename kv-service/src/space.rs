//! Monitors the quota and the free disk space: warns early, and rejects growth while deletions still fit.
//!
//! ```text
//!   80 % used ──▶ warning
//!   quota reached, or only the required space left ─▶ puts and appends get `no_space`; all else goes on
//!   disk nearly full ──▶ reclaim: trim the log, compact ──▶ puts are accepted again
//! ```
//!
//! The node that receives a write decides, before it proposes it. So nodes with different quotas and disks apply the same
//! entries, and writes in flight may exceed the quota.

mod defragment;
mod reclaim;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::ServiceError;
use crate::service::Service;
use crate::store::{Disk, DiskSpace};

pub use defragment::Defragmenter;

const WARNING_PERCENT: u64 = 80;
/// A warning is repeated this often while its cause lasts.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);
/// The disk is measured again before writes at this rate could fill it, within the two limits below.
const BYTES_PER_MS_MAX: u64 = 1 << 20;
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(50);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Why a write that may add data was not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoSpace {
    #[error(
        "keys and values have reached the quota of {mb} MiB; delete keys, or restart the nodes with a larger --quota-mb"
    )]
    Quota { mb: u64 },
    #[error("this node's disk is full, with {mb} MiB left for deletions; delete keys, or make room on the disk")]
    Disk { mb: u64 },
}

/// What a node may use, and the latest measurement of its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// The maximum total size of all keys and values.
    pub quota_bytes: Option<u64>,
    /// The latest measurement. It is all zero for a store in memory.
    pub disk: DiskSpace,
    pub is_disk_full: bool,
}

impl Space {
    /// Checks that the data may grow beyond `used_bytes`.
    pub fn check(&self, used_bytes: u64) -> Result<(), NoSpace> {
        match self.quota_bytes {
            Some(quota_bytes) if used_bytes >= quota_bytes => Err(NoSpace::Quota { mb: quota_bytes >> 20 }),
            _ if self.is_disk_full => Err(NoSpace::Disk { mb: self.disk.available_bytes >> 20 }),
            _ => Ok(()),
        }
    }

    /// Records a measurement. A full disk needs more than the minimum free space to accept writes again, or the next
    /// write would fill it.
    fn record(&mut self, disk: DiskSpace) {
        let extra_bytes = if self.is_disk_full { disk.margin_bytes / 4 } else { 0 };
        self.is_disk_full = disk.available_bytes < disk.required_bytes + extra_bytes;
        self.disk = disk;
    }

    /// Returns how much may be written until the disk counts as full.
    fn room_bytes(&self) -> u64 {
        self.disk.available_bytes.saturating_sub(self.disk.required_bytes)
    }

    /// Returns the disk usage in percent. The required space does not count as free, so that the warning comes before
    /// the first rejection on any disk.
    fn disk_percent(&self) -> u64 {
        let used_bytes = self.disk.size_bytes.saturating_sub(self.disk.available_bytes);
        percent(used_bytes, used_bytes + self.room_bytes())
    }
}

fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100).checked_div(whole).unwrap_or(0)
}

/// Measures, warns and reclaims until it is dropped.
pub(crate) async fn watch(service: &Service, disk: Option<Arc<dyn Disk>>) {
    let used_bytes = || service.kv.items_bytes();
    let reclaiming = async {
        if let Some(disk) = &disk {
            reclaim::run(service, disk).await;
        }
    };
    tokio::join!(measure(&service.space, disk.as_ref(), &used_bytes), reclaiming);
}

async fn measure(space: &watch::Sender<Space>, disk: Option<&Arc<dyn Disk>>, used_bytes: &(dyn Fn() -> u64 + Sync)) {
    let (mut warnings, mut failure) = (Warnings::default(), Warning::default());
    loop {
        let mut pause = CHECK_INTERVAL_MAX;
        if let Some(disk) = disk {
            match on_disk(disk, |disk| disk.check_space()).await {
                Ok(found) => space.send_modify(|space| space.record(found)),
                Err(error) if failure.is_due() => tracing::warn!(%error, "cannot measure the disk"),
                Err(_) => {}
            }
            pause = Duration::from_millis(space.borrow().room_bytes() / BYTES_PER_MS_MAX);
        }
        let latest = *space.borrow();
        warnings.log(&latest, used_bytes());
        tokio::time::sleep(pause.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)).await;
    }
}

/// Runs `work` on a thread that may block.
async fn on_disk<R: Send + 'static>(
    disk: &Arc<dyn Disk>,
    work: impl FnOnce(&dyn Disk) -> Result<R, ServiceError> + Send + 'static,
) -> Result<R, ServiceError> {
    let disk = disk.clone();
    let done = tokio::task::spawn_blocking(move || work(&*disk)).await;
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}

/// When a warning was last logged.
#[derive(Default)]
struct Warning(Option<Instant>);

impl Warning {
    fn is_due(&mut self) -> bool {
        let is_due = self.0.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL);
        if is_due {
            self.0 = Some(Instant::now());
        }
        is_due
    }
}

#[derive(Default)]
struct Warnings {
    quota: Warning,
    disk: Warning,
    is_rejecting: bool,
}

impl Warnings {
    fn log(&mut self, space: &Space, used_bytes: u64) {
        let percent = percent(used_bytes, space.quota_bytes.unwrap_or(0));
        if percent >= WARNING_PERCENT && self.quota.is_due() {
            tracing::warn!(percent, "the quota is nearly reached; delete keys, or raise --quota-mb");
        }
        let (percent, room_mb) = (space.disk_percent(), space.room_bytes() >> 20);
        if percent >= WARNING_PERCENT && self.disk.is_due() {
            tracing::warn!(percent, room_mb, "the disk is filling up; delete keys, or make room on it");
        }
        let outcome = space.check(used_bytes);
        match (std::mem::replace(&mut self.is_rejecting, outcome.is_err()), outcome) {
            (false, Err(reason)) => tracing::warn!(%reason, "puts and appends are rejected"),
            (true, Ok(())) => tracing::info!("puts and appends are accepted again"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(size_mb: u64, available_mb: u64) -> DiskSpace {
        let (size_bytes, available_bytes) = (size_mb << 20, available_mb << 20);
        DiskSpace { size_bytes, available_bytes, margin_bytes: 96 << 20, required_bytes: 100 << 20 }
    }

    #[test]
    fn a_large_disk_that_is_95_percent_used_causes_only_a_warning() {
        let mut space = Space::default();
        space.record(disk(100_000, 5_000));
        assert_eq!((space.disk_percent(), space.check(0)), (95, Ok(())));
    }

    #[test]
    fn a_small_disk_causes_a_warning_first_and_needs_extra_room_once_it_was_full() {
        let mut space = Space::default();
        for (available_mb, percent, is_full) in [(160, 80, false), (99, 100, true), (115, 95, true), (130, 90, false)] {
            space.record(disk(400, available_mb));
            assert_eq!((space.disk_percent(), space.check(0).is_err()), (percent, is_full), "{available_mb}");
        }
    }
}

//! Monitors the quota, the size of the key index and the free disk space. It warns early, and rejects writes that add
//! data while there is still space for deletions.
//!
//! ```text
//!   80 % used ──▶ warning
//!   a limit is reached ─▶ writes that would exceed it get `no_space`; other requests continue
//!   disk nearly full ──▶ reclaim: trim the log, compact ──▶ puts are accepted again
//! ```
//!
//! The node that receives a write checks the limits before it proposes the write. Nodes with different quotas and disks
//! therefore apply the same entries, and writes in flight may exceed the quota.

mod defragment;
mod disk;
mod idle;
mod reclaim;

use std::sync::Arc;
use std::time::Duration;

use kv_api::mvcc::AlarmKind;
use runtime::time::Instant;
use tokio::sync::watch;

use crate::backend::Backend;
use crate::error::{BoxError, NoSpace};
use crate::limit::Limit;
use defragment::Defragmenter;

pub use disk::{Disk, DiskSpace};

const WARNING_PERCENT: u64 = 80;
/// A warning is repeated this often while its cause lasts.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);
/// The assumed maximum write rate. The disk is measured again before writes at this rate could fill it, at an interval
/// between [`CHECK_INTERVAL_MIN`] and [`CHECK_INTERVAL_MAX`].
const BYTES_PER_MS_MAX: u64 = 1 << 20;
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(50);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The history grows beyond its base size only while this many margins can be written before the disk is full.
const HISTORY_MARGINS_MIN: u64 = 2;
/// The maximum space that stays free for a purge. A larger store is purged in several steps.
const PURGE_BYTES_MAX: u64 = 2 << 30;

/// The space that the replicated state uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The bytes that count towards the quota.
    pub items_bytes: u64,
    /// The approximate memory use of the key index, in bytes.
    pub index_bytes: u64,
}

/// What a put, an append or a lease grant may add to the state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Growth {
    /// The bytes that count towards the quota.
    pub(crate) bytes: u64,
    pub(crate) adds_key: bool,
}

impl Growth {
    pub(crate) const NEW_KEY: Growth = Growth { bytes: 1, adds_key: true };

    /// Returns the growth of both writes together.
    pub(crate) fn and(self, other: Growth) -> Growth {
        Growth { bytes: self.bytes + other.bytes, adds_key: self.adds_key || other.adds_key }
    }

    /// Returns the maximum growth of two branches, of which only one is executed.
    pub(crate) fn or(self, other: Growth) -> Growth {
        Growth { bytes: self.bytes.max(other.bytes), ..self.and(other) }
    }
}

/// A node's space limits, and the latest measurement of its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// The maximum total size of all keys and values in bytes, or `None` for no quota.
    pub quota_bytes: Option<u64>,
    /// The size of the key index in bytes beyond which new keys are rejected, or `None` for no limit.
    pub index_bytes_max: Option<u64>,
    /// The latest measurement of the disk. All its fields are zero for a store in memory.
    pub disk: DiskSpace,
    /// Whether the disk has too little free space to accept puts.
    pub is_disk_full: bool,
    /// The bytes in use when the quota last rejected a write. The quota counts as reached until fewer are in use.
    pub rejected_at_bytes: Option<u64>,
    /// The strictest alarm that an admin has raised.
    pub alarm: Option<AlarmKind>,
}

impl Space {
    /// Checks that no limit is reached and no alarm is raised. Small writes may still fit into a quota that is reached.
    ///
    /// # Errors
    /// [`NoSpace`] names the limit that is reached.
    pub fn check(&self, usage: Usage) -> Result<(), NoSpace> {
        if let Some(bytes) = self.quota_bytes
            && self.rejected_at_bytes.is_some_and(|rejected| usage.items_bytes >= rejected)
        {
            return Err(NoSpace::Quota { mb: bytes >> 20 });
        }
        self.check_growth(usage, Growth::NEW_KEY)
    }

    /// Checks that a write can be stored. A full disk rejects even a value that is smaller than the old value, because
    /// the log and the history keep both.
    pub(crate) fn check_growth(&self, usage: Usage, growth: Growth) -> Result<(), NoSpace> {
        if let Some(bytes) = self.quota_bytes.filter(|bytes| growth.bytes > bytes.saturating_sub(usage.items_bytes)) {
            return Err(NoSpace::Quota { mb: bytes >> 20 });
        }
        if let Some(bytes) = self.index_bytes_max.filter(|bytes| growth.adds_key && usage.index_bytes > *bytes) {
            return Err(NoSpace::Index { mb: bytes >> 20 });
        }
        if self.is_disk_full {
            return Err(NoSpace::Disk { mb: self.disk.available_bytes >> 20 });
        }
        self.alarm.map_or(Ok(()), |kind| Err(NoSpace::Raised(kind)))
    }

    /// Records a measurement. A full disk accepts writes again only when it has somewhat more than the required free
    /// space. Otherwise the next write would fill it again.
    fn record(&mut self, disk: DiskSpace) {
        let extra_bytes = if self.is_disk_full { disk.margin_bytes / 4 } else { 0 };
        self.is_disk_full = disk.available_bytes < disk.required_bytes + extra_bytes;
        self.disk = disk;
    }

    /// Returns the number of bytes that can be written before the disk counts as full.
    fn free_bytes(&self) -> u64 {
        self.disk.available_bytes.saturating_sub(self.disk.required_bytes)
    }

    /// Returns whether the history must release its space, so that it does not fill the disk.
    fn is_low(&self) -> bool {
        self.free_bytes() < HISTORY_MARGINS_MIN * self.disk.margin_bytes
    }

    /// Returns how many bytes can be written before the space is low.
    fn spare_bytes(&self) -> u64 {
        self.free_bytes().saturating_sub(HISTORY_MARGINS_MIN * self.disk.margin_bytes)
    }

    /// Returns the disk usage in percent. The required space does not count as free, so that the warning comes before
    /// the first rejection on any disk.
    fn disk_percent(&self) -> u64 {
        let used_bytes = self.disk.size_bytes.saturating_sub(self.disk.available_bytes);
        percent(used_bytes, used_bytes + self.free_bytes())
    }
}

/// Returns the bytes that a purge may write. The margin stays free for the log, and for the compaction that frees the
/// old blocks: that must rewrite at least one whole file of values.
fn purge_space_bytes(disk: DiskSpace) -> u64 {
    disk.available_bytes.saturating_sub(disk.margin_bytes)
}

fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100).checked_div(whole).unwrap_or(0)
}

/// Keeps the [`Space`] of a node up to date.
pub(crate) struct SpaceMonitor {
    backend: Arc<Backend>,
    /// `None` for a store in memory.
    disk: Option<Arc<dyn Disk>>,
    pub(crate) latest: watch::Sender<Space>,
    defragmenter: Defragmenter,
}

impl SpaceMonitor {
    pub(crate) fn new(backend: Arc<Backend>, disk: Option<Arc<dyn Disk>>) -> SpaceMonitor {
        let (quota_bytes, index_bytes_max) = (backend.settings.quota_bytes, backend.settings.memory.index_bytes_max());
        let space = Space { quota_bytes, index_bytes_max: Some(index_bytes_max), ..Space::default() };
        SpaceMonitor { backend, disk, latest: watch::Sender::new(space), defragmenter: Defragmenter::default() }
    }

    pub(crate) fn space(&self) -> Space {
        let alarm = self.backend.kv.strictest_alarm();
        Space { alarm, ..*self.latest.borrow() }
    }

    /// Checks that a write can be stored, and reports the limit that rejects it.
    pub(crate) fn admit(&self, growth: Growth) -> Result<(), NoSpace> {
        let usage = self.usage();
        self.space().check_growth(usage, growth).inspect_err(|reason| {
            Limit::report_space(*reason);
            if let NoSpace::Quota { .. } = reason {
                self.set_rejected_at(Some(usage.items_bytes));
            }
        })
    }

    /// Sets [`Space::rejected_at_bytes`]. The task that reclaims disk space has no use for it, so it is not woken.
    pub(crate) fn set_rejected_at(&self, bytes: Option<u64>) {
        self.latest.send_if_modified(|space| {
            space.rejected_at_bytes = bytes;
            false
        });
    }

    pub(crate) fn usage(&self) -> Usage {
        Usage { items_bytes: self.backend.kv.items_bytes(), index_bytes: self.backend.kv.index_bytes() as u64 }
    }

    /// Measures the disk, logs warnings and reclaims space until the future is dropped.
    pub(crate) async fn run(&self) {
        let reclaiming = async {
            if let Some(disk) = &self.disk {
                reclaim::run(self, disk).await;
            }
        };
        tokio::join!(self.measure(), reclaiming);
    }

    /// Records a measurement. A purge needs free space too, so that space counts as required.
    fn record(&self, disk: DiskSpace) {
        let kv = &self.backend.kv;
        kv.limit_purge(purge_space_bytes(disk));
        let required_bytes = disk.required_bytes + kv.purge_bytes().min(PURGE_BYTES_MAX);
        self.latest.send_modify(|space| space.record(DiskSpace { required_bytes, ..disk }));
    }

    async fn measure(&self) {
        let (mut warnings, mut failure) = (Warnings::default(), Warning::default());
        loop {
            let mut pause = CHECK_INTERVAL_MAX;
            if let Some(disk) = &self.disk {
                match on_disk(disk, |disk| disk.check_space()).await {
                    Ok(found) => self.record(found),
                    Err(error) if failure.is_due() => tracing::warn!(%error, "cannot measure the disk"),
                    Err(_) => {}
                }
                self.backend.kv.set_space_low(self.space().is_low());
                pause = Duration::from_millis(self.space().free_bytes() / BYTES_PER_MS_MAX);
            }
            let (space, usage) = (self.space(), self.usage());
            if space.rejected_at_bytes > Some(usage.items_bytes) {
                self.set_rejected_at(None);
            }
            warnings.log(&space, usage);
            runtime::time::sleep(pause.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)).await;
        }
    }
}

/// Runs `work` on a thread that may block.
async fn on_disk<R: Send + 'static>(
    disk: &Arc<dyn Disk>,
    work: impl FnOnce(&dyn Disk) -> Result<R, BoxError> + Send + 'static,
) -> Result<R, BoxError> {
    let disk = disk.clone();
    let done = runtime::task::spawn_blocking(move || work(&*disk)).await;
    done.unwrap_or_else(|panic| {
        std::panic::resume_unwind(panic.into_panic().unwrap_or_else(|| Box::new("the runtime has stopped")))
    })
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
    index: Warning,
    disk: Warning,
    is_rejecting: bool,
}

impl Warnings {
    fn log(&mut self, space: &Space, usage: Usage) {
        let index_percent = percent(usage.index_bytes, space.index_bytes_max.unwrap_or(0));
        if index_percent >= WARNING_PERCENT && self.index.is_due() {
            tracing::warn!(
                percent = index_percent,
                "the index is nearly full; delete keys, or raise --index-memory-mb"
            );
        }
        let percent = percent(usage.items_bytes, space.quota_bytes.unwrap_or(0));
        if percent >= WARNING_PERCENT && self.quota.is_due() {
            tracing::warn!(percent, "the quota is nearly reached; delete keys, or raise --quota-mb");
        }
        let (percent, free_mb) = (space.disk_percent(), space.free_bytes() >> 20);
        if percent >= WARNING_PERCENT && self.disk.is_due() {
            tracing::warn!(percent, free_mb, "the disk is filling up; delete keys, or free space on it");
        }
        let outcome = space.check(usage);
        match (std::mem::replace(&mut self.is_rejecting, outcome.is_err()), outcome) {
            (false, Err(reason)) => tracing::warn!(%reason, "writes that add data are rejected"),
            (true, Ok(())) => tracing::info!("writes that add data are accepted again"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(size_mb: u64, available_mb: u64) -> DiskSpace {
        let (size_bytes, available_bytes) = (size_mb << 20, available_mb << 20);
        DiskSpace { size_bytes, available_bytes, margin_bytes: 96 << 20, required_bytes: 100 << 20, tables_bytes: 0 }
    }

    #[test]
    fn a_large_disk_that_is_95_percent_used_causes_only_a_warning() {
        let mut space = Space::default();
        space.record(disk(100_000, 5_000));
        assert_eq!((space.disk_percent(), space.check(Usage::default())), (95, Ok(())));
    }

    #[test]
    fn a_purge_leaves_the_whole_margin_free() {
        assert_eq!([90, 106].map(|available_mb| purge_space_bytes(disk(400, available_mb))), [0, 10 << 20]);
    }

    #[test]
    fn space_is_low_well_before_the_disk_is_full() {
        let mut space = Space::default();
        for (available_mb, is_low) in [(300, false), (290, true)] {
            space.record(disk(100_000, available_mb));
            assert_eq!((space.is_low(), space.is_disk_full), (is_low, false));
            assert!(if is_low { space.spare_bytes() == 0 } else { space.spare_bytes() < 10 << 20 });
        }
    }

    #[test]
    fn a_small_disk_causes_a_warning_first_and_needs_extra_space_once_it_was_full() {
        let mut space = Space::default();
        for (available_mb, percent, is_full) in [(160, 80, false), (99, 100, true), (115, 95, true), (130, 90, false)] {
            space.record(disk(400, available_mb));
            assert_eq!(
                (space.disk_percent(), space.check(Usage::default()).is_err()),
                (percent, is_full),
                "{available_mb}"
            );
        }
    }
}

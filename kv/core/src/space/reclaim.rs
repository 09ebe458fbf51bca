//! Reclaims disk space. A deleted value stays in the log, the change log, the snapshots and the tables' files until
//! later writes displace it, but a full disk accepts no such writes, and an [idle](super::idle) node gets none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{EngineStatus, LogIndex, NodeId, ReadMode, ReplicatedLog};
use runtime::time::{Instant, sleep};

use super::defragment::Request;
use super::idle::{IdleSchedule, Sizes};
use super::{Disk, DiskSpace, SpaceMonitor, Warning, on_disk};
use crate::backend::Backend;
use crate::error::BoxError;

/// The minimum time between two attempts to reclaim space.
const PAUSE: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The minimum time between two compactions, unless the items have shrunk by [`DELETED_BYTES_MIN`].
const IDLE_PAUSE: Duration = Duration::from_secs(60);
const DELETED_BYTES_MIN: u64 = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leader delays trimming for a member that lags. After the trim, that member needs a snapshot, for which
/// its disk may have no space.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(30);
/// The free space needed for a snapshot, or to rewrite one file of values.
const FREE_BYTES_MIN: u64 = 48 << 20;
/// The maximum number of calls to [`Disk::rewrite_values`] in one compaction.
const STEPS_MAX: usize = 1000;

/// The members that did not catch up within [`MEMBER_TIMEOUT`], each with its matched index at that time.
type Lagging = BTreeMap<NodeId, LogIndex>;

/// Decides when to compact a full disk: as soon as it becomes full, after deletes, and otherwise rarely. A later
/// compaction may free more space, for example after a snapshot download has finished.
#[derive(Default)]
struct Schedule {
    /// The peak size of the items since the last compaction began.
    peak_bytes: u64,
    next: Option<Instant>,
}

impl Schedule {
    fn is_due(&mut self, is_full: bool, items_bytes: u64) -> bool {
        self.peak_bytes = self.peak_bytes.max(items_bytes);
        self.next = self.next.filter(|_| is_full);
        let has_shrunk = self.peak_bytes - items_bytes >= DELETED_BYTES_MIN;
        is_full && (has_shrunk || self.next.is_none_or(|next| Instant::now() >= next))
    }

    fn compacted(&mut self, items_bytes: u64, took: Duration) {
        *self = Schedule { peak_bytes: items_bytes, next: Some(Instant::now() + IDLE_PAUSE.max(10 * took)) };
    }
}

/// Keeps the reserve allocated, collects garbage, and reclaims space whenever the disk is nearly full and a compaction
/// may help. This task also serves defragmentation requests, so that only one compaction runs at a time.
pub(super) async fn run(monitor: &SpaceMonitor, disk: &Arc<dyn Disk>) {
    let mut measurements = monitor.latest.subscribe();
    let (mut no_reserve, mut failure) = (Warning::default(), Warning::default());
    let (mut trimmed_at_bytes, mut schedule, mut lagging) = (0, Schedule::default(), Lagging::new());
    let mut idle = IdleSchedule::default();
    let mut requests = monitor.defragmenter.requests().await;
    loop {
        tokio::select! {
            biased;
            Ok(()) = measurements.changed() => {}
            Some(request) = requests.recv() => defragment(&monitor.backend, disk, request).await,
            else => return,
        }
        if let Err(error) = on_disk(disk, |disk| disk.allocate_reserve()).await
            && no_reserve.is_due()
        {
            tracing::warn!(%error, "there is no reserve, so this node may not start on a full disk");
        }
        let space = *measurements.borrow();
        let (began, items_bytes) = (Instant::now(), monitor.backend.kv.items_bytes());
        let (logged_bytes, margin_bytes) = (disk.logged_bytes(), space.disk.margin_bytes);
        let (kv, tables_bytes) = (&monitor.backend.kv, space.disk.tables_bytes);
        let sizes = |needed_bytes| Sizes { logged_bytes, tables_bytes, needed_bytes, compacted: kv.compacted() };
        let outcome = if schedule.is_due(space.is_disk_full, items_bytes) {
            compact(monitor, disk, &mut lagging).await.inspect(|()| schedule.compacted(items_bytes, began.elapsed()))
        } else if space.free_bytes() < margin_bytes && logged_bytes - trimmed_at_bytes > margin_bytes / 8 {
            trim_log(&*monitor.backend.log, disk, &mut lagging).await
        } else if let Some(sizes) = kv.needed_bytes().map(sizes).filter(|sizes| !space.is_low() && idle.is_due(*sizes))
        {
            idle.attempted(sizes);
            free_garbage(&monitor.backend, disk, &mut lagging).await
        } else {
            // Snapshots keep the old files for a while, so the steps add up. Together they must not make the space low.
            let collected = on_disk(disk, move |disk| disk.collect_garbage(space.spare_bytes() / 2)).await;
            let Err(error) = collected else { continue };
            Err(error)
        };
        match &outcome {
            Ok(()) => trimmed_at_bytes = logged_bytes,
            Err(error) if failure.is_due() => tracing::warn!(%error, "disk space not reclaimed; the node tries again"),
            Err(_) => {}
        }
        sleep(if outcome.is_ok() { PAUSE } else { RETRY_PAUSE }).await;
    }
}

async fn compact(monitor: &SpaceMonitor, disk: &Arc<dyn Disk>, lagging: &mut Lagging) -> Result<(), BoxError> {
    // Release the reserve only if necessary, because another program could take its space in the meantime.
    let DiskSpace { available_bytes, margin_bytes, required_bytes, .. } = monitor.latest.borrow().disk;
    if available_bytes < FREE_BYTES_MIN.max(required_bytes - margin_bytes / 4) {
        on_disk(disk, |disk| disk.release_reserve()).await?;
    }
    monitor.backend.kv.request_purge();
    // Trimming needs a quorum and space for a snapshot. If it fails, compact the tables anyway, which may free enough
    // space for the next attempt.
    let trimmed = trim_log(&*monitor.backend.log, disk, lagging).await;
    compact_tables(disk, monitor.backend.kv.items_bytes()).await?;
    trimmed?;
    monitor.backend.log.snapshot().await?;
    tracing::info!("disk space reclaimed");
    Ok(())
}

/// Compacts the tables, and deletes the snapshots.
async fn compact_tables(disk: &Arc<dyn Disk>, live_bytes: u64) -> Result<(), BoxError> {
    on_disk(disk, move |disk| disk.compact_tables(live_bytes)).await?;
    for _ in 0..STEPS_MAX {
        if !on_disk(disk, |disk| disk.rewrite_values()).await? {
            break;
        }
    }
    Ok(())
}

/// Trims the log by taking two snapshots: the replica discards the entries that the older snapshot covers. Between the
/// snapshots, a leader waits for members that lag.
async fn trim_log(log: &dyn ReplicatedLog, disk: &Arc<dyn Disk>, lagging: &mut Lagging) -> Result<(), BoxError> {
    let older = new_snapshot(log).await?;
    let is_awaited = |(node, held): (&NodeId, &LogIndex)| *held < older && lagging.get(node) != Some(held);
    wait_until(log, MEMBER_TIMEOUT, |status| !status.progress.iter().any(is_awaited)).await;
    *lagging = log.status().engine.progress;
    lagging.retain(|_, held| *held < older);
    new_snapshot(log).await?;
    wait_until(log, TIMEOUT, |status| status.base_index >= older).await;
    on_disk(disk, |disk| disk.compact_log()).await
}

/// Takes a new snapshot. Appends an empty entry first, because a store takes only one snapshot at each index.
async fn new_snapshot(log: &dyn ReplicatedLog) -> Result<LogIndex, BoxError> {
    log.read_barrier(ReadMode::Log, TIMEOUT).await?;
    Ok(log.snapshot().await?)
}

async fn wait_until(log: &dyn ReplicatedLog, timeout: Duration, is_reached: impl Fn(&EngineStatus) -> bool) {
    let deadline = Instant::now() + timeout;
    while !is_reached(&log.status().engine) && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

/// Serves a request to [defragment](super::defragment).
async fn defragment(backend: &Backend, disk: &Arc<dyn Disk>, request: Request) {
    if !request.is_closed() {
        // The client may have gone.
        let _ = request.send(compact_all(backend, disk).await);
    }
}

/// Frees what a defragmentation frees, and the log too, whose entries hold the deleted values as well.
async fn free_garbage(backend: &Backend, disk: &Arc<dyn Disk>, lagging: &mut Lagging) -> Result<(), BoxError> {
    let is_complete = compact_all(backend, disk).await?;
    trim_log(&*backend.log, disk, lagging).await?;
    tracing::info!(is_complete, "garbage freed");
    Ok(())
}

/// Returns whether the disk had enough free space to remove all deleted values.
async fn compact_all(backend: &Backend, disk: &Arc<dyn Disk>) -> Result<bool, BoxError> {
    backend.kv.request_purge_of_compacted();
    // Taking a snapshot flushes the latest deletions to the tables.
    backend.log.snapshot().await?;
    on_disk(disk, |disk| disk.compact_log()).await?;
    let compacted = purge_tables(backend, disk).await;
    backend.log.snapshot().await?;
    compacted
}

async fn purge_tables(backend: &Backend, disk: &Arc<dyn Disk>) -> Result<bool, BoxError> {
    compact_tables(disk, backend.kv.items_bytes()).await?;
    Ok(on_disk(disk, |disk| disk.rewrite_all_values()).await? && backend.kv.was_purge_complete())
}

#[cfg(test)]
mod tests {
    use kv_api::protocol::ErrorCode;

    use super::*;
    use crate::testing::FakeLog;

    /// A disk that can do everything but rewrite its files of values.
    struct CrowdedDisk;

    impl Disk for CrowdedDisk {
        fn logged_bytes(&self) -> u64 {
            0
        }
        fn check_space(&self) -> Result<DiskSpace, BoxError> {
            Ok(DiskSpace::default())
        }
        fn allocate_reserve(&self) -> Result<(), BoxError> {
            Ok(())
        }
        fn release_reserve(&self) -> Result<(), BoxError> {
            Ok(())
        }
        fn collect_garbage(&self, _: u64) -> Result<bool, BoxError> {
            Ok(false)
        }
        fn compact_log(&self) -> Result<(), BoxError> {
            Ok(())
        }
        fn compact_tables(&self, _: u64) -> Result<(), BoxError> {
            Ok(())
        }
        fn rewrite_values(&self) -> Result<bool, BoxError> {
            Ok(false)
        }
        fn rewrite_all_values(&self) -> Result<bool, BoxError> {
            Ok(false)
        }
    }

    #[tokio::test]
    async fn a_defragmentation_that_leaves_deleted_values_fails() {
        let disk: Arc<dyn Disk> = Arc::new(CrowdedDisk);
        let monitor = SpaceMonitor::new(FakeLog::alone().service().backend.clone(), Some(disk.clone()));
        let serving = async {
            let request = monitor.defragmenter.requests().await.recv().await?;
            request.send(purge_tables(&monitor.backend, &disk).await).ok()
        };
        let (outcome, _) = tokio::join!(monitor.defragment(), serving);
        assert_eq!(outcome.map_err(|error| error.code()), Err(ErrorCode::NoSpace));
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_disk_is_compacted_at_once_after_deletes_and_otherwise_rarely() {
        let mut schedule = Schedule::default();
        assert!(!schedule.is_due(false, 9 << 20) && schedule.is_due(true, 9 << 20));
        schedule.compacted(9 << 20, Duration::ZERO);
        assert!(!schedule.is_due(true, 10 << 20) && schedule.is_due(true, 9 << 20));
        schedule.compacted(9 << 20, Duration::ZERO);
        sleep(IDLE_PAUSE).await;
        assert!(schedule.is_due(true, 9 << 20));
    }
}

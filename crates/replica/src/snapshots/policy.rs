//! Decides when to take a snapshot, and how far to trim the log behind it. The driver and the simulator share this
//! code.

use std::time::Duration;

use consensus_api::{LogIndex, Membership, MonoTime, NodeId, Record};

use crate::transfer::{LogGrowth, TransferSettings};

/// The first pause after a failure. It doubles each time, up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The members' intervals between snapshots are spread over this many thousandths of the configured interval.
const STAGGER_PER_MILLE: u64 = 200;

/// When to take snapshots, how much log to keep behind them, and how to transfer them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotSettings {
    /// Take a snapshot after this many entries. Each node takes it up to a fifth earlier, depending on its rank among the members, so that the
    /// nodes of a cluster are not busy at the same time. The same applies to `bytes`.
    pub entries: u64,
    /// Take a snapshot after this many bytes of entries, even if `entries` is not reached.
    pub bytes: u64,
    /// How many entries before the snapshot stay in the log, for peers that are slightly behind. Entries covered by the
    /// previous snapshot do not stay, so that large entries do not make the log long.
    pub tail_entries: u64,
    /// The rate limit, window and timeouts for sending snapshots to peers.
    pub transfer: TransferSettings,
}

impl Default for SnapshotSettings {
    fn default() -> SnapshotSettings {
        SnapshotSettings {
            entries: 100_000,
            bytes: 256 << 20,
            tail_entries: 50_000,
            transfer: TransferSettings::default(),
        }
    }
}

impl SnapshotSettings {
    /// Returns these settings as `change` alters them. Use it in place of a struct expression, since later versions may
    /// add fields.
    #[must_use]
    pub fn with(mut self, change: impl FnOnce(&mut SnapshotSettings)) -> SnapshotSettings {
        change(&mut self);
        self
    }

    /// Returns settings that take snapshots only on request.
    pub fn on_demand() -> SnapshotSettings {
        SnapshotSettings { entries: u64::MAX, bytes: u64::MAX, ..SnapshotSettings::default() }
    }
}

/// Returns the index up to which the log may be trimmed. The log keeps `tail_entries` entries before the newest
/// snapshot, unless the older snapshot covers them. It also keeps all entries that the tables would lose in a power
/// failure, and the entries that lagging peers need next.
pub fn trim_target(
    newest: LogIndex,
    older: Option<LogIndex>,
    tail_entries: u64,
    persisted: LogIndex,
    needed_from: Option<LogIndex>,
) -> LogIndex {
    let behind = LogIndex(newest.0.saturating_sub(tail_entries)).max(older.unwrap_or_default()).min(newest);
    behind.min(persisted).min(needed_from.unwrap_or(behind))
}

/// Decides when a snapshot is due, by counting the entries and bytes since the last snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotPolicy {
    entries_max: u64,
    bytes_max: u64,
    /// By how much this node shortens both intervals.
    early_per_mille: u64,
    last: LogIndex,
    through: LogIndex,
    bytes: u64,
    /// The size of all entries that were counted since the start.
    total_bytes: u64,
    /// About how many of the bytes the snapshot in progress covers.
    in_progress: Option<u64>,
    failures: u32,
    not_before: MonoTime,
}

impl SnapshotPolicy {
    /// Creates a policy for tables that have applied `applied`, and whose newest snapshot covers `last`.
    pub fn new(settings: &SnapshotSettings, last: LogIndex, applied: LogIndex) -> SnapshotPolicy {
        SnapshotPolicy {
            entries_max: settings.entries,
            bytes_max: settings.bytes,
            early_per_mille: 0,
            last,
            through: applied,
            bytes: 0,
            total_bytes: 0,
            in_progress: None,
            failures: 0,
            not_before: MonoTime::default(),
        }
    }

    /// Gives this node intervals that differ from those of the other members. A fixed offset would not last: a backup of
    /// every node would align their snapshots for good.
    pub(crate) fn stagger(&mut self, node: NodeId, membership: &Membership) {
        let rank = membership.members.range(..node).count();
        self.early_per_mille = STAGGER_PER_MILLE * rank as u64 / membership.members.len().max(1) as u64;
    }

    fn staggered(&self, interval: u64) -> u64 {
        interval - interval / 1000 * self.early_per_mille
    }

    /// Returns the last index that the newest snapshot covers.
    pub fn last(&self) -> LogIndex {
        self.last
    }

    /// Counts `bytes` bytes of entries that were applied before the start, and that no snapshot covers.
    pub fn count_stored(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    /// Counts entries that go to the state machine.
    pub fn count(&mut self, records: &[Record]) {
        let bytes: u64 = records.iter().map(|record| record.size_bytes() as u64).sum();
        self.bytes += bytes;
        self.total_bytes += bytes;
        self.through = records.last().map_or(self.through, Record::last_index);
    }

    /// Returns how much has been counted, which bounds the log that is kept for lagging peers.
    pub fn growth(&self) -> LogGrowth {
        LogGrowth { through: self.through, total_bytes: self.total_bytes, interval_bytes: self.bytes_max }
    }

    /// Returns whether to take a snapshot now that the tables have applied `applied`, and if so marks a snapshot as in
    /// progress. Entries that were emitted but not applied do not count: the snapshot would not cover them, so the next
    /// snapshot would be due at once.
    pub fn is_due(&mut self, now: MonoTime, applied: LogIndex) -> bool {
        let entries = self.through.min(applied).0.saturating_sub(self.last.0);
        let is_due = self.in_progress.is_none()
            && now >= self.not_before
            && entries > 0
            && (entries >= self.staggered(self.entries_max) || self.bytes >= self.staggered(self.bytes_max));
        if is_due {
            self.in_progress = Some(self.bytes);
        }
        is_due
    }

    /// Records that a snapshot up to `index` was taken or installed.
    pub fn taken(&mut self, index: LogIndex) {
        self.last = self.last.max(index);
        self.through = self.through.max(index);
        self.bytes -= self.in_progress.take().unwrap_or(self.bytes);
        self.failures = 0;
    }

    /// Records that the snapshot failed. The pause before the next attempt doubles, from 1 s up to 60 s.
    pub fn failed(&mut self, now: MonoTime) {
        self.in_progress = None;
        let pause = PAUSE.saturating_mul(1 << self.failures.min(16)).min(PAUSE_MAX);
        self.failures = self.failures.saturating_add(1);
        self.not_before = now + pause;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use consensus_api::{Ballot, Data, Entry, LogTime, Payload, RequestId};

    use super::*;

    fn entry(index: u64, bytes: usize) -> Record {
        let payload = Payload::Command { id: RequestId::default(), data: Data::from(vec![0; bytes]) };
        Arc::new(Entry { index: LogIndex(index), ballot: Ballot::ZERO, log_time: LogTime::default(), payload }).into()
    }

    fn policy(entries: u64, bytes: u64) -> SnapshotPolicy {
        let settings = SnapshotSettings { entries, bytes, ..SnapshotSettings::default() };
        SnapshotPolicy::new(&settings, LogIndex(10), LogIndex(12))
    }

    const NOW: MonoTime = MonoTime::from_micros(1);

    #[test]
    fn a_snapshot_is_due_after_enough_entries_including_those_before_the_start() {
        let mut policy = policy(4, u64::MAX);
        policy.count(&[entry(13, 1)]);
        assert!(!policy.is_due(NOW, LogIndex(13)));
        policy.count(&[entry(14, 1)]);
        assert!(!policy.is_due(NOW, LogIndex(13)), "it would not cover entry 14");
        assert!(policy.is_due(NOW, LogIndex(14)));
        assert!(!policy.is_due(NOW, LogIndex(14)), "one at a time");
        policy.taken(LogIndex(14));
        assert!(!policy.is_due(NOW, LogIndex(14)));
        assert_eq!(policy.last(), LogIndex(14));
    }

    #[test]
    fn a_snapshot_is_due_after_enough_bytes_and_later_ones_count_for_the_next() {
        let mut policy = policy(u64::MAX, 1000);
        policy.count(&[entry(13, 1000)]);
        assert!(policy.is_due(NOW, LogIndex(14)));
        policy.count(&[entry(14, 1000)]);
        policy.taken(LogIndex(13));
        assert!(policy.is_due(NOW, LogIndex(14)));
    }

    #[test]
    fn the_nodes_of_a_cluster_take_their_snapshots_at_different_indexes_and_never_late() {
        for ids in [[1, 2, 3], [10, 20, 30], [1, 12, 23]] {
            let first_due = |id| {
                let mut policy = SnapshotPolicy::new(&SnapshotSettings::default(), LogIndex::ZERO, LogIndex(u64::MAX));
                policy.stagger(NodeId(id), &crate::handle::test_harness::members(0, &ids, &[]));
                (1..).find(|applied| policy.is_due(NOW, LogIndex(*applied)))
            };
            assert_eq!(ids.map(first_due), [100_000, 93_400, 86_700].map(Some));
        }
    }

    #[test]
    fn the_pause_after_failures_grows_up_to_a_maximum() {
        let mut policy = policy(1, u64::MAX);
        let mut now = NOW;
        for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
            assert!(policy.is_due(now, LogIndex(12)));
            policy.failed(now);
            assert!(
                !policy.is_due(now + Duration::from_millis(1000 * seconds - 1), LogIndex(12)),
                "within {seconds} s"
            );
            now = now + Duration::from_secs(seconds);
        }
        assert!(policy.is_due(now, LogIndex(12)));
    }

    #[test]
    fn the_trim_target_respects_the_tail_the_older_snapshot_the_tables_and_transfers() {
        let target = |newest, older, tail, persisted, needed_from| {
            trim_target(LogIndex(newest), older, tail, LogIndex(persisted), needed_from).0
        };
        assert_eq!(target(100, None, 30, 200, None), 70);
        assert_eq!(target(100, Some(LogIndex(90)), 30, 200, None), 90, "no entries of the older snapshot");
        assert_eq!(target(100, Some(LogIndex(20)), 30, 200, None), 70);
        assert_eq!(target(100, None, 30, 60, None), 60, "the tables need the entries from there");
        assert_eq!(target(100, None, 30, 200, Some(LogIndex(50))), 50, "a peer needs the entries from there");
        assert_eq!(target(20, None, 30, 200, None), 0);
    }
}

//! The log time. A leader adds a timestamp to each entry, and appends a [`Payload::Tick`](consensus_api::Payload::Tick)
//! if the state machine needs time to advance and there are no writes.
//!
//! ```text
//!   SetTickInterval{1 s}    append            Tick             Tick
//!   ─────┬────────────────────┬──── 1 s ────────┬───── 1 s ──────┬────▶
//! ```
//!
//! Every node stores the interval, since any node may become the leader.
//!
//! The log time advances at the rate of real time. A new leader continues from the latest timestamp in its log, and
//! adds the time since it received that entry, within the two limits below. Otherwise a cluster whose leaders change
//! every second might never expire a session.
//!
//! **Only the timestamps of others set a node's clock back.** A follower takes each new timestamp for the current log
//! time, so its clock lags by the delay of the entry, and is never ahead when it takes over. A node that did the same with
//! its own timestamps would lose the time until they reach its log, again and again. So the leader keeps its clock
//! running, and so does a QuePaxa follower when its own commands return.
//!
//! **No entry advances the log time by more than two intervals.** While the leader is paused, or while there is none,
//! clients cannot renew what expires by the log time. If the whole gap counted, all of it would expire before the first
//! client is heard. One interval passes between two ticks, and the second allows a tick to be late. So choose an interval
//! of which two are much shorter than the time that a client has left when it renews something.
//!
//! The limit counts from the highest *committed* timestamp, because Multi-Paxos can choose an entry although the
//! uncommitted entries before it are lost, including their renewals. So the log time is slower than real time while a commit
//! takes more than two intervals, including its wait for a slot. The timestamp of a removed entry does not count.
//!
//! **The log time advances by at most four times the time during which a leader accepts writes.** Outages may follow
//! each other so closely that no client is heard in between: leaders crash right after their election, or a leader
//! rejects writes during one failed transfer after another. Two intervals for each outage would add up without a bound.
//! So a leader counts the preceding gap only as far as it has accepted writes since, and its first tick waits for a
//! quarter of an interval.

use std::time::Duration;

use consensus_api::{LogIndex, LogTime, MonoTime, NodeId, SharedEntry, Write};

/// The precision of [`LogTime`].
const PRECISION: Duration = Duration::from_millis(1);
/// The most that an entry advances the log time before the state machine has asked for ticks. The log may already
/// contain the entry after which it will.
const ADVANCE_MAX_DEFAULT: Duration = Duration::from_millis(200);
/// The maximum ratio of the log time to the time during which a leader accepts writes.
const SPEED_MAX: u32 = 4;

/// The entries whose timestamps this node has set, or could have set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OwnStamps {
    /// No entries: only the leader sets timestamps.
    None,
    /// The commands of this node, which is a follower that proposes them itself.
    OfCommands(NodeId),
    /// All entries: this node leads.
    All,
}

/// Sets the timestamps of entries and the times of ticks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LogTicker {
    interval: Option<Duration>,
    own_stamps: OwnStamps,
    // The highest timestamp in this node's log, and when it was the current log time.
    latest: LogTime,
    latest_at: MonoTime,
    // The index of the last written entry that has raised `latest`.
    latest_index: LogIndex,
    // The highest timestamp that is known to be committed.
    committed: LogTime,
    // When the interval before the next tick began.
    waits_since: MonoTime,
    // When this node last began to accept writes.
    accepts_since: MonoTime,
}

impl LogTicker {
    /// Creates a ticker that continues from a committed timestamp.
    pub fn new(committed: LogTime, now: MonoTime) -> LogTicker {
        LogTicker {
            interval: None,
            own_stamps: OwnStamps::None,
            latest: committed,
            latest_at: now,
            latest_index: LogIndex::ZERO,
            committed,
            waits_since: now,
            accepts_since: now,
        }
    }

    /// Sets how often the log time must advance. `None` disables ticks.
    pub fn set_interval(&mut self, interval: Option<Duration>) {
        self.interval = interval.map(|interval| interval.max(PRECISION));
    }

    /// Sets the entries that do not set this node's clock back.
    pub fn set_own_stamps(&mut self, own_stamps: OwnStamps) {
        self.own_stamps = own_stamps;
    }

    /// Registers a write to the log. If it removes or replaces the entry with the latest timestamp, the ticker returns to the
    /// committed timestamp. The remaining entries count again when they are committed.
    pub fn observe_write(&mut self, write: &Write, now: MonoTime) {
        if write.remove_from.is_some_and(|first| first <= self.latest_index) {
            self.discard_uncommitted();
        }
        write.entries.ranges().for_each(|(entry, last)| self.observe_range(entry, last, now));
    }

    /// Registers an entry that is in the log and may be uncommitted.
    pub fn observe_entry(&mut self, entry: &SharedEntry, now: MonoTime) {
        self.observe_range(entry, entry.index, now);
    }

    /// Registers the entries from `entry` to the index `last`, which all have the same timestamp.
    fn observe_range(&mut self, entry: &SharedEntry, last: LogIndex, now: MonoTime) {
        if (entry.index..=last).contains(&self.latest_index) && entry.log_time < self.latest {
            self.discard_uncommitted();
        }
        if entry.log_time > self.latest {
            self.latest_index = entry.index;
            self.advance(entry.log_time, entry.payload.request_id().map(|id| id.origin), now);
        }
    }

    /// Registers the timestamp of an installed snapshot, which may replace any entry.
    pub fn observe_snapshot(&mut self, log_time: LogTime, now: MonoTime) {
        self.discard_uncommitted();
        self.observe(log_time, now);
    }

    /// Registers a committed timestamp.
    pub fn observe(&mut self, log_time: LogTime, now: MonoTime) {
        self.advance(log_time, None, now);
        self.committed = self.committed.max(log_time);
    }

    /// A leader's clock keeps running: in QuePaxa, hedges may replace one of its entries after another.
    fn discard_uncommitted(&mut self) {
        if self.own_stamps == OwnStamps::All {
            self.latest_at = self.latest_at - Duration::from_millis(self.latest.millis - self.committed.millis);
        }
        (self.latest, self.latest_index) = (self.committed, LogIndex::ZERO);
    }

    /// Registers a timestamp. `origin` is the node whose client has requested the entry, if that is known.
    fn advance(&mut self, log_time: LogTime, origin: Option<NodeId>, now: MonoTime) {
        if log_time <= self.latest {
            return;
        }
        let step = Duration::from_millis(log_time.millis - self.latest.millis);
        let is_own = self.own_stamps == OwnStamps::All || origin.map(OwnStamps::OfCommands) == Some(self.own_stamps);
        // A timestamp has no fraction of a millisecond. If each entry dropped one, the log time would be slow under load.
        let exact = self.latest_at + step;
        self.latest_at = match now.since(exact) < PRECISION {
            true => exact.min(now),
            false if is_own => now - self.elapsed(now).saturating_sub(step),
            false => now,
        };
        self.latest = log_time;
    }

    /// Records that this node begins to accept writes: it has become the leader, or its leadership transfer has failed.
    pub fn start_accepting(&mut self, now: MonoTime) {
        self.accepts_since = now;
        self.waits_since = self.latest_at;
    }

    /// The timestamp of an entry that is appended now.
    pub fn stamp(&self, now: MonoTime) -> LogTime {
        let elapsed_ms = u64::try_from(self.elapsed(now).as_millis()).unwrap_or(u64::MAX);
        LogTime { millis: self.latest.millis.saturating_add(elapsed_ms) }
    }

    /// Returns how far the log time has advanced since the latest timestamp, within the two limits.
    fn elapsed(&self, now: MonoTime) -> Duration {
        let advance_max = self.interval.map_or(ADVANCE_MAX_DEFAULT, |interval| 2 * interval);
        // An earlier leader may have known a higher committed timestamp, so `latest` can exceed this node's limit.
        let uncommitted = Duration::from_millis(self.latest.millis.saturating_sub(self.committed.millis));
        let elapsed = now.since(self.latest_at).min(now.since(self.accepts_since).saturating_mul(SPEED_MAX));
        elapsed.min(advance_max.saturating_sub(uncommitted))
    }

    /// Restarts the interval after an entry was appended, or could not be.
    pub fn restart(&mut self, now: MonoTime) {
        self.waits_since = now;
    }

    /// When the next tick is due if no entry is appended before.
    pub fn deadline(&self) -> MonoTime {
        let Some(interval) = self.interval else { return MonoTime::NEVER };
        (self.waits_since + interval).max(self.accepts_since + interval / SPEED_MAX)
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::{Entry, Payload};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(millis: u64) -> MonoTime {
        MonoTime::from_micros(1000 * millis)
    }

    fn log_time(millis: u64) -> LogTime {
        LogTime { millis }
    }

    fn ticker(interval: Duration) -> LogTicker {
        let mut ticker = LogTicker::new(log_time(0), at(0));
        ticker.set_interval(Some(interval));
        ticker
    }

    #[test]
    fn an_idle_leader_ticks_at_the_requested_interval() {
        let mut ticker = LogTicker::new(log_time(0), at(0));
        assert_eq!(ticker.deadline(), MonoTime::NEVER);
        ticker.set_interval(Some(Duration::ZERO));
        assert_eq!(ticker.deadline(), at(1), "at most one tick per millisecond");
        ticker.set_interval(Some(Duration::from_millis(5)));
        ticker.restart(at(2));
        assert_eq!(ticker.deadline(), at(7));
    }

    #[test]
    fn a_new_leader_continues_from_the_time_at_which_it_received_the_latest_timestamp() {
        let mut ticker = ticker(SECOND);
        ticker.observe(log_time(40), at(100));
        ticker.observe(log_time(30), at(600));
        ticker.start_accepting(at(700));
        assert_eq!((ticker.stamp(at(950)), ticker.deadline()), (log_time(890), at(1100)));
    }

    #[test]
    fn a_gap_counts_only_as_far_as_the_leader_has_accepted_writes_since() {
        let mut ticker = ticker(SECOND);
        ticker.start_accepting(at(5000));
        assert_eq!([5000, 5010].map(|now| ticker.stamp(at(now))), [0, 40].map(log_time));
        assert_eq!((ticker.deadline(), ticker.stamp(at(5250))), (at(5250), log_time(1000)));
    }

    #[test]
    fn a_gap_advances_the_log_time_by_at_most_two_intervals() {
        let mut ticker = ticker(SECOND);
        assert_eq!(ticker.stamp(at(1900)), log_time(1900), "a late tick loses nothing");
        assert_eq!(ticker.stamp(at(60_000)), log_time(2000));
        ticker.observe(log_time(2000), at(60_000));
        assert_eq!(ticker.stamp(at(60_500)), log_time(2500), "the rest of the gap never counts");
    }

    #[test]
    fn a_leader_loses_no_time_while_its_timestamps_wait_for_a_slot() {
        let mut ticker = ticker(SECOND);
        ticker.set_own_stamps(OwnStamps::All);
        for now in (100..=1000).step_by(100) {
            ticker.observe(ticker.stamp(at(now)), at(now + 40));
        }
        assert_eq!(ticker.stamp(at(1100)), log_time(1100));
        ticker.observe(ticker.stamp(at(60_000)), at(60_040));
        assert_eq!(ticker.stamp(at(60_040)), log_time(3000), "the rest of a gap still does not count");
    }

    #[test]
    fn a_leader_loses_no_time_if_another_value_replaces_its_entry() {
        let entry = |millis| {
            let (index, ballot) = (LogIndex(1), Default::default());
            SharedEntry::new(Entry { index, ballot, log_time: log_time(millis), payload: Payload::Tick })
        };
        let mut ticker = ticker(SECOND);
        ticker.set_own_stamps(OwnStamps::All);
        ticker.observe_entry(&entry(300), at(300));
        ticker.observe_entry(&entry(100), at(350));
        assert_eq!(ticker.stamp(at(400)), log_time(400));
    }

    #[test]
    fn frequent_entries_do_not_slow_the_log_time_down() {
        for every_us in [70, 999, 1_001, 1_900] {
            let mut ticker = ticker(SECOND);
            for entry in 1..=10_000 {
                let now = MonoTime::from_micros(entry * every_us);
                ticker.observe(ticker.stamp(now), now);
            }
            assert_eq!(ticker.latest, log_time(10 * every_us), "one entry every {every_us} µs");
        }
    }
}

//! The clock that sets the timestamps of entries. **The log time follows real time while the cluster has a leader**, also if
//! nothing is written, and it stands still while there is none.
//!
//! One rule keeps this: the clock is a stopwatch, which runs while its node leads and accepts writes. Time that it has not
//! counted is never counted later. The other nodes copy its readings, and the next leader continues from the latest.
//!
//! ```text
//!   leader      ──entry──────entry──────(idle)──reading──────reading──✗
//!   follower         ▼          ▼                  ▼            ▼      (outage)   leads ──▶ continues from that reading
//! ```
//!
//! The timestamp of an entry is a reading. A leader that appends nothing sends a [`Probe::Clock`](crate::probe::Probe::Clock)
//! instead, which needs no write. It appends a [`Payload::Tick`](consensus_api::Payload::Tick) only if the state machine has
//! asked for ticks.
//!
//! A follower of a protocol that [appends at any node](consensus_api::EngineInfo::appends_at_any_node) extrapolates the latest
//! reading, so its timestamps may lag. A time to live therefore also needs [timers](consensus_api::session::RenewalTimers).

use std::time::Duration;

use consensus_api::{LogIndex, LogTime, MonoTime, SharedEntry, Timing, Write};

/// The precision of [`LogTime`].
const PRECISION: Duration = Duration::from_millis(1);

/// Sets the timestamps of entries, and the times of ticks and of the readings that a leader sends.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LogClock {
    /// The longest time between two readings of an idle leader. A leader that is not stepped for longer was paused.
    reading_interval: Duration,
    tick_interval: Option<Duration>,
    is_running: bool,
    /// The latest reading, with the fractions of a millisecond that a timestamp lacks, and when it was taken or received.
    reading: Duration,
    read_at: MonoTime,
    /// The highest timestamp in this node's log, the index of its entry, and the highest committed timestamp.
    latest: LogTime,
    latest_index: LogIndex,
    committed: LogTime,
    /// When the interval before the next tick began, and when this leader last gave the others a reading.
    appended_at: MonoTime,
    published_at: MonoTime,
}

fn duration_of(time: LogTime) -> Duration {
    Duration::from_millis(time.millis)
}

impl LogClock {
    /// Creates a stopped clock that continues from a committed timestamp.
    pub fn new(committed: LogTime, timing: &Timing, now: MonoTime) -> LogClock {
        LogClock {
            reading_interval: timing.election_timeout,
            tick_interval: None,
            is_running: false,
            reading: duration_of(committed),
            read_at: now,
            latest: committed,
            latest_index: LogIndex::ZERO,
            committed,
            appended_at: now,
            published_at: now,
        }
    }

    /// Runs the clock from now on, or stops it. Call this in every step.
    pub fn set_running(&mut self, is_running: bool, now: MonoTime) {
        if self.is_running {
            (self.reading, self.read_at) = (self.read(now), now);
        } else if is_running {
            // The time since the latest reading is an outage, as far as this node knows.
            (self.read_at, self.published_at) = (now, now);
        }
        self.is_running = is_running;
    }

    /// The timestamp of an entry that is appended now.
    pub fn stamp(&self, now: MonoTime) -> LogTime {
        LogTime { millis: u64::try_from(self.read(now).as_millis()).unwrap_or(u64::MAX) }
    }

    fn read(&self, now: MonoTime) -> Duration {
        self.reading.saturating_add(now.since(self.read_at).min(self.reading_interval))
    }

    /// Copies a reading of the leader. A follower's clock may go back, so that it is not ahead when it takes over.
    pub fn observe_reading(&mut self, log_time: LogTime, now: MonoTime) {
        let reading = duration_of(log_time.max(self.latest));
        if !self.is_running || reading > self.read(now) {
            (self.reading, self.read_at) = (reading, now);
        }
    }

    /// Registers a write to the log. If it removes or replaces the entry with the latest timestamp, the committed timestamp
    /// becomes the latest. The remaining entries count again when they are committed.
    pub fn observe_write(&mut self, write: &Write, now: MonoTime) {
        if write.remove_from.is_some_and(|first| first <= self.latest_index) {
            self.discard_uncommitted(now);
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
            self.discard_uncommitted(now);
        }
        if entry.log_time > self.latest {
            (self.latest, self.latest_index) = (entry.log_time, entry.index);
            self.observe_reading(entry.log_time, now);
        }
    }

    /// Registers the timestamp of an installed snapshot, which may replace any entry.
    pub fn observe_snapshot(&mut self, log_time: LogTime, now: MonoTime) {
        self.observe_committed(log_time, now);
        self.discard_uncommitted(now);
    }

    /// Registers a committed timestamp.
    pub fn observe_committed(&mut self, log_time: LogTime, now: MonoTime) {
        self.committed = self.committed.max(log_time);
        if log_time > self.latest {
            self.latest = log_time;
            self.observe_reading(log_time, now);
        }
    }

    fn discard_uncommitted(&mut self, now: MonoTime) {
        self.latest_index = LogIndex::ZERO;
        if std::mem::replace(&mut self.latest, self.committed) > self.committed {
            self.observe_reading(self.committed, now);
        }
    }

    /// Returns the reading for the other nodes, if they have had none from this leader for `interval`.
    pub fn publish_after(&mut self, interval: Duration, now: MonoTime) -> Option<LogTime> {
        let is_due = self.is_running && now.since(self.published_at) >= interval;
        is_due.then(|| {
            self.published_at = now;
            self.stamp(now)
        })
    }

    /// Sets how often the log time must advance. `None` disables ticks.
    pub fn set_tick_interval(&mut self, interval: Option<Duration>) {
        self.tick_interval = interval.map(|interval| interval.max(PRECISION));
    }

    /// Records that an entry was appended.
    pub fn on_append(&mut self, now: MonoTime) {
        (self.appended_at, self.published_at) = (now, now);
    }

    /// Restarts the interval after a tick could not be appended.
    pub fn postpone_tick(&mut self, now: MonoTime) {
        self.appended_at = now;
    }

    /// When the next tick is due if no entry is appended before.
    pub fn tick_deadline(&self) -> MonoTime {
        self.tick_interval.map_or(MonoTime::NEVER, |interval| self.appended_at + interval)
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::SeededRandom;

    use super::*;

    fn at(millis: u64) -> MonoTime {
        MonoTime::from_micros(1000 * millis)
    }

    fn stopped() -> LogClock {
        LogClock::new(LogTime::default(), &Timing::default(), at(0))
    }

    #[test]
    fn the_clock_counts_exactly_the_time_in_which_a_node_leads() {
        for seed in 0..100 {
            let (mut random, mut clocks) = (SeededRandom::new(seed), [stopped(), stopped(), stopped()]);
            let (mut now, mut led) = (at(0), Duration::ZERO);
            for handovers in 0..20 {
                let leader = random.below(3) as usize;
                now = now + Duration::from_micros(random.below(60_000_000));
                clocks[leader].set_running(true, now);
                for _ in 0..random.below(200) {
                    let step = Duration::from_micros(random.below(50_000));
                    (now, led) = (now + step, led + step);
                    clocks[leader].set_running(true, now);
                }
                let reading = clocks[leader].publish_after(Duration::ZERO, now).unwrap_or_default();
                clocks[leader].set_running(false, now);
                clocks.iter_mut().for_each(|clock| clock.observe_reading(reading, now));
                // A reading has no fraction of a millisecond.
                assert!(
                    led - duration_of(reading) <= PRECISION * (handovers + 1),
                    "seed {seed}: {reading:?} after {led:?}"
                );
            }
        }
    }

    #[test]
    fn the_rest_of_a_pause_is_never_counted() {
        let mut clock = stopped();
        clock.set_running(true, at(0));
        clock.set_running(true, at(60_000));
        assert_eq!([60_000, 60_100].map(|now| clock.stamp(at(now)).millis), [500, 600]);
    }

    #[test]
    fn a_follower_extrapolates_the_latest_reading_for_one_interval() {
        let mut clock = stopped();
        clock.observe_reading(LogTime { millis: 9_000 }, at(100));
        assert_eq!([300, 60_000].map(|now| clock.stamp(at(now)).millis), [9_200, 9_500]);
    }
}

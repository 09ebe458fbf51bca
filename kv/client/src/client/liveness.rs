//! Decides when the connection for requests gets a [probe](crate::silence), which is a frame without requests. This module
//! does no I/O and reads no clock.
//!
//! ```text
//!   quiet ── a response is overdue ──▶ probe ── no byte in three checks ──▶ silent
//!     ▲                                  │                                    │
//!     └──────────── any byte ────────────┴────────────────────────────────────┘
//! ```
//!
//! A busy machine can stall a node, which then seems silent. [`StallTolerance`] keeps the client from leaving such a
//! node again and again.

use std::time::Duration;

use runtime::time::Instant;

use crate::silence::{CHECK_MARGIN, Probe};
use crate::wire::ServerMessage;

/// The maximum time between probes, unless responses usually take longer. A client that only watches sends probes at
/// this interval.
const PROBE_INTERVAL_MAX: Duration = Duration::from_millis(100);
/// The longest silence that counts as a stall. It is the default election timeout, after which the cluster itself
/// replaces a leader.
const STALL_MAX: Duration = Duration::from_millis(500);
/// The time in which the tolerance for stalls halves.
const TOLERANCE_HALF_LIFE: Duration = Duration::from_secs(10);

/// What the client expects from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    Nothing,
    /// The changes of watches, which may come at any time.
    Changes,
    Responses,
}

/// The evidence that one node is running.
#[derive(Debug)]
pub(super) struct Liveness {
    /// When the last response arrived, or when a request was sent while none was outstanding.
    waiting_since: Instant,
    /// When a part of a request or of a response last arrived.
    progressed_at: Instant,
    /// The moving average of the time until the next response. It starts at the round trip time.
    usual_wait: Duration,
    /// The moving average of the time in which the node responds to a probe.
    round_trip: Duration,
    /// Whether `waiting_since` is the time of a request, so that the wait for its response covers a round trip.
    is_first_wait: bool,
    /// Whether the node has said that it may not read probes.
    is_busy: bool,
    probed_at: Instant,
    probe: Option<Probe>,
    /// The number of reads that had returned bytes before the probe.
    reads_before: u64,
}

impl Liveness {
    pub(super) fn new(round_trip: Duration, now: Instant) -> Liveness {
        Liveness {
            waiting_since: now,
            progressed_at: now,
            usual_wait: round_trip,
            round_trip,
            is_first_wait: false,
            is_busy: false,
            probed_at: now,
            probe: None,
            reads_before: 0,
        }
    }

    /// Records that the client has begun to wait for responses.
    pub(super) fn start_waiting(&mut self, now: Instant) {
        (self.waiting_since, self.is_first_wait) = (now, true);
    }

    pub(super) fn on_message(&mut self, message: &ServerMessage, now: Instant) {
        match message {
            ServerMessage::Responses(_) => self.on_response(now),
            ServerMessage::Alive => {
                // After a silence, the time would measure a stall.
                if !std::mem::take(&mut self.is_busy) && self.probe.is_some() && !self.is_silent() {
                    self.round_trip = average(self.round_trip, now.saturating_duration_since(self.probed_at));
                }
            }
            ServerMessage::Receiving => self.on_progress(now),
            ServerMessage::Busy => self.is_busy = true,
            ServerMessage::Leader(_) | ServerMessage::Members(_) | ServerMessage::Closed(_) => {}
        }
    }

    /// Records that a part of a frame has arrived, at the node or at the client.
    pub(super) fn on_progress(&mut self, now: Instant) {
        self.progressed_at = now;
    }

    /// Returns how long the client has been waiting without progress. A transfer over a slow link is progress, because it
    /// would take just as long with another node.
    pub(super) fn stagnated(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.waiting_since.max(self.progressed_at))
    }

    fn on_response(&mut self, now: Instant) {
        let waited = self.waited(now);
        // A handshake with an overloaded node overestimates the round trip, and a fast node gets no probes.
        if std::mem::take(&mut self.is_first_wait) && waited < self.round_trip {
            self.round_trip = average(self.round_trip, waited);
        }
        (self.usual_wait, self.waiting_since) = (average(self.usual_wait, waited), now);
    }

    /// Returns how long the client has been waiting for the next response.
    fn waited(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.waiting_since)
    }

    pub(super) fn usual_wait(&self) -> Duration {
        self.usual_wait
    }

    pub(super) fn is_silent(&self) -> bool {
        self.probe.as_ref().is_some_and(Probe::is_silent)
    }

    /// Returns whether the node is silent, but may yet turn out to have stalled.
    pub(super) fn may_be_stalled(&self, now: Instant) -> bool {
        self.is_silent() && now < self.probed_at + STALL_MAX
    }

    /// Returns when [`Liveness::check`] must be called next.
    ///
    /// A response is overdue after twice the usual wait, and each probe doubles the time until the next probe. So a
    /// slow node gets few probes.
    pub(super) fn next_check(&self, expected: Expected) -> Option<Instant> {
        let since = self.waiting_since.max(self.probed_at);
        match (&self.probe, expected) {
            (Some(probe), _) => Some(probe.check_due()),
            (None, Expected::Nothing) => None,
            (None, Expected::Changes) => Some(since + PROBE_INTERVAL_MAX),
            (None, Expected::Responses) => {
                Some(since + self.waited(since).clamp(CHECK_MARGIN, PROBE_INTERVAL_MAX).max(2 * self.usual_wait))
            }
        }
    }

    /// Starts a probe, or checks the current probe against the number of `reads` that have returned bytes. Returns whether the caller must send a probe.
    pub(super) fn check(&mut self, reads: u64, tolerance: &mut StallTolerance, now: Instant) -> bool {
        let Some(probe) = &mut self.probe else {
            (self.probe, self.probed_at, self.reads_before) = (Some(Probe::sent(self.round_trip, now)), now, reads);
            return true;
        };
        if reads > self.reads_before {
            if probe.is_silent() {
                tolerance.on_silence_ended(now.saturating_duration_since(self.probed_at), now);
            }
            self.probe = None;
        } else if self.is_busy {
            probe.postpone(now);
        } else {
            probe.on_missed(tolerance.at(now), now);
        }
        false
    }
}

fn average(so_far: Duration, sample: Duration) -> Duration {
    (so_far * 7 + sample) / 8
}

/// The silence that the client tolerates because nodes have stalled recently: twice the last stall that it took for a
/// failure, and less as time passes.
#[derive(Debug, Default)]
pub(super) struct StallTolerance {
    /// The length of that stall, and its end.
    last_stall: Option<(Duration, Instant)>,
}

impl StallTolerance {
    fn on_silence_ended(&mut self, silence: Duration, now: Instant) {
        if silence <= STALL_MAX {
            self.last_stall = Some((silence, now));
        }
    }

    fn at(&self, now: Instant) -> Duration {
        self.last_stall.map_or(Duration::ZERO, |(stall, ended)| {
            let half_lives = now.saturating_duration_since(ended).div_duration_f64(TOLERANCE_HALF_LIFE);
            stall.mul_f64(2.0 * 0.5_f64.powf(half_lives))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    /// A connection with an outstanding request, in virtual time.
    struct Harness {
        liveness: Liveness,
        tolerance: StallTolerance,
        reads: u64,
        probes: u64,
        now: Instant,
    }

    impl Harness {
        fn new(round_trip_ms: u32) -> Harness {
            let now = Instant::now();
            let liveness = Liveness { round_trip: round_trip_ms * MILLISECOND, ..Liveness::new(Duration::ZERO, now) };
            Harness { liveness, tolerance: StallTolerance::default(), reads: 0, probes: 0, now }
        }

        /// Lets time pass, and returns after how many milliseconds the node was first found silent.
        fn run(&mut self, duration_ms: u32, acknowledges: bool) -> Option<u32> {
            let mut silent_after_ms = None;
            for elapsed_ms in 1..=duration_ms {
                self.now += MILLISECOND;
                if acknowledges {
                    self.reads = self.probes;
                }
                if self.liveness.next_check(Expected::Responses).is_some_and(|due| due <= self.now) {
                    self.probes += u64::from(self.liveness.check(self.reads, &mut self.tolerance, self.now));
                }
                silent_after_ms = silent_after_ms.or(self.liveness.is_silent().then_some(elapsed_ms));
            }
            silent_after_ms
        }

        /// Lets the node respond after a stall, and sends the next request. Returns whether it was found silent.
        fn stall(&mut self, duration_ms: u32) -> bool {
            let was_silent = self.run(duration_ms, false).is_some();
            self.run(10, true);
            self.liveness = Liveness::new(Duration::ZERO, self.now);
            was_silent
        }
    }

    #[test]
    fn a_node_is_silent_after_three_round_trips_without_a_byte() {
        assert_eq!(Harness::new(0).run(1000, false), Some(20));
        assert_eq!(Harness::new(80).run(1000, false), Some(260));
    }

    #[test]
    fn a_slow_node_is_not_silent_and_gets_few_probes() {
        let mut harness = Harness::new(0);
        assert_eq!(harness.run(1000, true), None);
        assert!(harness.probes <= 15, "{}", harness.probes);
    }

    #[test]
    fn a_node_that_responds_as_slowly_as_usual_gets_no_probes() {
        let mut harness = Harness::new(0);
        let mut probes = Vec::new();
        for _ in 0..100 {
            harness.run(150, true);
            harness.liveness.on_response(harness.now);
            probes.push(harness.probes);
        }
        assert_eq!(probes[10], probes[99]);
    }

    #[test]
    fn the_round_trip_follows_the_probes_and_falls_with_fast_responses() {
        let mut harness = Harness::new(0);
        for _ in 0..20 {
            assert_eq!(harness.run(15, false), None);
            harness.liveness.on_message(&ServerMessage::Alive, harness.now);
            (harness.liveness.probe, harness.liveness.waiting_since) = (None, harness.now);
        }
        assert!((9 * MILLISECOND..=10 * MILLISECOND).contains(&harness.liveness.round_trip));
        for _ in 0..20 {
            harness.liveness.start_waiting(harness.now);
            harness.liveness.on_response(harness.now);
        }
        assert!(harness.liveness.round_trip < MILLISECOND);
    }

    #[test]
    fn a_node_is_not_silent_while_it_is_busy() {
        let mut harness = Harness::new(0);
        harness.liveness.on_message(&ServerMessage::Busy, harness.now);
        assert_eq!(harness.run(400, false), None);
        harness.liveness.on_message(&ServerMessage::Alive, harness.now);
        assert_eq!(harness.run(100, false), Some(15));
    }

    #[test]
    fn a_stall_of_the_client_counts_as_one_check() {
        let mut harness = Harness::new(0);
        harness.run(5, false);
        harness.now += Duration::from_secs(1);
        assert_eq!(harness.run(1, false), None);
    }

    #[test]
    fn repeated_stalls_are_tolerated_until_they_have_ceased() {
        let mut harness = Harness::new(0);
        assert_eq!((0..40).filter(|_| harness.stall(100)).count(), 1);
        harness.now += 6 * TOLERANCE_HALF_LIFE;
        assert_eq!(harness.run(100, false), Some(16));
    }

    #[test]
    fn a_long_pause_is_no_stall() {
        let mut harness = Harness::new(0);
        assert!(harness.stall(1000));
        assert_eq!(harness.run(100, false), Some(20));
    }
}

//! Decides whether a node is silent, as opposed to slow. This module does no I/O and reads no clock.
//!
//! A running node acknowledges every QUIC packet within a round trip, however long its requests take. A node that was
//! killed, paused or partitioned from the client acknowledges nothing. So when a response is overdue, the client sends
//! a probe, which is a frame without requests. The node is silent if no datagram arrives for three round trips.
//!
//! ```text
//!   quiet ── a response is overdue ──▶ probe ── no datagram in three checks ──▶ silent
//!     ▲                                  │                                        │
//!     └────────── any datagram ──────────┴────────────────────────────────────────┘
//! ```
//!
//! A busy machine can stall a node, which then seems silent. [`StallTolerance`] keeps the client from leaving such a
//! node again and again.

use std::time::{Duration, Instant};

/// The time between two checks, beyond a round trip. It covers the node's delayed acknowledgement and its scheduling.
const CHECK_MARGIN: Duration = Duration::from_millis(5);
/// The number of checks without a datagram after which a node is silent. QUIC repeats a lost probe within this time.
/// Checks are counted, and not their time, because a stall of the client itself must not count against the node.
const MISSED_CHECKS: u32 = 3;
/// The maximum time between probes. A connection that carries only watches is probed at this interval.
const PROBE_INTERVAL_MAX: Duration = Duration::from_millis(100);
/// The longest silence that counts as a stall. It is the default election timeout, after which the cluster itself
/// replaces a leader.
const STALL_MAX: Duration = Duration::from_millis(500);
/// The time in which the tolerance for stalls halves.
const TOLERANCE_HALF_LIFE: Duration = Duration::from_secs(10);

/// The counters and the round trip time of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub(super) received_datagrams: u64,
    /// The number of sent frames that the node must acknowledge.
    pub(super) sent_frames: u64,
    pub(super) round_trip: Duration,
}

/// What the client expects from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    Nothing,
    /// The changes of watches, which may come at any time.
    Changes,
    Responses,
}

/// A probe after which no datagram has arrived.
#[derive(Debug)]
struct Probe {
    before: Traffic,
    check_due: Instant,
    missed_checks: u32,
    is_silent: bool,
}

/// The evidence that one node is running.
#[derive(Debug)]
pub(super) struct Liveness {
    /// When the last response arrived, or when a request was sent while none was outstanding.
    waiting_since: Instant,
    /// The moving average of the time until the next response. It starts at the round trip time.
    usual_wait: Duration,
    probed_at: Instant,
    probe: Option<Probe>,
}

impl Liveness {
    pub(super) fn new(round_trip: Duration, now: Instant) -> Liveness {
        Liveness { waiting_since: now, usual_wait: round_trip, probed_at: now, probe: None }
    }

    /// Records that the client has begun to wait for responses.
    pub(super) fn start_waiting(&mut self, now: Instant) {
        self.waiting_since = now;
    }

    pub(super) fn on_response(&mut self, now: Instant) {
        self.usual_wait = (self.usual_wait * 7 + self.waited(now)) / 8;
        self.waiting_since = now;
    }

    /// Returns how long the client has been waiting for the next response.
    pub(super) fn waited(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.waiting_since)
    }

    pub(super) fn usual_wait(&self) -> Duration {
        self.usual_wait
    }

    pub(super) fn is_silent(&self) -> bool {
        self.probe.as_ref().is_some_and(|probe| probe.is_silent)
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
            (Some(probe), _) => Some(probe.check_due),
            (None, Expected::Nothing) => None,
            (None, Expected::Changes) => Some(since + PROBE_INTERVAL_MAX),
            (None, Expected::Responses) => {
                Some(since + self.waited(since).max(2 * self.usual_wait).clamp(CHECK_MARGIN, PROBE_INTERVAL_MAX))
            }
        }
    }

    /// Starts a probe, or checks the current probe. Returns whether the caller must send a probe.
    pub(super) fn check(&mut self, traffic: Traffic, tolerance: &mut StallTolerance, now: Instant) -> bool {
        let check_due = now + traffic.round_trip + CHECK_MARGIN;
        let Some(probe) = &mut self.probe else {
            self.probe = Some(Probe { before: traffic, check_due, missed_checks: 0, is_silent: false });
            self.probed_at = now;
            return true;
        };
        let silence = now.saturating_duration_since(self.probed_at);
        if traffic.received_datagrams > probe.before.received_datagrams {
            if probe.is_silent {
                tolerance.on_silence_ended(silence, now);
            }
            self.probe = None;
            return false;
        }
        // Flow control holds the probe back if an overloaded node has stopped reading. The node then has nothing to
        // acknowledge until QUIC's next keep-alive packet.
        probe.missed_checks += u32::from(traffic.sent_frames > probe.before.sent_frames);
        probe.is_silent |= probe.missed_checks >= MISSED_CHECKS && silence >= tolerance.at(now);
        probe.check_due = check_due;
        false
    }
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
        traffic: Traffic,
        now: Instant,
        /// Whether flow control holds probes back.
        is_blocked: bool,
    }

    impl Harness {
        fn new(round_trip_ms: u32) -> Harness {
            let (now, traffic) =
                (Instant::now(), Traffic { round_trip: round_trip_ms * MILLISECOND, ..Traffic::default() });
            Harness {
                liveness: Liveness::new(Duration::ZERO, now),
                tolerance: StallTolerance::default(),
                traffic,
                now,
                is_blocked: false,
            }
        }

        /// Lets time pass, and returns after how many milliseconds the node was first found silent.
        fn run(&mut self, duration_ms: u32, acknowledges: bool) -> Option<u32> {
            let mut silent_after_ms = None;
            for elapsed_ms in 1..=duration_ms {
                self.now += MILLISECOND;
                if acknowledges {
                    self.traffic.received_datagrams = self.traffic.sent_frames;
                }
                if self.liveness.next_check(Expected::Responses).is_some_and(|due| due <= self.now) {
                    let probes = self.liveness.check(self.traffic, &mut self.tolerance, self.now);
                    self.traffic.sent_frames += u64::from(probes && !self.is_blocked);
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
    fn a_node_is_silent_after_three_round_trips_without_a_datagram() {
        assert_eq!(Harness::new(0).run(1000, false), Some(20));
        assert_eq!(Harness::new(80).run(1000, false), Some(260));
    }

    #[test]
    fn a_slow_node_is_not_silent_and_gets_few_probes() {
        let mut harness = Harness::new(0);
        assert_eq!(harness.run(1000, true), None);
        assert!(harness.traffic.sent_frames <= 15, "{:?}", harness.traffic);
    }

    #[test]
    fn a_node_that_responds_as_slowly_as_usual_gets_no_probes() {
        let mut harness = Harness::new(0);
        let mut probes = Vec::new();
        for _ in 0..100 {
            harness.run(40, true);
            harness.liveness.on_response(harness.now);
            probes.push(harness.traffic.sent_frames);
        }
        assert_eq!(probes[10], probes[99]);
    }

    #[test]
    fn a_node_is_not_silent_while_flow_control_holds_the_probe_back() {
        let mut harness = Harness { is_blocked: true, ..Harness::new(0) };
        assert_eq!(harness.run(400, false), None);
        harness.traffic.sent_frames += 1;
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

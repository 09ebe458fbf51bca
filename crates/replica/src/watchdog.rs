//! Watches the loops that must never block: the engine's task, the applier and the receiver.
//!
//! These loops call nothing that may block on a file, on a pipe or on a lock that is held during I/O, and do no work
//! whose size a client chooses. Otherwise a full pipe or a hung disk would stop the node's heartbeats. Clippy rejects
//! such calls; see `clippy.toml`. Other delays are measured: a slow iteration is counted by its cause, and logged.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use consensus_api::{MonoTime, Stalls};

use crate::clock;

/// An iteration that takes longer is counted.
const SLOW_ITERATION: Duration = Duration::from_millis(50);
/// At most one slow iteration is logged in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The kind of a loop iteration, by thread and cause. An engine iteration is measured from when its timer was due, if
/// that is earlier, so a task that was scheduled late also counts as slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Iteration {
    EngineTimer,
    EngineMessage,
    EngineRequest,
    /// A report of another thread.
    EngineReport,
    ApplierEntries,
    /// The installation of a snapshot, whose duration grows with the snapshot's size.
    ApplierSnapshot,
    ApplierQuery,
    ReceiverMessages,
}

/// The thread and the cause of each kind of iteration, as the metrics name them.
pub const ITERATIONS: [(&str, &str); 8] = [
    ("engine", "timer"),
    ("engine", "message"),
    ("engine", "request"),
    ("engine", "report"),
    ("applier", "entries"),
    ("applier", "snapshot"),
    ("applier", "query"),
    ("receiver", "messages"),
];

#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    /// In the order of [`ITERATIONS`].
    slow_iterations: [AtomicU64; ITERATIONS.len()],
    logged_at: AtomicU64,
    /// When the engine's task ran last.
    pub(crate) engine: Since,
    /// When the oldest write that is in progress began.
    pub(crate) disk: Since,
    /// When the applier's current job or batch began.
    pub(crate) applier: Since,
    /// When the replica began to stop.
    pub(crate) stop: Since,
}

/// A moment that one thread sets and others read.
#[derive(Debug, Default)]
pub(crate) struct Since(AtomicU64);

impl Since {
    pub(crate) fn set(&self, moment: Option<MonoTime>) {
        self.0.store(moment.map_or(0, |moment| moment.micros), Ordering::Relaxed);
    }

    pub(crate) fn elapsed(&self, now: MonoTime) -> Duration {
        match self.0.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            micros => now.since(MonoTime::from_micros(micros)),
        }
    }
}

impl Watchdog {
    /// Records the end of an iteration, and counts it if it was slow.
    pub(crate) fn end(&self, iteration: Iteration, began: MonoTime) {
        let now = clock::now();
        let took = now.since(began);
        if took < SLOW_ITERATION {
            return;
        }
        self.slow_iterations[iteration as usize].fetch_add(1, Ordering::Relaxed);
        let logged_at = MonoTime::from_micros(self.logged_at.load(Ordering::Relaxed));
        if now.since(logged_at) >= LOG_INTERVAL {
            self.logged_at.store(now.micros, Ordering::Relaxed);
            let (thread, cause) = ITERATIONS[iteration as usize];
            tracing::warn!(
                thread,
                cause,
                ms = took.as_millis(),
                "slow iteration: the machine is overloaded or was paused"
            );
        }
    }

    pub(crate) fn slow_iterations(&self) -> [u64; ITERATIONS.len()] {
        std::array::from_fn(|kind| self.slow_iterations[kind].load(Ordering::Relaxed))
    }

    pub(crate) fn stalls(&self) -> Stalls {
        let now = clock::now();
        let mut stalls = Stalls::default();
        stalls.engine = self.engine.elapsed(now);
        stalls.disk = self.disk.elapsed(now);
        stalls.applier = self.applier.elapsed(now);
        stalls
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_slow_iterations_are_counted_each_under_its_cause() {
        let watchdog = Watchdog::default();
        watchdog.end(Iteration::EngineMessage, clock::now());
        watchdog.end(Iteration::ReceiverMessages, clock::now() - SLOW_ITERATION);
        watchdog.end(Iteration::ReceiverMessages, clock::now() - SLOW_ITERATION);
        watchdog.end(Iteration::ApplierQuery, clock::now() - SLOW_ITERATION);
        assert_eq!(watchdog.slow_iterations(), [0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!((ITERATIONS[6], ITERATIONS[7]), (("applier", "query"), ("receiver", "messages")));
    }

    #[test]
    fn a_part_that_is_busy_for_long_is_reported_as_stalled() {
        let watchdog = Watchdog::default();
        assert_eq!(watchdog.stalls(), Stalls::default());
        watchdog.disk.set(Some(clock::now() - Duration::from_secs(5)));
        let Stalls { engine, disk, applier, .. } = watchdog.stalls();
        assert!(disk >= Duration::from_secs(5) && (engine, applier) == Default::default());
        watchdog.disk.set(None);
        assert_eq!(watchdog.stalls(), Stalls::default());
    }
}

//! Three clocks: [`MonoTime`], a node's monotonic clock; [`LogTime`], the time in the log, which is the same at every
//! replica; and [`WallTime`], a node's wall clock, which only local reads use.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A reading of a node's monotonic clock, which also advances while the operating system is suspended, but may stop
/// while a hypervisor pauses the machine. Only differences within one node have a meaning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MonoTime {
    /// Microseconds since an arbitrary start.
    pub micros: u64,
}

impl MonoTime {
    /// A time that is later than every clock reading.
    pub const NEVER: MonoTime = MonoTime { micros: u64::MAX };

    /// Creates a reading from the number of microseconds since the clock's arbitrary start.
    pub const fn from_micros(micros: u64) -> MonoTime {
        MonoTime { micros }
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    pub fn since(self, earlier: MonoTime) -> Duration {
        Duration::from_micros(self.micros.saturating_sub(earlier.micros))
    }
}

impl Add<Duration> for MonoTime {
    type Output = MonoTime;

    fn add(self, rhs: Duration) -> MonoTime {
        let micros = u64::try_from(rhs.as_micros()).unwrap_or(u64::MAX);
        MonoTime { micros: self.micros.saturating_add(micros) }
    }
}

impl Sub<Duration> for MonoTime {
    type Output = MonoTime;

    fn sub(self, rhs: Duration) -> MonoTime {
        let micros = u64::try_from(rhs.as_micros()).unwrap_or(u64::MAX);
        MonoTime { micros: self.micros.saturating_sub(micros) }
    }
}

impl fmt::Display for MonoTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03}ms", self.micros / 1000, self.micros % 1000)
    }
}

/// The timestamp of an entry. It follows real time while the cluster has a leader, and stands still while it has none; see
/// `engine_core::log_clock`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogTime {
    /// Milliseconds since the log began.
    pub millis: u64,
}

/// A reading of a node's wall clock. The readings of two nodes are comparable as far as their clocks are synchronised.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WallTime {
    /// Microseconds since the Unix epoch.
    pub micros: u64,
}

impl WallTime {
    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    pub fn since(self, earlier: WallTime) -> Duration {
        Duration::from_micros(self.micros.saturating_sub(earlier.micros))
    }
}

impl Add<Duration> for WallTime {
    type Output = WallTime;

    fn add(self, rhs: Duration) -> WallTime {
        WallTime { micros: (MonoTime::from_micros(self.micros) + rhs).micros }
    }
}

impl Sub<Duration> for WallTime {
    type Output = WallTime;

    fn sub(self, rhs: Duration) -> WallTime {
        WallTime { micros: (MonoTime::from_micros(self.micros) - rhs).micros }
    }
}

//! Linearizable reads without a message, for nodes with synchronised clocks. **This mode is experimental.**
//!
//! Every node applies an entry only a fixed time H, the *hold*, after a quorum has stored it. A [quorum
//! read](crate::quorum_reads) that began that long ago is then still valid, and its reports have already arrived.
//!
//! ```text
//!   voters   store 7 ─────── report ── report ── report ── report ─▶        every 5 ms, with a timestamp
//!   any node │◀─────────────────────── H ───────────────────────▶│ applies 7
//!   reader              │◀──────────────────── H − δ ──────────────────▶│ a read arrives,
//!                       └ and uses the first reports after this time
//! ```
//!
//! **The assumption.** A wall clock that its node trusts is within δ/2 of the true time, and no monotonic clock runs more
//! than 11 % too fast. Otherwise reads can be stale. The log does not depend on clocks.
//!
//! The rules:
//!
//! 1. [Acknowledgements](crate::direct_acks) carry the time at which the voter's log held the entries. While a member has
//!    reads, each voter also sends it [`Position`]s. A voter's timestamps never decrease (`clock.rs`).
//! 2. Every node, whatever its own read mode, applies a committed entry once a write quorum has acknowledged it with timestamps
//!    at least H before the node's clock. At the latest, it does so H after it has learned of the commit (`hold.rs`).
//! 3. A read that arrives at time t uses reports with timestamps above t − H + δ. Its index is the lowest v such that an
//!    election quorum reports at most v, and that the current configuration decides v+1. The read is served once v is applied
//!    (`positions.rs`).
//! 4. A read that is not served within a heartbeat interval starts an ordinary quorum read as well.
//!
//! **Why it is linearizable.** Suppose that some node applied v+1 before the read arrived. A write quorum held v+1 at least H
//! earlier, so by those voters' clocks no later than t − H + δ. One of them is in the read's quorum. Its report is later, so it
//! includes v+1, as each engine's proof of quorum reads shows. `spec/LocalReads.tla` specifies the rules.
//!
//! Google's Spanner lets a write wait out the clocks' uncertainty (Corbett et al., OSDI 2012), and CockroachDB's global tables
//! also the time of replication (VanBenschoten et al., SIGMOD 2022). Quorum leases (Moraru et al., SoCC 2014) need no
//! synchronised clocks, but make each write wait for the farthest reader.

mod clock;
mod hold;
mod positions;

use std::time::Duration;

use consensus_api::{EngineConfig, EngineOption, Era, LogId, OptionKind, StoreId, WallTime};
use serde::{Deserialize, Serialize};

pub(crate) use self::clock::WallClock;
pub(crate) use self::hold::Hold;
pub(crate) use self::positions::Positions;

const HOLD: &str = "local-reads-hold-ms";
const SKEW: &str = "local-reads-clock-skew-ms";

/// The hold H, which switches local reads on. Choose the longest one-way delay from a member to its nearest majority, plus δ
/// and the interval of the reports. A shorter hold is safe, and makes reads wait for the difference.
pub const LOCAL_READS_HOLD_MS: EngineOption = EngineOption {
    name: HOLD,
    help: "Experimental: every node applies an entry this long after a quorum has stored it, so that reads can be local.",
    kind: OptionKind::Optional { max: 1000, needs: Some(SKEW) },
    must_agree: true,
};

/// The bound δ. It has no default, because reads are stale if it is wrong.
pub const LOCAL_READS_CLOCK_SKEW_MS: EngineOption = EngineOption {
    name: SKEW,
    help: "The maximum difference between two wall clocks. Local reads can be stale if the clocks differ by more.",
    kind: OptionKind::Optional { max: 1000, needs: Some(HOLD) },
    must_agree: true,
};

/// The interval of a voter's [`Position`]s. A read that meets a write waits for up to this time.
pub const LOCAL_READS_INTERVAL_MS: EngineOption = EngineOption {
    name: "local-reads-interval-ms",
    help: "How often a voter reports the end of its log to each member that has had a local read in the last 10 s.",
    kind: OptionKind::Number { default: 5, min: 1, max: 1000 },
    must_agree: false,
};

/// Lets the kernel's bound on the clock's error decide whether a node trusts its clock.
pub const LOCAL_READS_CHECK_CLOCK: EngineOption = EngineOption::optimisation(
    "local-reads-check-clock",
    "A node trusts its clock only while the kernel bounds its error. Switch this off only if all nodes share one clock.",
);

/// A message of local reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LocalReadsMessage {
    /// Asks a voter for its positions.
    Subscribe,
    /// Reports where the sender's log ends.
    Position(Position),
}

/// Where a voter's log has ended at some time. It promises nothing, and waits for no write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The voter's clock.
    pub at: WallTime,
    /// The [end of the log](consensus_api::QuorumView::last).
    pub last: LogId,
    /// The voter's era. Each era's protocol has its own rules for reports.
    pub era: Era,
    /// The voter's store id.
    pub store: Option<StoreId>,
}

/// The values of the options at this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Settings {
    pub(crate) hold: Duration,
    pub(crate) skew: Duration,
    pub(crate) interval: Duration,
    checks_clock: bool,
}

impl Settings {
    /// Returns `None` if local reads are off.
    pub(crate) fn of(config: &EngineConfig) -> Option<Settings> {
        let millis = |option| Duration::from_millis(config.options.number(option));
        let settings = Settings {
            hold: millis(&LOCAL_READS_HOLD_MS),
            skew: millis(&LOCAL_READS_CLOCK_SKEW_MS),
            interval: millis(&LOCAL_READS_INTERVAL_MS),
            checks_clock: config.options.is_on(&LOCAL_READS_CHECK_CLOCK),
        };
        (!settings.hold.is_zero()).then_some(settings)
    }
}

#[cfg(test)]
impl Settings {
    const EXAMPLE: Settings = Settings {
        hold: Duration::from_millis(100),
        skew: Duration::from_millis(10),
        interval: Duration::from_millis(5),
        checks_clock: true,
    };
}

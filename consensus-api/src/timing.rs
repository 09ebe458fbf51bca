//! The timing settings of an engine: heartbeats, elections and leases.

use std::time::Duration;

/// Timeouts of the failure detector.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Timing {
    /// How often a leader sends heartbeats.
    pub heartbeat_interval: Duration,
    /// The minimum time without a leader before a node campaigns. The actual timeout is random, from one to two times
    /// this value.
    pub election_timeout: Duration,
    /// Enables pre-vote: before a campaign, a node asks the voters whether they would vote for it, so that a node that
    /// returns from a partition does not disturb a working leader (Raft thesis §9.6; before Prepare in Multi-Paxos).
    pub pre_vote: bool,
    /// Enables check-quorum: a leader steps down if no quorum responds for an election timeout, and voters with an
    /// active leader vote for no other node (Raft thesis §6.2).
    pub check_quorum: bool,
    /// Enables leases for reads. An earlier lease grant stays valid even if this is `None`
    /// (`engine_core::lease`).
    pub lease: Option<LeaseTiming>,
}

impl Timing {
    /// Returns these settings as `change` alters them. Use it in place of a struct expression, since later versions may
    /// add fields.
    #[must_use]
    pub fn with(mut self, change: impl FnOnce(&mut Timing)) -> Timing {
        change(&mut self);
        self
    }

    /// Returns whether a leader without a quorum steps down. This is always true with leases: a leader without a quorum
    /// loses its lease and could only delay its clients' reads.
    pub fn checks_quorum(&self) -> bool {
        self.check_quorum || self.lease.is_some()
    }
}

/// The assumption behind leases (`engine_core::lease`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct LeaseTiming {
    /// The maximum drift of a node's clock, in parts per million. Quartz clocks stay below 200, and a clock that ntpd
    /// corrects may reach 1,000. chrony corrects a large offset at up to 83,333, unless its `maxslewrate` is lowered. The
    /// clock of a paused virtual machine may stop, which exceeds every bound.
    pub clock_drift_ppm: u32,
}

impl LeaseTiming {
    /// Returns these settings as `change` alters them. Use it in place of a struct expression, since later versions may
    /// add fields.
    #[must_use]
    pub fn with(mut self, change: impl FnOnce(&mut LeaseTiming)) -> LeaseTiming {
        change(&mut self);
        self
    }
}

impl Default for LeaseTiming {
    fn default() -> LeaseTiming {
        LeaseTiming { clock_drift_ppm: 10_000 }
    }
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            heartbeat_interval: Duration::from_millis(50),
            election_timeout: Duration::from_millis(500),
            pre_vote: true,
            check_quorum: true,
            lease: None,
        }
    }
}

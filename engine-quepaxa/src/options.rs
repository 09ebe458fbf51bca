//! The options of QuePaxa. The hedging delay affects neither safety nor liveness, so the members may differ in it.

use std::time::Duration;

use consensus_api::{EngineOption, EngineOptions, OptionKind};
use engine_core::direct_acks::DIRECT_ACKS;
use engine_core::local_reads::{
    LOCAL_READS_CHECK_CLOCK, LOCAL_READS_CLOCK_SKEW_MS, LOCAL_READS_HOLD_MS, LOCAL_READS_INTERVAL_MS,
};

/// The hedging delay δ, in microseconds. With zero, δ is four times the node's round trip to a majority with a sync,
/// and at least a tenth of a heartbeat interval.
pub const HEDGING_DELAY_US: EngineOption = EngineOption {
    name: "hedging-delay-us",
    help: "How long a node waits for the leader before it proposes a command itself, in µs; 0 adapts it to the latency.",
    kind: OptionKind::Number { default: 0, min: 0, max: 60_000_000 },
    must_agree: false,
};

pub(crate) const ALL: &[EngineOption] = &[
    HEDGING_DELAY_US,
    DIRECT_ACKS,
    LOCAL_READS_HOLD_MS,
    LOCAL_READS_CLOCK_SKEW_MS,
    LOCAL_READS_INTERVAL_MS,
    LOCAL_READS_CHECK_CLOCK,
];

/// Returns the fixed hedging delay, or `None` if the delay adapts to the latency.
pub(crate) fn hedging_delay(options: &EngineOptions) -> Option<Duration> {
    Some(Duration::from_micros(options.number(&HEDGING_DELAY_US))).filter(|delay| !delay.is_zero())
}

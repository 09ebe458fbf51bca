//! The options of QuePaxa. No value affects safety or liveness, so the members may differ in them.

use std::time::Duration;

use consensus_api::{EngineOption, EngineOptions, OptionKind};
pub use engine_core::REPLACE_SLOW_LEADER;

/// The hedging delay δ, in microseconds. With zero, δ is four times the node's round trip to a majority with a sync,
/// and at least a tenth of a heartbeat interval.
pub const HEDGING_DELAY_US: EngineOption = EngineOption {
    name: "hedging-delay-us",
    help: "How long a node waits for the leader before it proposes a command itself, in µs; 0 adapts it to the latency.",
    kind: OptionKind::Number { default: 0, min: 0, max: 60_000_000 },
    must_agree: false,
};

pub(crate) const ALL: &[EngineOption] = &[HEDGING_DELAY_US];

/// The values of the options at this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Options {
    /// `None` if the delay adapts to the latency.
    pub(crate) hedging_delay: Option<Duration>,
    pub(crate) replace_slow_leader: bool,
}

impl Options {
    pub(crate) fn of(options: &EngineOptions) -> Options {
        let delay = Duration::from_micros(options.number(&HEDGING_DELAY_US));
        Options {
            hedging_delay: (!delay.is_zero()).then_some(delay),
            replace_slow_leader: options.is_on(&REPLACE_SLOW_LEADER),
        }
    }
}

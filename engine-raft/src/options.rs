//! The options of Raft. With every optimisation off, the engine replicates as the thesis describes.

use consensus_api::{EngineOption, EngineOptions};
use engine_core::direct_acks::DIRECT_ACKS;
use engine_core::local_reads::{
    LOCAL_READS_CHECK_CLOCK, LOCAL_READS_CLOCK_SKEW_MS, LOCAL_READS_HOLD_MS, LOCAL_READS_INTERVAL_MS,
};
use engine_core::{CHECK_QUORUM, PRE_VOTE};

/// Lets a follower keep appends that arrive out of order. Without this option the follower rejects them, and the leader
/// sends everything after the gap again (thesis §10.2.2).
pub const EARLY_APPENDS: EngineOption = EngineOption::optimisation(
    "early-appends",
    "A follower keeps entries that arrive after a gap, so that the leader sends only the lost entries again.",
);

/// Lets a new leader assume that its peers have its log. Without this option its first command waits until a peer has
/// acknowledged the no-op, which takes a round trip and a sync.
pub const OPTIMISTIC_APPENDS: EngineOption = EngineOption::optimisation(
    "optimistic-appends",
    "A new leader sends entries without waiting for the reply to its first append.",
);

pub(crate) const ALL: &[EngineOption] = &[
    EARLY_APPENDS,
    OPTIMISTIC_APPENDS,
    PRE_VOTE,
    CHECK_QUORUM,
    DIRECT_ACKS,
    LOCAL_READS_HOLD_MS,
    LOCAL_READS_CLOCK_SKEW_MS,
    LOCAL_READS_INTERVAL_MS,
    LOCAL_READS_CHECK_CLOCK,
];

/// The values of the options at this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Options {
    pub(crate) early_appends: bool,
    pub(crate) optimistic_appends: bool,
}

impl Options {
    pub(crate) fn of(options: &EngineOptions) -> Options {
        Options { early_appends: options.is_on(&EARLY_APPENDS), optimistic_appends: options.is_on(&OPTIMISTIC_APPENDS) }
    }
}

//! The options of Raft. With every optimisation off, the engine replicates as the thesis describes.

use consensus_api::{EngineOption, EngineOptions};

/// A follower keeps appends that have overtaken others. Otherwise it rejects them, and the leader sends everything after
/// the gap again (thesis §10.2.2).
pub const EARLY_APPENDS: EngineOption = EngineOption::optimisation(
    "early-appends",
    "A follower keeps entries that arrive after a gap, so that the leader sends only the lost entries again.",
);

pub(crate) const ALL: &[EngineOption] = &[EARLY_APPENDS];

/// The values of the options at this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Options {
    pub(crate) early_appends: bool,
}

impl Options {
    pub(crate) fn of(options: &EngineOptions) -> Options {
        Options { early_appends: options.is_on(&EARLY_APPENDS) }
    }
}

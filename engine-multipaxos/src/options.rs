//! The options of Multi-Paxos. With every optimisation off, the engine follows "Paxos Made Simple".

use consensus_api::{EngineOption, EngineOptions, OptionKind};

/// Lamport's α. The default covers a round trip across an ocean at 40,000 entries per second, and equals the default
/// limit of uncommitted entries, which Raft has too. Nodes with different values would disagree on who votes.
pub const RECONFIGURATION_WINDOW: EngineOption = EngineOption {
    name: "reconfiguration-window",
    help: "The number of slots between a membership change and its effect (α), and the maximum number of open slots.",
    kind: OptionKind::Number { default: 4096, min: 1, max: 1 << 20 },
    must_agree: true,
};

pub(crate) const ALL: &[EngineOption] = &[RECONFIGURATION_WINDOW];

/// The values of the options at this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Options {
    pub(crate) reconfiguration_window: u64,
}

impl Options {
    pub(crate) fn of(options: &EngineOptions) -> Options {
        Options { reconfiguration_window: options.number(&RECONFIGURATION_WINDOW) }
    }
}

//! The options of Multi-Paxos. Each optimisation can be switched off, to compare the engine with "Paxos Made Simple".

use consensus_api::{EngineOption, EngineOptions, OptionKind};
use engine_core::direct_acks::DIRECT_ACKS;
use engine_core::local_reads::{
    LOCAL_READS_CHECK_CLOCK, LOCAL_READS_CLOCK_SKEW_MS, LOCAL_READS_HOLD_MS, LOCAL_READS_INTERVAL_MS,
};
use engine_core::{CHECK_QUORUM, PRE_VOTE};

/// The number of slots between a change of voters and its effect (Lamport's α). The default covers a round trip across
/// an ocean at 40,000 entries per second, and equals the default limit of uncommitted entries, which Raft has too.
/// Nodes with different values would disagree on who votes.
pub const RECONFIGURATION_WINDOW: EngineOption = EngineOption {
    name: "reconfiguration-window",
    help: "The number of slots between a membership change and its effect (α), and the maximum number of open slots.",
    kind: OptionKind::Number { default: 4096, min: 1, max: 1 << 20 },
    must_agree: true,
};

/// Lets a new leader and its followers identify values by slot and ballot, and fetch only the values that they lack.
pub const PROMISE_RANGES: EngineOption = EngineOption::optimisation(
    "promise-ranges",
    "A new leader and its followers identify values by slot and ballot, and fetch only those that they lack.",
);

/// Lets a candidate skip phase 2 for slots that a write quorum reports under one ballot.
pub const CHOSEN_BY_PROMISES: EngineOption = EngineOption::optimisation(
    "chosen-by-promises",
    "Slots that a write quorum reports under one ballot count as chosen, without phase 2.",
);

/// Lets a lagging node request several pages of values at a time. Without this option it requests one page at a time.
pub const PIPELINED_CATCH_UP: EngineOption =
    EngineOption::optimisation("pipelined-catch-up", "A node that lags requests several pages of values at a time.");

/// The maximum number of open slots while a new leader re-proposes inherited values. The default keeps a step far below
/// an election timeout, even if each entry takes 200 µs of CPU time.
pub const REPROPOSAL_SLICE: EngineOption = EngineOption {
    name: "reproposal-slice",
    help: "The maximum number of open slots while a new leader proposes the values of earlier ballots again.",
    kind: OptionKind::Number { default: 256, min: 1, max: 1 << 20 },
    must_agree: false,
};

/// Lets a membership change that alters no quorum take effect in the next slot. Members may differ in this option:
/// every slot has the same voters either way.
pub const IMMEDIATE_CHANGES: EngineOption = EngineOption::optimisation(
    "immediate-changes",
    "A membership change that alters no quorum takes effect in the next slot, not α slots later.",
);

/// Lets a leader send a change's no-ops and Prepare together with the change. Without this option the leader waits
/// until the change is chosen and the new voters have promised.
pub const PIPELINED_CHANGES: EngineOption = EngineOption::optimisation(
    "pipelined-changes",
    "A leader sends the no-ops of a membership change and the Prepare for its voters together with the change.",
);

pub(crate) const ALL: &[EngineOption] = &[
    RECONFIGURATION_WINDOW,
    PROMISE_RANGES,
    CHOSEN_BY_PROMISES,
    PIPELINED_CATCH_UP,
    REPROPOSAL_SLICE,
    IMMEDIATE_CHANGES,
    PIPELINED_CHANGES,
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
    pub(crate) reconfiguration_window: u64,
    pub(crate) promise_ranges: bool,
    pub(crate) chosen_by_promises: bool,
    pub(crate) pipelined_catch_up: bool,
    pub(crate) reproposal_slice: u64,
    pub(crate) immediate_changes: bool,
    pub(crate) pipelined_changes: bool,
}

impl Options {
    pub(crate) fn of(options: &EngineOptions) -> Options {
        Options {
            reconfiguration_window: options.number(&RECONFIGURATION_WINDOW),
            promise_ranges: options.is_on(&PROMISE_RANGES),
            chosen_by_promises: options.is_on(&CHOSEN_BY_PROMISES),
            pipelined_catch_up: options.is_on(&PIPELINED_CATCH_UP),
            reproposal_slice: options.number(&REPROPOSAL_SLICE),
            immediate_changes: options.is_on(&IMMEDIATE_CHANGES),
            pipelined_changes: options.is_on(&PIPELINED_CHANGES),
        }
    }
}

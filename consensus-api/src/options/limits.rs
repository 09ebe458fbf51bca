//! The options that limit and batch the writes of every `engine_core::ProtocolEngine`.

use super::{EngineOption, EngineOptions, OptionKind, OptionValue};
use crate::limits::Limits;

/// Whether the proposer's window follows the [pressure](crate::Pressure). If it is off, only the [`Limits`] hold writes back.
pub const ADMISSION: EngineOption = EngineOption::optimisation(
    "admission",
    "A node holds writes back while a disk, a link or the state machine is full.",
);

/// Whether the proposer packs concurrent commands into one entry.
pub const SHARED_ENTRIES: EngineOption = EngineOption::optimisation(
    "shared-entries",
    "Concurrent commands share a log entry, and wait up to 5 ms for that.",
);

/// Whether the proposer lets the clients of a closed loop share one round. It needs [`SHARED_ENTRIES`].
pub const GATHERING: EngineOption = EngineOption::optimisation(
    "gathering",
    "While up to 32 clients write again as soon as they have a reply, a shared entry waits for all of them.",
);

/// Overrides [`Limits::message_bytes_max`].
pub const MESSAGE_BYTES_MAX: EngineOption = EngineOption {
    name: "message-bytes-max",
    help: "The maximum size of the entries in one message. A larger entry is sent alone, so 1 turns batching off.",
    kind: OptionKind::Number { default: 1 << 20, min: 1, max: 1 << 20 },
    must_agree: false,
};

/// Overrides [`Limits::uncommitted_entries_max`].
pub const UNCOMMITTED_ENTRIES_MAX: EngineOption = count(
    "uncommitted-entries-max",
    "The maximum number of entries that a leader has proposed and not committed.",
    4096,
);

/// Overrides [`Limits::inflight_messages_max`].
pub const INFLIGHT_MESSAGES_MAX: EngineOption =
    count("inflight-messages-max", "The maximum number of unacknowledged messages with entries to one peer.", 1024);

const fn count(name: &'static str, help: &'static str, default: u64) -> EngineOption {
    EngineOption { name, help, kind: OptionKind::Number { default, min: 1, max: 1 << 16 }, must_agree: false }
}

/// Returns `limits`, overridden by the options that are set.
pub fn limits_with(limits: Limits, options: &EngineOptions) -> Limits {
    let given = |option| match options.given(option) {
        Some(OptionValue::Number(number)) => usize::try_from(number).ok(),
        _ => None,
    };
    Limits {
        uncommitted_entries_max: given(&UNCOMMITTED_ENTRIES_MAX).unwrap_or(limits.uncommitted_entries_max),
        inflight_messages_max: given(&INFLIGHT_MESSAGES_MAX).unwrap_or(limits.inflight_messages_max),
        message_bytes_max: given(&MESSAGE_BYTES_MAX).unwrap_or(limits.message_bytes_max),
        ..limits
    }
}

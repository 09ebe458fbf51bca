//! Installed snapshots that the engine does not know of yet. The driver and the simulator share this code.
//!
//! ```text
//!   tables replaced ──▶ log trimmed to them ──▶ SnapshotInstalled ──▶ engine        generation + 1
//!        │                                                              │
//!        └─ entries of earlier generations are skipped ◀─────────────────────┘ emits the entries that follow the snapshot
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use consensus_api::{AppliedMembership, AppliedState, Input, LogId, LogIndex, Membership};

/// The installations since the start of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Installations {
    /// Installed, but the log is not trimmed to them yet.
    waiting: VecDeque<AppliedState>,
    generation: u64,
    applied: LogIndex,
}

impl Installations {
    /// Creates an empty tracker for tables that have applied everything up to `applied`.
    pub fn new(applied: LogIndex) -> Installations {
        Installations { waiting: VecDeque::new(), generation: 0, applied }
    }

    /// Returns the number of installations that the engine knows of. Emitted entries carry this number, and the applier
    /// skips entries whose number differs from its own.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Records that the tables have applied everything up to `through`.
    pub fn applied(&mut self, through: LogIndex) {
        self.applied = through;
    }

    /// Records that a snapshot has replaced the tables. The log must be trimmed to the snapshot next.
    pub fn installed(&mut self, state: AppliedState) {
        self.applied = state.position.index;
        self.waiting.push_back(state);
    }

    /// Returns whether the log may be trimmed to `position`: the position must be applied, and the engine must know of
    /// every installation.
    pub fn may_trim(&self, position: LogId) -> bool {
        self.waiting.is_empty() && position.index <= self.applied
    }

    /// Returns the engine's input after the log was trimmed to `base`, for an installed or a local snapshot. Tables
    /// without a membership predate any membership change, so `current()` supplies their membership.
    pub fn trimmed<M>(&mut self, base: LogId, current: impl FnOnce() -> Arc<Membership>) -> Input<M> {
        let is_next = self.waiting.front().is_some_and(|state| state.position == base);
        match is_next.then(|| self.waiting.pop_front()).flatten() {
            Some(AppliedState { log_time, membership, duplicates, .. }) => {
                self.generation += 1;
                let membership = membership.unwrap_or_else(|| AppliedMembership::initial(current()));
                Input::SnapshotInstalled { base, log_time, membership, duplicates }
            }
            None => Input::Trimmed { base },
        }
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::Ballot;

    use super::*;

    fn at(index: u64) -> LogId {
        LogId { index: LogIndex(index), ballot: Ballot::ZERO }
    }

    #[test]
    fn the_log_is_not_trimmed_until_the_engine_has_heard_of_an_installation() {
        let mut installations = Installations::new(LogIndex(5));
        assert!(installations.may_trim(at(5)) && !installations.may_trim(at(6)));
        installations.installed(AppliedState { position: at(9), ..AppliedState::default() });
        assert!(!installations.may_trim(at(5)));
        assert!(matches!(installations.trimmed::<()>(at(9), Arc::default), Input::SnapshotInstalled { .. }));
        assert!(installations.may_trim(at(9)));
        assert_eq!(installations.generation(), 1);
    }

    #[test]
    fn a_trim_to_another_position_is_no_installation() {
        let mut installations = Installations::new(LogIndex(5));
        installations.installed(AppliedState { position: at(9), ..AppliedState::default() });
        assert_eq!(installations.trimmed::<()>(at(4), Arc::default), Input::Trimmed { base: at(4) });
        assert_eq!(installations.generation(), 0);
    }
}

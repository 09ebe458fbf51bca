//! Follows the writes and the commit index of a log, and finds the StopSign that ends its era.

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus_api::{
    AppliedMembership, Ballot, DuplicateFilter, EngineError, Entries, Era, LogId, LogIndex, LogTime, Membership,
    NodeId, Payload, Recovered, RecoveredLog, encode_ballot,
};

use crate::membership_log::MembershipLog;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct EraLog {
    commit: LogIndex,
    // The configurations, which decide whether a StopSign is void.
    configs: MembershipLog,
    // The StopSigns above `commit`, each with its members and the position of the next protocol.
    stop_signs: BTreeMap<LogIndex, (Arc<Membership>, u8)>,
}

impl EraLog {
    /// Restores the state from the tables, and advances it to the era of the hard state. The log's entries of earlier
    /// eras are all committed.
    pub(super) fn recovered(recovered: &Recovered, era: Era) -> Result<EraLog, EngineError> {
        let applied = recovered.applied.index;
        let mut log = EraLog {
            commit: applied,
            configs: MembershipLog::recovered(recovered.membership.clone(), applied, &recovered.log),
            stop_signs: recovered.log.stop_signs.iter().filter(|(index, _)| *index > applied).cloned().collect(),
        };
        let complete_through = recovered.log.ballots.first_hole(applied.next()).previous();
        while log.members().era < era {
            if !log.commit_through(complete_through) {
                let (stored, unended) = (era.number, log.members().era.number);
                let reason = format!("the hard state is of era {stored}, but era {unended} has no end");
                return Err(EngineError::Log { reason });
            }
        }
        Ok(log)
    }

    pub(super) fn commit(&self) -> LogIndex {
        self.commit
    }

    /// Returns the members and the era as of the commit index.
    pub(super) fn members(&self) -> &AppliedMembership {
        self.configs.committed()
    }

    /// Registers a write.
    pub(super) fn written(&mut self, remove_from: Option<LogIndex>, entries: &Entries) {
        if let Some(from) = remove_from {
            self.configs.remove_from(from);
            self.stop_signs.split_off(&from);
        }
        for (entry, last) in entries.ranges().filter(|(_, last)| *last > self.commit) {
            if last > entry.index {
                self.configs.remove_range(entry.index..=last);
                self.stop_signs.retain(|index, _| !(entry.index..=last).contains(index));
                continue;
            }
            self.configs.put(entry);
            match &entry.payload {
                Payload::StopSign { membership, position, .. } => {
                    self.stop_signs.insert(entry.index, (membership.clone(), *position))
                }
                _ => self.stop_signs.remove(&entry.index),
            };
        }
    }

    /// Commits the entries up to `index`, but not beyond the end of the era. Returns whether the next era has begun.
    pub(super) fn commit_through(&mut self, index: LogIndex) -> bool {
        while let Some(first) = self.stop_signs.first_entry().filter(|first| *first.key() <= index) {
            let (at, (membership, position)) = first.remove_entry();
            self.configs.commit_through(at);
            let mut members = self.members().clone();
            if members.end_era(at, &membership, position) {
                self.install(members, at);
                return true;
            }
        }
        self.configs.commit_through(index);
        self.commit = self.commit.max(index);
        false
    }

    /// Continues after `index` with these members, unless the commit index is already higher.
    pub(super) fn install(&mut self, members: AppliedMembership, index: LogIndex) {
        self.configs.install(members, index);
        self.commit = self.commit.max(index);
        self.stop_signs = self.stop_signs.split_off(&self.commit.next());
    }

    /// Returns the position before the era's first entry. It does not use the StopSign's ballot: Paxos nodes may hold
    /// the StopSign under different ballots, which Raft would mistake for a conflict.
    pub(super) fn era_start(&self) -> LogId {
        LogId { index: self.members().era_base, ballot: self.members().era.first_ballot() }
    }

    fn within_era(&self, position: LogId) -> LogId {
        if position.index > self.members().era_base { position } else { self.era_start() }
    }

    /// Returns the state of a protocol that has not voted in this era and has no entries after `base`. The log
    /// time and the duplicate filter are empty, since only the adapter around the protocol keeps them.
    pub(super) fn empty_after(&self, base: LogId) -> Recovered {
        let base = self.within_era(base);
        let hard_state = Some(encode_ballot(Ballot::new(base.ballot.round, NodeId::NONE)));
        let log = RecoveredLog { hard_state, commit: base.index, ..RecoveredLog::default() };
        let (log_time, duplicates) = (LogTime::default(), DuplicateFilter::default());
        Recovered { base, applied: base, log_time, membership: self.members().clone(), duplicates, log }
    }

    /// Returns the recovered state as the protocol sees it: as if earlier eras were applied and trimmed.
    pub(super) fn hide_earlier_eras(&self, mut recovered: Recovered) -> Recovered {
        let era_base = self.members().era_base;
        if recovered.membership.era < self.members().era {
            // A StopSign clears the filter.
            recovered.duplicates = DuplicateFilter::default();
        }
        recovered.base = self.within_era(recovered.base);
        recovered.applied = self.within_era(recovered.applied);
        recovered.membership = self.members().clone();
        recovered.log.ballots.trim(era_base);
        recovered.log.tail.retain(|entry| entry.index > era_base);
        recovered.log.memberships.retain(|(index, _)| *index > era_base);
        recovered.log.leaders.retain(|(index, _)| *index > era_base);
        recovered.log.slot_states.retain(|index, _| *index > era_base);
        recovered
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use consensus_api::{Data, EngineName, Entry, Epoch, RequestId, Serial};

    use super::*;

    const THIRD: Era = Era { number: 1, position: 2 };

    /// Returns a log in which each of two eras names a leader, and every entry has a slot state. Nothing is applied.
    fn switched_at_index_2() -> Recovered {
        let (id, engine) = (RequestId::default(), EngineName::new("third"));
        let stop_sign = Payload::StopSign { id, engine, membership: Arc::default(), position: THIRD.position };
        let leader = Payload::Leader(Epoch::default());
        let mut recovered = Recovered::blank(Membership::default());
        for (index, era, payload) in [(1, Era::FIRST, leader.clone()), (2, Era::FIRST, stop_sign), (3, THIRD, leader)] {
            let index = LogIndex(index);
            let ballot = Ballot::new(era.first_ballot().round + 1, NodeId(1));
            recovered.log.add(&Entry { index, ballot, log_time: LogTime::default(), payload });
            recovered.log.slot_states.insert(index, Default::default());
        }
        recovered
    }

    #[test]
    fn a_stop_sign_names_the_position_of_the_next_protocol() {
        let mut log = EraLog::recovered(&switched_at_index_2(), Era::FIRST).unwrap();
        assert!(log.commit_through(LogIndex(3)));
        assert_eq!((log.members().era, log.commit()), (THIRD, LogIndex(2)));
    }

    #[test]
    fn a_protocol_sees_no_leader_slot_state_or_hedged_command_of_an_earlier_era() {
        let mut recovered = switched_at_index_2();
        let hedged = Payload::Hedged { id: RequestId::default(), data: Data::default(), serial: Serial::default() };
        assert!(recovered.duplicates.admit(LogIndex(1), &hedged));
        let visible = EraLog::recovered(&recovered, THIRD).unwrap().hide_earlier_eras(recovered);
        assert_eq!(visible.log.leaders, [(LogIndex(3), Epoch::default())]);
        assert_eq!(visible.log.slot_states.into_keys().collect::<Vec<_>>(), [LogIndex(3)]);
        assert_eq!(visible.duplicates, DuplicateFilter::default());
    }
}

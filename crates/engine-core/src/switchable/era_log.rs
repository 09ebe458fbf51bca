//! Follows the writes and the commit index of a log, and finds the StopSign that ends its era.

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus_api::hard_state::encode_ballot;
use consensus_api::{
    AppliedMembership, Ballot, EngineError, Entries, Era, LogId, LogIndex, LogTime, Membership, NodeId, Payload,
    Recovered, RecoveredLog,
};

use crate::membership_log::MembershipLog;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct EraLog {
    commit: LogIndex,
    // The configurations, which decide whether a StopSign is void.
    configs: MembershipLog,
    // The StopSigns above `commit`.
    stop_signs: BTreeMap<LogIndex, Arc<Membership>>,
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
                let reason = format!("the hard state is of era {}, but era {} has no end", era.0, log.members().era.0);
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
                Payload::StopSign { membership, .. } => self.stop_signs.insert(entry.index, membership.clone()),
                _ => self.stop_signs.remove(&entry.index),
            };
        }
    }

    /// Commits the entries up to `index`, but not beyond the end of the era. Returns whether the next era has begun.
    pub(super) fn commit_through(&mut self, index: LogIndex) -> bool {
        while let Some(first) = self.stop_signs.first_entry().filter(|first| *first.key() <= index) {
            let (at, membership) = first.remove_entry();
            self.configs.commit_through(at);
            let mut members = self.members().clone();
            if members.end_era(at, &membership) {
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

    /// Returns the state of a protocol that has not voted in this era and has no entries after `base`.
    pub(super) fn empty_after(&self, base: LogId) -> Recovered {
        let base = self.within_era(base);
        let hard_state = Some(encode_ballot(Ballot::new(base.ballot.round, NodeId::NONE)));
        let log = RecoveredLog { hard_state, commit: base.index, ..RecoveredLog::default() };
        Recovered { base, applied: base, log_time: LogTime::default(), membership: self.members().clone(), log }
    }

    /// Returns the recovered state as the protocol sees it: as if earlier eras were applied and trimmed.
    pub(super) fn hide_earlier_eras(&self, mut recovered: Recovered) -> Recovered {
        let era_base = self.members().era_base;
        recovered.base = self.within_era(recovered.base);
        recovered.applied = self.within_era(recovered.applied);
        recovered.membership = self.members().clone();
        recovered.log.ballots.trim(era_base);
        recovered.log.tail.retain(|entry| entry.index > era_base);
        recovered.log.memberships.retain(|(index, _)| *index > era_base);
        recovered
    }
}

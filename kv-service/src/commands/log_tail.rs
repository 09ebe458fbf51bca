//! Examines the entries of a stopped node's log that its tables have not applied, for `inspect` and `recover`.
//!
//! A *hole* is an index at which the log may lack the entry that later entries follow. A Raft log has no holes: it is a
//! prefix of one leader's log, also above the commit index. A Multi-Paxos log has two kinds:
//!
//! ```text
//!   index    4    5    6    7    8      commit index 4
//!   ballot  1.1  1.1   ·   2.2  2.2
//!                 │    ╰─ missing
//!                 ╰─ possibly replaced: leader 2.2 may have chosen another value, which this node has not received
//! ```
//!
//! Above the commit index, only the values with the highest ballot in the log are known to belong to that leader's
//! sequence. The position of that ballot does not matter: a value of ballot 1.1 *after* a value of ballot 2.2 may
//! depend on a value that 2.2 has replaced. A value of a lower ballot may also be chosen, and the node cannot tell,
//! because the stored commit index lags. So such a value counts as a hole, but is not discarded. Up to the commit
//! index, ballots do not matter.
//!
//! A QuePaxa log has the same holes, with two differences. An entry with a slot state has had competing proposals, so
//! it is possibly replaced whatever its ballot. And a ballot without a node is not lower than the leader's ballot of
//! the same round: without a slot state, it marks a decided value.
//!
//! Any other protocol that extends the hard state gives its ballots a meaning of its own. In Fast Paxos, for example, a vote of the
//! highest ballot may have lost. So all its uncommitted entries are possibly replaced.

use consensus_api::{Era, HardState, LogIndex, NodeId};

use crate::engines;
use crate::store::disk::Inspection;

/// A summary of the entries above the applied index. It excludes void entries, which an installed snapshot, a
/// committed StopSign or the end of their epoch has made obsolete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LogTail {
    /// The index of the last entry, or the applied index if there are no entries.
    pub(super) last: LogIndex,
    /// The last index before the first hole, or `last` if there are no holes.
    pub(super) complete_through: LogIndex,
    pub(super) entries: u64,
    pub(super) missing: u64,
    pub(super) possibly_replaced: u64,
}

impl LogTail {
    pub(super) fn of(found: &Inspection) -> LogTail {
        let Some(ident) = &found.ident else { return LogTail::default() };
        let engines = engines::catalog();
        let info = |era| engines.info(engines.in_era(ident.owner.engine, era));
        let is_extended = found.hard_state.as_deref().and_then(HardState::extension).is_some();
        let has_own_ballots = is_extended && !info(found.era()).is_some_and(|engine| engine.has_leader_ballots);
        LogTail::with_engines(found, has_own_ballots, |era| info(era).is_some_and(|it| it.has_independent_slots))
    }

    fn with_engines(found: &Inspection, has_own_ballots: bool, has_independent_slots: impl Fn(Era) -> bool) -> LogTail {
        let mut tail = LogTail { last: found.applied, complete_through: found.applied, ..LogTail::default() };
        // The node stopped between the installation of a snapshot and the removal of the entries that it made void.
        let snapshot = found.installed.filter(|snapshot| snapshot.index == found.applied);
        if snapshot.is_some_and(|it| !has_independent_slots(it.ballot.era()) && found.ballots.conflicts_with(it)) {
            return tail;
        }
        // Entries of an earlier era than the tables' era follow a committed StopSign, so they are void too.
        let tables_era = found.members.as_ref().map_or(Era::FIRST, |members| members.era);
        let ranges = found.ballots.iter_from(found.applied.next()).take_while(|range| range.ballot.era() >= tables_era);
        // The same holds for entries of an earlier epoch, but valid entries may follow them.
        let epoch = found.members.as_ref().and_then(|members| members.epoch);
        let ranges = ranges.filter(|range| epoch.is_none_or(|epoch| range.ballot.round >= epoch.ballot.round));
        let ballots = found.ballot_ranges().map(|range| range.ballot).chain(found.installed.map(|it| it.ballot));
        let highest = ballots.fold(found.base.ballot, Ord::max);
        for range in ranges {
            tail.missing += range.first.0 - tail.last.next().0;
            tail.entries += range.last.0 - range.first.previous().0;
            // A node enters an era only when all its entries of earlier eras are committed.
            let era = range.ballot.era();
            let is_superseded = range.ballot < highest && era == found.era() && has_independent_slots(era);
            let is_leaderless = range.ballot.node == NodeId::NONE && range.ballot.round == highest.round;
            let is_superseded = is_superseded && !is_leaderless || has_own_ballots && era == found.era();
            let sure_through =
                if is_superseded { found.commit.clamp(range.first.previous(), range.last) } else { range.last };
            let contested = found.slot_states.range(range.first..).take_while(|index| **index <= sure_through);
            let contested: Vec<LogIndex> = contested.copied().filter(|_| era == found.era()).collect();
            if tail.holes() == 0 {
                tail.complete_through = contested.first().map_or(sure_through, |index| index.previous());
            }
            tail.possibly_replaced += contested.len() as u64;
            tail.possibly_replaced += range.last.0 - sure_through.0;
            tail.last = range.last;
        }
        tail
    }

    pub(super) fn holes(&self) -> u64 {
        self.missing + self.possibly_replaced
    }

    /// Describes the holes, for example "3 holes from index 5 on: 1 missing, 2 possibly replaced by another value".
    pub(super) fn describe_holes(&self) -> String {
        let LogTail { complete_through, missing, possibly_replaced, .. } = self;
        match self.holes() {
            0 => "0 holes".to_owned(),
            holes => format!(
                "{holes} hole{} from index {} on: {missing} missing, {possibly_replaced} possibly replaced by another value",
                if holes == 1 { "" } else { "s" },
                complete_through.next()
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use consensus_api::{AppliedMembership, Ballot, Epoch, HardState, LogId};

    use super::*;

    const RAFT: fn(Era) -> bool = |_| false;
    const PAXOS: fn(Era) -> bool = |_| true;

    /// Returns a ballot of node 1. The tens digit of `number` is the era, and the ones digit is the round.
    fn ballot(number: u32) -> Ballot {
        let era = Era { number: number / 10, position: u8::from(number >= 10) };
        Ballot::new(era.first_ballot().round + u64::from(number % 10), NodeId(1))
    }

    /// Returns a log with these ballots from index 1 on, where 0 is a missing entry. The node has promised the highest
    /// ballot.
    fn log(ballots: &[u32], commit: u64) -> Inspection {
        let mut found = Inspection { commit: LogIndex(commit), ..Inspection::default() };
        for (index, number) in (1..).zip(ballots).filter(|(_, number)| **number > 0) {
            found.ballots.set(LogIndex(index), ballot(*number));
        }
        promise(found, ballots.iter().copied().max().unwrap_or(0))
    }

    fn promise(found: Inspection, number: u32) -> Inspection {
        let hard_state = HardState { ballot: ballot(number), lease_grant: Default::default() };
        Inspection { hard_state: Some(hard_state.encode()), ..found }
    }

    /// Returns the last index before a hole, the last index, and the numbers of missing and possibly replaced entries.
    fn tail(found: &Inspection, engine: fn(Era) -> bool) -> [u64; 4] {
        let tail = LogTail::with_engines(found, false, engine);
        [tail.complete_through.0, tail.last.0, tail.missing, tail.possibly_replaced]
    }

    #[test]
    fn an_open_slot_below_the_highest_ballot_is_a_hole() {
        assert_eq!(tail(&log(&[1, 1, 1, 2], 1), PAXOS), [1, 4, 0, 2]);
        assert_eq!(tail(&log(&[1, 2, 1], 1), PAXOS), [2, 3, 0, 1]);
        assert_eq!(tail(&log(&[1, 2, 1], 2), PAXOS), [2, 3, 0, 1]);
        assert_eq!(tail(&log(&[1, 0, 0, 1, 2], 1), PAXOS), [1, 5, 2, 1]);
        assert_eq!(tail(&promise(log(&[1, 1, 1], 1), 2), PAXOS), [3, 3, 0, 0], "a promise replaces nothing");
    }

    #[test]
    fn with_ballots_of_the_protocol_each_open_slot_is_a_hole() {
        let tail = LogTail::with_engines(&log(&[1, 1, 1], 1), true, PAXOS);
        assert_eq!((tail.complete_through.0, tail.possibly_replaced), (1, 2));
    }

    #[test]
    fn chosen_slots_may_have_ballots_in_any_order() {
        assert_eq!(tail(&log(&[1, 3, 2, 1, 3], 4), PAXOS), [5, 5, 0, 0]);
        assert_eq!(tail(&Inspection { applied: LogIndex(4), ..log(&[1, 3, 2, 1, 3], 0) }, PAXOS), [5, 5, 0, 0]);
    }

    #[test]
    fn an_uncommitted_raft_tail_of_several_terms_has_no_holes() {
        assert_eq!(tail(&log(&[1, 1, 2, 3], 1), RAFT), [4, 4, 0, 0]);
    }

    #[test]
    fn entries_that_conflict_with_an_installed_snapshot_are_void_or_holes() {
        let installed = |number| Some(LogId { index: LogIndex(2), ballot: ballot(number) });
        let found = |number| Inspection { applied: LogIndex(2), installed: installed(number), ..log(&[1, 1, 1], 0) };
        assert_eq!([tail(&found(1), RAFT), tail(&found(2), RAFT)], [[3, 3, 0, 0], [2, 2, 0, 0]]);
        assert_eq!([tail(&found(1), PAXOS), tail(&found(2), PAXOS)], [[3, 3, 0, 0], [2, 3, 0, 1]]);
    }

    #[test]
    fn after_a_switch_only_the_current_era_can_have_replaced_entries() {
        let switched = log(&[1, 2, 11, 12], 0);
        assert_eq!(tail(&switched, |era| era.position == 0), [4, 4, 0, 0], "from Multi-Paxos to Raft");
        assert_eq!(tail(&switched, |era| era.position == 1), [2, 4, 0, 1], "from Raft to Multi-Paxos");
        assert_eq!(tail(&promise(log(&[1, 2], 0), 10), PAXOS), [2, 2, 0, 0], "before the new era's first entry");
    }

    #[test]
    fn entries_of_an_era_before_that_of_the_tables_are_void() {
        let members = Some(AppliedMembership { era: Era::FIRST.next(1), ..AppliedMembership::initial(Arc::default()) });
        for engine in [RAFT, PAXOS] {
            assert_eq!(tail(&Inspection { members: members.clone(), ..log(&[1, 1], 0) }, engine), [0; 4]);
        }
    }

    /// Returns a log without a hard state, with these rounds and nodes from index 1 on, and with these slot states.
    fn log_of_epochs(ballots: &[(u64, u64)], slot_states: &[u64]) -> Inspection {
        let slot_states = slot_states.iter().copied().map(LogIndex).collect();
        let mut found = Inspection { slot_states, ..Inspection::default() };
        for (index, (round, node)) in (1..).zip(ballots) {
            found.ballots.set(LogIndex(index), Ballot::new(*round, NodeId(*node)));
        }
        found
    }

    #[test]
    fn within_an_epoch_only_an_entry_with_a_slot_state_is_a_hole() {
        let ballots = [(2, 1), (2, 0), (2, 0), (2, 1), (2, 1)];
        assert_eq!(tail(&log_of_epochs(&ballots, &[]), PAXOS), [5, 5, 0, 0]);
        assert_eq!(tail(&log_of_epochs(&ballots, &[3, 5]), PAXOS), [2, 5, 0, 2]);
    }

    #[test]
    fn entries_of_an_epoch_before_that_of_the_tables_are_void() {
        let epoch = Some(Epoch { ballot: Ballot::new(3, NodeId(1)), boot: 1 });
        let members = Some(AppliedMembership { epoch, ..AppliedMembership::initial(Arc::default()) });
        let found = Inspection { members, ..log_of_epochs(&[(3, 0), (2, 2), (3, 1), (2, 0)], &[2]) };
        assert_eq!(tail(&found, PAXOS), [1, 3, 1, 0]);
    }
}

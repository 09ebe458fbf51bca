//! Decides when a committed entry may be applied: once a write quorum has held it for the time H.
//!
//! Timestamps show that soonest. But entries also arrive without them: after a restart, by catch-up, on QuePaxa's slow path,
//! and around a change. So an entry is also released once this node has known of its commit for the time H.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{BallotRange, LogIndex, MonoTime, NodeId, QuorumView, WallTime, WriteQuorum};

use super::{Settings, WallClock};
use crate::direct_acks::{AckCounts, Acknowledgement, CountableEntries};

/// The maximum number of a voter's acknowledgements that wait. Without the others, entries are only released later.
const ACKS_MAX: usize = 4096;
/// The times of releases are rounded up to this many microseconds, which bounds their number.
const RESOLUTION_US: u64 = 500;
/// Without timestamps, the hold is longer by this part of itself. The node's clock may then be far off, and a time daemon that
/// corrects it also speeds up the monotonic clock. Linux allows just over a tenth, and chrony uses a twelfth by default.
const SLEW_DIVISOR: u32 = 9;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Hold {
    settings: Settings,
    released: LogIndex,
    // The commit indexes above `released`, each with the time at which it is released without timestamps.
    commits: VecDeque<(MonoTime, LogIndex)>,
    // Each voter's acknowledgements that are not H old yet, with the time at which they will be.
    recent: BTreeMap<NodeId, VecDeque<(WallTime, Acknowledgement)>>,
    old: AckCounts,
}

impl Hold {
    pub(crate) fn new(settings: Settings, applied: LogIndex) -> Hold {
        Hold {
            settings,
            released: applied,
            commits: VecDeque::new(),
            recent: BTreeMap::new(),
            old: AckCounts::default(),
        }
    }

    pub(crate) fn released(&self) -> LogIndex {
        self.released
    }

    /// Records an acknowledgement with a timestamp.
    pub(crate) fn record(&mut self, from: NodeId, ack: Acknowledgement, held_at: WallTime) {
        let recent = self.recent.entry(from).or_default();
        if recent.len() < ACKS_MAX && ack.run.last > self.released {
            recent.push_back((held_at + self.settings.hold, ack));
        }
    }

    /// Releases the entries of an installed snapshot, which another node has applied.
    pub(crate) fn release_through(&mut self, index: LogIndex) {
        self.released = self.released.max(index);
        while self.commits.front().is_some_and(|(_, commit)| *commit <= self.released) {
            self.commits.pop_front();
        }
    }

    /// Records the commit index, and releases the entries whose commit this node has known for the time H.
    pub(crate) fn release_by_commit(&mut self, commit: LogIndex, now: MonoTime) {
        if commit > self.commits.back().map_or(self.released, |(_, known)| *known) {
            let wait: Duration = self.settings.hold + self.settings.hold / SLEW_DIVISOR;
            let due = MonoTime::from_micros((now + wait).micros.next_multiple_of(RESOLUTION_US));
            match self.commits.back_mut().filter(|(at, _)| *at == due) {
                Some((_, known)) => *known = commit,
                None => self.commits.push_back((due, commit)),
            }
        }
        if let Some((_, index)) = self.commits.iter().take_while(|(due, _)| *due <= now).last() {
            self.release_through(*index);
        }
    }

    /// Releases the committed entries that a write quorum has acknowledged at least H before `time`.
    pub(crate) fn release_by_timestamps(
        &mut self,
        time: WallTime,
        (view, write_quorum): (&QuorumView<'_>, WriteQuorum),
        entries: &CountableEntries,
    ) {
        for (node, recent) in &mut self.recent {
            while let Some((_, ack)) = recent.front().copied().filter(|(due, _)| *due <= time) {
                recent.pop_front();
                self.old.record(*node, ack, view.members);
            }
        }
        self.recent.retain(|node, _| view.members.contains(*node));
        // An earlier configuration has decided the entries up to `members_after`.
        let first = self.released.next();
        let own = entries.run_at(first).filter(|_| first > view.members_after && first <= view.commit);
        let committed = own.map(|run| BallotRange { first, last: run.last.min(view.commit), ..run });
        if let Some(stored) = committed.and_then(|run| self.old.stored(run, view.members, write_quorum)) {
            self.release_through(stored.last);
        }
    }

    /// Forgets the acknowledgements that wait. They cannot age while this node does not trust its clock.
    pub(crate) fn forget_timestamps(&mut self) {
        self.recent.clear();
    }

    /// Returns when further entries may be released.
    pub(crate) fn deadline(&self, clock: &WallClock) -> MonoTime {
        let Some((latest, _)) = self.commits.front() else { return MonoTime::NEVER };
        let next_old = self.recent.values().filter_map(|recent| Some(recent.front()?.0)).min();
        next_old.map_or(*latest, |due| clock.reaches(due).min(*latest))
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::Ballot;

    use super::*;

    #[test]
    fn the_hold_passes_although_a_time_daemon_speeds_the_clock_up_by_a_tenth() {
        let mut hold = Hold::new(Settings::EXAMPLE, LogIndex(0));
        let released = [0, 110_100, 112_000].map(|micros| {
            hold.release_by_commit(LogIndex(1), MonoTime::from_micros(micros));
            hold.released().0
        });
        assert_eq!(released, [0, 0, 1]);
    }

    #[test]
    fn a_bounded_number_of_early_acknowledgements_wait() {
        let mut hold = Hold::new(Settings::EXAMPLE, LogIndex(0));
        for last in (1..).map(LogIndex).take(2 * ACKS_MAX) {
            let run = BallotRange { first: LogIndex(1), last, ballot: Ballot::new(1, NodeId(1)) };
            hold.record(NodeId(2), Acknowledgement { run, store: None, held_at: None }, WallTime::default());
        }
        assert_eq!(hold.recent[&NodeId(2)].len(), ACKS_MAX);
    }
}

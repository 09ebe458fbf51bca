//! A value that a new Multi-Paxos leader has passed over is never committed: along the committed log, the ballots in which
//! the values were first proposed never decrease. In Raft and QuePaxa, the ballots of the entries show that.

use std::collections::BTreeMap;

use consensus_api::{Ballot, Entry, LogIndex, Payload, SharedEntry, Write};
use engine_multipaxos::message::NewLeader;

use super::{Violation, same_value, violated};

#[derive(Debug, Default)]
pub(super) struct PassedOver {
    /// The copies of the values above `through`, one for each ballot.
    accepted: BTreeMap<LogIndex, BTreeMap<Ballot, SharedEntry>>,
    /// The first slot in which each leader has inherited nothing.
    first_own: BTreeMap<Ballot, LogIndex>,
    through: LogIndex,
    /// The highest ballot that has introduced a committed value, and the index of that value.
    latest: (Ballot, LogIndex),
}

/// Returns the fact that a write stores, or else one that passes over nothing.
pub(super) fn new_leader_of(write: &Write) -> NewLeader {
    NewLeader::stored_in(write.hard_state.as_deref()).unwrap_or_default()
}

impl PassedOver {
    /// Records a write of a Multi-Paxos node.
    pub(super) fn written(&mut self, write: &Write) {
        let NewLeader { ballot, first } = new_leader_of(write);
        self.first_own.insert(ballot, first);
        for entry in write.entries.iter().filter(|it| it.index > self.through && it.payload != Payload::Noop) {
            self.accepted.entry(entry.index).or_default().insert(entry.ballot, entry.clone());
        }
    }

    /// Returns whether the leader of `latest`, or an earlier leader, has passed over a value in this slot and ballot.
    pub(super) fn contains(&self, latest: Ballot, (slot, accepted): (LogIndex, Ballot)) -> bool {
        let mut facts = self.first_own.range(..=latest).map(|(&ballot, &first)| NewLeader { ballot, first });
        facts.any(|fact| fact.passes_over(slot, accepted))
    }

    /// Checks an entry that a node applies.
    pub(super) fn committed(&mut self, entry: &Entry) -> Result<(), Violation> {
        if entry.index <= self.through {
            return Ok(());
        }
        self.through = entry.index;
        let copies = self.accepted.remove(&entry.index).unwrap_or_default();
        let ballots = Vec::from_iter(copies.values().filter(|it| same_value(it, entry)).map(|it| it.ballot));
        // A leader may introduce a value that equals an earlier leader's value for the same slot.
        let is_own = |ballot: &&Ballot| self.first_own.get(ballot).is_some_and(|first| *first <= entry.index);
        let Some(&origin) = ballots.iter().rfind(is_own).or(ballots.first()) else { return Ok(()) };
        let ((later, at), index) = (self.latest, entry.index);
        if origin < later {
            return violated!("passed over", "{index} has a value of leader {origin}, after leader {later}'s at {at}");
        }
        self.latest = (origin, index);
        Ok(())
    }
}

//! Direct acknowledgements: each voter acknowledges entries to every member, and each member counts the quorum itself.
//!
//! ```text
//!   without:  origin ──▶ leader ──▶ voters ──▶ leader ──▶ origin       four message delays
//!   with:     origin ──▶ leader ──▶ voters ──────────────▶ origin       three
//! ```
//!
//! An entry is committed by what a quorum has stored, and any node may observe that ("Paxos Made Simple" §2.3). The rules:
//!
//! 1. After a sync, a voter sends all members an [`Acknowledgement`] of the entries of its current round. So in Raft, only
//!    copies in the entry's own term count (figure 8 of the paper). The leader acknowledges too: its append proves nothing,
//!    because it is sent before the sync.
//! 2. A member commits the next entry if it holds the value of some ballot there, and a write quorum has acknowledged that
//!    index in the same ballot.
//! 3. Counting stops before an entry that changes the members, the leader or the era, and resumes once the change is in force.
//! 4. A member counts only in a ballot whose leader has sent an acknowledgement. That shows that the leader follows rule 5, so
//!    the members may differ in the option.
//! 5. The read index of such a leader covers every entry that it has sent. Otherwise a follower could reply to a put before
//!    the leader knows of the commit, and a get at the leader would miss the put.
//!
//! Acknowledgements are never repeated, and restart no timer. If one is lost, the leader's commit index arrives as usual.
//! `spec/LocalReads.tla` specifies the rules.

use std::collections::BTreeMap;

use consensus_api::{
    Ballot, BallotIndex, BallotRange, EngineOption, EngineOptions, LogIndex, Membership, NodeId, OptionError,
    OptionKind, Payload, StoreId, Timing, WallTime, Write, WriteQuorum,
};
use serde::{Deserialize, Serialize};

use crate::local_reads::LOCAL_READS_HOLD_MS;

/// The option that switches direct acknowledgements on. It is off by default, because the number of messages grows with the
/// square of the number of members. [Local reads](crate::local_reads) include it.
pub const DIRECT_ACKS: EngineOption = EngineOption {
    name: "direct-acks",
    help: "Voters acknowledge entries to all members, which saves a distant follower one message delay. Local reads always do so.",
    kind: OptionKind::Bool { default: false },
    must_agree: false,
};

/// Returns the name of the option by which a node sends and counts direct acknowledgements, if there is such an option.
pub fn enabled_by(options: &EngineOptions) -> Option<&'static str> {
    let has_hold = options.number(&LOCAL_READS_HOLD_MS) > 0;
    has_hold.then_some(LOCAL_READS_HOLD_MS.name).or(options.is_on(&DIRECT_ACKS).then_some(DIRECT_ACKS.name))
}

/// Checks that a node does not combine direct acknowledgements with leases. That would be safe, but useless.
///
/// # Errors
/// [`OptionError::Conflict`].
pub fn check_settings(options: &EngineOptions, timing: &Timing) -> Result<(), OptionError> {
    let Some(name) = enabled_by(options).filter(|_| timing.lease.is_some()) else { return Ok(()) };
    let reason = "a leader must then let each read wait for the pending writes";
    Err(OptionError::Conflict { name, other: "lease reads", reason })
}

/// States that the sender has durably stored the values of one ballot in a range of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Acknowledgement {
    /// The entries. They include earlier entries of the same ballot, so a later acknowledgement replaces a lost one.
    pub run: BallotRange,
    /// The sender's store id.
    pub store: Option<StoreId>,
    /// With local reads and a trusted clock, a time at which the sender's log already held the entries.
    pub held_at: Option<WallTime>,
}

/// Returns whether a message comes from the disk that the configuration names. Another disk has lost what was stored.
pub(crate) fn has_store(members: &Membership, node: NodeId, store: Option<StoreId>) -> bool {
    members.members.get(&node).is_some_and(|member| store.is_none_or(|store| store == member.store))
}

/// The entries that this process has written, and that may be counted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct CountableEntries {
    // An entry that may not be counted has a ballot without a node.
    ballots: BallotIndex,
}

impl CountableEntries {
    /// Registers a write. Returns the run to acknowledge, which contains the write's last countable entry.
    pub(crate) fn written(&mut self, write: &Write) -> Option<BallotRange> {
        if let Some(from) = write.remove_from {
            self.ballots.remove_from(from);
        }
        for (entry, last) in write.entries.ranges() {
            let is_change =
                matches!(entry.payload, Payload::Membership { .. } | Payload::StopSign { .. } | Payload::Leader(_));
            self.ballots.set_range(entry.index, last, if is_change { Ballot::ZERO } else { entry.ballot });
        }
        // In QuePaxa, such a slot may hold the leader's value although another proposal came first.
        for (index, _) in write.slot_states.iter().filter(|(_, state)| state.is_some()) {
            self.ballots.set(*index, Ballot::ZERO);
        }
        write.entries.ranges().rev().find_map(|(_, last)| self.run_at(last))
    }

    /// Returns the longest run of countable entries with one ballot that contains `index`.
    pub(crate) fn run_at(&self, index: LogIndex) -> Option<BallotRange> {
        self.ballots.range_at(index).filter(|run| run.ballot.node != NodeId::NONE)
    }

    /// Returns the last countable entry of a ballot above `commit`.
    pub(crate) fn last_of(&self, ballot: Ballot, commit: LogIndex) -> Option<LogIndex> {
        self.ballots.iter_from(commit.next()).rfind(|run| run.ballot == ballot).map(|run| run.last)
    }

    /// Forgets the entries up to `base`.
    pub(crate) fn trim(&mut self, base: LogIndex) {
        self.ballots.trim(base);
    }
}

/// The latest run that each member has acknowledged. It takes constant space, however early acknowledgements arrive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct AckCounts(BTreeMap<NodeId, (Option<StoreId>, BallotRange)>);

impl AckCounts {
    /// Records an acknowledgement, and forgets the nodes that are not members.
    pub(crate) fn record(&mut self, from: NodeId, ack: Acknowledgement, members: &Membership) {
        let Acknowledgement { run, store, .. } = ack;
        let (known_store, known) = self.0.entry(from).or_insert((store, run));
        let is_contiguous = run.first <= known.last.next() && known.first <= run.last.next();
        if (*known_store, known.ballot) == (store, run.ballot) && is_contiguous {
            (known.first, known.last) = (known.first.min(run.first), known.last.max(run.last));
        } else if *known_store != store || (run.ballot, run.last) > (known.ballot, known.last) {
            (*known_store, *known) = (store, run);
        }
        self.0.retain(|node, _| members.contains(*node));
    }

    /// Returns whether the leader of this ballot has sent an acknowledgement in it.
    pub(crate) fn is_allowed(&self, ballot: Ballot) -> bool {
        self.0.get(&ballot.node).is_some_and(|(_, run)| run.ballot == ballot)
    }

    /// Returns the longest start of `run` that a write quorum has acknowledged.
    pub(crate) fn stored(&self, run: BallotRange, members: &Membership, size: WriteQuorum) -> Option<BallotRange> {
        let acknowledged = |node| {
            let (_, theirs) = self.0.get(&node).filter(|(store, _)| has_store(members, node, *store))?;
            (theirs.ballot == run.ballot && theirs.first <= run.first).then_some(theirs.last)
        };
        let last = members.quorums().for_writes(size).highest(acknowledged)?;
        (last >= run.first).then_some(BallotRange { last: last.min(run.last), ..run })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use consensus_api::{EngineName, Entry, Epoch, LogTime, Member, RequestId};

    use super::*;

    const BALLOT: Ballot = Ballot { round: 2, node: NodeId(1) };

    fn run(first: u64, last: u64) -> BallotRange {
        BallotRange { first: LogIndex(first), last: LogIndex(last), ballot: BALLOT }
    }

    /// Returns what two of three voters have stored of the entries 5 to 9.
    fn stored(acks: &[(u64, BallotRange, u8)]) -> Option<BallotRange> {
        let member = Member { address: "127.0.0.1:1".to_owned(), store: StoreId(1), priority: 0 };
        let (members, mut counts) =
            (Membership::of_voters((1..=3).map(|id| (NodeId(id), member.clone()))), AckCounts::default());
        for (node, run, store) in acks.iter().copied() {
            counts.record(
                NodeId(node),
                Acknowledgement { run, store: Some(StoreId(store.into())), held_at: None },
                &members,
            );
        }
        assert!(counts.0.len() <= 3);
        counts.stored(run(5, 9), &members, WriteQuorum::Majority)
    }

    #[test]
    fn only_acknowledgements_of_the_same_ballot_and_the_listed_disks_count() {
        let own = (1, run(1, 20), 1);
        assert_eq!(stored(&[own, (2, run(1, 7), 1)]), Some(run(5, 7)));
        assert_eq!(
            stored(&[own, (2, run(1, 20), 1), (2, run(1, 6), 1)]),
            Some(run(5, 9)),
            "up to what this node holds"
        );
        assert_eq!(stored(&[own, (2, BallotRange { ballot: Ballot::new(1, NodeId(1)), ..run(1, 7) }, 1)]), None);
        assert_eq!(stored(&[own, (2, run(6, 9), 1)]), None, "node 2 lacks entry 5");
        assert_eq!(stored(&[own, (2, run(1, 7), 2)]), None, "another disk");
        assert_eq!(stored(&[own, (4, run(1, 7), 1), (5, run(1, 7), 1), (6, run(1, 7), 1)]), None, "no members");
    }

    #[test]
    fn a_run_ends_at_a_change_and_at_a_slot_state() {
        let (id, engine) = (RequestId::default(), EngineName::new("raft"));
        check_runs_around(&Payload::Membership { id, membership: Arc::default() });
        check_runs_around(&Payload::StopSign { id, engine, membership: Arc::default(), position: 1 });
        check_runs_around(&Payload::Leader(Epoch::default()));
    }

    fn check_runs_around(change: &Payload) {
        let entry = |index| {
            let payload = if index == 3 { change.clone() } else { Payload::Tick };
            Arc::new(Entry { index: LogIndex(index), ballot: BALLOT, log_time: LogTime::default(), payload })
        };
        let slot_states = [(LogIndex(7), Some(Default::default()))].into();
        let write = Write { entries: (1..=7).map(entry).collect(), slot_states, ..Write::default() };
        let mut entries = CountableEntries::default();
        assert_eq!(entries.written(&write), Some(run(4, 6)));
        assert_eq!([2, 3, 7].map(|index| entries.run_at(LogIndex(index))), [Some(run(1, 2)), None, None]);
    }
}

//! Quorums: the sets of voters that may decide.
//!
//! Any two majorities of a configuration share a voter. In a joint configuration both halves must decide (Raft thesis
//! §4.3), so its quorums also share a voter with every quorum of either half. For other sizes see
//! [`WriteQuorum`](crate::WriteQuorum).

use std::collections::BTreeSet;

use crate::ids::NodeId;
use crate::write_quorum::WriteQuorum;

/// The quorums of a configuration: of one set of voters, or of two during a change. They are majorities unless
/// [`for_writes`](Self::for_writes) or a similar method sets another size.
#[derive(Clone, Copy, Debug)]
pub struct Quorums<'a> {
    incoming: &'a BTreeSet<NodeId>,
    outgoing: &'a BTreeSet<NodeId>,
    write_quorum: WriteQuorum,
    purpose: Purpose,
}

#[derive(Clone, Copy, Debug)]
enum Purpose {
    Write,
    Election,
    Progress,
}

/// The state of an election or another vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteResult {
    /// A quorum has agreed.
    Won,
    /// A quorum can no longer agree.
    Lost,
    /// The outcome depends on voters that have not responded yet.
    Pending,
}

impl<'a> Quorums<'a> {
    /// Creates the majorities of `incoming`, joint with `outgoing` unless that is empty.
    pub fn new(incoming: &'a BTreeSet<NodeId>, outgoing: &'a BTreeSet<NodeId>) -> Quorums<'a> {
        Quorums { incoming, outgoing, write_quorum: WriteQuorum::Majority, purpose: Purpose::Write }
    }

    /// Returns the write quorums of the same voters. Each intersects every election quorum.
    pub fn for_writes(self, write_quorum: WriteQuorum) -> Quorums<'a> {
        Quorums { write_quorum, purpose: Purpose::Write, ..self }
    }

    /// Returns the election quorums of the same voters. Each intersects every write quorum and every election quorum.
    pub fn for_elections(self, write_quorum: WriteQuorum) -> Quorums<'a> {
        Quorums { write_quorum, purpose: Purpose::Election, ..self }
    }

    /// Returns the sets of the same voters that can both elect a leader and commit.
    pub fn for_progress(self, write_quorum: WriteQuorum) -> Quorums<'a> {
        Quorums { write_quorum, purpose: Purpose::Progress, ..self }
    }

    fn size(&self, voters: usize) -> usize {
        match self.purpose {
            Purpose::Write => self.write_quorum.write_size(voters),
            Purpose::Election => self.write_quorum.election_size(voters),
            Purpose::Progress => self.write_quorum.progress_size(voters),
        }
    }

    fn halves(&self) -> impl Iterator<Item = &'a BTreeSet<NodeId>> {
        let outgoing = (!self.outgoing.is_empty()).then_some(self.outgoing);
        std::iter::once(self.incoming).chain(outgoing)
    }

    /// Returns whether the voters that satisfy `has` form a quorum. The result is false if there are no voters.
    pub fn reached(&self, has: impl Fn(NodeId) -> bool) -> bool {
        self.halves().all(|voters| {
            let yes = voters.iter().filter(|node| has(**node)).count();
            yes >= self.size(voters.len())
        })
    }

    /// Returns the highest value that a quorum has reached, where `of` returns the value of a voter. With match
    /// indexes, this is the index that Raft may commit (§5.3). Returns `T::default()` if there are no voters.
    pub fn highest<T: Ord + Copy + Default>(&self, of: impl Fn(NodeId) -> T) -> T {
        let of_half = |voters: &BTreeSet<NodeId>| {
            // Allocates only for unusually many voters.
            let (mut few, mut many) = ([T::default(); 8], Vec::new());
            let values = if voters.len() <= few.len() {
                &mut few[..voters.len()]
            } else {
                many.resize(voters.len(), T::default());
                &mut many[..]
            };
            values.iter_mut().zip(voters).for_each(|(value, node)| *value = of(*node));
            values.sort_unstable_by(|a, b| b.cmp(a));
            values.get(self.size(voters.len()) - 1).copied().unwrap_or_default()
        };
        self.halves().map(of_half).min().unwrap_or_default()
    }

    /// Returns the state of a vote, where `vote` returns a voter's response, if any.
    pub fn result(&self, vote: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
        if self.reached(|node| vote(node) == Some(true)) {
            VoteResult::Won
        } else if self.reached(|node| vote(node) != Some(false)) {
            VoteResult::Pending
        } else {
            VoteResult::Lost
        }
    }
}

/// The responses to a pre-vote, a vote or a Prepare. Only a voter's first response counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Votes {
    yes: BTreeSet<NodeId>,
    no: BTreeSet<NodeId>,
}

impl Votes {
    /// Records a node's response, unless the node has already responded.
    pub fn record(&mut self, node: NodeId, yes: bool) {
        if self.yes.contains(&node) || self.no.contains(&node) {
            return;
        }
        if yes {
            self.yes.insert(node)
        } else {
            self.no.insert(node)
        };
    }

    /// Returns the state of the vote under `quorums`. Responses from nodes that are not voters are ignored.
    pub fn result(&self, quorums: Quorums<'_>) -> VoteResult {
        quorums.result(
            |node| {
                if self.yes.contains(&node) { Some(true) } else { self.no.contains(&node).then_some(false) }
            },
        )
    }

    /// Returns the voters that have agreed.
    pub fn granted(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.yes.iter().copied()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn voters() -> impl Strategy<Value = BTreeSet<NodeId>> {
        prop::collection::btree_set((1_u64..10).prop_map(NodeId), 0..8)
    }

    /// Enumerates all subsets of the voters to find a majority that agrees.
    fn naive_majority(voters: &BTreeSet<NodeId>, yes: &BTreeSet<NodeId>) -> bool {
        let voters: Vec<NodeId> = voters.iter().copied().collect();
        (0_u32..1 << voters.len()).any(|subset| {
            let chosen: Vec<NodeId> =
                (0..voters.len()).filter(|bit| subset & (1 << bit) != 0).map(|bit| voters[bit]).collect();
            2 * chosen.len() > voters.len() && chosen.iter().all(|node| yes.contains(node))
        })
    }

    fn naive(incoming: &BTreeSet<NodeId>, outgoing: &BTreeSet<NodeId>, yes: &BTreeSet<NodeId>) -> bool {
        naive_majority(incoming, yes) && (outgoing.is_empty() || naive_majority(outgoing, yes))
    }

    proptest! {
        #[test]
        fn a_quorum_agrees_with_the_enumeration(incoming in voters(), outgoing in voters(), yes in voters()) {
            let quorums = Quorums::new(&incoming, &outgoing);
            prop_assert_eq!(quorums.reached(|node| yes.contains(&node)), naive(&incoming, &outgoing, &yes));
        }

        #[test]
        fn highest_returns_what_a_quorum_has_reached(
            incoming in voters(),
            outgoing in voters(),
            values in prop::collection::btree_map((1_u64..10).prop_map(NodeId), 0_u64..6, 0..10),
        ) {
            let quorums = Quorums::new(&incoming, &outgoing);
            let of = |node: NodeId| values.get(&node).copied().unwrap_or(0);
            let at_least = |value: u64| (1..10).map(NodeId).filter(|node| of(*node) >= value).collect();
            let expected = (0..6).rev().find(|value| naive(&incoming, &outgoing, &at_least(*value))).unwrap_or(0);
            prop_assert_eq!(quorums.highest(of), expected);
        }

        #[test]
        fn two_quorums_always_share_a_voter(
            incoming in voters(),
            outgoing in voters(),
            one in voters(),
            other in voters(),
        ) {
            let quorums = Quorums::new(&incoming, &outgoing);
            if quorums.reached(|node| one.contains(&node)) && quorums.reached(|node| other.contains(&node)) {
                let shared: BTreeSet<NodeId> = one.intersection(&other).copied().collect();
                prop_assert!(shared.iter().any(|node| incoming.contains(node)));
                prop_assert!(outgoing.is_empty() || shared.iter().any(|node| outgoing.contains(node)));
            }
        }

        #[test]
        fn the_vote_result_agrees_with_the_enumeration(
            incoming in voters(),
            outgoing in voters(),
            responses in prop::collection::btree_map((1_u64..10).prop_map(NodeId), any::<bool>(), 0..10),
        ) {
            let quorums = Quorums::new(&incoming, &outgoing);
            let mut votes = Votes::default();
            for (node, yes) in &responses {
                votes.record(*node, *yes);
                votes.record(*node, !*yes); // A second response changes nothing.
            }
            let said = |wanted: bool| -> BTreeSet<NodeId> {
                responses.iter().filter(|(_, yes)| **yes == wanted).map(|(node, _)| *node).collect()
            };
            let not_rejected: BTreeSet<NodeId> =
                (1..10).map(NodeId).filter(|node| !said(false).contains(node)).collect();
            let expected = if naive(&incoming, &outgoing, &said(true)) {
                VoteResult::Won
            } else if naive(&incoming, &outgoing, &not_rejected) {
                VoteResult::Pending
            } else {
                VoteResult::Lost
            };
            prop_assert_eq!(votes.result(quorums), expected);
            prop_assert_eq!(votes.granted().collect::<BTreeSet<_>>(), said(true));
        }
    }

    #[test]
    fn no_voters_decide_nothing() {
        let none = BTreeSet::new();
        assert!(!Quorums::new(&none, &none).reached(|_| true));
        let values: BTreeMap<NodeId, u64> = BTreeMap::new();
        assert_eq!(Quorums::new(&none, &none).highest(|node| values.get(&node).copied().unwrap_or(9)), 0);
    }
}

//! The history of every store as one node knows it, for the [check for rollbacks](crate::rollback_check).
//!
//! ```text
//!   what node 1 has seen of store 2:    run a7: 40 writes · run 5c: 90 writes
//!   an old copy of store 2:             run a7: 40 writes · run 5c: 60 writes                  it is behind
//!   the copy, after it has run:         run a7: 40 writes · run 5c: 60 writes · run e1: 500    it has forked
//! ```
//!
//! A *run* is one start of a store. Its id is random, and its count covers only synced writes. So everything that any
//! node has ever seen of a store is a prefix of that store's own history, unless the store went back in time.

use std::collections::BTreeMap;

use consensus_api::{HistoryUpdate, LogStore, Membership, NodeId, StoreError, StoreId, StoreStart, codec};
use serde::{Deserialize, Serialize};

/// The number of runs that a history keeps, which bounds the size of a greeting. Older evidence proves nothing.
const RUNS_MAX: usize = 64;
/// Former members are forgotten beyond this number of stores. It leaves room for the members before and after a change.
const STORES_MAX: usize = 2 * consensus_api::MEMBERS_MAX;

/// One start of a store, and how far it has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    /// A random number, which no other start of any store has.
    pub(crate) id: u64,
    /// The number of synced writes. It is final once a later run exists.
    pub(crate) writes: u64,
}

/// The latest run of each member, as the sender of a message knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionVector(pub(crate) Vec<Run>);

/// The runs of one store, with the oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct History {
    node: NodeId,
    /// The number of runs that were dropped before `earlier`.
    dropped: u32,
    earlier: Vec<Run>,
    latest: Run,
}

impl History {
    /// Returns a value by which histories are ordered, unless they have forked.
    fn length(&self) -> (u64, u64) {
        (u64::from(self.dropped) + self.earlier.len() as u64, self.latest.writes)
    }

    /// Returns whether this history contains everything in `other`, as far as both reach back.
    fn continues(&self, other: &History) -> bool {
        let own = |number: u64| self.earlier.get(usize::try_from(number.checked_sub(self.dropped.into())?).ok()?);
        let numbered = (u64::from(other.dropped)..).zip(&other.earlier);
        let has_earlier = numbered.into_iter().all(|(number, run)| own(number).is_none_or(|own| own == run));
        let (number, latest) = (other.length().0, other.latest);
        let same = if number == self.length().0 { Some(&self.latest) } else { own(number) };
        let has_latest = same.is_none_or(|own| own.id == latest.id && own.writes >= latest.writes);
        self.length() >= other.length() && has_earlier && has_latest
    }
}

/// How the knowledge of another node compares with that of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Agrees,
    /// The other node has seen something of this node's store that the store lacks.
    OwnStoreWentBack,
    /// The two nodes know different histories of this node's peer, so one of them has worked with an old copy.
    Forked(NodeId),
}

/// The histories of all stores that a node knows, including its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Histories(BTreeMap<StoreId, History>);

impl Histories {
    /// Reads what a log has stored. Returns `None` if the log cannot store histories.
    pub(crate) fn load(log: &(impl LogStore + ?Sized)) -> Result<Option<Histories>, StoreError> {
        let Some(stored) = log.history()? else { return Ok(None) };
        let runs = stored.runs.map(|runs| codec::decode(&runs)).transpose().map_err(StoreError::fatal)?;
        let mut histories: Histories = runs.unwrap_or_default();
        for stamp in stored.stamps {
            histories.advance(&codec::decode(&stamp).map_err(StoreError::fatal)?);
        }
        Ok(Some(histories))
    }

    /// Turns counts of starts into histories. All those starts of a store form its first run, in which each counts as a write.
    fn of_counted_starts(starts: &BTreeMap<NodeId, StoreStart>) -> Histories {
        let mut histories = Histories::default();
        for (node, start) in starts {
            // Every node must find the same id, so it depends only on the store's id, which is random too.
            let id = StoreStart { store: start.store, boots: 0, incarnation: 0 }.boot_id();
            histories.begin_run(*node, start.store, Run { id, writes: start.boots });
        }
        histories
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.values().map(|history| history.node)
    }

    /// Adds a run to the history of this node's own store.
    pub(crate) fn begin_run(&mut self, node: NodeId, store: StoreId, run: Run) {
        let Some(history) = self.0.get_mut(&store) else {
            self.0.insert(store, History { node, dropped: 0, earlier: Vec::new(), latest: run });
            return;
        };
        history.earlier.push(std::mem::replace(&mut history.latest, run));
        if history.earlier.len() == RUNS_MAX {
            history.earlier.remove(0);
            history.dropped += 1;
        }
    }

    /// Sets the number of synced writes in the current run of this node's own store.
    pub(crate) fn set_writes(&mut self, store: StoreId, writes: u64) {
        self.0.entry(store).and_modify(|history| history.latest.writes = writes);
    }

    /// Returns the latest runs of the members and of the store `own`.
    pub(crate) fn stamp(&self, own: Option<StoreId>, members: &Membership) -> VersionVector {
        let included = self.0.iter().filter(|(store, history)| is_in_use(**store, history, own, members));
        VersionVector(included.map(|(_, history)| history.latest).collect())
    }

    /// Returns whether all runs of a stamp are known, and have no more writes than they can have had. If not, only the
    /// whole histories can tell why.
    pub(crate) fn explains(&self, own: Option<StoreId>, stamp: &VersionVector) -> bool {
        stamp.0.iter().all(|run| match self.0.iter().find(|(_, history)| history.latest.id == run.id) {
            Some((store, history)) => Some(*store) != own || run.writes <= history.latest.writes,
            None => {
                let mut ended = self.0.values().flat_map(|history| &history.earlier);
                ended.any(|ended| ended.id == run.id && run.writes <= ended.writes)
            }
        })
    }

    /// Adopts the higher counts of a stamp. Returns whether it had any.
    pub(crate) fn advance(&mut self, stamp: &VersionVector) -> bool {
        let mut has_advanced = false;
        for History { latest, .. } in self.0.values_mut() {
            if let Some(run) = stamp.0.iter().find(|run| run.id == latest.id && run.writes > latest.writes) {
                (*latest, has_advanced) = (*run, true);
            }
        }
        has_advanced
    }

    pub(crate) fn compare(&self, own: Option<StoreId>, other: &Histories) -> Comparison {
        if let Some((store, seen)) = own.and_then(|own| other.0.get_key_value(&own))
            && !self.0.get(store).is_some_and(|history| history.continues(seen))
        {
            return Comparison::OwnStoreWentBack;
        }
        let mut shared = self.0.iter().filter_map(|(store, ours)| Some((ours, other.0.get(store)?)));
        let forked = shared.find(|(ours, theirs)| !ours.continues(theirs) && !theirs.continues(ours));
        forked.map_or(Comparison::Agrees, |(ours, _)| Comparison::Forked(ours.node))
    }

    /// Adopts the longer histories of a node that [agrees](Comparison::Agrees). Returns whether it has learnt of a run.
    pub(crate) fn merge(&mut self, own: Option<StoreId>, members: &Membership, other: Histories) -> bool {
        // What the other node knows must stay, because its stamps may name it.
        let is_spare = |(store, history): (&StoreId, &History)| {
            (!is_in_use(*store, history, own, members) && !other.0.contains_key(store)).then_some(*store)
        };
        let added = other.0.keys().filter(|store| !self.0.contains_key(store)).count();
        let excess = (self.0.len() + added).saturating_sub(STORES_MAX);
        let spare: Vec<StoreId> = self.0.iter().filter_map(is_spare).take(excess).collect();
        self.0.retain(|store, _| !spare.contains(store));
        let mut has_new_run = false;
        for (store, theirs) in other.0 {
            let ours = self.0.get(&store).map(History::length);
            if ours < Some(theirs.length()) {
                has_new_run |= ours.is_none_or(|(runs, _)| runs < theirs.length().0);
                self.0.insert(store, theirs);
            }
        }
        has_new_run
    }

    /// Returns the histories for a greeting: those that are in use, and as many others as [`STORES_MAX`] allows.
    pub(crate) fn bounded(&self, own: Option<StoreId>, members: &Membership) -> Histories {
        let mut all = Vec::from_iter(self.0.clone());
        all.sort_by_key(|(store, history)| std::cmp::Reverse((is_in_use(*store, history, own, members), *store)));
        Histories(all.into_iter().take(STORES_MAX).collect())
    }
}

fn is_in_use(store: StoreId, history: &History, own: Option<StoreId>, members: &Membership) -> bool {
    Some(store) == own || members.members.get(&history.node).is_some_and(|member| member.store == store)
}

/// Returns the nodes of which a log has recorded a start: the nodes that its node has met, or has heard of from others.
///
/// # Errors
/// Fails if the log cannot be read.
pub fn known_nodes(log: &impl LogStore) -> Result<Vec<NodeId>, StoreError> {
    Ok(Histories::load(log)?.unwrap_or_default().nodes().collect())
}

/// Gives a log that has no history yet the last start of each store, including its own, from the time before. So a copy that
/// lacks such a start is recognised too. Every store that a peer may have seen must do this before its replica starts.
///
/// # Errors
/// Fails if the log cannot be read or written.
pub fn begin_history(log: &impl LogStore, starts: &BTreeMap<NodeId, StoreStart>) -> Result<(), StoreError> {
    if starts.is_empty() || log.history()?.is_none_or(|stored| stored.runs.is_some()) {
        return Ok(());
    }
    let runs = codec::encode(&Histories::of_counted_starts(starts)).map_err(StoreError::fatal)?;
    let stamp = codec::encode(&VersionVector::default()).map_err(StoreError::fatal)?;
    log.write_with_history(&[], &HistoryUpdate { runs: Some(runs), stamp })
}

#[cfg(test)]
mod tests {
    use consensus_api::SeededRandom;

    use super::*;

    const STORE: StoreId = StoreId(2);

    /// Lets the store start or write a number of times. Returns its history after each step.
    fn live(mut histories: Histories, random: &mut SeededRandom, steps: usize) -> Vec<Histories> {
        let step = |_| {
            match histories.0.get(&STORE).map(|history| history.latest.writes) {
                Some(writes) if random.next_u64().is_multiple_of(2) => histories.set_writes(STORE, writes + 1),
                _ => histories.begin_run(NodeId(2), STORE, Run { id: random.next_u64(), writes: 0 }),
            }
            histories.clone()
        };
        (0..steps).map(step).collect()
    }

    #[test]
    fn a_store_continues_all_that_was_seen_of_it_however_often_it_starts() {
        for seed in 0..5 {
            let states = live(Histories::default(), &mut SeededRandom::new(seed), 3 * RUNS_MAX);
            for (step, now) in states.iter().enumerate() {
                assert!(now.0[&STORE].earlier.len() < RUNS_MAX);
                for seen in &states[..=step] {
                    assert_eq!(now.compare(Some(STORE), seen), Comparison::Agrees, "seed {seed}");
                    assert_eq!(seen.compare(None, now), Comparison::Agrees, "seed {seed}");
                }
            }
        }
    }

    #[test]
    fn an_old_copy_never_catches_up_by_starts_or_writes() {
        for seed in 0..50 {
            let random = &mut SeededRandom::new(seed);
            let states = live(Histories::default(), random, 10);
            let seen = &states[9];
            for mut copy in states[..9].iter().cloned().chain([Histories::default()]) {
                assert_eq!(copy.compare(Some(STORE), seen), Comparison::OwnStoreWentBack, "seed {seed}");
                assert!(!copy.explains(Some(STORE), &seen.stamp(Some(STORE), &Membership::default())), "seed {seed}");
                copy.begin_run(NodeId(2), STORE, Run { id: random.next_u64(), writes: 0 });
                for later in live(copy, random, 30) {
                    assert_eq!(later.compare(Some(STORE), seen), Comparison::OwnStoreWentBack, "seed {seed}");
                    assert_eq!(seen.compare(None, &later), Comparison::Forked(NodeId(2)), "seed {seed}");
                    assert!(!seen.explains(None, &later.stamp(Some(STORE), &Membership::default())), "seed {seed}");
                }
            }
        }
    }

    #[test]
    fn a_copy_that_lacks_a_counted_start_has_gone_back() {
        let after = |boots, incarnation| {
            Histories::of_counted_starts(&[(NodeId(2), StoreStart { store: STORE, boots, incarnation })].into())
        };
        let seen = after(5, 77);
        let went_back = Comparison::OwnStoreWentBack;
        for (boots, expected) in [(4, went_back), (5, Comparison::Agrees), (6, Comparison::Agrees)] {
            let mut own = after(boots, 0);
            assert_eq!(own.compare(Some(STORE), &seen), expected, "{boots} starts");
            own.begin_run(NodeId(2), STORE, Run { id: 1, writes: 100 });
            assert_eq!(own.compare(Some(STORE), &seen), expected, "{boots} starts and a run");
        }
    }

    #[test]
    fn former_members_are_forgotten_but_the_own_store_is_not() {
        let (mut histories, members) = (Histories::default(), Membership::default());
        histories.begin_run(NodeId(2), STORE, Run { id: 0, writes: 0 });
        for id in 3..300 {
            let mut other = Histories::default();
            other.begin_run(NodeId(id), StoreId(id.into()), Run { id, writes: 0 });
            assert!(histories.merge(Some(STORE), &members, other));
        }
        assert_eq!((histories.0.len(), histories.nodes().next()), (STORES_MAX, Some(NodeId(2))));
    }
}

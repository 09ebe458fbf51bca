use consensus_api::{Member, StoreId};

use super::*;

fn hashes(index: u64, hash: u64, state_hash: u64) -> AppliedHash {
    AppliedHash { index: LogIndex(index), hash, state_hash, state_index: LogIndex(index) }
}

/// Returns the hashes of a replica whose batches end at `ends`. From entry `changed` on, its log differs.
fn after_batches(ends: impl IntoIterator<Item = u64>, changed: u64) -> RecentHashes {
    let mut recent = RecentHashes::new(hashes(0, 0, 0));
    ends.into_iter().for_each(|end| recent.add(hashes(end, end + u64::from(end >= changed), 0)));
    recent
}

fn compare(own: &RecentHashes, other: &RecentHashes) -> Option<Outcome> {
    own.compare(&Vec::from(other.0.clone()))
}

#[test]
fn a_batch_ends_at_each_multiple_of_the_interval() {
    assert_eq!(batch_max(LogIndex(1)), 4096);
    assert_eq!(batch_max(LogIndex(4096)), 1);
    assert_eq!(batch_max(LogIndex(4097)), 4096);
}

#[test]
fn replicas_with_other_batches_are_compared_at_a_common_index() {
    let other = after_batches([100, 4096, 5000, 8192, 9000], u64::MAX);
    assert_eq!(compare(&after_batches([7, 4096, 8192, 12_288, 12_300], u64::MAX), &other), Some(Ok(LogIndex(8192))));
    let differs = compare(&after_batches([7, 4096, 8192, 12_288, 12_300], 5000), &other);
    assert_eq!(differs, Some(Err((LogIndex(8192), Difference::Entries))));
}

#[test]
fn an_idle_cluster_is_compared_at_its_last_index() {
    let other = after_batches([5, 9], u64::MAX);
    assert_eq!(compare(&after_batches([9], u64::MAX), &other), Some(Ok(LogIndex(9))));
    assert_eq!(compare(&after_batches([9], 6), &other), Some(Err((LogIndex(9), Difference::Entries))));
    assert_eq!(compare(&after_batches([8], 6), &other), None, "no common index yet");
}

#[test]
fn hashes_of_states_at_different_indexes_are_not_compared() {
    let earlier = AppliedHash { state_index: LogIndex(7), ..hashes(9, 0, 1) };
    assert_eq!(earlier.compare(&hashes(9, 0, 2)), None);
}

#[test]
fn the_number_of_hashes_is_bounded() {
    let recent = after_batches((1..=1000).map(|number| number * INTERVAL), u64::MAX);
    assert_eq!(recent.0.len(), HASHES_MAX);
    assert_eq!(recent.0.back().map(|last| last.index), Some(LogIndex(1000 * INTERVAL)));
}

/// Runs the nodes 1, 2 and so on, which agree at index 8 and have these states at index 9. Node 1 leads, and the first
/// `voters` nodes vote. Returns the nodes that stop, and whether each was outvoted.
fn stopped(voters: u64, states: &[u64]) -> Vec<(u64, bool)> {
    let member = |id: u64| (NodeId(id), Member { address: id.to_string(), store: StoreId(id.into()), priority: 0 });
    let membership = Membership::of_voters((1..=voters).map(member));
    let ids = || (1..=states.len() as u64).map(NodeId);
    let mut checks: BTreeMap<_, _> = ids().map(|id| (id, ConsistencyCheck::new(id, (0, 0), hashes(8, 0, 0)))).collect();
    let mut stopped = Vec::new();
    for round in 0..10 {
        if round == 2 {
            checks.values_mut().zip(states).for_each(|(check, state)| check.hashes.add(hashes(9, 0, *state)));
        }
        for from in ids() {
            let Some(report) = checks.get(&from).map(|check| check.report(&membership)) else { continue };
            checks.retain(|id, check| {
                let outcome =
                    if *id == from { Ok(()) } else { check.on_report(from, &report, &membership, Some(NodeId(1))) };
                outcome.map_err(|divergence| stopped.push((id.0, divergence.is_outvoted))).is_ok()
            });
        }
    }
    stopped
}

#[test]
fn a_replica_is_outvoted_only_by_a_majority_of_the_voters_that_agree_with_each_other() {
    assert_eq!(stopped(3, &[0, 0, 0]), []);
    assert_eq!(stopped(3, &[0, 0, 1]), [(3, true)]);
    assert_eq!(stopped(3, &[1, 0, 0]), [(1, true)], "a leader too");
    assert_eq!(stopped(1, &[0, 1, 1]), [(2, true), (3, true)], "learners do not count");
}

#[test]
fn without_a_majority_the_replicas_that_differ_from_the_leader_stop_undecided() {
    assert_eq!(stopped(3, &[0, 1]), [(2, false)], "node 3 is down");
    assert_eq!(stopped(3, &[0, 1, 2]), [(2, false), (3, false)]);
    assert_eq!(stopped(4, &[0, 0, 1, 1]), [(3, false), (4, false)]);
}

#[test]
fn builds_with_another_version_or_shape_compare_no_states() {
    let member = Member { address: String::new(), store: StoreId(1), priority: 0 };
    let membership = Membership::of_voters([(NodeId(1), member)]);
    let report = ConsistencyCheck::new(NodeId(1), (1, 7), hashes(8, 0, 0)).report(&membership);
    let stops = |build| {
        let mut check = ConsistencyCheck::new(NodeId(2), build, hashes(8, 0, 1));
        check.on_report(NodeId(1), &report, &membership, None).is_err()
    };
    assert_eq!([(1, 7), (2, 7), (1, 8)].map(stops), [true, false, false]);
}

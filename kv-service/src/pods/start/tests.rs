#![allow(clippy::unwrap_used)]

use consensus_api::{ClusterId, EngineName, Member, SnapshotId, StoreId, StoreOwner};
use kv_client::protocol::{MemberReply, MembersReply};

use super::*;

const CLUSTER: ClusterId = ClusterId(0xc1);

/// Returns the step of pod 1 in a set of three pods that has had a cluster.
fn step(stored: Option<&StoreIdent>, survey: Survey) -> Step {
    step_in(3, true, stored, survey)
}

fn step_in(size: usize, was_bootstrapped: bool, stored: Option<&StoreIdent>, survey: Survey) -> Step {
    let recorded = was_bootstrapped.then(|| CLUSTER.to_string());
    next_step(&PodNames::parse("db-1:7").unwrap(), Facts { stored, discarded: None, size, survey, recorded })
}

fn confirmed(ids: &[u64]) -> Survey {
    Survey::Confirmed { endpoint: "db-0:8".into(), members: members(ids) }
}

fn unconfirmed(ids: &[u64]) -> Survey {
    Survey::Unconfirmed { members: members(ids) }
}

/// Returns members of version 4. Each member's store has the number of its id.
fn members(ids: &[u64]) -> MembersReply {
    let member = |&id: &u64| MemberReply {
        id,
        address: format!("db-{}:7", id % 100 - 1),
        http: None,
        store: StoreId(id.into()).to_string(),
        voter: true,
        outgoing: false,
        priority: 0,
        matched_index: None,
        behind: None,
    };
    let (cluster_id, members) = (CLUSTER.to_string(), ids.iter().map(member).collect());
    MembersReply { version: 4, changing: false, leader_id: None, cluster_id, members }
}

fn directory(id: u64, cluster: Option<ClusterId>) -> StoreIdent {
    let owner = StoreOwner::new(NodeId(id), EngineName::new("raft"));
    let store = memory::MemoryStore::new(StoreId(id.into()), owner, kv_machine::read_applied);
    StoreIdent { cluster, ..consensus_api::Store::ident(&store) }
}

#[test]
fn a_blank_pod_bootstraps_only_if_nothing_shows_an_earlier_cluster() {
    assert_eq!(step_in(3, false, None, Survey::Silent), Step::Bootstrap);
    assert_eq!(step_in(3, false, None, unconfirmed(&[1, 2, 3])), Step::Wait(NO_QUORUM));
    assert_eq!(step_in(3, true, None, Survey::Silent), Step::Wait(NO_QUORUM));
    assert_eq!(step_in(1, false, None, Survey::Silent), Step::Wait(OUTSIDE_OF_SET));
}

#[test]
fn a_blank_pod_removes_its_former_self_and_joins_with_a_new_id() {
    assert_eq!(step(None, confirmed(&[1, 2, 3])), Step::Remove { endpoint: "db-0:8".into(), id: 2 });
    assert_eq!(step(None, confirmed(&[1, 3])), Step::Join(NodeId(502)));
}

#[test]
fn data_is_discarded_only_if_a_quorum_of_its_own_cluster_has_excluded_it() {
    let member = directory(2, Some(CLUSTER));
    assert_eq!(step(Some(&member), confirmed(&[1, 3])), Step::Discard);
    for survey in [Survey::Silent, unconfirmed(&[1, 2, 3]), confirmed(&[1, 2, 3])] {
        assert_eq!(step(Some(&member), survey), Step::Join(NodeId(2)));
    }
    assert_eq!(
        step_in(3, false, Some(&directory(2, Some(ClusterId(0xc2)))), confirmed(&[1, 3])),
        Step::Join(NodeId(2))
    );
    assert_eq!(step_in(1, true, Some(&member), confirmed(&[1])), Step::Join(NodeId(2)), "the set has shrunk");
}

#[test]
fn an_interrupted_bootstrap_or_join_continues_unless_the_cluster_does_not_know_the_store() {
    let (founder, joiner) = (directory(2, None), directory(502, None));
    assert_eq!(step_in(3, false, Some(&founder), Survey::Silent), Step::Bootstrap);
    assert_eq!(step(Some(&founder), Survey::Silent), Step::Wait(NO_QUORUM), "this would be a second cluster");
    assert_eq!(step(Some(&founder), unconfirmed(&[1, 2, 3])), Step::Join(NodeId(2)));
    assert_eq!(step(Some(&founder), unconfirmed(&[1, 3])), Step::Wait(NO_QUORUM));
    assert_eq!(step(Some(&founder), confirmed(&[1, 2, 3])), Step::Join(NodeId(2)));
    assert_eq!(step(Some(&StoreIdent { store: StoreId(9), ..founder }), confirmed(&[1, 2, 3])), Step::Discard);
    assert_eq!(step(Some(&joiner), Survey::Silent), Step::Join(NodeId(502)));
    assert_eq!(step(Some(&joiner), confirmed(&[1, 502, 3])), Step::Join(NodeId(502)));
    assert_eq!(step(Some(&joiner), confirmed(&[1, 3])), Step::Discard);
}

#[test]
fn a_restored_backup_is_never_discarded_and_never_starts_beside_a_cluster() {
    let mut restored = directory(1, None);
    restored.initial.restored_from = Some(SnapshotId(7));
    assert_eq!(step(Some(&restored), Survey::Silent), Step::BootstrapAlone(NodeId(1)));
    for survey in [unconfirmed(&[1, 2, 3]), confirmed(&[3])] {
        assert_eq!(step(Some(&restored), survey), Step::Wait(OTHER_CLUSTER));
    }
}

#[test]
fn only_a_recovered_pod_replaces_the_record_and_the_volumes_of_the_former_cluster_wait() {
    let mut other = directory(2, Some(ClusterId(0xc2)));
    for survey in [Survey::Silent, unconfirmed(&[1, 2, 3]), confirmed(&[1])] {
        assert_eq!(step(Some(&other), survey), Step::Wait(FORMER_CLUSTER));
    }
    other.initial.founders = vec![(NodeId(2), Member { address: "db-1:7".into(), store: other.store, priority: 0 })];
    assert_eq!(step(Some(&other), Survey::Silent), Step::Record(ClusterId(0xc2)));
    assert_eq!(step(Some(&other), unconfirmed(&[1, 2, 3])), Step::Wait(OTHER_CLUSTER));
}

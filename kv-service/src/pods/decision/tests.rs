use consensus_api::StoreId;

use super::Obstacle::*;
use super::PodState::{Blank, Holds, Runs, Successor};
use super::*;

const CLUSTER: ClusterId = ClusterId(0xc1);
const OTHER: ClusterId = ClusterId(0xc2);
const RECORDED: Record = Record::Names(CLUSTER);
const SILENT: PodState = PodState::Silent;

/// Returns the facts of pod 1 in a set of three pods. Both other pods have the same state.
fn facts(record: Record, volume: Option<Volume>, others: PodState) -> Facts {
    let survey = Survey([(0, others.clone()), (2, others)].into());
    Facts { ordinal: 1, volume, discarded: None, size: 3, record, survey, is_name_taken: false }
}

fn step(record: Record, volume: impl Into<Option<Volume>>, others: PodState) -> Step {
    next_step(&facts(record, volume.into(), others))
}

/// Returns members of version 4. Each member's store has the number of its id.
fn members(ids: &[u64], is_confirmed: bool) -> PodState {
    let nodes = ids.iter().map(|&id| (NodeId(id), StoreId(id.into()), Some(id as usize % 100 - 1))).collect();
    Runs(Members { cluster: CLUSTER, version: 4, is_confirmed, nodes })
}

fn confirmed(ids: &[u64]) -> PodState {
    members(ids, true)
}

fn unconfirmed(ids: &[u64]) -> PodState {
    members(ids, false)
}

fn volume(id: u64, cluster: Option<ClusterId>) -> Volume {
    Volume { node: NodeId(id), store: StoreId(id.into()), cluster, size: 3, ..Volume::default() }
}

#[test]
fn a_blank_pod_bootstraps_only_if_nothing_shows_an_earlier_cluster() {
    assert_eq!(step(Record::Absent, None, SILENT), Step::Bootstrap);
    for others in [unconfirmed(&[1, 2, 3]), Holds(CLUSTER), Successor] {
        assert_eq!(step(Record::Absent, None, others), Step::Wait(NoQuorum));
    }
    assert_eq!(step(RECORDED, None, SILENT), Step::Wait(NoQuorum));
    assert_eq!(step(Record::Unknown, None, Blank), Step::Wait(UnknownRecord));
    assert_eq!(next_step(&Facts { size: 1, ..facts(Record::Absent, None, SILENT) }), Step::Wait(OutsideOfSet));
}

#[test]
fn a_blank_pod_removes_its_former_self_and_joins_with_a_new_id() {
    assert_eq!(step(RECORDED, None, confirmed(&[1, 2, 3])), Step::Remove { through: 0, node: NodeId(2) });
    assert_eq!(step(RECORDED, None, confirmed(&[1, 3])), Step::Join(NodeId(502)));
    assert_eq!(step(Record::Names(OTHER), None, confirmed(&[1, 3])), Step::Wait(NoQuorum));
    let beside_old_pod = Facts { is_name_taken: true, ..facts(RECORDED, None, confirmed(&[1, 2, 3])) };
    assert_eq!(next_step(&beside_old_pod), Step::Wait(NameTaken));
}

#[test]
fn data_is_discarded_only_if_a_quorum_of_its_own_cluster_has_excluded_it() {
    let (member, resume) = (volume(2, Some(CLUSTER)), Step::Join(NodeId(2)));
    assert_eq!(step(RECORDED, member, confirmed(&[1, 3])), Step::Discard);
    assert_eq!(step(RECORDED, member, confirmed(&[1, 502, 3])), Step::Wait(Displaced));
    for others in [SILENT, unconfirmed(&[1, 3]), confirmed(&[1, 2, 3])] {
        assert_eq!(step(RECORDED, member, others), resume);
    }
    assert_eq!(step(Record::NotKept, volume(2, Some(OTHER)), confirmed(&[1, 3])), resume);
    assert_eq!(step(RECORDED, Volume { version: 5, ..member }, confirmed(&[1])), resume, "pod 0 was rolled back");
    assert_eq!(next_step(&Facts { size: 1, ..facts(RECORDED, Some(member), confirmed(&[1])) }), resume);
}

#[test]
fn an_interrupted_bootstrap_or_join_continues_unless_the_cluster_does_not_know_the_store() {
    let (founder, joiner) = (volume(2, None), volume(502, None));
    assert_eq!(step(Record::Absent, founder, SILENT), Step::Bootstrap);
    assert_eq!(step(RECORDED, founder, SILENT), Step::Wait(NoQuorum), "this would be a second cluster");
    assert_eq!(step(RECORDED, founder, unconfirmed(&[1, 2, 3])), Step::Join(NodeId(2)));
    assert_eq!(step(RECORDED, founder, unconfirmed(&[1, 3])), Step::Wait(NoQuorum));
    assert_eq!(step(RECORDED, founder, confirmed(&[1, 2, 3])), Step::Join(NodeId(2)));
    assert_eq!(step(RECORDED, Volume { store: StoreId(9), ..founder }, confirmed(&[1, 2, 3])), Step::Discard);
    assert_eq!(step(RECORDED, joiner, SILENT), Step::Join(NodeId(502)));
    assert_eq!(step(RECORDED, joiner, confirmed(&[1, 502, 3])), Step::Join(NodeId(502)));
    assert_eq!(step(RECORDED, joiner, confirmed(&[1, 3])), Step::Discard);
}

#[test]
fn a_successor_is_never_discarded_and_starts_only_beside_blank_pods() {
    let record = Step::Record { cluster: OTHER, expected: RECORDED };
    for (cluster, expected) in [(None, Step::BootstrapAlone(NodeId(1))), (Some(OTHER), record)] {
        let successor = Volume { is_successor: true, size: 0, ..volume(1, cluster) };
        assert_eq!(step(RECORDED, successor, Blank), expected);
        assert_eq!(step(RECORDED, successor, SILENT), Step::Wait(Silent(0)));
        assert_eq!(step(Record::Unknown, successor, Blank), Step::Wait(UnknownRecord));
        for others in [unconfirmed(&[1, 2, 3]), confirmed(&[3]), Holds(CLUSTER), Successor] {
            assert_eq!(step(RECORDED, successor, others), Step::Wait(OtherCluster(0)));
        }
    }
    assert_eq!(step(RECORDED, volume(2, Some(CLUSTER)), Successor), Step::Wait(OtherCluster(0)));
}

#[test]
fn a_volume_of_a_former_cluster_stays_replaced() {
    let former = volume(2, Some(OTHER));
    for others in [SILENT, unconfirmed(&[1, 2, 3]), confirmed(&[1])] {
        assert_eq!(step(RECORDED, former, others), Step::MarkReplaced);
    }
    for record in [Record::Unknown, Record::Absent, Record::Names(OTHER)] {
        assert_eq!(step(record, Volume { is_replaced: true, ..former }, Holds(OTHER)), Step::Wait(Replaced));
    }
}

#[test]
fn a_healthy_cluster_restarts_without_the_api_server() {
    let member = volume(2, Some(CLUSTER));
    for others in [Holds(CLUSTER), unconfirmed(&[1, 2, 3])] {
        assert_eq!(step(Record::Unknown, member, others), Step::Join(NodeId(2)));
    }
    for others in [SILENT, Blank, Successor, Holds(OTHER)] {
        assert_eq!(step(Record::Unknown, member, others), Step::Wait(UnknownRecord));
    }
}

//! Membership changes.

use consensus_api::{AppliedMembership, AppliedState, LogId};

use super::*;

/// A configuration entry with node 1 as the only voter.
fn alone(index: u64, version: u64) -> SharedEntry {
    let members = founders().members.into_iter().filter(|(node, _)| *node == ONE);
    let membership = Arc::new(Membership { version, ..Membership::of_voters(members) });
    let payload = Payload::Membership { id: id(index), membership };
    Arc::new(Entry { index: LogIndex(index), ballot: Ballot::new(1, ONE), log_time: LogTime::default(), payload })
}

/// Multi-Paxos with a window of two slots, which has chosen a configuration with node 1 alone in the first slot.
fn narrowed() -> Scene {
    let mut scene = Scene { checks: Checks::new(Families::always(PAXOS), founders(), 2), ..Scene::new(PAXOS) };
    scene.carry_out(&alone(1, 1)).expect("no violation");
    scene
}

#[test]
fn in_multi_paxos_a_configuration_takes_effect_a_window_after_its_slot() {
    let mut scene = narrowed();
    scene.write(ONE, put(vec![entry(3, 1, 3)])).expect("no violation");
    assert_eq!(scene.commit(ONE, &entry(3, 1, 3)), Ok(()), "node 1 is the only voter there");
    scene.write(ONE, put(vec![entry(2, 1, 2)])).expect("no violation");
    finds(scene.commit(ONE, &entry(2, 1, 2)), "chosen");
}

#[test]
fn accepting_a_slot_with_an_unknown_configuration_is_detected() {
    finds(narrowed().write(TWO, put(vec![entry(4, 1, 4)])), "membership");
}

#[test]
fn in_raft_a_configuration_takes_effect_when_the_leader_appends_it() {
    let mut scene = Scene::new(RAFT);
    scene.write(ONE, put(vec![entry(1, 1, 1)])).expect("no violation");
    finds(scene.commit(ONE, &entry(1, 1, 1)), "chosen");

    let mut scene = Scene::new(RAFT);
    let logs = |scene: &mut Scene, write: &Write| {
        let disks = Scene::owned(&scene.disks);
        scene.checks.write_issued(owner(ONE), write, &disks)
    };
    let first = put(vec![entry(1, 1, 1)]);
    logs(&mut scene, &first).expect("no violation");
    scene.write(ONE, first).expect("no violation");
    logs(&mut scene, &put(vec![alone(2, 1)])).expect("no violation");
    assert_eq!(scene.commit(ONE, &entry(1, 1, 1)), Ok(()), "node 1 is the only voter");

    // The entry stays committed when that configuration is overwritten.
    let remove_from = |index| Write { remove_from: Some(LogIndex(index)), ..put(Vec::new()) };
    logs(&mut scene, &remove_from(2)).expect("no violation");
    assert_eq!(scene.write(TWO, remove_from(1)), Ok(()));
    finds(scene.write(ONE, remove_from(1)), "durability");
}

#[test]
fn a_vote_from_an_unknown_disk_is_detected() {
    let checks = checks(RAFT);
    assert_eq!(checks.voted(owner(ONE)), Ok(()));
    for voter in [(ONE, StoreId(7)), owner(NodeId(4))] {
        finds(checks.voted(voter), "membership");
    }
}

#[test]
fn applying_a_void_change_or_skipping_a_valid_one_is_detected() {
    let mut scene = narrowed();
    scene.carry_out(&alone(2, 1)).expect("no violation");
    for (index, is_void) in [(1, false), (2, true)] {
        assert_eq!(scene.checks.membership_applied(ONE, LogIndex(index), is_void), Ok(()));
        finds(scene.checks.membership_applied(ONE, LogIndex(index), !is_void), "membership");
    }
}

#[test]
fn a_wrong_membership_in_the_tables_is_detected() {
    let scene = narrowed();
    let founders = AppliedMembership::initial(Arc::new(founders()));
    let position = LogId { index: LogIndex(1), ballot: Ballot::ZERO };
    let found = |membership| {
        let state = AppliedState { position, membership: Some(membership), ..AppliedState::default() };
        scene.checks.check_table_membership(TWO, &state)
    };
    finds(found(founders.clone()), "membership");
    let mut applied = founders;
    let Payload::Membership { membership, .. } = alone(1, 1).payload.clone() else { panic!("it names members") };
    assert!(applied.apply(LogIndex(1), &membership));
    assert_eq!(found(applied), Ok(()));
}

#[test]
fn a_leader_without_a_vote_and_a_wrong_configuration_are_detected() {
    let mut checks = checks(PAXOS);
    let four = NodeId(4);
    finds(checks.stepped(four, &status(Role::Leader, Ballot::new(3, four), 0)), "membership");
    let others = EngineStatus { membership: Arc::default(), ..status(Role::Follower, Ballot::ZERO, 0) };
    finds(checks.stepped(ONE, &others), "membership");
}

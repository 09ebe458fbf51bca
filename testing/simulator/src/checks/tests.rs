//! Each check detects its violations, and accepts correct behaviour.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod logs;
mod members;
mod quepaxa;
mod sessions;
mod snapshots;
mod store;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use consensus_api::{Data, LogStore, LogTime, Member, Membership, MonoTime, Payload, Role, WriteId, encode_ballot};
use kv_machine::{Change, Item, KeyRange};

use super::*;
use crate::protocol::Family;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);

const RAFT: Family = Family::Raft;
const PAXOS: Family = Family::Paxos;

fn breaks<T>(found: &Result<T, Violation>, property: &str) -> bool {
    matches!(found, Err(Violation::Property { property: found, .. }) if *found == property)
}

#[track_caller]
fn finds<T: Debug>(found: Result<T, Violation>, property: &str) {
    assert!(breaks(&found, property), "{property} should have failed: {found:?}");
}

fn id(sequence: u64) -> RequestId {
    RequestId { origin: ONE, boot: 1, sequence }
}

/// A command with this request number, under a ballot of node 1.
fn entry(index: u64, round: u64, sequence: u64) -> SharedEntry {
    let payload = Payload::Command { id: id(sequence), data: Data::from("a") };
    let ballot = Ballot::new(round, ONE);
    Arc::new(Entry { index: LogIndex(index), ballot, log_time: LogTime::default(), payload })
}

/// A write by a node that has promised the first round of node 1.
fn put(entries: Vec<SharedEntry>) -> Write {
    put_in(1, entries)
}

/// A write by a node that has promised this round of node 1.
fn put_in(round: u64, entries: Vec<SharedEntry>) -> Write {
    let hard_state = Some(encode_ballot(Ballot::new(round, ONE)));
    Write { id: WriteId(1), hard_state, entries: entries.into(), ..Write::default() }
}

fn removal(from: u64) -> Write {
    Write { id: WriteId(2), remove_from: Some(LogIndex(from)), ..Write::default() }
}

fn owner(node: NodeId) -> Identity {
    (node, StoreId(node.0.into()))
}

fn founders() -> Membership {
    let member = |node: NodeId| (node, Member { address: format!("{node}:1"), store: owner(node).1, priority: 0 });
    Membership::of_voters([ONE, TWO, THREE].map(member))
}

fn expiry_of(owner: kv_machine::SessionId, renewed_before_ms: u64) -> Bytes {
    let bound = consensus_api::session::AgeBound {
        renewed_before: LogTime { millis: renewed_before_ms },
        ..Default::default()
    };
    kv_machine::Expiry { owners: vec![owner], bound }.encode().unwrap()
}

fn checks(family: Family) -> Checks {
    Checks::new(Families::always(family), founders(), 64)
}

struct Scene {
    checks: Checks,
    disks: [Disk; 3],
}

impl Scene {
    fn new(family: Family) -> Scene {
        Scene { checks: checks(family), disks: std::array::from_fn(|_| Disk::new()) }
    }

    fn owned(disks: &[Disk; 3]) -> Vec<IdentifiedDisk<'_>> {
        disks.iter().zip(1..).map(|(disk, node)| (owner(NodeId(node)), disk)).collect()
    }

    fn disk(&self, node: NodeId) -> &Disk {
        &self.disks[node.0 as usize - 1]
    }

    fn sync(&mut self, node: NodeId, writes: &[Write]) -> Result<(), Violation> {
        self.disk(node).write(writes).expect("memory does not fail");
        self.checks.written(owner(node), writes, &Scene::owned(&self.disks))
    }

    fn write(&mut self, node: NodeId, write: Write) -> Result<(), Violation> {
        self.sync(node, &[write])
    }

    fn commit(&mut self, node: NodeId, entry: &SharedEntry) -> Result<(), Violation> {
        let owned = Scene::owned(&self.disks);
        self.checks.committed((node, &self.disks[node.0 as usize - 1]), std::slice::from_ref(entry), &owned)
    }

    /// Writes an entry at nodes 1 and 2, and commits it at node 1.
    fn carry_out(&mut self, entry: &SharedEntry) -> Result<(), Violation> {
        self.write(ONE, put(vec![entry.clone()]))?;
        self.write(TWO, put(vec![entry.clone()]))?;
        self.commit(ONE, entry)
    }

    fn sent(
        &mut self,
        node: NodeId,
        claims: &DurableClaims,
        carried: Option<CarriedEntries<'_>>,
    ) -> Result<(), Violation> {
        self.sent_by(node, LogIndex::ZERO, claims, carried)
    }

    /// As [`Scene::sent`], with the sender's commit index.
    fn sent_by(
        &mut self,
        node: NodeId,
        commit: LogIndex,
        claims: &DurableClaims,
        carried: Option<CarriedEntries<'_>>,
    ) -> Result<(), Violation> {
        self.checks.sent((node, &self.disks[node.0 as usize - 1]), commit, claims, carried.as_ref())
    }
}

fn status(role: Role, ballot: Ballot, commit: u64) -> EngineStatus {
    EngineStatus {
        role,
        leader: None,
        ballot,
        commit_index: LogIndex(commit),
        last_index: LogIndex(commit),
        base_index: LogIndex::ZERO,
        membership: Arc::new(founders()),
        is_changing: false,
        progress: BTreeMap::new(),
    }
}

#[test]
fn a_second_leader_of_a_round_is_detected_in_raft() {
    for (family, is_found) in [(RAFT, true), (PAXOS, false)] {
        let mut checks = checks(family);
        checks.stepped(ONE, &status(Role::Leader, Ballot::new(3, ONE), 0)).expect("no violation");
        let second = checks.stepped(TWO, &status(Role::Leader, Ballot::new(3, TWO), 0));
        assert_eq!(second.is_err(), is_found);
    }
}

#[test]
fn leading_in_the_same_ballot_after_a_restart_is_detected() {
    for family in [RAFT, PAXOS] {
        let mut checks = checks(family);
        let (ballot, blank) = (Ballot::new(3, ONE), status(Role::Follower, Ballot::ZERO, 0));
        checks.started((ONE, &Disk::new()), &blank, LogIndex::ZERO).expect("no violation");
        checks.stepped(ONE, &status(Role::Leader, ballot, 0)).expect("no violation");
        checks.stepped(ONE, &status(Role::Leader, ballot, 1)).expect("no violation");
        checks.started((ONE, &Disk::new()), &blank, LogIndex::ZERO).expect("no violation");
        finds(checks.stepped(ONE, &status(Role::Leader, ballot, 0)), "leadership");
    }
}

#[test]
fn a_leader_in_another_nodes_ballot_is_detected() {
    let ballot = Ballot::new(3, TWO);
    finds(checks(PAXOS).stepped(ONE, &status(Role::Leader, ballot, 0)), "leadership");
}

#[test]
fn a_decreasing_ballot_or_commit_index_is_detected() {
    let mut checks = checks(RAFT);
    checks.stepped(ONE, &status(Role::Follower, Ballot::new(3, TWO), 5)).expect("no violation");
    assert!(checks.stepped(ONE, &status(Role::Follower, Ballot::new(2, TWO), 5)).is_err());
    assert!(checks.stepped(ONE, &status(Role::Follower, Ballot::new(3, TWO), 4)).is_err());
}

#[test]
fn a_ballot_lost_by_a_restart_is_detected_unless_the_disk_was_wiped() {
    let mut scene = Scene::new(RAFT);
    scene.write(ONE, put_in(3, vec![])).expect("no violation");
    finds(
        scene.checks.started((ONE, &Disk::new()), &status(Role::Follower, Ballot::new(2, ONE), 0), LogIndex::ZERO),
        "ballots",
    );
    scene.checks.wiped(ONE);
    assert_eq!(
        scene.checks.started((ONE, &Disk::new()), &status(Role::Follower, Ballot::ZERO, 0), LogIndex::ZERO),
        Ok(())
    );
}

#[test]
fn a_decreasing_ballot_on_disk_is_detected() {
    let mut scene = Scene::new(PAXOS);
    scene.write(ONE, put_in(3, vec![])).expect("no violation");
    finds(scene.write(ONE, put_in(2, vec![])), "ballots");
}

#[test]
fn a_second_vote_in_a_term_is_detected_in_raft() {
    for (family, is_found) in [(RAFT, true), (PAXOS, false)] {
        let mut scene = Scene::new(family);
        let vote = |node| Write { hard_state: Some(encode_ballot(Ballot::new(3, node))), ..Write::default() };
        scene.write(ONE, vote(ONE)).expect("no violation");
        assert_eq!(scene.write(ONE, vote(TWO)).is_err(), is_found);
    }
}

#[test]
fn a_skipped_or_repeated_entry_is_detected() {
    for wrong in [entry(3, 1, 3), entry(1, 1, 1)] {
        let mut checks = checks(RAFT);
        checks.applied(ONE, &[entry(1, 1, 1)]).expect("no violation");
        finds(checks.applied(ONE, &[wrong]), "apply order");
    }
}

#[test]
fn a_different_applied_value_is_detected_and_a_different_ballot_is_accepted() {
    let mut checks = checks(PAXOS);
    checks.applied(ONE, &[entry(1, 1, 1), entry(2, 1, 2)]).expect("no violation");
    checks.applied(TWO, &[entry(1, 2, 1)]).expect("no violation");
    finds(checks.applied(TWO, &[entry(2, 1, 3)]), "apply order");
}

#[test]
fn after_a_restart_a_node_continues_from_its_applied_index() {
    let follower = status(Role::Follower, Ballot::ZERO, 0);
    let scene = || {
        let mut checks = checks(RAFT);
        checks.started((ONE, &Disk::new()), &follower, LogIndex::ZERO).expect("no violation");
        checks.applied(ONE, &[entry(1, 1, 1), entry(2, 1, 2)]).expect("no violation");
        checks
    };
    let mut checks = scene();
    checks.started((ONE, &Disk::new()), &follower, LogIndex(1)).expect("no violation");
    assert_eq!(checks.applied(ONE, &[entry(2, 1, 2)]), Ok(()));
    for wrong in [entry(1, 1, 1), entry(3, 1, 3), entry(2, 1, 4)] {
        let mut checks = scene();
        checks.started((ONE, &Disk::new()), &follower, LogIndex(1)).expect("no violation");
        finds(checks.applied(ONE, &[wrong]), "apply order");
    }
    finds(scene().started((ONE, &Disk::new()), &follower, LogIndex(3)), "apply order");
}

#[test]
fn a_request_committed_twice_or_after_its_rejection_is_detected() {
    let mut scene = Scene::new(PAXOS);
    scene.carry_out(&entry(1, 1, 1)).expect("no violation");
    finds(scene.carry_out(&entry(2, 1, 1)), "requests");
    scene.checks.rejected(id(3), &Rejection::Busy).expect("no violation");
    finds(scene.carry_out(&entry(3, 1, 3)), "requests");
    finds(scene.checks.rejected(id(1), &Rejection::Busy), "requests");
}

#[test]
fn acknowledging_an_uncommitted_request_is_detected() {
    let mut scene = Scene::new(PAXOS);
    scene.carry_out(&entry(1, 1, 1)).expect("no violation");
    assert_eq!(scene.checks.acknowledged(id(1), LogIndex(1)), Ok(()));
    assert!(scene.checks.acknowledged(id(1), LogIndex(2)).is_err());
    assert!(scene.checks.acknowledged(id(2), LogIndex(1)).is_err());
}

#[test]
fn a_stale_read_is_detected() {
    let mut checks = checks(RAFT);
    checks.read_requested(id(1));
    checks.read_served(id(1), LogIndex(5)).expect("no violation");
    checks.read_requested(id(2));
    finds(checks.read_served(id(2), LogIndex(4)), "reads");
}

#[test]
fn different_tables_are_detected() {
    let mut checks = checks(RAFT);
    checks.digest(ONE, LogIndex(5), [1; 32]).expect("no violation");
    checks.digest(TWO, LogIndex(6), [2; 32]).expect("no violation");
    assert!(checks.digest(TWO, LogIndex(5), [2; 32]).is_err());
}

#[test]
fn muted_checks_report_nothing_and_still_track_acknowledgements() {
    let mut scene = Scene::new(PAXOS);
    scene.checks.mute();
    scene.write(ONE, put(vec![entry(1, 1, 1)])).expect("no violation");
    assert_eq!(scene.write(TWO, put(vec![entry(1, 1, 2)])), Ok(()));
    assert_eq!(scene.commit(THREE, &entry(1, 1, 3)), Ok(()));
    assert_eq!(scene.checks.acknowledged(id(4), LogIndex(1)), Ok(()));
    assert_eq!(scene.checks.requests.acknowledged_at(id(4)), Some(LogIndex(1)));
}

#[test]
fn only_copies_over_a_link_without_losses_count() {
    let sends = |times: u64, loses: bool| {
        let mut checks = checks(RAFT);
        let entries = [entry(1, 1, 1)];
        let carried = CarriedEntries { ballot: Some(Ballot::new(1, ONE)), prev: None, entries: &entries };
        for _ in 0..times {
            checks.copies.sent((ONE, TWO), &carried, MonoTime::default());
            if loses {
                checks.copies.lost((TWO, ONE));
            }
        }
        checks.check_copies()
    };
    assert_eq!((sends(2, false), sends(50, true)), (Ok(()), Ok(())));
    finds(sends(50, false), "copies");
}

#[test]
fn a_watch_gets_every_change_once_and_in_order() {
    let change = |revision: u64| {
        let (value, session) = (Data::from("v"), None);
        let item = Item { value, version: revision, create_revision: 1, mod_revision: revision, session };
        Change { revision, key: "k".into(), item: Some(item) }
    };
    let mut checks = checks(RAFT);
    checks.watches.applied(ONE, vec![change(1), change(2), change(3)], 3).unwrap();
    let gets = |range: &KeyRange, (from, next): (u64, u64), changes: &[Change]| {
        checks.watches.delivered(TWO, range, (from.into(), next.into()), changes)
    };
    let all = KeyRange::default();
    assert_eq!(gets(&all, (2, 4), &[change(2), change(3)]), Ok(()));
    assert_eq!(gets(&KeyRange::prefix("other"), (1, 4), &[]), Ok(()));
    finds(gets(&all, (1, 4), &[change(1), change(3)]), "watches");
    finds(gets(&all, (1, 3), &[change(2), change(1)]), "watches");
    finds(gets(&all, (1, 3), &[change(1), change(1), change(2)]), "watches");
    finds(gets(&all, (4, 9), &[]), "watches");
    let skips = checks.watches.applied(ONE, vec![change(5)], 5);
    finds(skips, "watches");
}

#[test]
fn a_skipped_violation_hides_no_other_violation_of_the_same_write() {
    let mut scene = Scene::new(Family::Paxos);
    scene.checks.skip(&["ballots"]);
    scene.write(ONE, put_in(2, vec![entry(1, 1, 1)])).expect("no violation");
    finds(scene.write(ONE, put_in(1, vec![entry(1, 1, 2)])), "log matching");
}

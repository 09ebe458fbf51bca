//! Changes in whole clusters.

use consensus_api::RequestId;
use engine_multipaxos::MultiPaxosProtocol;

use super::*;

type Cluster = testkit::Cluster<MultiPaxosProtocol>;

const TICK_MS: u64 = 5;

/// Creates nodes 1 to `count`, not all of which need be members.
fn cluster_of(count: u64, founders: &Membership, tune: impl Fn(&mut EngineConfig)) -> Cluster {
    Cluster::new(1..=count, founders, tune).with_tick_ms(TICK_MS)
}

/// Requests these members at node `at`. Each new voter must be a learner.
fn change(cluster: &mut Cluster, at: u64, voting: &[u64], learning: &[u64]) -> RequestId {
    let (id, node) = (cluster.next_request(at), cluster.node(at));
    node.change(id.sequence, Membership { version: version(node), ..members(voting, learning) });
    id
}

/// Returns the voters that are in force at node `at`.
fn voters_at(cluster: &Cluster, at: u64) -> Vec<u64> {
    cluster.nodes[&at].membership().voters.iter().map(|node| node.0).collect()
}

fn cluster(founders: &Membership, count: u64) -> Cluster {
    let mut cluster =
        cluster_of(count, founders, |config| config.options.set(&RECONFIGURATION_WINDOW, OptionValue::Number(WINDOW)));
    cluster.run(300);
    cluster
}

/// Adds learners, makes them voters, and waits until the change is in force.
fn replace(cluster: &mut Cluster, voting: &[u64]) {
    let leader = cluster.leader();
    let current = voters_at(cluster, leader);
    let newcomers: Vec<u64> = voting.iter().copied().filter(|id| !current.contains(id)).collect();
    let first = change(cluster, leader, &current, &newcomers);
    cluster.run(200);
    let second = change(cluster, leader, voting, &[]);
    cluster.run(300);
    assert_eq!(cluster.node(leader).rejections(), []);
    for id in voting {
        assert_eq!(voters_at(cluster, *id), voting, "at {id}");
        assert!(cluster.has_applied(*id, first) && cluster.has_applied(*id, second));
    }
}

#[test]
fn one_change_replaces_all_voters_and_the_old_ones_may_stop() {
    let mut cluster = cluster(&voters(&[1, 2, 3]), 6);
    replace(&mut cluster, &[4, 5, 6]);
    assert!((4..=6).contains(&cluster.leader()), "the old leader has transferred its leadership");
    assert!((1..=3).all(|id| cluster.node(id).role() == Role::Learner), "all old voters know of their removal");
    cluster.paused.extend([1, 2, 3]);
    cluster.run(300);
    let id = cluster.propose(5);
    cluster.run(100);
    assert!((4..=6).all(|at| cluster.has_applied(at, id)));
    let leader = cluster.leader();
    cluster.paused.insert(leader);
    cluster.run(500);
    let id = cluster.propose(cluster.leader());
    cluster.run(100);
    assert!((4..=6).filter(|at| *at != leader).all(|at| cluster.has_applied(at, id)));
}

#[test]
fn a_cluster_grows_from_one_to_five_and_shrinks_again_while_clients_write() {
    let mut cluster = cluster(&voters(&[1]), 5);
    let mut ids = Vec::new();
    for voting in [&[1, 2, 3][..], &[1, 2, 3, 4, 5], &[3, 4, 5]] {
        for _ in 0..3 {
            let leader = cluster.leader();
            ids.push(cluster.propose(leader));
            cluster.run(15);
        }
        replace(&mut cluster, voting);
    }
    assert!((3..=5).contains(&cluster.leader()));
    assert!((3..=5).all(|at| ids.iter().all(|id| cluster.has_applied(at, *id))));
}

#[test]
fn the_remaining_members_continue_after_the_leader_removes_itself() {
    let mut cluster = cluster(&voters(&[1, 2, 3]), 3);
    let old = cluster.leader();
    let rest: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
    replace(&mut cluster, &rest);
    let (leader, term) = (cluster.leader(), cluster.nodes[&cluster.leader()].ballot());
    assert!(rest.contains(&leader));
    cluster.run(1000);
    assert_eq!((cluster.leader(), cluster.node(leader).ballot()), (leader, term));
    assert_eq!(cluster.node(old).role(), Role::Learner);
}

/// 1 has replaced {1, 2, 3} by {1, 4, 5}, which have chosen commands. 2 and 3 have accepted the change, but do not know that it is
/// chosen. One of them is elected by both. If it took their promises as proof that the change is chosen, it would never lead.
#[test]
fn a_leader_elected_by_the_old_voters_finds_the_values_chosen_by_the_new_ones() {
    let mut cluster = cluster_of(5, &members(&[1, 2, 3], &[4, 5]), |config| {
        as_in_the_textbook(config);
        config.options.set(&engine_multipaxos::options::CHOSEN_BY_PROMISES, OptionValue::Bool(false));
    });
    cluster.run(300);
    let first = cluster.leader();
    let old: Vec<u64> = (1..=3).filter(|id| *id != first).collect();
    let (unaware, has_prepared) = (old.clone(), Rc::new(Cell::new(false)));
    let prepared = has_prepared.clone();
    cluster.loses = Box::new(move |from, to, message| {
        prepared.set(prepared.get() || unaware.contains(&from) && to == 4 && matches!(message, Message::Prepare(_)));
        let chosen = match message {
            Message::Heartbeat(heartbeat) => heartbeat.chosen_through,
            Message::Accept(accept) => accept.chosen_through,
            _ => LogIndex::ZERO,
        };
        from == first && unaware.contains(&to) && chosen > LogIndex::ZERO
    });
    let mut ids = vec![change(&mut cluster, first, &[first, 4, 5], &[])];
    ids.extend((0..3).map(|_| cluster.propose(first)));
    cluster.run(15);
    ids.extend((0..3).map(|_| cluster.propose(first)));
    cluster.run(15);
    assert!(ids.iter().all(|id| cluster.has_applied(first, *id)), "the new voters have chosen three commands");
    assert!(old.iter().all(|id| cluster.node(*id).commit() == 0));
    cluster.run(500);
    assert!(has_prepared.get(), "an old voter has led, and sent the new ones");
    let id = cluster.propose(cluster.leader());
    cluster.run(100);
    ids.push(id);
    for at in [first, 4, 5] {
        assert!(ids.iter().all(|id| cluster.has_applied(at, *id)), "at {at}");
        assert_eq!(voters_at(&cluster, at), BTreeSet::from([first, 4, 5]).into_iter().collect::<Vec<_>>());
    }
}

#[test]
fn a_change_survives_a_crash_of_the_leader_at_any_time() {
    for rounds in 0..12 {
        let mut cluster = cluster(&members(&[1, 2, 3], &[4, 5]), 5);
        let old = cluster.leader();
        let id = change(&mut cluster, old, &[old, 4, 5], &[]);
        cluster.run(rounds * TICK_MS);
        cluster.paused.insert(old);
        cluster.run(750);
        let leader = cluster.leader();
        let is_done = cluster.has_applied(leader, id);
        assert!(is_done || rounds < 3, "{rounds}");
        assert_eq!(voters_at(&cluster, leader).contains(&4), is_done);
        let proposed = cluster.propose(leader);
        cluster.run(150);
        assert!(cluster.has_applied(leader, proposed), "{rounds}");
    }
}

#[test]
fn new_voters_learn_of_the_change_from_the_old_ones_after_a_restart() {
    let mut cluster = cluster(&members(&[1, 2, 3], &[4, 5, 6]), 6);
    let leader = cluster.leader();
    change(&mut cluster, leader, &[4, 5, 6], &[]);
    // Until the old voters know of the change. The new ones have promised, but do not know of it.
    for _ in 0..60 {
        cluster.run(5);
        let all_old_know = (1..=3).all(|id| cluster.node(id).role() == Role::Learner || id == leader);
        if all_old_know && voters_at(&cluster, leader) == [4, 5, 6] {
            break;
        }
    }
    for id in 1..=6 {
        // The tables were never flushed, so the node recovers from its log alone.
        cluster.node(id).disk.applied = LogIndex::ZERO;
        cluster.node(id).restart(0);
    }
    cluster.run(1000);
    assert!((4..=6).contains(&cluster.leader()));
}

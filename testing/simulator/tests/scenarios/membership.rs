//! Membership changes: too early, interrupted, of the leader, of removed nodes and learners, and across snapshots. The
//! world checks that the right voters hold each entry and that all tables have the same membership.

use std::time::Duration;

use consensus_api::{Limits, NodeId, ReadMode, Rejection, Timing};
use engine_multipaxos::MultiPaxos;
use engine_raft::Raft;
use simulator::WorldConfig;
use simulator::protocol::Family;

use super::sim::members::with_spare_nodes;
use super::sim::{FIVE, FOUR, MessageNames, ONE, Sim, THREE, TWO, frequent_snapshots, no_violation};

scenarios! {
    all {
        a_new_leader_rejects_changes_until_it_has_committed_an_entry,
        interrupted_changes_of_two_leaders_never_allow_disjoint_majorities,
        a_new_leader_completes_an_unfinished_change,
        a_node_removed_while_partitioned_does_not_disrupt_the_cluster,
        a_promoted_learner_votes_before_it_knows_of_its_promotion,
        a_replaced_leader_cannot_read_with_replies_of_removed_voters,
        a_cluster_grows_from_one_to_five_and_shrinks_to_three_despite_crashes,
        a_lagging_node_accepts_a_leader_that_was_removed_and_added_again,
        a_lagging_node_cannot_read_with_replies_of_removed_voters,
        a_reader_that_learns_of_new_voters_must_ask_them,
    }
    raft("Only Raft uses a configuration before it is committed.") {
        a_snapshot_replaces_an_uncommitted_configuration,
    }
    multi_paxos("Only Multi-Paxos has a prepare phase, and slots between a change and its effect.") {
        a_change_that_a_new_leader_has_passed_over_never_takes_effect,
        a_reader_between_a_change_and_its_effect_must_ask_the_new_voters,
        a_new_leader_gets_promises_of_new_voters_before_it_proposes,
        an_early_prepare_finds_the_value_in_the_first_slot_of_the_new_voters,
    }
}

/// A running cluster that node 1 leads, with spare nodes.
fn led_by_one<P: MessageNames>(nodes: u64, spare_nodes: u64) -> Sim<P> {
    let mut sim = Sim::running_with(with_spare_nodes(nodes, spare_nodes, 4));
    sim.campaign(ONE);
    sim.run(1);
    assert!(sim.leads(ONE));
    sim
}

/// Node 1 adds a voter and is partitioned, another leader removes node 1, and node 1 returns. Their quorums use
/// different configurations, but must overlap.
fn interrupted_changes_of_two_leaders_never_allow_disjoint_majorities<P: MessageNames>() {
    let mut sim = led_by_one::<P>(4, 1);
    sim.change_members(&[ONE, TWO, THREE, FOUR], &[FIVE]);
    for other in [TWO, THREE, FOUR] {
        sim.disconnect(ONE, other);
    }
    sim.request_members(ONE, &[ONE, TWO, THREE, FOUR, FIVE], &[]);
    sim.run_for(Duration::from_millis(50));
    sim.disconnect(ONE, FIVE);
    sim.run_until("another node leads", |sim| sim.world.leader().is_some_and(|leader| leader != ONE));
    sim.change_members(&[TWO, THREE, FOUR], &[FIVE]);
    let leader = sim.world.leader().expect("there is a leader");
    sim.commits_write(leader);
    // Node 1 is connected only to nodes 4 and 5.
    sim.world.restore_links();
    for other in [TWO, THREE] {
        sim.disconnect(ONE, other);
        sim.disconnect(other, FOUR);
        sim.disconnect(other, FIVE);
    }
    sim.campaign(ONE);
    sim.run(4);
    assert!(!sim.leads(ONE), "node 1 was elected by the new voters alone");
    sim.world.restore_links();
    sim.run(4);
    sim.commits_write(TWO);
    assert!(sim.world.is_membership_stable());
}

/// The leader crashes in the middle of a change: joint in Raft, chosen but not in force in Multi-Paxos. The next leader
/// completes it.
fn a_new_leader_completes_an_unfinished_change<P: MessageNames>() {
    let mut sim = led_by_one::<P>(3, 2);
    sim.change_members(&[ONE, TWO, THREE], &[FOUR, FIVE]);
    sim.run(1);
    let before = sim.world.chosen_version();
    sim.request_members(ONE, &[ONE, FOUR, FIVE], &[]);
    sim.run_until("the first step is chosen", |sim| sim.world.chosen_version() > before);
    assert!(sim.world.status(ONE).is_some_and(|status| status.is_changing), "the change is complete already");
    sim.crash(ONE);
    assert_eq!(sim.counts().changes_interrupted, 1);
    sim.run_until("the change ends", |sim| sim.world.is_membership_stable());
    let settled = sim.world.chosen_membership();
    assert!(!settled.is_joint() && settled.voters.iter().eq(&[ONE, FOUR, FIVE]), "{settled:?}");
    let leader = sim.world.leader().expect("there is a leader");
    sim.commits_write(leader);
    sim.restart(ONE);
    sim.converges(&[ONE, FOUR, FIVE]);
}

/// Node 3 is removed while it is partitioned. After its return it campaigns constantly.
fn a_node_removed_while_partitioned_does_not_disrupt_the_cluster<P: MessageNames>() {
    let mut sim = led_by_one::<P>(3, 0);
    sim.isolate(THREE);
    sim.change_members(&[ONE, TWO], &[]);
    sim.run(4);
    let ballot = sim.ballot(ONE);
    sim.world.restore_links();
    sim.keeps_leader_for(10);
    assert_eq!(sim.ballot(ONE), ballot, "node 3 has raised the epoch");
    assert!(sim.leads(ONE) && !sim.leads(THREE));
    sim.commits_write(TWO);
}

/// Only node 2 has the entry that promotes node 3. After node 1 has crashed, node 2 needs the vote of node 3 (thesis
/// §4.2.1).
fn a_promoted_learner_votes_before_it_knows_of_its_promotion<P: MessageNames>() {
    let mut sim = led_by_one::<P>(2, 1);
    sim.change_members(&[ONE, TWO], &[THREE]);
    sim.run(1);
    let asked = sim.request_members(ONE, &[ONE, TWO, THREE], &[]);
    sim.disconnect(ONE, THREE);
    sim.run_until("3 is a voter", |sim| sim.acknowledged(asked) && sim.world.is_membership_stable());
    assert!(!sim.membership(THREE).is_voter(THREE), "node 3 knows of its promotion");
    sim.crash(ONE);
    // Node 2 requests node 3's vote even if it does not know that the change is committed.
    // If decisions spread without a leader, as in QuePaxa, node 3 may learn of its promotion first, and then also win.
    let three_leads = |sim: &Sim<P>| sim.leads(THREE) && sim.membership(THREE).is_voter(THREE);
    sim.run_until("a voter leads", |sim| sim.leads(TWO) || three_leads(sim));
    let (leader, voter) = if sim.leads(TWO) { (TWO, THREE) } else { (THREE, TWO) };
    assert!(sim.received(voter, leader, P::VOTE) > 0, "{leader:?} was elected without {voter:?}");
    sim.world.restore_links();
    sim.commits_write(leader);
    sim.converges(&[TWO, THREE]);
}

/// Nodes 2 and 3 were removed and still respond node 1, while the new voters 4 and 5 have elected another leader.
fn a_replaced_leader_cannot_read_with_replies_of_removed_voters<P: MessageNames>() {
    let mut sim = led_by_one::<P>(3, 2);
    sim.append(ONE, "k", "x");
    sim.change_members(&[ONE, TWO, THREE], &[FOUR, FIVE]);
    sim.change_members(&[ONE, FOUR, FIVE], &[]);
    let leader = sim.world.leader().expect("there is a leader");
    if leader != ONE {
        no_violation(sim.world.transfer_leadership(leader, Some(ONE)));
        sim.run_until("1 leads", |sim| sim.leads(ONE));
        sim.run(1);
    }
    sim.disconnect(ONE, FOUR);
    sim.disconnect(ONE, FIVE);
    for _ in 0..40 {
        sim.read(ONE, "k");
        sim.run_for(Timing::default().election_timeout / 10);
    }
    let leader = sim.world.leader().expect("4 and 5 are a majority");
    assert_ne!(leader, ONE);
    let y = sim.append(leader, "k", "y");
    sim.run(1);
    assert!(sim.acknowledged(y));
    let stale = sim.read(ONE, "k");
    let by_lease = sim.read_by(ONE, "k", ReadMode::Lease);
    sim.run(2);
    for read in [stale, by_lease] {
        let responses = sim.responses(read);
        assert!(
            !responses.iter().any(|response| matches!(response, simulator::world::Response::Read { .. })),
            "{responses:?}"
        );
    }
}

/// In turn, the leader, another node or all nodes crash during each change.
fn a_cluster_grows_from_one_to_five_and_shrinks_to_three_despite_crashes<P: MessageNames>() {
    const CRASHES_IN_A_CHANGE: u64 = 8;
    let mut sim = led_by_one::<P>(1, 4);
    let all = [ONE, TWO, THREE, FOUR, FIVE];
    let mut interrupted = Vec::new();
    for voters in [&all[..1], &all[..3], &all[..], &all[2..]] {
        let (mut looks, mut crashes, before) = (0, 0, sim.counts().changes_interrupted);
        while !sim.request_next_step(voters, &[]) {
            looks += 1;
            assert!(looks < 2_000, "{voters:?} are not the members: {:?}", sim.world.chosen_membership());
            let client = all[(looks % 5) as usize];
            if sim.world.is_up(client) {
                sim.append(client, "load", ".");
            }
            // A change of QuePaxa is complete after one sync, and survives any crash but that of all nodes before it.
            let (wait_us, first_turn) = if P::FAMILY == Family::QuePaxa { (10, 2) } else { (90, 0) };
            sim.run_for(Duration::from_micros(wait_us * (looks % 12)));
            if crashes < CRASHES_IN_A_CHANGE && sim.world.is_change_under_way() {
                crash_some(&mut sim, first_turn + crashes, &all);
                crashes += 1;
            }
            sim.run_for(Duration::from_millis(40));
        }
        interrupted.push(sim.counts().changes_interrupted - before);
    }
    assert!(interrupted[1..].iter().all(|times| *times > 2), "no change was interrupted: {interrupted:?}");
    assert!(sim.world.chosen_membership().voters.iter().eq(&[THREE, FOUR, FIVE]));
    sim.commits_write(FOUR);
    sim.converges(&[THREE, FOUR, FIVE]);
}

/// They restart at once, without their unsynced writes.
fn crash_some<P: MessageNames>(sim: &mut Sim<P>, turn: u64, all: &[NodeId]) {
    let leader = sim.world.leader();
    let victims: Vec<NodeId> = match turn % 3 {
        0 => leader.into_iter().collect(),
        1 => all.iter().copied().filter(|node| Some(*node) != leader).take(1).collect(),
        _ => all.to_vec(),
    };
    victims.iter().for_each(|node| sim.crash(*node));
    victims.iter().for_each(|node| sim.restart(*node));
}

/// Node 4 knows that node 1 was removed, but not that it has returned and leads. It must accept node 1's messages.
fn a_lagging_node_accepts_a_leader_that_was_removed_and_added_again<P: MessageNames>() {
    let mut sim = led_by_one::<P>(3, 1);
    sim.change_members(&[ONE, TWO, THREE], &[FOUR]);
    sim.change_members(&[TWO, THREE], &[FOUR]);
    sim.run(2);
    assert!(!sim.membership(FOUR).contains(ONE), "node 4 does not know of the removal");
    sim.isolate(FOUR);
    sim.change_members(&[ONE, TWO, THREE], &[FOUR]);
    sim.run(1);
    let leader = sim.world.leader().expect("there is a leader");
    if leader != ONE {
        no_violation(sim.world.transfer_leadership(leader, Some(ONE)));
        sim.run_until("1 leads", |sim| sim.leads(ONE));
    }
    sim.world.restore_links();
    sim.disconnect(TWO, FOUR);
    sim.disconnect(THREE, FOUR);
    sim.commits_write(ONE);
    sim.converges(&[ONE, TWO, THREE, FOUR]);
}

/// Only node 3 has node 1's configuration entry that removes node 5. The others continue without them, and node 3 then
/// gets a snapshot with the old configuration.
fn a_snapshot_replaces_an_uncommitted_configuration() {
    let mut sim = Sim::<Raft>::with_short_logs(WorldConfig {
        nodes: 5,
        snapshots: frequent_snapshots(10),
        ..WorldConfig::default()
    });
    for apart in [ONE, THREE] {
        for other in [TWO, FOUR, FIVE] {
            sim.disconnect(apart, other);
        }
    }
    sim.request_members(ONE, &[ONE, TWO, THREE, FOUR], &[]);
    sim.run_for(Duration::from_millis(20));
    assert_eq!((sim.membership(THREE).version, sim.world.chosen_version()), (1, 0));
    sim.run_until("another node leads", |sim| sim.world.leader().is_some_and(|leader| leader != ONE));
    let leader = sim.world.leader().expect("there is a leader");
    for number in 0..40 {
        sim.put(leader, format!("k{number}"), vec![1; 20]);
        sim.run_for(Duration::from_millis(5));
    }
    sim.take_snapshot(leader);
    assert!(sim.world.trimmed_through(leader) > sim.commit(THREE));
    sim.crash(ONE);
    sim.world.restore_links();
    sim.run(4);
    assert!(sim.installed(THREE) > 0, "node 3 got no snapshot");
    assert_eq!(sim.membership(THREE).version, 0, "node 3 uses an uncommitted configuration");
    sim.restart(ONE);
    sim.converges(&[ONE, TWO, THREE, FOUR, FIVE]);
}

/// Node 2 is elected with an uncommitted entry of node 1's epoch. Until it has committed an entry of its own, another
/// configuration may have been committed (Ongaro, raft-dev, July 2015). If the log names the leader, the election
/// must have committed that entry.
fn a_new_leader_rejects_changes_until_it_has_committed_an_entry<P: MessageNames>() {
    let mut sim = Sim::<P>::led_by_one(3, Limits::default());
    let x = sim.append(ONE, "k", "x");
    sim.write(ONE);
    sim.deliver(ONE, TWO);
    sim.write(TWO);
    sim.drop_all_packets();
    sim.elect(TWO, &[THREE]);
    if P::LOG_NAMES_LEADER {
        assert!(sim.index_on_disk(TWO, x).is_some_and(|index| index < sim.commit(TWO)), "node 2 leads too early");
    } else {
        let early = sim.request_members(TWO, &[TWO, THREE], &[]);
        let rejections = sim.rejections();
        assert!(matches!(rejections.last(), Some((id, Rejection::NotReady)) if *id == early), "{rejections:?}");
    }
    sim.exchange(&[TWO, THREE]);
    let later = sim.request_members(TWO, &[TWO, THREE], &[]);
    sim.exchange(&[TWO, THREE]);
    assert!(sim.acknowledged(later));
    assert_eq!(sim.world.chosen_version(), 1);
}

/// Node 1 proposes a change that only its own disk has. Node 3 leads and commits nothing. Then node 1 leads again.
fn a_change_that_a_new_leader_has_passed_over_never_takes_effect() {
    let mut sim = Sim::<MultiPaxos>::with(with_spare_nodes(3, 0, 8));
    sim.campaign(ONE);
    sim.stabilize();
    sim.request_members(ONE, &[ONE, TWO], &[]);
    sim.write(ONE);
    sim.crash(ONE);
    sim.drop_all_packets();
    sim.elect(THREE, &[TWO]);
    sim.exchange(&[TWO, THREE]);
    sim.crash(THREE);
    sim.restart(ONE);
    sim.campaign_unheard(ONE);
    sim.elect(ONE, &[TWO]);
    sim.commits_write(ONE);
    assert_eq!(sim.world.chosen_version(), 0);
}

/// Node 1 adds voters 4 and 5 and gets a command chosen by them. Nodes 2 and 3 have accepted the change, but do not
/// know that it is chosen. When node 2 leads, it must learn that command from the new voters before it proposes in its
/// slot. If it took the promises as proof that the change is chosen, it would need the new voters to be elected.
fn a_new_leader_gets_promises_of_new_voters_before_it_proposes() {
    let mut sim = with_a_value_that_only_new_voters_have();
    sim.elect(TWO, &[THREE]);
    sim.exchange(&[TWO, THREE]);
    // It waits: nodes 4 and 5 have not promised anything yet.
    sim.append(TWO, "k", "y");
    sim.exchange(&[TWO, THREE, FOUR, FIVE]);
    sim.append(TWO, "k", "z");
    sim.run(4);
    assert_eq!(sim.value(TWO, "k").as_deref(), Some("xyz"));
}

/// Node 2 proposes the change again, and nodes 4 and 5 promise before it is chosen.
fn an_early_prepare_finds_the_value_in_the_first_slot_of_the_new_voters() {
    let mut sim = with_a_value_that_only_new_voters_have();
    sim.elect(TWO, &[THREE]);
    let commit = sim.commit(TWO);
    sim.write(TWO);
    for voter in [FOUR, FIVE] {
        // Until an Accept arrives, the new voters protect node 1 and ignore a Prepare.
        sim.deliver_kind(TWO, voter, "Accept");
        assert_eq!(sim.deliver_kind(TWO, voter, "Prepare"), 1, "there is no early Prepare");
        sim.write(voter);
        assert_eq!(sim.deliver_kind(voter, TWO, "Promise"), 1, "there is no early promise");
    }
    assert_eq!(sim.commit(TWO), commit, "the change is chosen already");
    sim.exchange(&[TWO, THREE]);
    sim.append(TWO, "k", "z");
    sim.exchange(&[TWO, THREE, FOUR, FIVE]);
    sim.run(4);
    assert_eq!(sim.value(TWO, "k").as_deref(), Some("xz"));
}

/// Nodes 1, 4 and 5 have chosen x. Nodes 2 and 3 have accepted the promotion of 4 and 5, and know nothing more.
fn with_a_value_that_only_new_voters_have() -> Sim<MultiPaxos> {
    let mut config = with_spare_nodes(3, 2, 1);
    config.options.set(&engine_multipaxos::options::CHOSEN_BY_PROMISES, consensus_api::OptionValue::Bool(false));
    let mut sim = Sim::<MultiPaxos>::with(config);
    sim.campaign(ONE);
    sim.run(1);
    sim.change_members(&[ONE, TWO, THREE], &[FOUR, FIVE]);
    sim.run(1);
    sim.request_members(ONE, &[ONE, TWO, THREE, FOUR, FIVE], &[]);
    replicate(&mut sim, ONE, &[TWO, THREE]);
    sim.drop_packets(ONE, TWO);
    sim.drop_packets(ONE, THREE);
    sim.exchange(&[ONE, FOUR, FIVE]);
    let x = sim.append(ONE, "k", "x");
    replicate(&mut sim, ONE, &[FOUR, FIVE]);
    sim.drop_all_packets();
    assert!(sim.acknowledged(x), "the new voters have not chosen x");
    sim
}

/// Replicates the leader's pending entries to these nodes.
fn replicate(sim: &mut Sim<MultiPaxos>, leader: NodeId, others: &[NodeId]) {
    sim.write(leader);
    for other in others {
        sim.deliver(leader, *other);
        sim.write(*other);
    }
    for other in others {
        sim.deliver(*other, leader);
    }
}

/// Nodes 4 and 5 have replaced nodes 1, 2 and 3, which node 3 does not know. Nodes 1 and 2 still respond to it.
fn a_lagging_node_cannot_read_with_replies_of_removed_voters<P: MessageNames>() {
    let mut sim = Sim::<P>::running_with(with_spare_nodes(3, 2, 2));
    sim.campaign(ONE);
    sim.run(1);
    sim.append(ONE, "k", "x");
    sim.change_members(&[ONE, TWO, THREE], &[FOUR, FIVE]);
    sim.isolate(THREE);
    sim.change_members(&[FOUR, FIVE], &[]);
    for removed in [ONE, TWO] {
        sim.disconnect(removed, FOUR);
        sim.disconnect(removed, FIVE);
        sim.crash(removed);
        sim.restart(removed);
    }
    let leader = sim.world.leader().expect("4 or 5 leads");
    let y = sim.append(leader, "k", "y");
    sim.run(4);
    assert!(sim.acknowledged(y));
    for removed in [ONE, TWO] {
        sim.world.restore_link(removed, THREE);
        sim.world.restore_link(THREE, removed);
    }
    let read = sim.read_by(THREE, "k", ReadMode::Quorum);
    sim.run(4);
    assert_eq!(sim.responses(read), []);
}

/// Nodes 4 and 5 have replaced the voters 1, 2 and 3, which node 3 does not know. It stays a learner, so nodes 1 and 2
/// remain connected to it, and it can fetch their whole logs.
fn a_reader_that_learns_of_new_voters_must_ask_them<P: MessageNames>() {
    read_through_replaced_voters(led_by_one::<P>(3, 2));
}

/// The reader fetches one slot per round trip. So the round that it starts on learning of the change gets its reports
/// while the old voters still decide the reader's next slot.
fn a_reader_between_a_change_and_its_effect_must_ask_the_new_voters() {
    let limits = Limits::default().with(|limits| (limits.message_bytes_max, limits.inflight_messages_max) = (64, 1));
    let mut sim = Sim::<MultiPaxos>::running_with(WorldConfig { limits, ..with_spare_nodes(3, 2, 16) });
    sim.campaign(ONE);
    sim.run(1);
    read_through_replaced_voters(sim);
}

fn read_through_replaced_voters<P: MessageNames>(mut sim: Sim<P>) {
    sim.change_members(&[ONE, TWO, THREE], &[FOUR, FIVE]);
    sim.isolate(THREE);
    sim.change_members(&[FOUR, FIVE], &[THREE]);
    sim.run(4);
    let leader = sim.world.leader().expect("4 or 5 leads");
    let y = sim.append(leader, "k", "y");
    sim.run(1);
    assert!(sim.acknowledged(y));
    for removed in [ONE, TWO] {
        sim.world.restore_link(removed, THREE);
        sim.world.restore_link(THREE, removed);
    }
    let read = sim.read_by(THREE, "k", ReadMode::Quorum);
    sim.run(4);
    assert!(sim.commit(THREE) >= sim.last(ONE).min(sim.last(TWO)), "the reader has not caught up with the old voters");
    assert_eq!(sim.responses(read), []);
    sim.world.restore_links();
    sim.run(4);
    assert_eq!(sim.read_value(read).as_deref(), Some("y"));
}

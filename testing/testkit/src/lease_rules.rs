//! Tests for the rules of leases ([`lease`](engine_core::lease)), for any protocol whose leaders may hold a lease.
//!
//! [`lease_rules!`](macro@crate::lease_rules) generates a test for each rule. The tests use three voters with an
//! election timeout of 100 ms. Clocks may drift by up to 1 %, so a grant lasts 100 ms and a lease lasts 98 ms.

use std::time::Duration;

use consensus_api::{
    Ballot, Engine, EngineConfig, HardState, Input, LeaseTiming, LogIndex, NodeId, ReadMode, ReadReady, Rejection, Role,
};

use super::node::{Disk, ballot, config, entry, request, voters};
use super::protocol_rules::{LEADER, NodeOf, ProtocolMessages, elect, leader_with, node_with, read_rounds, votes_for};

/// Generates a test for every rule: `lease_rules!(RaftMessages)`.
#[macro_export]
macro_rules! lease_rules {
    ($messages:ty) => {
        $crate::protocol_rules! { @tests $messages, lease_rules;
            a_lease_serves_reads_without_a_round,
            a_lease_expires_by_the_clock_reading_of_the_step,
            heartbeats_renew_a_lease,
            replies_without_a_grant_give_no_lease,
            without_leases_a_lease_read_is_an_index_read,
            a_lease_serves_no_reads_before_the_inherited_entries_are_committed,
            a_leader_gives_up_its_lease_before_a_transfer_even_if_that_fails,
            a_leader_that_steps_down_loses_its_lease,
            a_single_voter_has_a_lease_at_once_even_after_a_restart,
            a_leader_with_leases_steps_down_without_a_quorum,
            a_reply_to_a_round_that_was_never_started_is_ignored,
            a_grant_is_durable_before_the_first_reply_and_written_once,
            a_follower_from_before_leases_were_enabled_writes_its_first_grant,
            a_grant_delays_a_forced_election,
            a_grant_blocks_votes_even_without_check_quorum_and_pre_vote,
            a_grant_does_not_block_a_vote_for_its_holder,
            a_candidate_counts_its_own_vote_once_its_grant_has_expired,
            a_higher_ballot_does_not_end_a_grant,
            a_forced_election_replaces_the_leader_once_the_grants_have_expired,
            a_forced_election_succeeds_although_the_leader_does_not_know_of_it,
            a_forced_campaign_outlasts_the_grants_of_the_voters,
            a_restarted_voter_does_not_vote_before_its_grant_has_expired,
            a_restarted_voter_waits_for_its_old_grant_and_not_for_its_new_timeout,
            a_restarted_voter_without_a_grant_votes_at_once,
            a_transfer_releases_the_grants_to_the_old_leader_alone,
            a_transfer_does_not_release_grants_of_a_later_ballot,
            a_transfer_in_a_later_ballot_releases_earlier_grants,
            a_successor_does_not_wait_for_its_grant_to_the_old_leader,
        }
        $crate::protocol_rules! { @tests $messages, transfer_rules;
            a_transfer_with_leases_is_as_fast_as_without,
        }
    };
}

const GRANT: Duration = Duration::from_millis(100);

fn leasing(id: u64) -> EngineConfig {
    let mut config = config(id);
    config.timing.lease = Some(LeaseTiming::default().with(|lease| lease.clock_drift_ppm = 10_000));
    config
}

fn leader<M: ProtocolMessages>() -> NodeOf<M> {
    leader_with::<M>(leasing(1))
}

/// Returns node 2 or 3 as a follower that has the leader's first entry and has just granted a lease.
fn follower<M: ProtocolMessages>(id: u64) -> NodeOf<M> {
    let mut node = node_with::<M>(leasing(id));
    node.receive(1, M::replicate_first(LEADER));
    node.receive(1, M::heartbeat(LEADER, 1));
    node.sync();
    node.sent();
    node
}

/// Delivers a lease grant to the leader.
fn grant<M: ProtocolMessages>(node: &mut NodeOf<M>, from: u64, round: u64) {
    node.receive(from, M::heartbeat_reply(node.ballot(), round, GRANT));
}

fn read<M: ProtocolMessages>(node: &mut NodeOf<M>, sequence: u64, mode: ReadMode) {
    node.step(Input::Read { id: request(1, sequence), mode });
}

/// Returns whether a new read is served at once.
fn is_served<M: ProtocolMessages>(node: &mut NodeOf<M>, sequence: u64, mode: ReadMode) -> bool {
    read::<M>(node, sequence, mode);
    node.reads_ready.iter().any(|ready| ready.id == request(1, sequence))
}

/// Returns the read rounds of the heartbeats sent since the last call. Round 1 is left out, because the leader may
/// repeat it when it sends a commit index.
fn new_rounds<M: ProtocolMessages>(node: &mut NodeOf<M>) -> Vec<u64> {
    read_rounds::<M>(node).into_iter().filter(|round| *round > 1).collect()
}

// The leader.

/// Checks that a leader with a lease serves a read immediately, without starting a heartbeat round.
pub fn a_lease_serves_reads_without_a_round<M: ProtocolMessages>() {
    let mut node = leader::<M>();
    grant::<M>(&mut node, 2, 1);
    read::<M>(&mut node, 1, ReadMode::Lease);
    assert_eq!(node.reads_ready, [ReadReady { id: request(1, 1), index: LogIndex(1) }]);
    assert_eq!(new_rounds::<M>(&mut node), []);
}

/// Checks that a lease expires 98 ms after its round began, even if no tick arrives. A later read must wait for a round
/// that begins after the read.
pub fn a_lease_expires_by_the_clock_reading_of_the_step<M: ProtocolMessages>() {
    let mut node = leader::<M>();
    node.advance_clock(9);
    grant::<M>(&mut node, 2, 1);
    node.advance_clock(89);
    assert!(is_served::<M>(&mut node, 1, ReadMode::Lease), "98 ms after the round began");
    assert_eq!(new_rounds::<M>(&mut node), [2, 2]);
    node.advance_clock(1);
    assert!(!is_served::<M>(&mut node, 2, ReadMode::Lease));
    assert_eq!(node.role(), Role::Leader, "a quorum answered 90 ms ago");
    grant::<M>(&mut node, 3, 2);
    assert_eq!(node.reads_ready.len(), 1, "round 2 began before the read arrived");
    grant::<M>(&mut node, 3, 3);
    assert_eq!(node.reads_ready.len(), 2);
}

/// Checks that regular heartbeats keep the lease valid, so that reads cause no additional messages.
pub fn heartbeats_renew_a_lease<M: ProtocolMessages>() {
    let mut node = leader::<M>();
    for round in 2..50 {
        node.tick(10);
        assert_eq!(read_rounds::<M>(&mut node), [round, round]);
        grant::<M>(&mut node, 3, round);
        assert!(is_served::<M>(&mut node, round, ReadMode::Lease));
        assert_eq!(node.sent(), [], "a read sends no additional message");
    }
}

/// Checks that heartbeat replies give the leader no lease unless they carry a grant.
pub fn replies_without_a_grant_give_no_lease<M: ProtocolMessages>() {
    let mut node = leader::<M>();
    for peer in [2, 3] {
        node.receive(peer, M::heartbeat_reply(LEADER, 1, Duration::ZERO));
    }
    assert!(!is_served::<M>(&mut node, 1, ReadMode::Lease));
}

/// Checks that a lease read waits for a heartbeat round if leases are disabled.
pub fn without_leases_a_lease_read_is_an_index_read<M: ProtocolMessages>() {
    let mut node = leader_with::<M>(config(1));
    grant::<M>(&mut node, 2, 1);
    assert!(!is_served::<M>(&mut node, 1, ReadMode::Lease));
    let round = read_rounds::<M>(&mut node)[0];
    node.receive(2, M::heartbeat_reply(LEADER, round, Duration::ZERO));
    assert_eq!(node.reads_ready, [ReadReady { id: request(1, 1), index: LogIndex(1) }]);
}

/// Checks that a new leader serves no lease read until the entries of earlier ballots in its log are committed.
pub fn a_lease_serves_no_reads_before_the_inherited_entries_are_committed<M: ProtocolMessages>() {
    let disk = Disk::of([entry(1, 2, 9), entry(2, 2, 9)], ballot(2, 9), 0);
    let mut node = NodeOf::<M>::on(leasing(1), voters(&[1, 2, 3]), disk);
    elect::<M>(&mut node);
    node.sync();
    grant::<M>(&mut node, 2, 1);
    assert!(!is_served::<M>(&mut node, 1, ReadMode::Lease));
    node.receive(2, M::acknowledgement(node.ballot(), node.last()));
    assert!(node.commit() >= 2 && is_served::<M>(&mut node, 2, ReadMode::Lease));
    let round = read_rounds::<M>(&mut node).pop().unwrap();
    grant::<M>(&mut node, 2, round);
    assert!(node.reads_ready.contains(&ReadReady { id: request(1, 1), index: LogIndex(node.commit()) }));
}

/// Checks that a leader stops using its lease when a transfer starts, and does not resume if the transfer times out,
/// because the successor may still be elected.
pub fn a_leader_gives_up_its_lease_before_a_transfer_even_if_that_fails<M: ProtocolMessages>() {
    let mut node = leader::<M>();
    grant::<M>(&mut node, 2, 1);
    assert!(is_served::<M>(&mut node, 1, ReadMode::Lease));
    node.transfer(9, Some(3));
    assert!(!is_served::<M>(&mut node, 2, ReadMode::Lease));
    for _ in 0..10 {
        let round = read_rounds::<M>(&mut node).pop().unwrap();
        grant::<M>(&mut node, 2, round);
        assert_eq!(node.reads_ready.len(), 2, "a round still serves reads");
        node.tick(10);
    }
    assert_eq!(node.rejections(), [Rejection::TransferFailed { to: Some(NodeId(3)) }]);
    let round = read_rounds::<M>(&mut node).pop().unwrap();
    grant::<M>(&mut node, 2, round);
    assert_eq!(node.role(), Role::Leader);
    assert!(!is_served::<M>(&mut node, 3, ReadMode::Lease), "the successor may still be elected");
}

/// Checks that a leader rejects lease reads once it has stepped down.
pub fn a_leader_that_steps_down_loses_its_lease<M: ProtocolMessages>() {
    let mut node = leader::<M>();
    grant::<M>(&mut node, 2, 1);
    node.receive(3, M::vote_request(ballot(2, 3), &node.disk, true, None));
    assert_eq!(node.role(), Role::Follower);
    read::<M>(&mut node, 1, ReadMode::Lease);
    assert_eq!(node.rejections(), [Rejection::NoLeader]);
}

/// Checks that the only voter of a cluster serves lease reads as soon as it leads, also after a restart.
pub fn a_single_voter_has_a_lease_at_once_even_after_a_restart<M: ProtocolMessages>() {
    let mut node = NodeOf::<M>::on(leasing(1), voters(&[1]), Disk::default());
    for _ in 0..2 {
        node.step(Input::Tick);
        node.sync();
        assert_eq!(node.role(), Role::Leader);
        assert!(is_served::<M>(&mut node, 1, ReadMode::Lease));
        node.restart(0);
    }
}

/// Checks that a leader with leases steps down after an election timeout without a quorum, even if check-quorum is off.
/// Once its lease has expired, that leader could only delay lease reads.
pub fn a_leader_with_leases_steps_down_without_a_quorum<M: ProtocolMessages>() {
    let mut config = leasing(1);
    config.timing.check_quorum = false;
    let mut node = node_with::<M>(config);
    elect::<M>(&mut node);
    node.tick(99);
    assert_eq!(node.role(), Role::Leader);
    node.tick(1);
    assert_eq!(node.role(), Role::Follower);
}

/// Checks that a heartbeat reply with a future round neither grants a lease nor confirms a read.
pub fn a_reply_to_a_round_that_was_never_started_is_ignored<M: ProtocolMessages>() {
    let mut node = leader::<M>();
    grant::<M>(&mut node, 2, u64::MAX);
    assert_eq!(node.role(), Role::Leader);
    assert!(!is_served::<M>(&mut node, 1, ReadMode::Lease) && !is_served::<M>(&mut node, 2, ReadMode::Index));
}

// The voters.

/// Checks that a voter stores the duration of its grant before its first reply, and does not write again to renew it.
pub fn a_grant_is_durable_before_the_first_reply_and_written_once<M: ProtocolMessages>() {
    let mut node = node_with::<M>(leasing(2));
    node.receive(1, M::heartbeat(LEADER, 1));
    assert_eq!(node.sent(), []);
    node.sync();
    assert_eq!(node.sent(), [(1, M::heartbeat_reply(LEADER, 1, GRANT))]);
    let stored = HardState::decode(node.disk.hard_state.as_deref()).unwrap();
    assert_eq!((stored.ballot.round, stored.lease_grant), (1, GRANT));
    node.receive(1, M::heartbeat(LEADER, 2));
    assert!(node.unsynced.is_empty());
    assert_eq!(node.sent(), [(1, M::heartbeat_reply(LEADER, 2, GRANT))]);
}

/// Checks that a follower whose hard state has no grant yet replies without a grant until it has stored the grant.
pub fn a_follower_from_before_leases_were_enabled_writes_its_first_grant<M: ProtocolMessages>() {
    let mut node = NodeOf::<M>::on(leasing(2), voters(&[1, 2, 3]), Disk::of([], LEADER, 0));
    node.receive(1, M::heartbeat(LEADER, 1));
    node.receive(1, M::heartbeat(LEADER, 2));
    let without_grant = [1, 2].map(|round| (1, M::heartbeat_reply(LEADER, round, Duration::ZERO)));
    assert_eq!(node.sent(), without_grant, "replies do not wait for the disk");
    node.sync();
    node.receive(1, M::heartbeat(LEADER, 3));
    assert_eq!(node.sent(), [(1, M::heartbeat_reply(LEADER, 3, GRANT))]);
    assert_eq!(HardState::decode(node.disk.hard_state.as_deref()).unwrap().lease_grant, GRANT);
}

/// Checks that a voter does not vote even in a forced election until its grant has expired.
pub fn a_grant_delays_a_forced_election<M: ProtocolMessages>() {
    for check_quorum in [false, true] {
        let mut config = leasing(2);
        config.timing.check_quorum = check_quorum;
        let mut node = node_with::<M>(config);
        node.receive(1, M::replicate_first(LEADER));
        node.advance_clock(99);
        assert!(!votes_for::<M>(&mut node, ballot(2, 3), true, None));
        node.advance_clock(1);
        assert!(votes_for::<M>(&mut node, ballot(2, 3), true, None));
    }
}

/// Checks that a voter with a grant refuses votes and pre-votes even if check-quorum and pre-vote are off.
pub fn a_grant_blocks_votes_even_without_check_quorum_and_pre_vote<M: ProtocolMessages>() {
    let mut config = leasing(2);
    (config.timing.check_quorum, config.timing.pre_vote) = (false, false);
    let mut node = node_with::<M>(config);
    node.receive(1, M::heartbeat(LEADER, 1));
    assert!(!votes_for::<M>(&mut node, ballot(2, 3), false, None));
    node.receive(3, M::pre_vote(ballot(2, 3)));
    assert_eq!(node.sent(), [(3, M::pre_vote_rejection(ballot(2, 3), node.ballot()))]);
}

/// Checks that a voter with a grant still votes for the node to which it gave the grant.
pub fn a_grant_does_not_block_a_vote_for_its_holder<M: ProtocolMessages>() {
    assert!(votes_for::<M>(&mut follower::<M>(2), ballot(2, 1), true, None));
}

/// Checks that a candidate does not count its own vote while its grant to the old leader is valid.
pub fn a_candidate_counts_its_own_vote_once_its_grant_has_expired<M: ProtocolMessages>() {
    let mut node = follower::<M>(2);
    node.step(Input::Campaign);
    node.sync();
    node.receive(3, M::vote(ballot(2, 2), &Disk::default()));
    for millis in [0, 90, 9] {
        node.tick(millis);
        assert_eq!(node.role(), Role::Candidate);
    }
    node.tick(1);
    assert_eq!(node.role(), Role::Leader);
}

/// Checks that a voter keeps its grant after it learns of a higher ballot.
pub fn a_higher_ballot_does_not_end_a_grant<M: ProtocolMessages>() {
    let mut node = follower::<M>(2);
    node.step(Input::Campaign);
    node.sync();
    node.receive(3, M::nack(ballot(2, 2), ballot(7, 3)));
    assert_eq!(node.role(), Role::Follower);
    assert!(!votes_for::<M>(&mut node, ballot(8, 3), true, None));
}

/// Checks that a forced election succeeds after the grants have expired, and within two election timeouts.
pub fn a_forced_election_replaces_the_leader_once_the_grants_have_expired<M: ProtocolMessages>() {
    let (mut one, mut two, mut three) = (leader::<M>(), follower::<M>(2), follower::<M>(3));
    two.step(Input::Campaign);
    let mut waited = 0;
    while two.role() != Role::Leader {
        two.sync();
        two.serve_log_reads();
        for (to, message) in two.sent() {
            if to == 1 { &mut one } else { &mut three }.receive(2, message);
        }
        for (from, node) in [(1, &mut one), (3, &mut three)] {
            node.sync();
            node.serve_log_reads();
            for message in node.sent_to(2) {
                two.receive(from, message);
            }
        }
        assert_eq!(one.role(), Role::Follower);
        waited += 10;
        assert!(waited <= 200, "two election timeouts");
        for node in [&mut one, &mut two, &mut three] {
            node.advance_clock(10);
        }
        two.step(Input::Tick);
    }
    assert!(waited >= 100);
}

/// Checks that a voter stops renewing its grant during a forced election, so that it can eventually vote. Candidate 3
/// is partitioned from leader 1, which continues to send heartbeats.
pub fn a_forced_election_succeeds_although_the_leader_does_not_know_of_it<M: ProtocolMessages>() {
    let mut node = follower::<M>(2);
    for round in 2..12 {
        assert!(!votes_for::<M>(&mut node, ballot(2, 3), true, None), "the grant has not expired");
        node.receive(1, M::heartbeat(LEADER, round));
        assert_eq!(node.sent(), [(1, M::heartbeat_reply(LEADER, round, Duration::ZERO))], "it is not renewed");
        node.advance_clock(10);
    }
    assert!(votes_for::<M>(&mut node, ballot(2, 3), true, None));
}

/// Checks that a forced campaign keeps its ballot for almost two election timeouts, so that the voters' grants can
/// expire.
pub fn a_forced_campaign_outlasts_the_grants_of_the_voters<M: ProtocolMessages>() {
    for seed in 0..50 {
        let mut node = node_with::<M>(EngineConfig { seed, ..leasing(2) });
        node.step(Input::Campaign);
        node.sync();
        for _ in 0..19 {
            node.tick(10);
        }
        assert_eq!(node.role(), Role::Candidate);
        let request = M::vote_request(ballot(1, 2), &Disk::default(), true, None);
        assert!(node.sent().iter().all(|(_, message)| *message == request), "it has not begun anew");
    }
}

/// Checks that a restarted voter does not vote for the duration of its stored grant, even if leases are now disabled.
pub fn a_restarted_voter_does_not_vote_before_its_grant_has_expired<M: ProtocolMessages>() {
    for lease in [Some(LeaseTiming::default()), None] {
        let mut node = follower::<M>(2);
        node.config.timing.lease = lease;
        node.restart(0);
        let restarted_at = node.now;
        assert!(!votes_for::<M>(&mut node, ballot(2, 3), true, None), "with leases {lease:?}");
        node.now = restarted_at + Duration::from_micros(99_999);
        assert!(!votes_for::<M>(&mut node, ballot(2, 3), true, None));
        node.advance_clock(1);
        assert!(votes_for::<M>(&mut node, ballot(2, 3), true, None));
    }
}

/// Checks that a voter that restarts with a shorter election timeout does not campaign before its stored grant expires.
pub fn a_restarted_voter_waits_for_its_old_grant_and_not_for_its_new_timeout<M: ProtocolMessages>() {
    let mut node = follower::<M>(2);
    node.config.timing.election_timeout = Duration::from_millis(20);
    node.restart(0);
    for _ in 0..9 {
        assert!(node.engine.deadline() >= node.now + Duration::from_millis(10), "it has nothing to do yet");
        node.tick(10);
        assert_eq!((node.role(), node.ballot().round), (Role::Follower, 1));
    }
    node.tick(10);
    assert_eq!(node.role(), Role::Candidate);
}

/// Checks that a restarted voter votes immediately if it has never stored a grant.
pub fn a_restarted_voter_without_a_grant_votes_at_once<M: ProtocolMessages>() {
    let mut node = NodeOf::<M>::with_disk(2, Disk::of([], LEADER, 0));
    assert!(votes_for::<M>(&mut node, ballot(2, 3), false, None));
}

// Leadership transfer.

/// Returns whether a voter that granted a lease to `granted_to` votes for the successor of `transferred_from`.
fn votes_after_transfer<M: ProtocolMessages>(granted_to: Ballot, transferred_from: Option<Ballot>) -> bool {
    let mut node = node_with::<M>(leasing(3));
    node.receive(granted_to.node.0, M::heartbeat(granted_to, 1));
    votes_for::<M>(&mut node, ballot(7, 2), true, transferred_from)
}

/// Checks that a voter with a grant votes for a successor only if the grant's holder started the transfer.
pub fn a_transfer_releases_the_grants_to_the_old_leader_alone<M: ProtocolMessages>() {
    assert!(votes_after_transfer::<M>(LEADER, Some(LEADER)));
    assert!(!votes_after_transfer::<M>(LEADER, Some(ballot(1, 4))));
    assert!(!votes_after_transfer::<M>(LEADER, None));
}

/// Checks that a transfer does not release a grant given under a later ballot. The old leader may have been elected
/// again since the transfer, and may rely on the new grants.
pub fn a_transfer_does_not_release_grants_of_a_later_ballot<M: ProtocolMessages>() {
    assert!(!votes_after_transfer::<M>(ballot(2, 1), Some(LEADER)));
    assert!(votes_after_transfer::<M>(ballot(2, 1), Some(ballot(2, 1))));
}

/// Checks that a transfer releases the grants that the same leader received under an earlier ballot.
pub fn a_transfer_in_a_later_ballot_releases_earlier_grants<M: ProtocolMessages>() {
    assert!(votes_after_transfer::<M>(LEADER, Some(ballot(3, 1))));
}

/// Checks that the target of a transfer counts its own vote immediately, despite its grant to the old leader.
pub fn a_successor_does_not_wait_for_its_grant_to_the_old_leader<M: ProtocolMessages>() {
    let mut node = follower::<M>(2);
    node.receive(1, M::timeout_now(LEADER));
    node.sync();
    node.receive(3, M::vote(ballot(2, 2), &Disk::default()));
    assert_eq!(node.role(), Role::Leader);
}

//! Tests for the rules that Raft, Multi-Paxos and other protocols with elected leaders share. Each test steps its nodes
//! by hand.
//!
//! A protocol's tests implement [`ProtocolMessages`]. [`protocol_rules!`](macro@crate::protocol_rules) then generates a
//! test for each general rule, and [`lease_rules!`](macro@crate::lease_rules) for each lease rule.

use std::time::Duration;

use consensus_api::{
    Ballot, Data, Engine, EngineConfig, Input, LogId, LogIndex, Member, Membership, NodeId, Protocol, ReadMode,
    ReadReady, Rejection, Role, StoreId,
};

use super::node::{self, Disk, ballot, config, entry, request, voters};

/// The message type of the protocol that `M` describes.
pub type Message<M> = <<M as ProtocolMessages>::Protocol as Protocol>::Message;
/// A test node that runs the protocol that `M` describes.
pub type NodeOf<M> = node::ProtocolNode<<M as ProtocolMessages>::Protocol>;

/// Builds and inspects the messages of a protocol. A builder's first argument is the ballot of the leader or candidate.
pub trait ProtocolMessages: Sized {
    /// The protocol under test.
    type Protocol: Protocol<Message: Clone + PartialEq>;

    /// Builds a leader's heartbeat for this read round.
    fn heartbeat(leader: Ballot, read_round: u64) -> Message<Self>;

    /// Builds a peer's reply to the heartbeat of `read_round`. A `lease_grant` of zero grants no lease.
    fn heartbeat_reply(leader: Ballot, read_round: u64, lease_grant: Duration) -> Message<Self>;

    /// Returns the read round if the message is a heartbeat.
    fn read_round(message: &Message<Self>) -> Option<u64>;

    /// Builds the message in which the leader replicates the first entry of its log, [`first_entry`].
    fn replicate_first(leader: Ballot) -> Message<Self>;

    /// Returns the number of entries if the message is a replication message.
    fn entry_count(message: &Message<Self>) -> Option<usize>;

    /// Builds a peer's acknowledgement of all entries up to `through`.
    fn acknowledgement(leader: Ballot, through: u64) -> Message<Self>;

    /// Builds a pre-vote request for the ballot under which the candidate would campaign.
    fn pre_vote(candidate: Ballot) -> Message<Self>;

    /// Builds the rejection of a pre-vote by a node whose own ballot is `promised`.
    fn pre_vote_rejection(candidate: Ballot, promised: Ballot) -> Message<Self>;

    /// Builds the vote request of a candidate with this disk. `forced` says whether an operator or a leadership
    /// transfer started the election. `transferred_from` is the ballot of the leader that transfers its leadership.
    fn vote_request(candidate: Ballot, disk: &Disk, forced: bool, transferred_from: Option<Ballot>) -> Message<Self>;

    /// Builds the vote of a node with this disk.
    fn vote(candidate: Ballot, disk: &Disk) -> Message<Self>;

    /// Builds the acknowledgement that a new leader needs before it appends entries, if the protocol has one.
    fn new_leader_acknowledgement(_leader: Ballot) -> Option<Message<Self>> {
        None
    }

    /// Builds the message with which a node rejects the ballot `rejected`, because it has promised the ballot
    /// `promised`.
    fn nack(rejected: Ballot, promised: Ballot) -> Message<Self>;

    /// Builds the message with which a leader tells its successor to campaign immediately (Raft thesis §3.10).
    fn timeout_now(leader: Ballot) -> Message<Self>;
}

/// Generates a test for every rule: `protocol_rules!(RaftMessages)`.
#[macro_export]
macro_rules! protocol_rules {
    ($messages:ty) => {
        $crate::protocol_rules! { @tests $messages, protocol_rules;
            a_vote_request_is_sent_once_the_candidates_ballot_is_durable,
            a_candidates_own_vote_counts_once_it_is_durable,
            a_vote_is_sent_once_it_is_durable_even_if_requested_twice,
            a_vote_request_is_repeated_every_interval,
            a_vote_for_an_earlier_campaign_does_not_count,
            a_learner_votes_but_does_not_campaign,
            a_voter_with_a_leader_ignores_other_candidates_unless_forced,
            a_single_voter_leads_at_once_and_commits_with_its_own_disk,
            a_node_with_another_disk_than_the_members_know_is_no_voter,
            an_acknowledgement_is_sent_once_its_entries_are_durable,
            a_heartbeat_reply_waits_for_a_new_ballot_to_be_durable_but_not_for_entries,
            a_leader_sends_entries_before_they_are_durable_and_counts_its_own_copy_afterwards,
            two_followers_commit_an_entry_without_the_leaders_disk,
            a_committed_entry_that_exceeds_the_cache_blocks_no_proposal,
            a_paused_leader_steps_down_before_it_serves_a_read,
            a_new_leaders_reads_include_the_inherited_entries,
            timeout_now_is_repeated_every_interval_and_the_leader_continues_when_a_transfer_fails,
            timeout_now_counts_only_from_the_leader_of_the_current_ballot,
            a_successor_campaigns_at_once_and_names_the_old_leader,
            a_leader_with_a_dead_follower_does_not_grow_over_a_million_entries,
            a_leader_whose_disk_hangs_rejects_proposals_at_its_memory_limit,
            an_inactive_peer_gets_only_heartbeats_until_it_responds,
        }
        $crate::protocol_rules! { @tests $messages, transfer_rules;
            a_follower_forwards_a_transfer_request,
            a_forwarded_transfer_without_a_successor_goes_to_the_most_advanced_voter,
            a_transfer_takes_a_few_round_trips_and_neither_loses_nor_repeats_a_command,
        }
        $crate::protocol_rules! { @tests $messages, snapshot_rules;
            an_installed_snapshot_keeps_the_ballot,
            a_leader_steps_down_if_a_snapshot_is_ahead_of_it,
            a_node_leads_although_its_only_peer_needs_a_snapshot,
        }
        $crate::protocol_rules! { @tests $messages, slow_rules;
            a_follower_far_behind_on_a_slow_link_gets_each_entry_once,
            lost_entries_are_sent_again_within_ten_heartbeat_intervals,
            a_follower_whose_disk_hangs_gets_each_entry_once,
            slow_disks_elect_a_leader_that_stays,
            a_leader_whose_disk_hangs_is_replaced_and_does_not_campaign,
            a_leader_stays_if_a_majority_of_disks_hangs,
            a_node_whose_disk_hangs_does_not_campaign,
        }
    };
    (@tests $messages:ty, $module:ident; $($rule:ident,)*) => {
        $(#[test]
        fn $rule() {
            $crate::$module::$rule::<$messages>();
        })*
    };
}

pub(super) const LEADER: Ballot = Ballot { round: 1, node: NodeId(1) };

/// Returns the command entry at index 1 under the ballot `leader`.
pub fn first_entry(leader: Ballot) -> consensus_api::SharedEntry {
    entry(1, leader.round, leader.node.0)
}

pub(super) fn node_with<M: ProtocolMessages>(config: EngineConfig) -> NodeOf<M> {
    NodeOf::<M>::on(config, voters(&[1, 2, 3]), Disk::default())
}

/// Elects node 1 by the vote of node 2.
pub(super) fn elect<M: ProtocolMessages>(node: &mut NodeOf<M>) {
    node.step(Input::Campaign);
    node.sync();
    node.serve_log_reads();
    node.receive(2, M::vote(node.ballot(), &Disk::default()));
    assert_eq!(node.role(), Role::Leader);
    if let Some(acknowledgement) = M::new_leader_acknowledgement(node.ballot()) {
        [2, 3].into_iter().for_each(|peer| node.receive(peer, acknowledgement.clone()));
    }
}

/// Returns node 1 as the leader of ballot 1.1, with its first entry committed. Round 1 has just begun, and no peer has
/// responded to it.
pub(super) fn leader_with<M: ProtocolMessages>(config: EngineConfig) -> NodeOf<M> {
    let mut node = node_with::<M>(config);
    elect::<M>(&mut node);
    if node.last() == 0 {
        node.propose(1); // In Raft the first entry is a no-op.
    }
    node.sync();
    node.receive(2, M::acknowledgement(LEADER, 1));
    assert_eq!((node.ballot(), node.commit()), (LEADER, 1));
    node.sent();
    node
}

/// Returns the read rounds of the heartbeats that the node has sent.
pub(super) fn read_rounds<M: ProtocolMessages>(node: &mut NodeOf<M>) -> Vec<u64> {
    node.sent().iter().filter_map(|(_, message)| M::read_round(message)).collect()
}

/// Returns whether the node votes for a candidate with an equal log.
pub(super) fn votes_for<M: ProtocolMessages>(
    node: &mut NodeOf<M>,
    candidate: Ballot,
    forced: bool,
    transferred_from: Option<Ballot>,
) -> bool {
    node.sync();
    node.sent();
    node.receive(candidate.node.0, M::vote_request(candidate, &node.disk, forced, transferred_from));
    node.sync();
    let sent = node.sent_to(candidate.node.0);
    let is_vote = sent == [M::vote(candidate, &node.disk)];
    assert!(is_vote || sent.is_empty() && node.ballot().round < candidate.round, "{sent:?}");
    is_vote
}

// Elections.

/// Checks that a candidate sends no vote request until its new ballot is durable.
pub fn a_vote_request_is_sent_once_the_candidates_ballot_is_durable<M: ProtocolMessages>() {
    let mut node = NodeOf::<M>::blank(1);
    node.step(Input::Campaign);
    assert_eq!(node.sent(), []);
    node.sync();
    let request = M::vote_request(LEADER, &Disk::default(), true, None);
    assert_eq!(node.sent(), [(2, request.clone()), (3, request)]);
}

/// Checks that a candidate counts its own vote only once the write with its new ballot is durable.
pub fn a_candidates_own_vote_counts_once_it_is_durable<M: ProtocolMessages>() {
    let mut node = NodeOf::<M>::blank(1);
    node.receive(2, M::replicate_first(ballot(1, 2)));
    node.step(Input::Campaign);
    node.receive(2, M::vote(ballot(2, 1), &Disk::default()));
    node.sync_some(1);
    assert_eq!(node.role(), Role::Candidate, "only an earlier write is done");
    node.sync();
    assert_eq!(node.role(), Role::Leader);
}

/// Checks that a voter sends its vote only once the vote is durable, even in response to a repeated request.
pub fn a_vote_is_sent_once_it_is_durable_even_if_requested_twice<M: ProtocolMessages>() {
    let (mut node, candidate) = (NodeOf::<M>::blank(1), ballot(4, 2));
    for _ in 0..2 {
        node.receive(2, M::vote_request(candidate, &Disk::default(), false, None));
        assert_eq!(node.sent(), []);
    }
    node.sync();
    let sent = node.sent();
    assert!(!sent.is_empty() && sent.iter().all(|sent| *sent == (2, M::vote(candidate, &Disk::default()))));
}

/// Checks that a candidate repeats its vote requests after each heartbeat interval, and no earlier.
pub fn a_vote_request_is_repeated_every_interval<M: ProtocolMessages>() {
    let mut node = NodeOf::<M>::blank(1);
    node.step(Input::Campaign);
    node.sync();
    node.sent();
    let request = M::vote_request(LEADER, &Disk::default(), true, None);
    for _ in 0..3 {
        node.tick(9);
        assert_eq!(node.sent(), []);
        node.tick(1);
        assert_eq!(node.sent(), [(2, request.clone()), (3, request.clone())]);
    }
}

/// Checks that a learner, or a node that is no member, never campaigns but votes on request.
pub fn a_learner_votes_but_does_not_campaign<M: ProtocolMessages>() {
    let mut with_learner = voters(&[2, 3]);
    with_learner.learners.insert(NodeId(1));
    for (id, members) in [(1, with_learner), (9, voters(&[1, 2, 3]))] {
        let mut node = NodeOf::<M>::on(config(id), members, Disk::default());
        node.tick(10_000);
        node.step(Input::Campaign);
        assert_eq!((node.role(), node.ballot().round), (Role::Learner, 0));
        node.sent();
        node.receive(2, M::vote_request(ballot(1, 2), &Disk::default(), false, None));
        node.sync();
        let vote = M::vote(ballot(1, 2), &Disk::default());
        assert_eq!(node.sent(), [(2, vote)], "node {id} may have been promoted without knowing it");
    }
}

/// Checks that a candidate ignores a vote for the ballot of its previous campaign.
pub fn a_vote_for_an_earlier_campaign_does_not_count<M: ProtocolMessages>() {
    let mut node = NodeOf::<M>::blank(1);
    for _ in 0..2 {
        node.step(Input::Campaign);
        node.sync();
    }
    node.receive(2, M::vote(ballot(1, 1), &Disk::default()));
    assert_eq!((node.role(), node.ballot()), (Role::Candidate, ballot(2, 1)));
    node.receive(2, M::vote(ballot(2, 1), &Disk::default()));
    assert_eq!(node.role(), Role::Leader);
}

/// Checks that a voter that has heard from a leader within the election timeout refuses pre-votes, and votes only in a
/// forced election (Raft thesis §4.2.3).
pub fn a_voter_with_a_leader_ignores_other_candidates_unless_forced<M: ProtocolMessages>() {
    for forced in [false, true] {
        let mut node = NodeOf::<M>::blank(2);
        node.receive(1, M::heartbeat(LEADER, 1));
        node.sync();
        node.sent();
        node.receive(3, M::pre_vote(ballot(2, 3)));
        assert_eq!(node.sent(), [(3, M::pre_vote_rejection(ballot(2, 3), node.ballot()))]);
        assert_eq!(votes_for::<M>(&mut node, ballot(2, 3), forced, None), forced);
        node.advance_clock(100);
        assert!(votes_for::<M>(&mut node, ballot(3, 3), false, None), "the leader has been silent for too long");
    }
}

/// Checks that the only voter campaigns at its first tick, and commits each entry as soon as the entry is durable.
pub fn a_single_voter_leads_at_once_and_commits_with_its_own_disk<M: ProtocolMessages>() {
    let mut node = NodeOf::<M>::on(config(1), voters(&[1]), Disk::default());
    node.step(Input::Tick);
    assert_eq!(node.role(), Role::Candidate);
    node.sync();
    assert_eq!((node.role(), node.commit()), (Role::Leader, node.last()));
    node.propose(1);
    assert_eq!(node.commit(), node.last() - 1);
    node.sync();
    assert_eq!(node.commit(), node.last());
    assert_eq!(node.committed.last().unwrap().index.0, node.last());
}

/// Checks that a node does not act as a voter if its store id differs from the id in the membership. Such a node has
/// lost its promises along with its disk. It starts with the initial members, under which it would otherwise elect
/// itself.
pub fn a_node_with_another_disk_than_the_members_know_is_no_voter<M: ProtocolMessages>() {
    let member = Member { address: "127.0.0.1:1".into(), store: StoreId(1), priority: 0 };
    let members = Membership::of_voters([(NodeId(1), member)]);
    for (store, role) in
        [(Some(StoreId(1)), Role::Candidate), (None, Role::Candidate), (Some(StoreId(2)), Role::Learner)]
    {
        let mut node = NodeOf::<M>::on(EngineConfig { store, ..config(1) }, members.clone(), Disk::default());
        node.step(Input::Campaign);
        assert_eq!(node.role(), role, "{store:?}");
    }
}

// Replication.

/// Checks that a follower acknowledges an entry only once the entry is durable, and writes a repeated entry only once.
pub fn an_acknowledgement_is_sent_once_its_entries_are_durable<M: ProtocolMessages>() {
    let mut node = NodeOf::<M>::blank(2);
    node.receive(1, M::replicate_first(LEADER));
    node.receive(1, M::replicate_first(LEADER));
    assert_eq!(node.sent(), [], "the entry is in the log, but not durable yet");
    assert_eq!(node.unsynced.iter().flat_map(|write| &write.entries).count(), 1, "it is not written again");
    node.sync();
    assert_eq!(node.sent(), [(1, M::acknowledgement(LEADER, 1)), (1, M::acknowledgement(LEADER, 1))]);
}

/// Checks that a heartbeat reply waits until a new ballot is durable, but does not wait for unsynced entries.
pub fn a_heartbeat_reply_waits_for_a_new_ballot_to_be_durable_but_not_for_entries<M: ProtocolMessages>() {
    let (mut node, leader) = (NodeOf::<M>::blank(2), ballot(3, 1));
    let reply = |round| (1, M::heartbeat_reply(leader, round, Duration::ZERO));
    node.receive(1, M::heartbeat(leader, 1));
    assert_eq!(node.sent(), []);
    node.sync();
    assert_eq!(node.sent(), [reply(1)]);
    node.receive(1, M::replicate_first(leader));
    node.receive(1, M::heartbeat(leader, 2));
    assert_eq!(node.sent(), [reply(2)], "although the entry is not durable yet");
    node.receive(1, M::heartbeat(leader, 2));
    assert_eq!(node.sent(), [], "a round is answered once");
}

/// Checks that a leader replicates an entry in parallel with its own write, and counts its own copy only once that copy
/// is durable (Raft thesis §10.2.1).
pub fn a_leader_sends_entries_before_they_are_durable_and_counts_its_own_copy_afterwards<M: ProtocolMessages>() {
    let mut node = leader_with::<M>(config(1));
    node.propose(2);
    assert!(!node.unsynced.is_empty());
    assert_eq!(node.sent_to(2).iter().map(M::entry_count).collect::<Vec<_>>(), [Some(1)]);
    node.receive(2, M::acknowledgement(LEADER, 2));
    assert_eq!(node.commit(), 1, "only one copy of three is durable");
    node.sync();
    assert_eq!(node.commit(), 2);
}

/// Checks that two followers commit an entry before the leader's copy is durable, and that the leader applies the entry
/// only after its own sync.
pub fn two_followers_commit_an_entry_without_the_leaders_disk<M: ProtocolMessages>() {
    let mut node = leader_with::<M>(config(1));
    node.committed.clear();
    node.propose(2);
    for peer in [2, 3] {
        node.receive(peer, M::acknowledgement(LEADER, 2));
    }
    assert_eq!((node.commit(), node.committed.len()), (2, 0), "the state machine must not be ahead of the log on disk");
    node.sync();
    assert_eq!(node.committed.len(), 1);
}

/// Checks that a leader accepts further proposals after it has committed an entry that is larger than its cache.
pub fn a_committed_entry_that_exceeds_the_cache_blocks_no_proposal<M: ProtocolMessages>() {
    let mut config = config(1);
    (config.limits.cache_bytes_max, config.limits.uncommitted_bytes_max) = (1000, 1000);
    let mut node = leader_with::<M>(config);
    node.step(Input::Propose { id: request(1, 2), data: Data::from(vec![0; 5000]) });
    node.sync();
    node.receive(2, M::acknowledgement(LEADER, 2));
    assert_eq!(node.commit(), 2);
    node.propose(3);
    assert_eq!(node.last(), 3);
}

/// Checks that a leader sends only heartbeats to a peer that has been silent for an election timeout, and resumes
/// replication once the peer responds.
pub fn an_inactive_peer_gets_only_heartbeats_until_it_responds<M: ProtocolMessages>() {
    let mut node = leader_with::<M>(config(1));
    for round in 1..=12 {
        node.tick(10);
        node.receive(2, M::heartbeat_reply(LEADER, round, Duration::ZERO));
    }
    node.sent();
    node.propose(2);
    node.tick(10);
    assert!(node.sent_to(3).iter().all(|message| M::read_round(message).is_some()));
    node.receive(3, M::heartbeat_reply(LEADER, 12, Duration::ZERO));
    node.tick(10);
    assert!(node.sent_to(3).iter().any(|message| M::entry_count(message).is_some()));
}

// Reads.

/// Checks that a leader that was paused for longer than an election timeout steps down and rejects a pending read, even
/// if a reply to the read's round then arrives.
pub fn a_paused_leader_steps_down_before_it_serves_a_read<M: ProtocolMessages>() {
    let mut node = leader_with::<M>(config(1));
    node.receive(2, M::heartbeat_reply(LEADER, 1, Duration::ZERO));
    node.step(Input::Read { id: request(1, 1), mode: ReadMode::Index });
    let round = read_rounds::<M>(&mut node).pop().unwrap();
    node.advance_clock(101);
    node.receive(2, M::heartbeat_reply(LEADER, round, Duration::ZERO));
    assert_eq!((node.role(), &node.reads_ready[..]), (Role::Follower, &[][..]));
    assert_eq!(node.rejections(), [Rejection::NotLeader { leader: None }]);
}

/// Checks that a new leader's read index covers the entries of earlier ballots, even before it knows that they are
/// committed.
pub fn a_new_leaders_reads_include_the_inherited_entries<M: ProtocolMessages>() {
    let mut node = NodeOf::<M>::with_disk(1, Disk::of([entry(1, 2, 9), entry(2, 2, 9)], ballot(2, 9), 0));
    elect::<M>(&mut node);
    node.step(Input::Read { id: request(1, 1), mode: ReadMode::Index });
    node.receive(2, M::heartbeat_reply(node.ballot(), 1, Duration::ZERO));
    assert_eq!(node.reads_ready, [], "the round began before the read arrived");
    node.receive(2, M::heartbeat_reply(node.ballot(), 2, Duration::ZERO));
    assert_eq!(node.commit(), 0);
    assert_eq!(node.reads_ready, [ReadReady { id: request(1, 1), index: LogIndex(node.last()) }]);
}

// Leadership transfer.

/// Checks that a leader repeats `TimeoutNow` at every heartbeat interval. After an election timeout it must report the
/// transfer as failed and accept proposals again.
pub fn timeout_now_is_repeated_every_interval_and_the_leader_continues_when_a_transfer_fails<M: ProtocolMessages>() {
    let mut node = NodeOf::<M>::blank(1);
    elect::<M>(&mut node);
    node.sync();
    let last = node.last();
    for peer in [2, 3] {
        node.receive(peer, M::acknowledgement(LEADER, last));
    }
    let sent = |node: &mut NodeOf<M>| node.sent_to(3).into_iter().filter(|it| *it == M::timeout_now(LEADER)).count();
    node.transfer(1, Some(3));
    assert_eq!(sent(&mut node), 1);
    node.tick(9);
    assert_eq!(sent(&mut node), 0);
    node.tick(1);
    assert_eq!(sent(&mut node), 1);
    for _ in 0..8 {
        node.tick(10);
        node.receive(2, M::acknowledgement(LEADER, last));
    }
    assert_eq!(node.rejections(), []);
    assert!(node.engine.deadline() <= node.now + Duration::from_millis(10));
    node.tick(10);
    let failed = Rejection::TransferFailed { to: Some(NodeId(3)) };
    assert!(failed.to_string().contains("may still do so"), "{failed}");
    assert_eq!(node.rejections(), [failed]);
    node.propose(2);
    assert_eq!((node.rejections(), node.last(), node.role()), (vec![], last + 1, Role::Leader));
}

/// Checks that a node ignores `TimeoutNow` with an outdated ballot, or from a node other than the ballot's leader.
pub fn timeout_now_counts_only_from_the_leader_of_the_current_ballot<M: ProtocolMessages>() {
    let mut node = NodeOf::<M>::blank(2);
    node.receive(1, M::heartbeat(ballot(3, 1), 1));
    node.receive(1, M::timeout_now(ballot(2, 1)));
    node.receive(3, M::timeout_now(ballot(3, 1)));
    assert_eq!((node.role(), node.ballot().round), (Role::Follower, 3));
    let mut node = NodeOf::<M>::blank(2);
    node.receive(1, M::timeout_now(ballot(3, 1)));
    assert_eq!((node.role(), node.ballot()), (Role::Candidate, ballot(4, 2)), "the leader need not be known before");
}

/// Checks that `TimeoutNow` starts a forced campaign without a pre-vote, and that only this campaign's vote requests
/// name the old leader.
pub fn a_successor_campaigns_at_once_and_names_the_old_leader<M: ProtocolMessages>() {
    let mut node = NodeOf::<M>::blank(2);
    node.receive(1, M::replicate_first(LEADER));
    node.sync();
    node.sent();
    node.receive(1, M::timeout_now(LEADER));
    assert_eq!((node.role(), node.ballot()), (Role::Candidate, ballot(2, 2)));
    assert_eq!(node.sent(), [], "its ballot is not durable yet");
    node.sync();
    let request = M::vote_request(ballot(2, 2), &node.disk, true, Some(LEADER));
    assert_eq!(node.sent(), [(1, request.clone()), (3, request)]);
    node.receive(1, M::timeout_now(LEADER));
    assert_eq!(node.ballot(), ballot(2, 2), "a repeated message changes nothing");
    node.step(Input::Campaign);
    node.sync();
    let request = M::vote_request(ballot(3, 2), &node.disk, true, None);
    assert_eq!(node.sent_to(1), [request], "a later campaign is its own");
}

// Memory.

fn with_little_memory() -> EngineConfig {
    let mut config = config(1);
    config.limits.cache_bytes_max = 20_000;
    config.limits.uncommitted_bytes_max = 20_000;
    config
}

/// Checks that a leader's memory stays bounded over a million entries while one follower is down.
pub fn a_leader_with_a_dead_follower_does_not_grow_over_a_million_entries<M: ProtocolMessages>() {
    let mut node = node_with::<M>(with_little_memory());
    elect::<M>(&mut node);
    let (leader, first, batch, total) = (node.ballot(), node.last(), 100, 1_000_000);
    let mut sizes = Vec::new();
    for round in 1..=total / batch {
        for sequence in (round - 1) * batch + 1..=round * batch {
            node.engine.step(node.now, Input::Propose { id: request(1, sequence), data: Data::from("value") });
        }
        node.tick(10);
        node.receive(2, M::acknowledgement(leader, node.last()));
        node.receive(2, M::heartbeat_reply(leader, round, Duration::ZERO));
        node.sync();
        let applied = node.committed.last().unwrap().index;
        node.committed.clear();
        node.step(Input::Applied { through: applied });
        if round % 100 == 0 {
            let base = LogId { index: LogIndex(applied.0 - 500), ballot: leader };
            node.disk.trim(base);
            node.step(Input::Trimmed { base });
            // The debug output contains everything that the engine holds.
            sizes.push(format!("{:?}", node.engine).len());
            let (heartbeats, others): (Vec<_>, Vec<_>) =
                node.sent_to(3).into_iter().partition(|message| M::read_round(message).is_some());
            let are_probes = others.iter().all(|message| M::entry_count(message) == Some(0));
            assert!(round == 100 || heartbeats.len() <= 100 && others.len() <= 100 && are_probes);
        }
    }
    assert_eq!((node.commit(), node.rejected.len(), node.snapshots.len()), (first + total, 0, 0));
    let (early, most) = (sizes[1], sizes.iter().copied().max().unwrap());
    assert!(most < early + early / 4 && most < 500_000, "from {early} to {most}");
}

/// Checks that a leader whose disk hangs rejects proposals once its unsynced entries reach the memory limit, and
/// accepts proposals again after the sync.
pub fn a_leader_whose_disk_hangs_rejects_proposals_at_its_memory_limit<M: ProtocolMessages>() {
    let mut node = node_with::<M>(with_little_memory());
    elect::<M>(&mut node);
    for sequence in 1..=2_000 {
        node.propose(sequence);
        for peer in [2, 3] {
            node.receive(peer, M::acknowledgement(LEADER, node.last()));
        }
    }
    let last = node.last();
    assert_eq!(node.commit(), last, "a quorum commits without this disk");
    assert!(last < 1_000, "{last} entries");
    assert!(node.rejections().iter().all(|rejection| *rejection == Rejection::Busy));
    node.sync();
    node.propose(2_001);
    assert_eq!((node.last(), node.rejections()), (last + 1, vec![]));
}

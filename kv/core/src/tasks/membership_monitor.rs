//! Promotes a learner that has joined, and notices when the node is removed.
//!
//! A node that is started with `--join` and without `--learner` requests its promotion as long as it is a learner that
//! has never voted, even after a restart. A node that has voted before was demoted or removed on purpose, so it does
//! not request promotion again.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::{AppliedMembership, EngineStatus, MemberChange, Membership, ReplicaStatus, RequestError};
use kv_api::protocol::Consistency;
use runtime::time::Instant;

use crate::backend::{Backend, Identity, NOT_A_MEMBER};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a failed attempt. It is short, because an unstable cluster may have a leader only briefly.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// A node that is not a member counts as removed after this time without a leader.
const LEADERLESS_MAX: Duration = Duration::from_secs(10);
/// How long one attempt to become a voter may take. A new node may need to receive a snapshot first.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Promotes this node if `wants_vote` is set, and watches for its removal. Runs until the future is dropped.
pub(crate) async fn run(backend: &Backend, wants_vote: bool) {
    let promoted = async {
        if wants_vote {
            become_voter(backend).await;
        }
    };
    tokio::join!(promoted, watch_for_removal(backend));
}

/// Logs a warning once if the node is removed, and makes the removal durable if the cluster has users. Never returns.
async fn watch_for_removal(backend: &Backend) {
    let (log, identity, mut is_durable) = (&backend.log, backend.settings.identity, false);
    let mut detector = RemovalDetector::new(identity, Instant::now());
    loop {
        let status = log.status().engine;
        if detector.detects_removal(&status, Instant::now()) {
            tracing::warn!(node = identity.node.0, version = status.membership.version, "{NOT_A_MEMBER}");
        }
        // No later entry stores that the removal is committed, so after a restart the node would serve its old users again.
        // A snapshot flushes the tables.
        let is_removed = detector.reported && backend.kv.auth().version > 0 && !backend.kv.may_be_member(identity.node);
        is_durable = is_removed && (is_durable || log.snapshot().await.is_ok());
        runtime::time::sleep(POLL_INTERVAL).await;
    }
}

/// Requests promotion until the node is a voter. Returns without a request if the node has voted before.
async fn become_voter(backend: &Backend) {
    let node = backend.settings.identity.node;
    let mut last_error = String::new();
    let mut is_current = false;
    let step =
        |status: &ReplicaStatus| next_step(&backend.settings.identity, &status.engine, &backend.applied_members());
    while let Ok(status) = backend.log.wait_until(&|status| step(status) != NextStep::Wait).await {
        match step(&status) {
            // After a restart, the stored membership may lack a demotion that was committed before the restart.
            NextStep::Done if !is_current => {
                is_current = backend.barrier(Consistency::Linearizable, PROMOTION_TIMEOUT).await.is_ok();
            }
            NextStep::Done => return tracing::info!(version = status.engine.membership.version, "this node votes"),
            NextStep::HasVoted => {
                let promote = format!("kv-service members promote {node}");
                return tracing::info!(
                    "this node has voted before, so --join requests no vote; use '{promote}' instead"
                );
            }
            NextStep::Wait => {}
            NextStep::Request(target) => match backend.log.change_membership(Arc::new(target), PROMOTION_TIMEOUT).await
            {
                // Check again at once.
                Ok(_) => continue,
                Err(RequestError::Stopped { .. }) => return,
                Err(error) => {
                    let error = error.to_string();
                    if error != last_error {
                        tracing::info!(%error, "no vote yet, retrying");
                        last_error = error;
                    } else {
                        runtime::time::sleep(POLL_INTERVAL).await;
                    }
                }
            },
        }
        runtime::time::sleep(RETRY_PAUSE).await;
    }
}

/// The next step for a node that should become a voter.
#[derive(Debug, PartialEq, Eq)]
enum NextStep {
    /// The node is a voter.
    Done,
    /// The node voted before and was demoted or removed.
    HasVoted,
    /// Wait: the node is not a member yet, no leader is known, or a change is in progress.
    Wait,
    /// Request this membership.
    Request(Membership),
}

fn next_step(identity: &Identity, status: &EngineStatus, applied: &AppliedMembership) -> NextStep {
    let (members, node) = (&status.membership, identity.node);
    // The engine's membership and the applied membership may differ briefly.
    if status.is_changing || applied.latest.version != members.version {
        return NextStep::Wait;
    }
    if identity.is_in(members) && members.voters.contains(&node) {
        return NextStep::Done;
    }
    if applied.voted.contains_key(&node) {
        return NextStep::HasVoted;
    }
    if !identity.is_in(members) || status.leader.is_none() {
        return NextStep::Wait;
    }
    applied.with_changes(&[MemberChange::Promote(node)]).map_or(NextStep::Wait, NextStep::Request)
}

/// Detects that the node was removed.
struct RemovalDetector {
    identity: Identity,
    was_member: bool,
    last_leader_at: Instant,
    reported: bool,
}

impl RemovalDetector {
    fn new(identity: Identity, now: Instant) -> RemovalDetector {
        RemovalDetector { identity, was_member: false, last_leader_at: now, reported: false }
    }

    /// Returns true the first time that the node is known to be removed, and again only after it has rejoined. A
    /// non-member that still hears from a leader may have been added without knowing it yet.
    fn detects_removal(&mut self, status: &EngineStatus, now: Instant) -> bool {
        if self.identity.is_in(&status.membership) {
            (self.was_member, self.reported, self.last_leader_at) = (true, false, now);
            return false;
        }
        if status.leader.is_some() {
            self.last_leader_at = now;
        }
        let removed = self.was_member || now.saturating_duration_since(self.last_leader_at) >= LEADERLESS_MAX;
        removed && !std::mem::replace(&mut self.reported, removed)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use std::collections::BTreeMap;

    use consensus_api::{Ballot, ClusterId, EngineName, LogIndex, Member, NodeId, Role, StoreId};

    use super::*;

    const ME: Identity = Identity {
        cluster_id: ClusterId(0xc1),
        first_engine: EngineName::new("raft"),
        node: NodeId(4),
        store: StoreId(44),
    };

    fn member(node: u64, store: u128) -> (NodeId, Member) {
        (NodeId(node), Member { address: format!("127.0.0.1:{node}"), store: StoreId(store), priority: 0 })
    }

    /// Returns the status of a cluster with these learners, in which node 1 is the only voter and the leader.
    fn status_with(learners: &[(NodeId, Member)]) -> EngineStatus {
        let mut membership = Membership::of_voters([member(1, 11)]);
        membership.learners = learners.iter().map(|(node, _)| *node).collect();
        membership.members.extend(learners.iter().cloned());
        EngineStatus {
            role: Role::Learner,
            leader: Some(NodeId(1)),
            ballot: Ballot::ZERO,
            commit_index: LogIndex::ZERO,
            last_index: LogIndex::ZERO,
            base_index: LogIndex::ZERO,
            membership: Arc::new(membership),
            is_changing: false,
            progress: BTreeMap::new(),
        }
    }

    #[test]
    fn a_learner_requests_a_vote_once_it_is_a_member_and_knows_the_leader() {
        let next_of =
            |status: &EngineStatus| next_step(&ME, status, &AppliedMembership::initial(status.membership.clone()));
        assert_eq!(next_of(&status_with(&[])), NextStep::Wait, "not a member yet");
        assert_eq!(next_of(&status_with(&[member(4, 45)])), NextStep::Wait, "another node with the same id");
        let learner = status_with(&[member(4, 44)]);
        let NextStep::Request(target) = next_of(&learner) else { panic!("it asks") };
        assert!(target.voters.contains(&NodeId(4)) && target.learners.is_empty());
        assert_eq!(target.version, learner.membership.version);
        assert_eq!(next_of(&EngineStatus { leader: None, ..learner.clone() }), NextStep::Wait);
        assert_eq!(next_of(&EngineStatus { is_changing: true, ..learner.clone() }), NextStep::Wait);
        let voter = EngineStatus { membership: Arc::new(target), ..learner };
        assert_eq!(next_of(&EngineStatus { is_changing: true, ..voter.clone() }), NextStep::Wait);
        assert_eq!(next_of(&voter), NextStep::Done);
    }

    #[test]
    fn a_node_that_has_voted_does_not_request_a_vote_again() {
        let mut applied = AppliedMembership::initial(status_with(&[member(4, 44)]).membership);
        let (one, four) = (member(1, 11), member(4, 44));
        let voting = Membership { version: 1, ..Membership::of_voters([one, four.clone()]) };
        let mut now = EngineStatus { membership: Arc::new(voting), ..status_with(&[]) };
        assert!(applied.apply(LogIndex(5), &now.membership));
        assert_eq!(next_step(&ME, &now, &applied), NextStep::Done);
        for left in [status_with(&[four]), status_with(&[])] {
            let version = now.membership.version + 1;
            now.membership = Arc::new(Membership { version, ..Membership::clone(&left.membership) });
            assert_eq!(next_step(&ME, &now, &applied), NextStep::Wait, "not applied yet");
            assert!(applied.apply(LogIndex(5 + version), &now.membership));
            assert_eq!(next_step(&ME, &now, &applied), NextStep::HasVoted);
        }
    }

    #[test]
    fn a_removal_is_reported_once_and_again_after_the_node_was_a_member() {
        let now = Instant::now();
        let (in_it, out) = (status_with(&[member(4, 44)]), status_with(&[]));
        let mut detector = RemovalDetector::new(ME, now);
        assert!(!detector.detects_removal(&in_it, now));
        assert!(detector.detects_removal(&out, now) && !detector.detects_removal(&out, now));
        assert!(!detector.detects_removal(&in_it, now));
        assert!(detector.detects_removal(&out, now));
    }

    #[test]
    fn a_node_without_a_leader_for_long_enough_counts_as_removed() {
        let now = Instant::now();
        let mut detector = RemovalDetector::new(ME, now);
        assert!(!detector.detects_removal(&status_with(&[]), now + 2 * LEADERLESS_MAX), "there is a leader");
        let alone = EngineStatus { leader: None, ..status_with(&[]) };
        assert!(!detector.detects_removal(&alone, now + 2 * LEADERLESS_MAX));
        assert!(
            detector.detects_removal(&alone, now + 3 * LEADERLESS_MAX)
                && !detector.detects_removal(&alone, now + 9 * LEADERLESS_MAX)
        );
    }
}

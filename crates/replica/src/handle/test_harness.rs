//! A handle without a driver, for tests. The test receives its requests, answers them, and sets the role and the
//! members.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{
    Applied, Ballot, EngineInfo, EngineSet, EngineStatus, LogIndex, Member, Membership, NodeId, Rejection,
    ReplicatedLog, RequestError, RequestId, Role, RoleChange, StoreId,
};
use tokio::sync::{Mutex, mpsc, watch};

use crate::driver::{Request, SharedStatus, StatusSnapshot};
use crate::error::FatalError;
use crate::handle::Replica;
use crate::pending::{Pending, Response};
use crate::proposer::Proposer;

/// No passing test waits this long.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The timeout of one attempt.
pub(crate) const ATTEMPT: Duration = Duration::from_secs(2);

pub(crate) struct Harness {
    pub(crate) replica: Replica,
    requests: Mutex<mpsc::Receiver<Request>>,
    pub(crate) stopped: watch::Sender<Option<Result<(), FatalError>>>,
}

/// Returns the role of node 1 while `leader` leads.
pub(crate) fn led_by(leader: u64) -> RoleChange {
    let node = NodeId(leader);
    let role = if leader == 1 { Role::Leader } else { Role::Follower };
    RoleChange { role, leader: Some(node), ballot: Ballot::new(leader, node) }
}

/// The role of node 1 while there is no leader.
pub(crate) fn without_leader() -> RoleChange {
    RoleChange { role: Role::Follower, leader: None, ballot: Ballot::new(1, NodeId(1)) }
}

/// Members with a store and an address each.
pub(crate) fn members(version: u64, voters: &[u64], learners: &[u64]) -> Membership {
    let member = |node: &u64| {
        (NodeId(*node), Member { address: format!("127.0.0.1:{node}"), store: StoreId(u128::from(*node)), priority: 0 })
    };
    let mut members = Membership { version, ..Membership::of_voters(voters.iter().map(member)) };
    members.learners = learners.iter().copied().map(NodeId).collect();
    members.members.extend(learners.iter().map(member));
    members
}

impl Harness {
    /// Node 1 of three, led by node 2.
    pub(crate) fn new() -> Harness {
        let (requests, asked) = mpsc::channel(64);
        let (stopped, stops) = watch::channel(None);
        let role = led_by(2);
        let engine = EngineStatus {
            role: role.role,
            leader: role.leader,
            ballot: role.ballot,
            commit_index: LogIndex::ZERO,
            last_index: LogIndex::ZERO,
            base_index: LogIndex::ZERO,
            membership: Arc::new(members(0, &[1, 2, 3], &[])),
            is_changing: false,
            progress: Default::default(),
        };
        let status = StatusSnapshot { engine, applied_index: LogIndex::ZERO, snapshot_index: LogIndex::ZERO };
        let replica = Replica {
            engines: EngineSet::new(const { &[EngineInfo::new("none")] }),
            node: NodeId(1),
            attempt_timeout: ATTEMPT,
            admin_timeout: ATTEMPT,
            requests,
            digests: runtime::worker::sync_channel(1).0,
            pending: Arc::new(Pending::new(NodeId(1), 1, 64)),
            proposer: Arc::new(Proposer::new(&Default::default(), Default::default())),
            shared: SharedStatus::new(NodeId(1), status, role),
            stopped: stops,
        };
        Harness { replica, requests: Mutex::new(asked), stopped }
    }

    pub(crate) async fn next_request(&self) -> Request {
        self.requests.lock().await.recv().await.unwrap()
    }

    pub(crate) fn has_no_request(&self) -> bool {
        self.requests.try_lock().unwrap().try_recv().is_err()
    }

    pub(crate) async fn next_change(&self) -> (RequestId, Arc<Membership>) {
        match self.next_request().await {
            Request::ChangeMembership { id, target, .. } => (id, target),
            _ => panic!("not a membership change"),
        }
    }

    pub(crate) async fn change(&self, target: Membership) -> Result<LogIndex, RequestError> {
        self.replica.change_membership(Arc::new(target), TEST_TIMEOUT).await
    }

    pub(crate) fn set_members(&self, current: Membership, is_changing: bool) {
        self.replica.shared.status.send_modify(|status| {
            (status.engine.membership, status.engine.is_changing) = (Arc::new(current), is_changing);
            status.applied_index = status.applied_index.next();
        });
    }

    pub(crate) fn set_role(&self, role: RoleChange) {
        let shared = &self.replica.shared;
        shared.status.send_modify(|status| (status.engine.role, status.engine.leader) = (role.role, role.leader));
        shared.publish_role(role);
    }

    pub(crate) fn respond(&self, id: RequestId, response: Response) {
        self.replica.pending.respond([(id, response)]);
    }

    pub(crate) fn reject(&self, id: RequestId, reason: Rejection) {
        self.respond(id, Response::Rejected(reason));
    }

    pub(crate) fn applied(&self, id: RequestId, reply: &'static [u8]) {
        self.respond(id, Response::Applied(Applied { index: LogIndex(1), reply: Bytes::from_static(reply) }));
    }
}

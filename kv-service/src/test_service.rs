//! A service for tests. Its log applies commands at once to a state machine in memory, and fails as a test says.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use consensus_api::membership::VOID_REPLY;
use consensus_api::{
    Applied, Ballot, ClusterId, Data, EngineName, EngineStatus, Entry, Era, EventStream, InitialCluster, LogIndex,
    LogTime, Member, Membership, NodeId, Payload, ReadMode, Rejection, ReplicaStatus, ReplicatedLog, RequestError,
    RequestId, Role, Stalls, StateMachine, StoreId,
};
use kv_machine::{Batch, KvLimits, KvMachine, batch_in};
use storage_memory::MemoryTables;

use crate::auth::{Auth, Principal};
use crate::caller::Caller;
use crate::features::{Feature, PeerLevels};
use crate::metrics::Counts;
use crate::service::{Identity, Service};
use crate::watch::Watches;

/// The outcome of a request to the log.
pub(crate) enum Outcome {
    Error(RequestError),
    /// The request is applied, but its outcome is reported as unknown.
    AppliedUnknown,
}

/// A log of one node.
pub(crate) struct FakeLog {
    pub(crate) machine: Mutex<KvMachine>,
    pub(crate) status: Mutex<ReplicaStatus>,
    /// The outcomes of the next requests. Further ones succeed.
    pub(crate) outcomes: Mutex<VecDeque<Outcome>>,
    /// The error of the next membership change or switch.
    pub(crate) change_failure: Mutex<Option<RequestError>>,
    /// Replaces the reply to the next command.
    pub(crate) reply: Mutex<Option<Bytes>>,
    pub(crate) barriers: AtomicUsize,
    pub(crate) modes: Mutex<Vec<ReadMode>>,
    /// The requested memberships, with their timeouts.
    pub(crate) changes: Mutex<Vec<(Arc<Membership>, Duration)>>,
    /// The timeouts of writes and reads.
    pub(crate) timeouts: Mutex<Vec<Duration>>,
    /// The number of requests in each batch.
    pub(crate) batches: Mutex<Vec<usize>>,
    /// The feature level of each connected peer, and the set of features that they require.
    pub(crate) levels: Mutex<(BTreeMap<NodeId, u8>, u8)>,
    /// Committed entries that the node applies only before its next write or read barrier.
    pub(crate) unapplied: Mutex<Vec<Bytes>>,
    /// While a test holds this lock, nothing is applied.
    pub(crate) gate: tokio::sync::Mutex<()>,
}

/// Node 1, the leader of these members.
pub(crate) fn service(limits: KvLimits, members: Membership) -> (Arc<FakeLog>, Service) {
    let members = Arc::new(members);
    let tables = Arc::new(MemoryTables::new());
    let mut machine = KvMachine::open(tables).unwrap();
    machine.bootstrap(members.clone()).unwrap();
    let watches = Watches::new(Duration::from_secs(60));
    machine.on_new_revision(Box::new(watches.announcer()));
    let kv = machine.reader();
    let founder = Member { address: "127.0.0.1:7001".into(), store: StoreId(7), priority: 0 };
    let engine = EngineStatus {
        role: Role::Leader,
        leader: Some(NodeId(1)),
        ballot: Ballot::new(4, NodeId(1)),
        commit_index: LogIndex::ZERO,
        last_index: LogIndex::ZERO,
        base_index: LogIndex::ZERO,
        membership: members,
        is_changing: false,
        progress: BTreeMap::new(),
    };
    let engine_name = EngineName::new("raft");
    let (applied_index, snapshot_index) = (LogIndex::ZERO, LogIndex::ZERO);
    let log = Arc::new(FakeLog {
        machine: Mutex::new(machine),
        status: Mutex::new(ReplicaStatus {
            engine_name,
            node: NodeId(1),
            engine,
            applied_index,
            snapshot_index,
            stalls: Stalls::default(),
        }),
        outcomes: Mutex::default(),
        change_failure: Mutex::default(),
        reply: Mutex::default(),
        barriers: AtomicUsize::new(0),
        modes: Mutex::default(),
        changes: Mutex::default(),
        timeouts: Mutex::default(),
        batches: Mutex::default(),
        levels: Mutex::default(),
        unapplied: Mutex::default(),
        gate: tokio::sync::Mutex::default(),
    });
    let service = Service {
        failure: tokio::sync::watch::Sender::new(None),
        watches,
        certificates: crate::certificates::Certificates::for_test(),
        http_address_of: Box::new(|node| (node == NodeId(2)).then(|| "two.example:8002".to_owned())),
        is_removed: Box::new(|| false),
        counts: Box::new(Counts::default),
        observed: Arc::default(),
        log: log.clone(),
        auth: Auth::new(&kv.auth(), log.clone()),
        kv,
        peers: log.clone(),
        snapshots: None,
        downloads: Default::default(),
        defragmenter: Default::default(),
        identity: Identity {
            cluster_id: ClusterId(0xc1),
            first_engine: engine_name,
            node: NodeId(1),
            store: StoreId(7),
        },
        initial: InitialCluster::new([(NodeId(1), founder)], None),
        engine_options: Default::default(),
        limits,
        index_bytes_max: 1 << 30,
        space: Default::default(),
        reads: ReadMode::Index,
        request_timeout: Duration::from_secs(5),
    };
    (log, service)
}

impl FakeLog {
    fn fail(&self) -> Result<(), RequestError> {
        match self.outcomes.lock().unwrap().pop_front() {
            Some(Outcome::Error(error)) => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) fn catch_up(&self) {
        for data in self.unapplied.lock().unwrap().drain(..) {
            self.apply(|id| Payload::Command { id, data: Data(data) });
        }
    }

    /// Applies the next entry.
    fn apply(&self, payload: impl FnOnce(RequestId) -> Payload) -> (LogIndex, Bytes) {
        let mut machine = self.machine.lock().unwrap();
        let index = machine.applied().unwrap().position.index.next();
        let payload = payload(RequestId { origin: NodeId(1), boot: 1, sequence: index.0 });
        let entry = Entry { index, ballot: Ballot::new(1, NodeId(1)), log_time: LogTime::default(), payload };
        (index, machine.apply(&[entry.into()]).unwrap().remove(0))
    }

    fn unsupported<R>(&self, what: &str) -> Result<R, RequestError> {
        self.fail()?;
        Err(Rejection::Unsupported { what: what.into() }.into())
    }
}

impl PeerLevels for FakeLog {
    fn supported_by(&self, node: NodeId) -> Option<u8> {
        self.levels.lock().unwrap().0.get(&node).copied()
    }

    fn is_required(&self, feature: Feature) -> bool {
        self.levels.lock().unwrap().1 & feature.bit() != 0
    }
}

/// A client of plain HTTP without credentials.
pub(crate) fn anonymous() -> Arc<Principal> {
    Arc::new(Principal::new(Caller { address: [127, 0, 0, 1].into(), certificate: None, is_encrypted: false }, None))
}

#[async_trait]
impl ReplicatedLog for FakeLog {
    async fn propose(&self, command: Bytes, timeout: Duration) -> Result<Applied, RequestError> {
        self.timeouts.lock().unwrap().push(timeout);
        self.batches.lock().unwrap().extend(Batch::decode(batch_in(&command)).map(|batch| batch.requests.len()));
        let _open = self.gate.lock().await;
        let fate = self.outcomes.lock().unwrap().pop_front();
        if let Some(Outcome::Error(error)) = fate {
            return Err(error);
        }
        self.catch_up();
        let (index, reply) = self.apply(|id| Payload::Command { id, data: Data(command) });
        let mut status = self.status.lock().unwrap();
        (status.applied_index, status.engine.commit_index, status.engine.last_index) = (index, index, index);
        match fate {
            Some(_) => Err(RequestError::Unknown { waited_ms: 1 }),
            None => Ok(Applied { index, reply: self.reply.lock().unwrap().take().unwrap_or(reply) }),
        }
    }

    async fn read_barrier(&self, mode: ReadMode, timeout: Duration) -> Result<LogIndex, RequestError> {
        self.timeouts.lock().unwrap().push(timeout);
        self.modes.lock().unwrap().push(mode);
        self.barriers.fetch_add(1, Ordering::Relaxed);
        self.fail()?;
        self.catch_up();
        Ok(self.status().applied_index)
    }

    fn status(&self) -> ReplicaStatus {
        self.status.lock().unwrap().clone()
    }

    async fn change_membership(&self, target: Arc<Membership>, timeout: Duration) -> Result<LogIndex, RequestError> {
        self.changes.lock().unwrap().push((target.clone(), timeout));
        if let Some(error) = self.change_failure.lock().unwrap().take() {
            return Err(error);
        }
        let mut status = self.status.lock().unwrap();
        let version = status.engine.membership.version;
        assert_eq!(target.version, version, "the change expects another version");
        let membership = Arc::new(Membership { version: version + 1, ..Membership::clone(&target) });
        let (_, applied) = self.apply(|id| Payload::Membership { id, membership: membership.clone() });
        assert_ne!(applied, VOID_REPLY);
        status.engine.membership = membership;
        let index = status.applied_index.next();
        (status.applied_index, status.engine.commit_index, status.engine.last_index) = (index, index, index);
        Ok(index)
    }

    async fn transfer_leadership(&self, to: Option<NodeId>, _: Duration) -> Result<(), RequestError> {
        self.fail()?;
        let mut status = self.status.lock().unwrap();
        let me = status.node;
        let to = to.or_else(|| status.engine.membership.voters.iter().copied().find(|voter| *voter != me));
        status.engine.leader = Some(to.ok_or(Rejection::TransferFailed { to: None })?);
        Ok(())
    }

    async fn switch_engine(&self, to: EngineName, _: Duration) -> Result<Era, RequestError> {
        if let Some(error) = self.change_failure.lock().unwrap().take() {
            return Err(error);
        }
        let mut status = self.status.lock().unwrap();
        status.engine_name = to;
        status.engine.ballot.round += 1 << 32;
        Ok(status.engine.ballot.era())
    }

    async fn campaign(&self) -> Result<(), RequestError> {
        self.unsupported("a campaign")
    }

    async fn snapshot(&self) -> Result<LogIndex, RequestError> {
        self.unsupported("a snapshot")
    }

    async fn digest(&self) -> Result<(LogIndex, [u8; 32]), RequestError> {
        self.unsupported("a digest")
    }

    fn events(&self) -> EventStream {
        Box::pin(futures_util::stream::empty())
    }

    async fn shutdown(&self) {}
}

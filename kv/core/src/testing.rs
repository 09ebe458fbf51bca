//! Provides a service for tests. Its log applies each command immediately to a state machine in memory, and fails when
//! the test tells it to.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use consensus_api::{
    Applied, AppliedMembership, Ballot, ClusterId, Data, EngineInfo, EngineName, EngineSet, EngineStatus, Entry, Era,
    EventStream, InitialCluster, LogIndex, LogTime, Member, Membership, NodeId, Payload, Permit, Pressure, ReadMode,
    Rejection, ReplicaStatus, ReplicatedLog, RequestError, RequestId, Role, StateMachine, StatusPredicate, StoreId,
    VOID_REPLY,
};
use kv_api::protocol::MembersReply;
use kv_api::{Batch, EngineCatalog, KvLimits};
use kv_machine::{AuthChange, KvMachine, KvReader, batch_in};
use memory::MemoryTables;
use parking_lot::Mutex;
use transport_quic::dev_certs;

use crate::auth::{Caller, Principal};
use crate::backend::{Identity, Peers, Settings};
use crate::certificates::Certificates;
use crate::memory::MemoryBudget;
use crate::metrics::Counts;
use crate::service::{Parts, Service};
use crate::watch::RevisionSignal;

/// An injected outcome for a request to the log.
pub enum Outcome {
    /// The request fails with this error, and is not applied.
    Error(RequestError),
    /// A proposal is applied, but its outcome is reported as unknown. Other requests succeed.
    AppliedUnknown,
}

/// A fake replicated log for node 1, which also implements [`Peers`]. Tests control and inspect it through its fields.
pub struct FakeLog {
    /// The state machine to which entries are applied.
    pub machine: Mutex<KvMachine>,
    /// The reader of the state machine.
    pub kv: KvReader,
    revisions: RevisionSignal,
    /// The log time of the next entries, in milliseconds.
    pub log_time_ms: AtomicU64,
    /// The status that the log reports.
    pub status: Mutex<ReplicaStatus>,
    /// The outcomes of the next requests, in order. Requests succeed once this queue is empty.
    pub outcomes: Mutex<VecDeque<Outcome>>,
    /// An error with which all writes and read barriers fail while it is set.
    pub lasting_failure: Mutex<Option<RequestError>>,
    /// The error of the next membership change or switch.
    pub change_failure: Mutex<Option<RequestError>>,
    /// A reply that replaces the state machine's reply to the next command.
    pub reply: Mutex<Option<Bytes>>,
    /// The number of proposals so far that accepted an early reply.
    pub early_proposals: AtomicUsize,
    /// The leader's reply to the next such proposal, which this node then does not apply.
    pub early_reply: Mutex<Option<Applied>>,
    /// The number of read barriers requested so far.
    pub barriers: AtomicUsize,
    /// How long a read barrier takes.
    pub barrier_delay: Mutex<Duration>,
    /// The mode of each read barrier so far.
    pub modes: Mutex<Vec<ReadMode>>,
    /// The requested memberships, with their timeouts.
    pub changes: Mutex<Vec<(Arc<Membership>, Duration)>>,
    /// The timeout of each proposal and read barrier so far.
    pub timeouts: Mutex<Vec<Duration>>,
    /// The number of requests in each batch.
    pub batches: Mutex<Vec<usize>>,
    /// The connected peers.
    pub connected: Mutex<BTreeSet<NodeId>>,
    /// The version of the users that a peer or an earlier run has reported.
    pub users_version: std::sync::atomic::AtomicU32,
    /// The members that confirm no version of the users.
    pub unconfirmed: Arc<Mutex<BTreeSet<NodeId>>>,
    /// The HTTP address of each connected peer.
    pub http_addresses: Mutex<BTreeMap<NodeId, String>>,
    /// Whether the peers report that this node was removed.
    pub is_removed: AtomicBool,
    /// Committed entries that the node applies only before its next write or read barrier.
    pub unapplied: Mutex<Vec<Bytes>>,
    /// The pressure that the log reports.
    pub pressure: Mutex<Pressure>,
    /// A lock that blocks proposals while a test holds it.
    pub gate: tokio::sync::Mutex<()>,
}

fn founder() -> (NodeId, Member) {
    (NodeId(1), Member { address: "127.0.0.1:7001".into(), store: StoreId(7), priority: 0 })
}

fn initial_status(membership: Arc<Membership>) -> ReplicaStatus {
    let engine = EngineStatus {
        role: Role::Leader,
        leader: Some(NodeId(1)),
        ballot: Ballot::new(4, NodeId(1)),
        commit_index: LogIndex::ZERO,
        last_index: LogIndex::ZERO,
        base_index: LogIndex::ZERO,
        membership,
        is_changing: false,
        progress: BTreeMap::new(),
    };
    let (engine_name, applied_index, snapshot_index) = (EngineName::new("raft"), LogIndex::ZERO, LogIndex::ZERO);
    let mut status = ReplicaStatus::new(engine_name, NodeId(1), engine);
    (status.applied_index, status.snapshot_index) = (applied_index, snapshot_index);
    status
}

fn settings() -> Settings {
    const ENGINES: EngineSet = EngineSet::new(&[
        EngineInfo { has_flexible_quorums: true, has_terms: true, ..EngineInfo::new("raft") },
        EngineInfo { has_flexible_quorums: true, ..EngineInfo::new("paxos") },
        EngineInfo { appends_at_any_node: true, ..EngineInfo::new("quepaxa") },
    ]);
    Settings {
        identity: Identity {
            cluster_id: ClusterId(0xc1),
            first_engine: EngineName::new("raft"),
            node: NodeId(1),
            store: StoreId(7),
        },
        initial: InitialCluster::new([founder()], None),
        engines: EngineCatalog(ENGINES.iter().map(|first| ENGINES.starting_with(first.name)).collect()),
        engine_options: Default::default(),
        limits: KvLimits::default(),
        quota_bytes: None,
        memory: MemoryBudget::default(),
        reads: ReadMode::Index,
        request_timeout: Duration::from_secs(5),
        election_timeout: Duration::from_secs(60),
        progress_interval: Duration::from_secs(60),
    }
}

impl Service {
    /// Makes the service treat its disk as full.
    pub fn fill_disk(&self) {
        self.space.latest.send_modify(|space| space.is_disk_full = true);
    }

    /// Adds a sample and the new events to the history.
    pub fn add_to_history(&self) {
        self.metrics().add_to_history(&self.metrics().read(), true);
    }
}

impl FakeLog {
    /// Creates the log of a cluster whose only member is node 1.
    pub fn alone() -> Arc<FakeLog> {
        FakeLog::new(Membership::of_voters([founder()]))
    }

    /// Creates the log of node 1 as the leader of these members. It knows the HTTP address of node 2 only.
    pub fn new(members: Membership) -> Arc<FakeLog> {
        let (members, revisions) = (Arc::new(members), RevisionSignal::default());
        let mut machine = KvMachine::open(Arc::new(MemoryTables::new())).unwrap();
        machine.bootstrap(members.clone()).unwrap();
        machine.on_new_revision(Box::new(revisions.announcer()));
        Arc::new(FakeLog {
            kv: machine.reader(),
            machine: Mutex::new(machine),
            revisions,
            log_time_ms: AtomicU64::new(0),
            status: Mutex::new(initial_status(members)),
            outcomes: Mutex::default(),
            lasting_failure: Mutex::default(),
            change_failure: Mutex::default(),
            reply: Mutex::default(),
            early_proposals: AtomicUsize::new(0),
            early_reply: Mutex::default(),
            barriers: AtomicUsize::new(0),
            barrier_delay: Mutex::default(),
            modes: Mutex::default(),
            changes: Mutex::default(),
            timeouts: Mutex::default(),
            batches: Mutex::default(),
            connected: Mutex::default(),
            users_version: 0.into(),
            unconfirmed: Arc::default(),
            http_addresses: Mutex::new([(NodeId(2), "two.example:8002".to_owned())].into()),
            is_removed: AtomicBool::new(false),
            unapplied: Mutex::default(),
            pressure: Mutex::default(),
            gate: tokio::sync::Mutex::default(),
        })
    }

    /// Creates a service over this log. No background task is started.
    pub fn service(self: &Arc<Self>) -> Arc<Service> {
        self.service_with(|_| {})
    }

    /// Works like [`FakeLog::service`], but lets the test change the parts first.
    pub fn service_with(self: &Arc<Self>, change: impl FnOnce(&mut Parts)) -> Arc<Service> {
        let unconfirmed = self.unconfirmed.clone();
        let mut parts = Parts {
            log: self.clone(),
            kv: self.kv.clone(),
            revisions: self.revisions.clone(),
            peers: self.clone(),
            confirmed_users: Box::new(move |node| if unconfirmed.lock().contains(&node) { 0 } else { u32::MAX }),
            disk: None,
            backups: None,
            scrub: None,
            certificates: Certificates::new(dev_certs::insecure_node_tls(NodeId(1)).unwrap()).unwrap(),
            counts: Box::new(Counts::default),
            settings: settings(),
        };
        change(&mut parts);
        Arc::new(Service::new(parts))
    }

    /// Applies an encoded command or batch at once, without the service. Returns the encoded reply.
    pub fn apply_command(&self, data: Bytes) -> Bytes {
        self.apply(|id| Payload::Command { id, data: Data(data) }).1
    }

    /// Applies a change of the users at once, without the service.
    pub fn change_users(&self, change: &AuthChange) {
        self.apply_command(self.kv.auth().encode_change(change).unwrap());
    }

    fn fail(&self) -> Result<(), RequestError> {
        match self.next_outcome() {
            Some(Outcome::Error(error)) => Err(error),
            _ => Ok(()),
        }
    }

    fn next_outcome(&self) -> Option<Outcome> {
        self.lasting_failure.lock().clone().map(Outcome::Error).or_else(|| self.outcomes.lock().pop_front())
    }

    /// Applies the entries in [`FakeLog::unapplied`].
    pub fn catch_up(&self) {
        for data in self.unapplied.lock().drain(..) {
            self.apply_command(data);
        }
    }

    /// Applies the next entry.
    fn apply(&self, payload: impl FnOnce(RequestId) -> Payload) -> (LogIndex, Bytes) {
        let mut machine = self.machine.lock();
        let index = machine.applied().unwrap().position.index.next();
        let payload = payload(RequestId { origin: NodeId(1), boot: 1, sequence: index.0 });
        let log_time = LogTime { millis: self.log_time_ms.load(Ordering::Relaxed) };
        let entry = Entry { index, ballot: Ballot::new(1, NodeId(1)), log_time, payload };
        (index, machine.apply(&[entry.into()]).unwrap().remove(0))
    }

    fn unsupported<R>(&self, what: &str) -> Result<R, RequestError> {
        self.fail()?;
        Err(Rejection::Unsupported { what: what.into() }.into())
    }
}

#[async_trait]
impl Peers for FakeLog {
    fn is_connected(&self, node: NodeId) -> bool {
        self.connected.lock().contains(&node)
    }

    fn users_version(&self) -> u32 {
        self.users_version.load(Ordering::Relaxed)
    }

    fn http_address_of(&self, node: NodeId) -> Option<String> {
        self.http_addresses.lock().get(&node).cloned()
    }

    fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    async fn members_at(&self, _: NodeId, _: Duration) -> Option<MembersReply> {
        None
    }
}

/// Returns a local client that uses plain HTTP and has no credentials.
pub fn anonymous() -> Arc<Principal> {
    Arc::new(Principal::new(
        Caller {
            address: [127, 0, 0, 1].into(),
            port: 0,
            api: crate::auth::Api::Http,
            certificate: None,
            is_encrypted: false,
        },
        None,
    ))
}

#[async_trait]
impl ReplicatedLog for FakeLog {
    async fn propose(&self, command: Bytes, timeout: Duration) -> Result<Applied, RequestError> {
        self.timeouts.lock().push(timeout);
        self.batches.lock().extend(Batch::decode(batch_in(&command)).map(|batch| batch.requests.len()));
        let _open = self.gate.lock().await;
        let outcome = self.next_outcome();
        if let Some(Outcome::Error(error)) = outcome {
            return Err(error);
        }
        self.catch_up();
        let (index, reply) = self.apply(|id| Payload::Command { id, data: Data(command) });
        let mut status = self.status.lock();
        (status.applied_index, status.engine.commit_index, status.engine.last_index) = (index, index, index);
        match outcome {
            Some(_) => Err(RequestError::Unknown { waited_ms: 1 }),
            None => Ok(Applied { index, reply: self.reply.lock().take().unwrap_or(reply) }),
        }
    }

    async fn propose_with_early_reply(&self, command: Bytes, timeout: Duration) -> Result<Applied, RequestError> {
        self.early_proposals.fetch_add(1, Ordering::Relaxed);
        let early_reply = self.early_reply.lock().take();
        match early_reply {
            Some(applied) => Ok(applied),
            None => self.propose(command, timeout).await,
        }
    }

    fn pressure(&self) -> Pressure {
        *self.pressure.lock()
    }

    async fn read_barrier(&self, mode: ReadMode, timeout: Duration) -> Result<LogIndex, RequestError> {
        self.timeouts.lock().push(timeout);
        self.modes.lock().push(mode);
        self.barriers.fetch_add(1, Ordering::Relaxed);
        let delay = *self.barrier_delay.lock();
        if !delay.is_zero() {
            runtime::time::sleep(delay).await;
        }
        self.fail()?;
        self.catch_up();
        Ok(self.status().applied_index)
    }

    fn status(&self) -> ReplicaStatus {
        self.status.lock().clone()
    }

    async fn wait_until(&self, predicate: StatusPredicate<'_>) -> Result<ReplicaStatus, RequestError> {
        // Tests write to the status directly, so nothing announces a change.
        loop {
            match self.status() {
                status if predicate(&status) => return Ok(status),
                _ => runtime::time::sleep(Duration::from_millis(2)).await,
            }
        }
    }

    fn applied_membership(&self) -> Option<AppliedMembership> {
        self.kv.membership()
    }

    async fn change_membership_while(
        &self,
        permit: &dyn Permit,
        target: Arc<Membership>,
        timeout: Duration,
    ) -> Result<LogIndex, RequestError> {
        permit.check().await?;
        self.changes.lock().push((target.clone(), timeout));
        if let Some(error) = self.change_failure.lock().take() {
            return Err(error);
        }
        let mut status = self.status.lock();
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
        let mut status = self.status.lock();
        let me = status.node;
        let to = to.or_else(|| status.engine.membership.voters.iter().copied().find(|voter| *voter != me));
        status.engine.leader = Some(to.ok_or(Rejection::TransferFailed { to: None })?);
        Ok(())
    }

    async fn switch_engine_while(&self, permit: &dyn Permit, to: EngineName, _: Duration) -> Result<Era, RequestError> {
        permit.check().await?;
        if let Some(error) = self.change_failure.lock().take() {
            return Err(error);
        }
        let mut status = self.status.lock();
        status.engine_name = to;
        let position = ["raft", "paxos", "quepaxa"].into_iter().zip(0..).find(|(name, _)| *name == to.as_str());
        let ballot = status.engine.ballot;
        let era = ballot.era().next(position.map_or(0, |(_, position)| position));
        status.engine.ballot.round = era.first_ballot().round + ballot.round_in_era();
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

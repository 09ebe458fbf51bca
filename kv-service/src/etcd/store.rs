//! Reads for etcd's API.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_api::{Error, NodeState, Store};
use kv_machine::mvcc::{Command, EventPage, EventQuery, Op, Rejection, Reply, Txn};
use kv_machine::{KvError, KvReader};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::barriers::Barriers;
use super::key_reads::KeyReads;
use super::proposer::Proposer;
use super::{errors, publish};
use crate::service::Service;
use crate::watch::WatchError;

/// The maximum number of concurrent range reads, and likewise of event page reads. Each takes a thread, and may take
/// megabytes.
const READS_MAX: usize = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct EtcdStore {
    pub(super) service: Arc<Service>,
    pub(super) proposer: Proposer,
    /// A separate proposer for lease renewals. Otherwise leases would expire behind a backlog of writes.
    pub(super) renewals: Proposer,
    barriers: Barriers,
    key_reads: KeyReads,
    range_slots: Arc<Semaphore>,
    event_slots: Arc<Semaphore>,
    lease_slots: Arc<Semaphore>,
}

impl EtcdStore {
    /// Spawns tasks on the current runtime, which end when the store is dropped.
    pub(crate) fn start(service: Arc<Service>) -> Arc<EtcdStore> {
        Arc::new(EtcdStore {
            proposer: Proposer::start(service.clone()),
            renewals: Proposer::start(service.clone()),
            barriers: Barriers::start(service.clone()),
            key_reads: KeyReads::start(service.clone()),
            range_slots: Arc::new(Semaphore::new(READS_MAX)),
            event_slots: Arc::new(Semaphore::new(READS_MAX)),
            lease_slots: Arc::new(Semaphore::new(READS_MAX)),
            service,
        })
    }

    /// Waits until all members are known to execute the commands of this API.
    pub(super) async fn wait_until_enabled(&self) -> Result<(), Error> {
        // Box this future, to keep the futures of writes small.
        if self.service.kv.uses_mvcc() { Ok(()) } else { Box::pin(self.poll_until_enabled()).await }
    }

    async fn poll_until_enabled(&self) -> Result<(), Error> {
        let (since, timeout) = (Instant::now(), self.service.request_timeout);
        while !self.service.kv.uses_mvcc() {
            // Fail early, because the client may have the same timeout, and would never see the cause.
            if since.elapsed() >= publish::START_GRACE.min(timeout) {
                publish::check_members(&self.service)?;
            }
            if since.elapsed() >= timeout {
                return Err(Error::NoLeader);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Reads on a thread that may wait for the state machine. Renewals need it, so it does not queue behind ranges.
    pub(super) async fn read_leases<R: Send + 'static>(
        &self,
        read: impl FnOnce(&KvReader) -> R + Send + 'static,
    ) -> Result<R, Error> {
        self.read_blocking(&self.lease_slots, move |kv| Ok(Ok(read(kv)))).await
    }

    /// Returns a hash of the keys as they were at this revision.
    pub(super) async fn hash_at(&self, revision: u64) -> Result<u32, Error> {
        let revision = revision.try_into().unwrap_or(i64::MAX);
        // The cast keeps half of a hash.
        Ok(self.read_blocking(&self.range_slots, move |kv| kv.hash_at(revision)).await? as u32)
    }

    /// Reads on a thread that may wait for the disk.
    async fn read_blocking<R: Send + 'static>(
        &self,
        slots: &Arc<Semaphore>,
        read: impl FnOnce(&KvReader) -> Result<Result<R, Rejection>, KvError> + Send + 'static,
    ) -> Result<R, Error> {
        let (slot, kv) = (slots.clone().acquire_owned().await, self.service.kv.clone());
        // The thread holds the slot, because it goes on when the client cancels.
        let (read, _slot) =
            tokio::task::spawn_blocking(move || (read(&kv), slot)).await.map_err(|_| Error::Stopping)?;
        Ok(read.map_err(|error| errors::of_kv(&self.service, error))??)
    }
}

#[async_trait]
impl Store for EtcdStore {
    fn node(&self) -> NodeState {
        let (identity, engine) = (&self.service.identity, self.service.log.status().engine);
        NodeState {
            // The cast keeps half of a hash.
            cluster_id: identity.cluster_id.0 as u64,
            member_id: identity.node.0,
            term: engine.ballot.round,
            leader: engine.leader.map(|leader| leader.0),
        }
    }

    fn revision(&self) -> u64 {
        self.service.kv.revision().max(1)
    }

    async fn initialize(&self) -> Result<(), Error> {
        if self.service.kv.revision() > 0 {
            return Ok(());
        }
        self.wait_until_enabled().await?;
        match Box::pin(self.service.propose_mvcc(Command::Op(Op::Txn(Txn::default())))).await {
            // The client's own request has not begun, so its outcome is not unknown.
            Err(Error::Unknown(_)) => Err(Error::NoLeader),
            outcome => outcome.map(drop),
        }
    }

    async fn read_barrier(&self) -> Result<(), Error> {
        self.barriers.pass().await
    }

    async fn read(&self, op: &Op) -> Result<Reply, Error> {
        if let Some(reply) = self.service.kv.read_recent(op) {
            return Ok(reply);
        }
        if matches!(op, Op::Range(range) if range.revision == 0 && range.keys.single_key().is_some()) {
            return self.key_reads.read(op).await;
        }
        let op = op.clone();
        Box::pin(self.read_blocking(&self.range_slots, move |kv| kv.read(&op))).await
    }

    async fn events(&self, query: EventQuery) -> Result<EventPage, Error> {
        self.read_blocking(&self.event_slots, move |kv| kv.events(&query)).await
    }

    async fn live_events(&self, query: EventQuery) -> Result<EventPage, Error> {
        match self.service.kv.events_recent(&query) {
            Some(page) => Ok(page),
            None => self.read_blocking(&self.event_slots, move |kv| kv.live_events(&query)).await,
        }
    }

    fn count_watches(&self, change: isize) {
        self.service.watches.count_etcd(change);
    }

    async fn wait_for_revision(&self, revision: u64) -> Result<(), Error> {
        loop {
            match self.service.wait_for_revision(revision).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(WatchError::CutOff(_)) => return Err(Error::NoLeader),
                Err(_) => return Err(Error::Stopping),
            }
        }
    }
}

//! A store for tests: a state machine in memory that applies each command at once.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use consensus_api::{Ballot, Entry, LogTime, Payload, RequestId, StateMachine};
use kv_api::mvcc::{Command, EventPage, EventQuery, Op, Reply, Txn};
use kv_machine::{KvMachine, KvReader};
use storage_memory::MemoryTables;
use tokio::sync::watch;

use crate::{Client, Error, Need, NodeState, Store};

pub(crate) struct TestStore {
    machine: Mutex<KvMachine>,
    pub(crate) kv: KvReader,
    /// The error of all waits for a revision; with `NoLeader`, of writes too. It also signals each command.
    pub(crate) failure: watch::Sender<Option<Error>>,
    pub(crate) is_denied: AtomicBool,
    pub(crate) log_time_ms: AtomicU64,
    pub(crate) barriers: AtomicU64,
    pub(crate) event_reads: AtomicU64,
}

impl TestStore {
    pub(crate) fn new() -> Arc<TestStore> {
        let machine = KvMachine::open(Arc::new(MemoryTables::new())).unwrap();
        Arc::new(TestStore {
            kv: machine.reader(),
            machine: Mutex::new(machine),
            failure: watch::Sender::new(None),
            is_denied: AtomicBool::new(false),
            log_time_ms: AtomicU64::new(0),
            barriers: AtomicU64::new(0),
            event_reads: AtomicU64::new(0),
        })
    }

    pub(crate) fn request<M>(self: &Arc<Self>, message: M) -> tonic::Request<M> {
        let mut request = tonic::Request::new(message);
        request.extensions_mut().insert::<Arc<dyn Client>>(self.clone());
        request
    }

    pub(crate) fn machine(&self) -> MutexGuard<'_, KvMachine> {
        self.machine.lock().unwrap()
    }

    pub(crate) fn apply(&self, command: Command) -> Result<Reply, Error> {
        let mut machine = self.machine();
        let data = kv_api::Command::Mvcc(Box::new(command)).encode().unwrap().into();
        let entry = Entry {
            index: machine.applied().unwrap().position.index.next(),
            ballot: Ballot::ZERO,
            log_time: LogTime { millis: self.log_time_ms.load(Ordering::Relaxed) },
            payload: Payload::Command { id: RequestId::default(), data },
        };
        let reply = kv_api::Reply::decode(&machine.apply(&[entry.into()]).unwrap()[0]).unwrap();
        self.failure.send_modify(|_| ());
        let kv_api::Reply::Mvcc(outcome) = reply else { panic!("unexpected {reply:?}") };
        Ok((*outcome)?)
    }
}

#[async_trait]
impl Store for TestStore {
    fn node(&self) -> NodeState {
        NodeState { cluster_id: 7, member_id: 1, term: 2, leader: self.failure.borrow().is_none().then_some(1) }
    }

    fn revision(&self) -> u64 {
        self.kv.revision().max(1)
    }

    async fn initialize(&self) -> Result<(), Error> {
        if self.kv.revision() == 0 {
            self.apply(Command::Op(Op::Txn(Txn::default())))?;
        }
        Ok(())
    }

    async fn read_barrier(&self) -> Result<(), Error> {
        self.barriers.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    async fn read(&self, op: &Op) -> Result<Reply, Error> {
        Ok(self.kv.read(op).unwrap()?)
    }

    async fn events(&self, query: EventQuery) -> Result<EventPage, Error> {
        Ok(self.kv.events(&query).unwrap()?)
    }

    async fn live_events(&self, query: EventQuery) -> Result<EventPage, Error> {
        self.event_reads.fetch_add(1, Ordering::Relaxed);
        Ok(self.kv.live_events(&query).unwrap()?)
    }

    async fn wait_for_revision(&self, revision: u64) -> Result<(), Error> {
        let mut signal = self.failure.subscribe();
        let failure = signal.wait_for(|failure| failure.is_some() || self.kv.revision() >= revision).await;
        failure.unwrap().clone().map_or(Ok(()), Err)
    }
}

#[async_trait]
impl Client for TestStore {
    async fn authorize(&self, _: Need<'_>) -> Result<(), Error> {
        if self.is_denied.load(Ordering::Relaxed) { Err(Error::PermissionDenied) } else { Ok(()) }
    }

    async fn write(&self, command: Command) -> Result<Reply, Error> {
        self.authorize(Need::User).await?;
        if *self.failure.borrow() == Some(Error::NoLeader) {
            return Err(Error::NoLeader);
        }
        self.apply(command)
    }
}

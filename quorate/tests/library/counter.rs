//! The state machine of these tests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate::engine::EngineFactory;
use quorate::store::{InMemory, MemoryStore, StoreId, StoreOwner, read_applied};
use quorate::testing::Cluster;
use quorate::transport::{MemoryNetwork, Network};
use quorate::{Builder, Context, InMemoryStateMachine, Machine, Node, NodeId, StartError};
use serde::{Deserialize, Serialize};

/// No passing test takes this long.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Counter {
    pub(crate) count: u64,
    /// While this is set, `apply` hangs at this node.
    #[serde(skip)]
    pub(crate) hangs: Arc<AtomicBool>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Command {
    Increment,
    /// Takes 10 ms.
    IncrementSlowly,
    Panic,
}

impl InMemoryStateMachine for Counter {
    type Command = Command;
    type Reply = u64;

    fn apply(&mut self, command: Command, _: Context) -> u64 {
        while self.hangs.load(Ordering::SeqCst) {
            std::thread::sleep(POLL_INTERVAL);
        }
        match command {
            Command::Increment => {}
            Command::IncrementSlowly => std::thread::sleep(Duration::from_millis(10)),
            Command::Panic => panic!("as ordered"),
        }
        self.count += 1;
        self.count
    }
}

/// Starts three nodes whose requests outlast any pause of a busy machine.
pub(crate) async fn patient_cluster(engine: EngineFactory) -> Cluster<Counter> {
    Cluster::start_with(engine, 3, Counter::default(), |builder| builder.request_timeout(TEST_TIMEOUT)).await.unwrap()
}

/// Returns the builder of one of three founders.
pub(crate) fn founder(id: u64, engine: EngineFactory, network: impl Into<Network>) -> Builder {
    Builder::new(NodeId(id), engine, network).peers((1..=3).map(|peer| (NodeId(peer), format!("node-{peer}:1"))))
}

/// Starts three founders with default settings, each with a state machine of its own.
pub(crate) async fn start_three<M: Machine>(
    engine: EngineFactory,
    network: &MemoryNetwork,
    machines: [M; 3],
) -> [Node<M>; 3] {
    let start = |id, machine| founder(id, engine, Arc::new(network.connect(NodeId(id)))).start(InMemory, machine);
    let [one, two, three] = machines;
    tokio::try_join!(start(1, one), start(2, two), start(3, three)).unwrap().into()
}

/// The stores of three founders, which may restart with any state machine.
pub(crate) struct Stores {
    engine: EngineFactory,
    network: MemoryNetwork,
    stores: [Arc<MemoryStore>; 3],
}

impl Stores {
    pub(crate) fn new(engine: EngineFactory) -> Stores {
        let store = |id: u64| {
            Arc::new(MemoryStore::new(StoreId(id.into()), StoreOwner::new(NodeId(id), engine.name()), read_applied))
        };
        Stores { engine, network: MemoryNetwork::default(), stores: [1, 2, 3].map(store) }
    }

    pub(crate) async fn bootstrap(&self, id: u64) -> Result<quorate::Ready<MemoryStore>, StartError> {
        let store = self.stores[id as usize - 1].clone();
        store.reopen();
        founder(id, self.engine, Arc::new(self.network.connect(NodeId(id)))).bind(store).await?.bootstrap().await
    }

    pub(crate) async fn start<M: Machine>(&self, id: u64, machine: M) -> Result<Node<M>, StartError> {
        self.bootstrap(id).await?.start(machine).await
    }

    pub(crate) async fn start_all<M: Machine>(&self, machines: [M; 3]) -> [Result<Node<M>, StartError>; 3] {
        let [one, two, three] = machines;
        tokio::join!(self.start(1, one), self.start(2, two), self.start(3, three)).into()
    }
}

pub(crate) async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

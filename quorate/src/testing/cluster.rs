//! Real nodes within one process, on stores and a network in memory.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::{NodeId, Role, StoreId, StoreOwner};
use futures_util::future::try_join_all;
use memory::{MemoryNetwork, MemoryStore};

use crate::engine::EngineFactory;
use crate::machine::read_applied;
use crate::node::DatabaseFolder;
use crate::{Builder, Machine, Node, StartError, StopError};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A cluster for tests, whose nodes have the ids 1 to its size. A store outlives its node, so a node can restart. Dropping
/// the cluster stops its nodes. Every method panics if it gets an id outside that range.
pub struct Cluster<M> {
    nodes: Vec<Node<M>>,
    setup: Setup<M>,
}

struct Setup<M> {
    engine: EngineFactory,
    machine: M,
    configure: Box<dyn Fn(Builder) -> Builder + Send + Sync>,
    network: MemoryNetwork,
    stores: Vec<Arc<MemoryStore>>,
    folders: Vec<DatabaseFolder>,
}

impl<M: Machine> Setup<M> {
    async fn start(&self, id: u64) -> Result<Node<M>, StartError> {
        let peers = (1..=self.stores.len() as u64).map(|peer| (NodeId(peer), format!("node-{peer}:1")));
        let builder = Builder::new(NodeId(id), self.engine, Arc::new(self.network.connect(NodeId(id)))).peers(peers);
        let builder = builder.database_folder(of_node(&self.folders, id).clone());
        let listening = (self.configure)(builder).bind(of_node(&self.stores, id).clone()).await?;
        listening.bootstrap().await?.start(self.machine.clone()).await
    }
}

fn of_node<T>(items: &[T], id: u64) -> &T {
    let item = usize::try_from(id).ok().and_then(|id| items.get(id.checked_sub(1)?));
    item.unwrap_or_else(|| panic!("the cluster has no node {id}; use an id from 1 to {}", items.len()))
}

impl<M: Machine> Cluster<M> {
    /// Starts `size` voters with default settings, each with a clone of `machine`.
    ///
    /// # Errors
    /// Fails like [`Builder::start`].
    pub async fn start(engine: EngineFactory, size: u64, machine: M) -> Result<Cluster<M>, StartError> {
        Cluster::start_with(engine, size, machine, |builder| builder).await
    }

    /// Works like [`start`](Cluster::start), and lets `configure` change the settings at each start of a node.
    ///
    /// # Errors
    /// Fails like [`Builder::start`].
    pub async fn start_with(
        engine: EngineFactory,
        size: u64,
        machine: M,
        configure: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    ) -> Result<Cluster<M>, StartError> {
        let store =
            |id: u64| MemoryStore::new(StoreId(id.into()), StoreOwner::new(NodeId(id), engine.name()), read_applied);
        let stores = (1..=size).map(store).map(Arc::new).collect();
        let folders = (1..=size).map(|_| DatabaseFolder::default()).collect();
        let setup = Setup {
            engine,
            folders,
            machine,
            configure: Box::new(configure),
            network: MemoryNetwork::default(),
            stores,
        };
        let nodes = try_join_all((1..=size).map(|id| setup.start(id))).await?;
        Ok(Cluster { nodes, setup })
    }

    /// Returns a node, which may have stopped.
    pub fn node(&self, id: u64) -> &Node<M> {
        of_node(&self.nodes, id)
    }

    /// Waits without a time limit until a running node leads that is not isolated, and returns its id.
    pub async fn leader(&self) -> u64 {
        let leads = async |id: u64| {
            let status = self.node(id).watch().next().await;
            status.is_some_and(|status| status.engine.role == Role::Leader)
                && !self.setup.network.is_isolated(NodeId(id))
        };
        loop {
            for id in 1..=self.nodes.len() as u64 {
                if leads(id).await {
                    return id;
                }
            }
            runtime::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Shuts a node down.
    ///
    /// # Errors
    /// Fails like [`Node::shutdown`].
    pub async fn stop(&self, id: u64) -> Result<(), StopError> {
        self.node(id).shutdown().await
    }

    /// Starts a node again on its store, and shuts it down first if it runs.
    ///
    /// # Errors
    /// Fails like [`Builder::start`].
    pub async fn restart(&mut self, id: u64) -> Result<(), StartError> {
        // A node that has failed may restart too.
        let _ = self.stop(id).await;
        of_node(&self.setup.stores, id).reopen();
        // The cast is exact, since the id belongs to a node.
        self.nodes[id as usize - 1] = self.setup.start(id).await?;
        Ok(())
    }

    /// Drops all messages from and to a node, until [`heal`](Cluster::heal) is called.
    pub fn isolate(&self, id: u64) {
        self.setup.network.isolate(self.node(id).status().node);
    }

    /// Connects all nodes again.
    pub fn heal(&self) {
        self.setup.network.heal();
    }
}

//! Whole replicas in this process: transport, disk and state machine as in the service, without HTTP.
//!
//! ```text
//!   Puts × in flight ──propose──▶ Node 1 ◀── QUIC on loopback ──▶ Node 2 … N      a data directory each
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{
    EngineConfig, EngineName, InitialCluster, Limits, Member, Membership, NodeId, ReadMode, ReplicatedLog, Role,
    StateMachine, Store, StoreId, StoreOwner, Timing, Transport, WriteQuorum,
};
use kv_machine::{KvMachine, read_applied, schema};
use local_cluster::free_port;
use replica::{Parts, Replica, ReplicaConfig, SnapshotSettings};
use storage_rocks::{MEMORY_BYTES_DEFAULT, RocksStore, StoreOptions};
use transport_quic::{LinkTiming, QuicTransport, TransportConfig, TransportLimits, dev_certs};

use crate::BoxError;

const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Clone, Debug)]
pub struct Settings {
    pub engine: EngineName,
    pub snapshots: SnapshotSettings,
    pub timing: Timing,
}

impl Settings {
    /// Returns the service's defaults.
    pub fn of(engine: &str) -> Result<Settings, BoxError> {
        let engine = kv_service::engines::parse(engine)?;
        Ok(Settings { engine, snapshots: SnapshotSettings::default(), timing: Timing::default() })
    }
}

/// A cluster of replicas, some of which may be down.
pub struct Replicas {
    settings: Settings,
    directory: PathBuf,
    members: Membership,
    nodes: BTreeMap<NodeId, BenchNode>,
}

pub struct BenchNode {
    pub replica: Arc<Replica>,
    pub transport: Arc<QuicTransport>,
    /// The node's store, which must outlive the replica.
    pub store: RocksStore,
}

impl Replicas {
    /// Starts a new cluster in a directory, and waits until all replicas are connected and one of them leads.
    pub async fn bootstrap(settings: Settings, directory: &Path, count: u64) -> Result<Replicas, BoxError> {
        let mut members = BTreeMap::new();
        for node in (1..=count).map(NodeId) {
            let store = open(&settings, directory, node)?.ident().store;
            members.insert(node, Member { address: format!("127.0.0.1:{}", free_port()?), store, priority: 0 });
        }
        let (members, directory) = (Membership::of_voters(members), directory.to_owned());
        let mut replicas = Replicas { settings, directory, members, nodes: BTreeMap::new() };
        for node in (1..=count).map(NodeId) {
            replicas.start(node).await?;
        }
        let is_connected = |node: &BenchNode| {
            node.transport.peers().values().filter(|peer| peer.sending && peer.receiving).count() as u64 + 1 == count
        };
        wait("the replicas do not connect", || replicas.nodes.values().all(is_connected).then_some(())).await?;
        // The campaign saves waiting for an election timeout. It also ends the contest of OmniPaxos, in which a node
        // that starts late replaces the first leader. The read completes only after the campaign.
        let first = &replicas.nodes[&NodeId(1)].replica;
        first.campaign().await?;
        first.read_barrier(ReadMode::Index, WAIT_MAX).await?;
        replicas.leader().await?;
        Ok(replicas)
    }

    /// Starts a stopped replica.
    pub async fn start(&mut self, node: NodeId) -> Result<&BenchNode, BoxError> {
        let store = open(&self.settings, &self.directory, node)?;
        store.bind_cluster(InitialCluster::new(self.members.members.clone(), None))?;
        let ident = store.ident();
        let transport = bind(
            &self.members,
            TransportConfig {
                restored_from: ident.initial.restored_from,
                write_quorum: ident.initial.write_quorum,
                options: ident.initial.options.clone(),
                cluster: ident.cluster,
                ..transport_config(node, &self.members, self.settings.engine)?
            },
        );
        let transport = Arc::new(transport.await?);
        let mut machine = KvMachine::open(store.tables())?;
        if machine.applied()?.membership.is_none() {
            machine.bootstrap(Arc::new(self.members.clone()))?;
        }
        let engine = EngineConfig {
            node,
            store: Some(store.ident().store),
            boot: replica::new_boot_id(&store.ident()),
            seed: node.0,
            timing: self.settings.timing.clone(),
            limits: Limits::default(),
            write_quorum: WriteQuorum::Majority,
            options: Default::default(),
            first_engine: None,
        };
        let config = ReplicaConfig {
            engine,
            founders: self.members.clone(),
            requests_max: 65_536,
            snapshots: self.settings.snapshots.clone(),
        };
        let parts = Parts::new(store.log(), transport.clone(), machine, store.snapshots());
        let replica = Arc::new(kv_service::engines::factory(self.settings.engine)?.start(config, parts)?);
        Ok(self.nodes.entry(node).or_insert(BenchNode { replica, transport, store }))
    }

    /// Shuts a replica down and waits until its directory is unlocked.
    pub async fn stop(&mut self, node: NodeId) -> Result<(), BoxError> {
        let Some(BenchNode { replica, transport, store }) = self.nodes.remove(&node) else { return Ok(()) };
        replica.shutdown().await;
        replica.stopped().await?;
        drop((replica, transport, store));
        let is_free = || open(&self.settings, &self.directory, node).is_ok().then_some(());
        wait(&format!("the directory of {node} stays in use"), is_free).await
    }

    pub fn nodes(&self) -> &BTreeMap<NodeId, BenchNode> {
        &self.nodes
    }

    pub fn path(&self, node: NodeId) -> PathBuf {
        path(&self.directory, node)
    }

    /// Waits until a replica leads.
    pub async fn leader(&self) -> Result<NodeId, BoxError> {
        let leads = |node: &&NodeId| self.nodes[node].replica.status().engine.role == Role::Leader;
        wait("no replica leads", || self.nodes.keys().find(leads).copied()).await
    }

    /// Returns the leader's log.
    pub async fn leader_log(&self) -> Result<Arc<dyn ReplicatedLog>, BoxError> {
        Ok(self.nodes[&self.leader().await?].replica.clone())
    }
}

/// Creates two connected transports for nodes 1 and 2, without replicas.
pub async fn transport_pair() -> Result<(QuicTransport, QuicTransport), BoxError> {
    let mut members = BTreeMap::new();
    for node in 1..=2 {
        let member =
            Member { address: format!("127.0.0.1:{}", free_port()?), store: StoreId(node.into()), priority: 0 };
        members.insert(NodeId(node), member);
    }
    let cluster = InitialCluster::new(members.clone(), None).cluster_id();
    let members = Membership::of_voters(members);
    let start = async |node| {
        let config = transport_config(node, &members, EngineName::new("raft"))?;
        bind(&members, TransportConfig { cluster: Some(cluster), ..config }).await
    };
    let (one, two) = (start(NodeId(1)).await?, start(NodeId(2)).await?);
    let is_connected = || one.peers().get(&NodeId(2)).is_some_and(|peer| peer.sending && peer.receiving).then_some(());
    wait("the two transports do not connect", is_connected).await?;
    Ok((one, two))
}

fn transport_config(node: NodeId, members: &Membership, engine: EngineName) -> Result<TransportConfig, BoxError> {
    let Member { address, store, .. } = members.members[&node].clone();
    Ok(TransportConfig {
        node,
        store,
        restored_from: None,
        write_quorum: Default::default(),
        options: Default::default(),
        cluster: None,
        engine,
        bootstrap_addresses: BTreeMap::new(),
        listen: address,
        advertise: None,
        service_address: None,
        tls: dev_certs::node_tls(node, None)?,
        limits: TransportLimits::default(),
        timing: LinkTiming::default(),
    })
}

async fn bind(members: &Membership, config: TransportConfig) -> Result<QuicTransport, BoxError> {
    let transport = QuicTransport::bind(config).await?;
    transport.set_membership(members);
    Ok(transport)
}

async fn wait<T>(problem: &str, check: impl Fn() -> Option<T>) -> Result<T, BoxError> {
    let found = async {
        loop {
            if let Some(found) = check() {
                return found;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    Ok(tokio::time::timeout(WAIT_MAX, found).await.map_err(|_| problem.to_owned())?)
}

fn path(directory: &Path, node: NodeId) -> PathBuf {
    directory.join(format!("node{node}"))
}

fn open(settings: &Settings, directory: &Path, node: NodeId) -> Result<RocksStore, BoxError> {
    let options =
        StoreOptions { sync: true, tables: &schema::TABLES, applied: read_applied, memory_bytes: MEMORY_BYTES_DEFAULT };
    Ok(RocksStore::open(&path(directory, node), StoreOwner::new(node, settings.engine), options)?)
}

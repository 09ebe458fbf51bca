//! The steps between an open store and a running node: listen, find the cluster, start the replica.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use consensus_api::{ClusterId, EngineConfig, InitialCluster, Membership, NodeId, StateMachine, StoreOwner};
use replica::{Parts, ReplicaConfig};
use transport_quic::{LinkTiming, QuicTransport, TransportConfig};

use super::error::StartError;
use super::handle::Node;
use super::join::{JoinRequest, JoinTicket};
use super::settings::{Endpoint, Settings};
use super::store::StartHistory;
use super::{bootstrap, old_cluster, supervisor};
use crate::machine::{Adapter, BoxError, InMemoryStateMachine, Reader};

/// The maximum number of requests in flight at one node.
const REQUESTS_MAX: usize = 65_536;

/// A node that listens for peers, and has yet to bootstrap, join or resume its cluster.
pub struct Listening<S> {
    settings: Settings,
    store: Arc<S>,
    transport: Arc<QuicTransport>,
}

impl<S: StartHistory> Listening<S> {
    pub(super) async fn bind(settings: Settings, endpoint: Endpoint, store: Arc<S>) -> Result<Self, StartError> {
        let ident = store.ident();
        if ident.owner != StoreOwner::new(settings.node, settings.engine.name()) {
            return Err(StartError::OtherOwner { owner: ident.owner });
        }
        let config = TransportConfig {
            node: settings.node,
            store: ident.store,
            boots: ident.boots,
            peer_starts: store.peer_starts().map_err(StartError::store)?,
            restored_from: ident.initial.restored_from,
            write_quorum: settings.write_quorum,
            options: settings.options_for_new_cluster()?,
            cluster: ident.cluster,
            engine: ident.owner.engine,
            bootstrap_addresses: settings.peers.clone(),
            listen: endpoint.listen,
            advertise: settings.advertise.clone(),
            service_address: settings.service_address.clone(),
            tls: endpoint.tls,
            limits: settings.transport_limits.clone(),
            timing: LinkTiming::for_election_timeout(settings.timing.election_timeout),
        };
        Ok(Listening { transport: Arc::new(QuicTransport::bind(config).await?), settings, store })
    }

    /// Returns the transport, for example to replace its certificates or read its counters.
    pub fn transport(&self) -> &Arc<QuicTransport> {
        &self.transport
    }

    /// Bootstraps a new cluster with the peers, and waits without a time limit until all of them have started. Returns
    /// at once if the store already belongs to a cluster.
    ///
    /// # Errors
    /// Fails if the peers reject this node permanently, or have bootstrapped another cluster. A store that was restored
    /// from a backup takes at least two seconds, and fails if a node of the old cluster dials it meanwhile.
    pub async fn bootstrap(self) -> Result<Ready<S>, StartError> {
        if let Some(cluster) = self.store.ident().cluster {
            return self.resume(cluster);
        }
        let since = tokio::time::Instant::now();
        let initial = bootstrap::wait_for_founders(&self.settings, &*self.store, &self.transport).await?;
        old_cluster::check_before_bootstrap(&initial, &self.transport, since).await?;
        let ready = self.enter(initial)?;
        tracing::info!(cluster = %ready.cluster, founders = ready.founders.members.len(), "cluster bootstrapped");
        Ok(ready)
    }

    /// Joins a running cluster as a learner; see [`JoinRequest`]. Returns at once, without a call of `ask`, if the
    /// store already belongs to a cluster.
    ///
    /// # Errors
    /// Fails if `ask` fails or returns another node's ticket, or if the store was restored from a backup.
    pub async fn join(
        self,
        ask: impl AsyncFnOnce(JoinRequest) -> Result<JoinTicket, BoxError>,
    ) -> Result<Ready<S>, StartError> {
        let ident = self.store.ident();
        if let Some(cluster) = ident.cluster {
            return self.resume(cluster);
        }
        let request = JoinRequest::new(&self.settings, &ident, self.transport.address())?;
        let ticket = ask(request).await.map_err(StartError::Join)?;
        self.enter(ticket.into_cluster(ident.store)?)
    }

    /// Binds the blank store to its cluster.
    fn enter(self, initial: InitialCluster) -> Result<Ready<S>, StartError> {
        let cluster = self.store.bind_cluster(initial).map_err(StartError::store)?;
        self.resume(cluster)
    }

    /// Continues in the store's cluster. A peer that never belonged to it shows that the settings are for another one.
    fn resume(self, cluster: ClusterId) -> Result<Ready<S>, StartError> {
        let founders = Membership::of_voters(self.store.ident().initial.founders);
        let met = self.store.peer_starts().map_err(StartError::store)?;
        let is_unknown = |peer: &NodeId| !founders.contains(*peer) && !met.contains_key(peer);
        if let Some(peer) = self.settings.peers.keys().copied().find(is_unknown) {
            return Err(StartError::UnknownPeer { peer, founders: founders.all_voters().collect() });
        }
        Ok(Ready { node: self, cluster, founders })
    }
}

/// A node that knows its cluster, and needs a state machine to start.
pub struct Ready<S> {
    node: Listening<S>,
    cluster: ClusterId,
    founders: Membership,
}

impl<S: StartHistory> Ready<S> {
    /// Returns the id of the cluster.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the cluster's first membership, which is the same at every node.
    pub fn founders(&self) -> &Membership {
        &self.founders
    }

    /// Replaces the store's damaged tables by a snapshot of a peer. Waits without a time limit until a member has
    /// applied all entries that this node has trimmed. Call it only for damaged tables, before a state machine opens
    /// them. The node does not vote meanwhile.
    ///
    /// # Errors
    /// Fails if the store fails fatally, or if a peer has seen a later start of it.
    pub async fn fetch_tables(&self) -> Result<(), StartError> {
        let Listening { settings, store, transport, .. } = &self.node;
        transport.set_cluster(self.cluster, &self.founders);
        super::repair::fetch_tables(store, transport, &settings.snapshots.transfer).await
    }

    /// Starts the node with a state machine in memory. The store must have been opened with
    /// [`TABLES`](crate::machine::TABLES) and [`read_applied`](crate::machine::read_applied). Blocks while it reads the
    /// saved state and the log.
    ///
    /// # Errors
    /// Fails if the state or the log cannot be recovered.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn start<M: InMemoryStateMachine>(self, machine: M) -> Result<Node<M>, StartError> {
        let adapter = Adapter::open(machine, self.node.store.tables(), &self.founders)?;
        let reader = adapter.reader();
        self.start_replica(adapter, reader)
    }

    /// Starts the node with a state machine that manages the store's tables itself. If the tables are blank, the state
    /// machine must first record the [`founders`](Ready::founders) as its members. Blocks while it reads the log.
    ///
    /// # Errors
    /// Fails if the state machine has no members, or if the log cannot be recovered.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn start_with(self, machine: impl StateMachine) -> Result<Node, StartError> {
        if machine.applied().map_err(StartError::store)?.membership.is_none() {
            return Err(StartError::NoMembership);
        }
        self.start_replica(machine, Reader::new(()))
    }

    fn start_replica<M>(self, machine: impl StateMachine, reader: Reader<M>) -> Result<Node<M>, StartError> {
        let Ready { node: Listening { settings, store, transport }, cluster, founders } = self;
        let ident = store.ident();
        let engine = EngineConfig {
            node: settings.node,
            store: Some(ident.store),
            boot: replica::new_boot_id(&ident),
            // The keys of a `RandomState` come from the operating system.
            seed: settings.seed.unwrap_or_else(|| RandomState::new().hash_one(settings.node)),
            timing: settings.timing.clone(),
            limits: settings.limits.clone(),
            write_quorum: ident.initial.write_quorum,
            options: settings.options_in(&ident.initial)?,
            first_engine: None,
        };
        transport.set_cluster(cluster, &founders);
        let snapshots = settings.snapshots.clone();
        let config = ReplicaConfig { engine, founders, requests_max: REQUESTS_MAX, snapshots };
        let parts = Parts::new(store.log(), transport.clone(), machine, store.snapshots());
        let replica = Arc::new(settings.engine.start(config, parts)?);
        let address = transport.local_addr();
        let outcome = supervisor::spawn(replica.clone(), store, transport, settings.advertise.is_some());
        Ok(Node::new(&settings, ident.initial, address, replica, outcome, reader))
    }
}

//! The steps between an open store and a running node: listen, find the cluster, repair the tables, start the replica.

use std::sync::Arc;

use consensus_api::{
    ClusterId, EngineConfig, InitialCluster, LogStore, Membership, NodeId, ReplicatedLog, StateMachine, StoreError,
    StoreOwner, Tables,
};
use replica::ReplicaConfig;
use replica::proposer::Proposer;
use runtime::task::Handle;

use super::error::StartError;
use super::founders::Responder;
use super::handle::{Node, Shared};
use super::join::{JoinRequest, JoinTicket};
use super::link::Link;
use super::propose::NodeSession;
use super::settings::Settings;
use super::store::{SupervisedStore, known_peers, on_disk};
use super::supervisor;
use crate::machine::{Adapter, BoxError, FullSnapshots, Machine, Origin, Progress, Reader, read_applied};

/// The maximum number of requests in flight at one node.
const REQUESTS_MAX: usize = 65_536;

/// A node that listens for peers, and has yet to bootstrap, join or resume its cluster.
pub struct Listening<S> {
    settings: Settings,
    store: Arc<S>,
    link: Link,
}

impl<S: SupervisedStore> Listening<S> {
    pub(super) async fn bind(settings: Settings, store: Arc<S>) -> Result<Self, StartError> {
        let ident = store.ident();
        if ident.owner != StoreOwner::new(settings.node, settings.engine.name()) {
            return Err(StartError::OtherOwner { owner: ident.owner });
        }
        Ok(Listening { link: Link::bind(&settings, &*store).await?, settings, store })
    }

    /// Returns the QUIC transport, for example to replace its certificates. Returns `None` if the program has provided
    /// the transport.
    #[cfg(feature = "quic")]
    pub fn quic(&self) -> Option<&Arc<transport_quic::QuicTransport>> {
        if let Link::Quic(transport) = &self.link { Some(transport) } else { None }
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
        let founders = self.settings.peers.len() + 1;
        if let Some(size) = self.settings.write_quorum.fixed_size().filter(|size| usize::from(*size) > founders) {
            return Err(StartError::WriteQuorumTooLarge { size, founders });
        }
        let initial = self.link.wait_for_founders(&self.settings, &*self.store).await?;
        let ready = self.enter(initial)?;
        tracing::info!(cluster = %ready.cluster, founders, "cluster bootstrapped");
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
        let request = JoinRequest::new(&self.settings, &ident, self.link.address())?;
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
        self.store.begin_history().map_err(StartError::store)?;
        let met = known_peers(&*self.store).map_err(StartError::store)?;
        // A directory of format 18 has no record of the nodes that were met over a transport of the program.
        let has_record = !matches!(self.link, Link::Custom(_));
        let is_unknown = |peer: &NodeId| has_record && !founders.contains(*peer) && !met.contains(peer);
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

impl<S: SupervisedStore> Ready<S> {
    /// Returns the id of the cluster.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the cluster's first membership, which is the same at every node.
    pub fn founders(&self) -> &Membership {
        &self.founders
    }

    /// Replaces the store's tables if they are damaged, and returns whether they were. Call it before a state machine
    /// opens the tables; [`start`](Ready::start) does that itself.
    ///
    /// The node first tries its own snapshots and log. Otherwise it calls `before_fetch`, and waits without a time limit
    /// for the snapshot of a member. It does not vote meanwhile.
    ///
    /// # Errors
    /// Fails if the store fails fatally, or if no peer exists.
    pub async fn repair_tables(&self, before_fetch: impl FnOnce()) -> Result<bool, StartError> {
        let Listening { settings, store, link } = &self.node;
        let Some(damage) = store.table_damage() else { return Ok(false) };
        tracing::warn!(damage, "repairing the tables");
        let own = store.clone();
        if on_disk(move || own.repair_tables()).await.map_err(StartError::store)? {
            return Ok(true);
        }
        let is_only_founder = self.founders.members.keys().eq([&settings.node]);
        if is_only_founder && settings.peers.is_empty() && known_peers(&**store).map_err(StartError::store)?.is_empty()
        {
            return Err(StartError::NoIntactCopy { damage });
        }
        tracing::warn!(
            "this node's tables are damaged, and it needs a snapshot from another member; keep them running"
        );
        before_fetch();
        link.set_cluster(self.cluster, &self.founders);
        link.fetch_tables(settings, store).await.map(|()| true)
    }

    /// Starts the node with a state machine in its initial state, and repairs damaged tables first. The store must have
    /// been opened with [`TABLES`](crate::store::TABLES) and [`read_applied`](crate::store::read_applied).
    ///
    /// At the first start of a cluster, the call waits without a time limit until all founders have made it, and compares
    /// their initial states.
    ///
    /// # Errors
    /// Fails if the state or the log cannot be recovered, or if the founders differ.
    pub async fn start<M: Machine>(mut self, machine: M) -> Result<Node<M>, StartError> {
        let mut is_repaired = self.repair_tables(|| ()).await?;
        self.fetch_initial_state().await?;
        let folder = self.node.settings.database_folder.get_or_insert_default().clone();
        let (reader, adapter) = loop {
            let (reader, store, folder) = (Reader::new(machine.clone()), self.node.store.clone(), folder.clone());
            let opening = move || {
                let folder = folder.create(M::KIND, store.directory())?;
                Adapter::open(reader.clone(), store.tables(), &folder).map(|adapter| (reader, adapter))
            };
            match on_disk(opening).await {
                // Damage often shows only when the state is read.
                Err(_) if !is_repaired && self.repair_tables(|| ()).await? => is_repaired = true,
                opened => break opened?,
            }
        };
        if let Some(origin) = adapter.new_origin() {
            self.compare_with_founders(origin).await?;
        }
        let start = move || {
            let adapter = adapter.begin(self.node.store.directory(), &self.founders)?;
            let progress = adapter.progress().clone();
            self.start_replica(adapter, reader, progress)
        };
        let node = on_disk(start).await?;
        if is_repaired {
            // `Node::stopped` reports a failure.
            let _ = node.apply_stored_log().await;
        }
        Ok(node)
    }

    /// Fetches a snapshot for a node that has just joined. The log alone lacks the state with which the founders began.
    async fn fetch_initial_state(&self) -> Result<(), StartError> {
        let Listening { settings, store, link } = &self.node;
        let own = store.clone();
        let is_blank = move || {
            read_applied(&*own.tables()).is_ok_and(|applied| applied.membership.is_none())
                && own.log().recover(0).is_ok_and(|log| log.ballots.last().is_none())
        };
        if self.founders.contains(settings.node) || !on_disk(is_blank).await {
            return Ok(());
        }
        tracing::info!("waiting for the snapshot of a member");
        link.set_cluster(self.cluster, &self.founders);
        link.fetch_tables(settings, store).await
    }

    /// Waits until all founders are known to begin alike. A node with entries in its log has compared them before.
    async fn compare_with_founders(&self, origin: Origin) -> Result<(), StartError> {
        let Listening { settings, store, link } = &self.node;
        let (peers, own) = (Vec::from_iter(self.founders.peers_of(settings.node)), store.clone());
        let log = on_disk(move || own.log().recover(0)).await.map_err(StartError::store)?;
        if log.ballots.last().is_some_and(|last| last > store.log().base().index) {
            return Ok(());
        }
        tracing::info!(?peers, "comparing the initial state with the other founders");
        link.set_cluster(self.cluster, &self.founders);
        Responder { transport: link.transport(), origin }.compare_with(&peers).await
    }

    fn tables(&self) -> Arc<dyn Tables> {
        self.node.store.tables()
    }

    /// Starts the node with a state machine that takes commands as bytes, and manages the store's tables itself. If the
    /// tables are blank, the state machine must first record the [`founders`](Ready::founders) as its members. Blocks
    /// while it reads the log. Propose commands through [`Node::replica`].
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
        self.start_replica(machine, Reader::new(()), Arc::default())
    }

    pub(crate) fn start_replica<M>(
        self,
        machine: impl StateMachine,
        reader: Reader<M>,
        progress: Arc<Progress>,
    ) -> Result<Node<M>, StartError> {
        let origin = progress.origin.get().copied();
        let tables = Arc::downgrade(&self.tables());
        let Ready { node: Listening { settings, store, link }, cluster, founders } = self;
        let ident = store.ident();
        let engine = EngineConfig {
            node: settings.node,
            store: Some(ident.store),
            boot: replica::new_boot_id(&ident),
            seed: settings.seed.unwrap_or_else(runtime::random),
            timing: settings.timing.clone(),
            limits: settings.limits.clone(),
            write_quorum: ident.initial.write_quorum,
            options: settings.options_in(&ident.initial)?,
            first_engine: None,
        };
        let full = Arc::new(FullSnapshots {
            store: store.snapshots(),
            tables: store.tables(),
            demand: progress.demand.clone(),
        });
        let proposer = Proposer::new(&engine.options, engine.limits.clone()).running_on(Handle::current());
        let session = NodeSession::new(engine.boot, progress);
        link.set_cluster(cluster, &founders);
        let snapshots = settings.snapshots.clone();
        let config = ReplicaConfig { engine, founders, requests_max: REQUESTS_MAX, snapshots };
        let parts = link.parts(&*store, machine, full.clone(), origin).with_quick_log(S::HAS_QUICK_LOG);
        let replica = Arc::new(settings.engine.start(config, parts)?);
        let (open_store, exporting) = (Arc::downgrade(&store), Arc::downgrade(&store));
        let closed = || StoreError::recoverable("the node has stopped");
        let shared = Shared {
            was_member: replica.status().engine.membership.contains(settings.node).into(),
            cluster: ident.initial,
            restored_at: origin.map_or(0, |origin| origin.restored_at),
            link: link.observer(),
            directory: store.directory().map(Into::into),
            snapshots: Arc::downgrade(&full),
            export: Box::new(move |id, to| exporting.upgrade().ok_or_else(closed)?.export(id, to)),
            store_counts: Box::new(move || open_store.upgrade().map(|store| store.counts()).unwrap_or_default()),
            outcome: supervisor::spawn(&settings, replica.clone(), store, link),
            socket_closed: Default::default(),
            proposer,
            session,
            replica,
            settings,
            tables,
        };
        Ok(Node { shared: Arc::new(shared), reader })
    }
}

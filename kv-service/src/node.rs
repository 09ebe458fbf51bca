//! Runs a node: creates its parts, connects them, and stops them in order.
//!
//! ```text
//!   store ─┬─ log, snapshots ──────────▶ replica ◀── transport ◀── certificates
//!          └─ tables ─▶ state machine ──────┘ │
//!                └────▶ reader ──▶ HTTP server, client protocol
//! ```
//!
//! Everything but HTTP, gRPC and the disks runs on the thread that calls [`run`]: see [`HttpThreads`].
//!
//! The startup order is: bind the ports, open the store, bootstrap or join a cluster, start the engine, serve clients.
//! Until the cluster is known, HTTP requests get a 503 that says what the node waits for. A leader that is asked to
//! stop transfers leadership first.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{
    ClusterId, EngineConfig, EngineOptions, Limits, Membership, ReplicatedLog, StateMachine, Tables, Transport,
};
use etcd_api::EtcdPort;
use futures_util::future::OptionFuture;
use kv_core::listener::{Listener, ListenerConfig};
use kv_core::memory::Share;
use kv_core::metrics::Counts;
use kv_core::watch::RevisionSignal;
use kv_core::{Identity, Service, Settings};
use kv_machine::{KvMachine, KvReader};
use kv_server::http::{self, HttpThreads};
use kv_server::quic;
use replica::{Parts, Replica, ReplicaConfig};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use transport_quic::{LinkTiming, NodeTls, QuicTransport, TransportConfig, TransportLimits};

use crate::address_update;
use crate::bootstrap;
use crate::config::NodeConfig;
use crate::engine_options;
use crate::engines;
use crate::error::ServiceError;
use crate::features;
use crate::first_engine;
use crate::join;
use crate::outdated_store;
use crate::peers::QuicPeers;
use crate::store::NodeStore;
use crate::telemetry;
use crate::{certificates, file_limit};
use kv_cli::stop::{Stop, StopReason};
use kv_core::certificates::Certificates;

/// The maximum number of client requests in flight at this node.
const REQUESTS_MAX: usize = 65_536;

/// Runs a node until it is asked to stop or fails.
pub async fn run<S: NodeStore>(config: NodeConfig) -> Result<(), ServiceError> {
    let http_threads = HttpThreads::start().map_err(ServiceError::io("cannot start the threads of the HTTP server"))?;
    let (server, etcd_server, certificates) = bind_ports(&config, &http_threads).await?;
    // These tasks end with this function.
    let mut background = JoinSet::new();
    if let Some(directory) = config.tls_dir.clone() {
        background.spawn(certificates.clone().watch(directory));
    }
    let mut stop = Stop::listen(config.exit_with_parent)?;
    let progress = watch::Sender::new(bootstrap::waiting_for(&config));
    let mut startup = Startup { server: &server, threads: &http_threads, progress: &progress, stop: &mut stop };
    let Some(store) = startup.wait_for(first_engine::open_store::<S>(&config, &certificates, &progress)).await else {
        return Ok(());
    };
    let store = Arc::new(store?);
    bootstrap::check_flags(&config, &store.ident())?;
    let tls = certificates.tls();
    let transport = Arc::new(open_transport(&config, &*store, tls, server.local_addr()).await?);
    background.spawn(certificates.clone().update_transport(transport.clone()));
    let Some(found_cluster) =
        startup.wait_for(find_cluster(&config, &*store, &transport, &certificates, &progress)).await
    else {
        transport.close().await;
        return Ok(());
    };
    let (cluster, founders) = found_cluster?;
    transport.require_features(store.required_features());
    transport.set_cluster(cluster, &founders);

    let connections = transport.clients();
    let revisions = RevisionSignal::default();
    let ident = store.ident();
    let options = engine_options::of_member(ident.owner.engine, &config.engine_options, &ident.initial.options)?;
    let (replica, kv) = start_replica(&config, &*store, (founders, options.clone()), transport.clone(), &revisions)?;
    let replica = Arc::new(replica);
    let service = Arc::new(build_service(
        &config,
        store.clone(),
        (cluster, options),
        (replica.clone(), kv),
        (transport.clone(), certificates),
        revisions,
        server.local_addr(),
    ));

    background.spawn(address_update::run(
        replica.clone(),
        transport.clone(),
        service.settings().identity,
        config.advertise.is_some(),
    ));

    let failure = service.failure().subscribe();
    let (outcome, ended) = oneshot::channel();
    let (stopping, stopped) = watch::channel(false);
    let serving_clients =
        quic::serve(service.clone(), connections, http_threads.handle().clone(), is_set(stopped.clone()));
    let client_url = etcd_server.as_ref().map(|etcd| config.advertised_etcd(etcd.local_addr()));
    let serving_etcd = OptionFuture::from(etcd_server.map(|etcd| etcd.spawn(service.clone(), is_set(stopped.clone()))));
    let router = http::router(service.clone());
    let address = server.local_addr();
    let serving = http_threads.handle().spawn(async move { http::serve(&server, router, is_set(stopped)).await });
    let stopping = async {
        // The receiver lives until the end of this function.
        let _ = outcome.send(until_stopped(&config, &replica, failure, &mut stop).await);
        // Watches do not end by themselves.
        service.watch().stop();
        stopping.send_replace(true);
    };
    let status = replica.status();
    let (engine, era) = (status.engine_name, status.engine.ballot.era().0);
    tracing::info!(node = config.node.0, %engine, era, %cluster, http = %address, "serving");
    let wants_vote = config.join.as_ref().is_some_and(|join| !join.learner);
    tokio::select! {
        _ = async { tokio::join!(stopping, serving, serving_clients, serving_etcd) } => {}
        () = service.run(wants_vote, client_url) => {}
        () = features::watch(&service, store.clone(), &transport) => {}
        () = outdated_store::watch(&store, &transport, &*replica, service.failure()) => {}
    }
    background.shutdown().await;
    replica.shutdown().await;
    ended.await.unwrap_or(Ok(()))?;
    replica.stopped().await.map_err(|reason| ServiceError::Stopped { reason })
}

/// Binds the TCP ports. This comes first, so that a port in use is reported before anything is written.
async fn bind_ports(
    config: &NodeConfig,
    threads: &HttpThreads,
) -> Result<(Arc<Listener>, Option<EtcdPort>, Certificates), ServiceError> {
    let (address, per_address_max) = (config.http, config.connections_per_address);
    let binding = Listener::bind(ListenerConfig { address, files_max: file_limit::connections_max(), per_address_max });
    let http = threads
        .handle()
        .spawn(binding)
        .await
        .map_err(panicked)?
        .map_err(|source| ServiceError::HttpListen { address, source })?;
    let certificates = certificates::load(config)?;
    let names = [&config.http_names[..], certificates.tls().hosts()].concat();
    let http = http.with_names(&names).with_tls(certificates.clone(), config.requires_https());
    let mut etcd = None;
    if let Some(address) = config.etcd {
        let bound = EtcdPort::bind(address, config.requires_tls_on(address), &http).await;
        etcd = Some(bound.map_err(|source| ServiceError::EtcdListen { address, source })?);
    }
    Ok((Arc::new(http), etcd, certificates))
}

/// A node that has no cluster yet.
struct Startup<'a> {
    server: &'a Arc<Listener>,
    threads: &'a HttpThreads,
    /// What the node waits for.
    progress: &'a watch::Sender<String>,
    stop: &'a mut Stop,
}

impl Startup<'_> {
    /// Responds to HTTP requests with 503 until `step` ends. Returns `None` if the node is stopped first.
    async fn wait_for<R>(&mut self, step: impl Future<Output = R>) -> Option<R> {
        let mut temporary_server = JoinSet::new();
        let outcome = tokio::select! {
            // The step comes first. If the cluster already exists, no connection may reach the temporary server: it would
            // be closed under the client's first write, whose outcome would then be unknown.
            biased;
            outcome = step => Some(outcome),
            _ = async {
                let (server, router) = (self.server.clone(), http::waiting_router(self.progress.subscribe()));
                let serving = async move { http::serve(&server, router, std::future::pending()).await };
                temporary_server.spawn_on(serving, self.threads.handle());
                temporary_server.join_next().await
            } => None,
            reason = self.stop.requested() => {
                tracing::info!(?reason, "stopped before the node joined a cluster");
                None
            }
        };
        temporary_server.shutdown().await;
        outcome
    }
}

/// Completes once the value is true, or its sender is gone.
async fn is_set(mut value: watch::Receiver<bool>) {
    let _ = value.wait_for(|value| *value).await;
}

fn panicked(error: tokio::task::JoinError) -> ServiceError {
    ServiceError::Failed(format!("the HTTP server failed: {error}"))
}

/// Returns the cluster of the node's store. If there is none yet, bootstraps or joins a cluster.
async fn find_cluster(
    config: &NodeConfig,
    store: &impl NodeStore,
    transport: &QuicTransport,
    certificates: &Certificates,
    waiting_for: &watch::Sender<String>,
) -> Result<(ClusterId, Membership), ServiceError> {
    let ident = store.ident();
    let initial = match (&config.join, ident.cluster) {
        (Some(join), None) => {
            let options = engine_options::agreed_among(ident.owner.engine, &config.engine_options)?;
            join::join(join, certificates, &ident, (config.write_quorum, &options), transport.address(), waiting_for)
                .await?
        }
        (None, None) => {
            let founded = bootstrap::wait_for_founders(config, &ident, transport).await;
            outdated_store::mark_if_rejected(store, transport)?;
            founded?
        }
        (join, Some(cluster)) => {
            if join.is_some() {
                tracing::info!(%cluster, "the data directory already belongs to a cluster, so --join has no effect");
            }
            let met: Vec<_> = store.peer_starts()?.into_keys().collect();
            return Ok((cluster, bootstrap::members(config, ident.initial, &met)?));
        }
    };
    let cluster = store.bind_cluster(initial.clone()).map_err(ServiceError::storage)?;
    if config.join.is_none() {
        tracing::info!(%cluster, founders = initial.founders.len(), "cluster founded");
    }
    Ok((cluster, bootstrap::members(config, initial, &[])?))
}

/// Waits until the node is asked to stop or fails. If it is asked to stop, it transfers leadership first.
async fn until_stopped(
    config: &NodeConfig,
    replica: &Replica,
    mut failure: watch::Receiver<Option<String>>,
    stop: &mut Stop,
) -> Result<(), ServiceError> {
    tokio::select! {
        Ok(()) = failure.changed() => {
            let reason = failure.borrow().clone().unwrap_or_default();
            Err(ServiceError::Stopped { reason })
        }
        outcome = replica.stopped() => outcome.map_err(|reason| ServiceError::Stopped { reason }),
        reason = stop.requested() => {
            tracing::info!(?reason, "stopping");
            // If the supervisor is gone, all local nodes stop, and there is no other node to lead. Otherwise clients
            // are served until another node leads.
            if reason != StopReason::ParentGone {
                // Allow time for two attempts, but at least a second.
                let patience = Duration::from_secs(1).max(2 * config.timing.election_timeout);
                tokio::select! {
                    () = replica.transfer_before_shutdown(patience) => {}
                    again = stop.requested() => tracing::info!(reason = ?again, "stopping at once"),
                }
            }
            Ok(())
        }
    }
}

async fn open_transport(
    config: &NodeConfig,
    store: &impl NodeStore,
    tls: NodeTls,
    http: SocketAddr,
) -> Result<QuicTransport, ServiceError> {
    let ident = store.ident();
    let transport = TransportConfig {
        node: config.node,
        store: ident.store,
        boots: ident.boots,
        peer_starts: store.peer_starts()?,
        restored_from: ident.initial.restored_from,
        write_quorum: config.write_quorum,
        options: engine_options::for_new_cluster(ident.owner.engine, &config.engine_options)?,
        cluster: ident.cluster,
        engine: ident.owner.engine,
        bootstrap_addresses: config.peers.clone(),
        listen: config.listen.to_string(),
        advertise: config.advertise.clone(),
        service_address: Some(config.advertised_http(http.port())),
        client_alpn: Some(kv_client::wire::ALPN),
        tls,
        limits: transport_limits(config),
        timing: LinkTiming::default(),
    };
    Ok(QuicTransport::bind(transport).await?)
}

fn transport_limits(config: &NodeConfig) -> TransportLimits {
    let defaults = TransportLimits::default();
    let clients_per_address_max = config.connections_per_address.unwrap_or(defaults.clients_per_address_max);
    TransportLimits { replication_streams: config.replication_streams, clients_per_address_max, ..defaults }
}

/// Opens the state machine, with the founders as its first members.
fn open_machine<T: Tables>(
    tables: Arc<T>,
    founders: &Membership,
    revisions: &RevisionSignal,
) -> Result<KvMachine, ServiceError> {
    let mut machine = KvMachine::open(tables)?;
    if machine.applied()?.membership.is_none() {
        machine.bootstrap(Arc::new(founders.clone()))?;
    }
    machine.on_new_revision(Box::new(revisions.announcer()));
    Ok(machine)
}

fn start_replica<S: NodeStore>(
    config: &NodeConfig,
    store: &S,
    (founders, options): (Membership, EngineOptions),
    transport: Arc<QuicTransport>,
    revisions: &RevisionSignal,
) -> Result<(Replica, KvReader), ServiceError> {
    let mut machine = open_machine(store.tables(), &founders, revisions)?;
    machine.limit_recent_changes(config.memory.bytes(Share::RecentChanges));
    let kv = machine.reader();
    let ident = store.ident();
    let engine = EngineConfig {
        node: config.node,
        store: Some(ident.store),
        boot: ident.boots,
        seed: config.seed.unwrap_or_else(rand::random),
        timing: config.timing.clone(),
        limits: Limits { cache_bytes_max: config.memory.bytes(Share::EntryCache), ..Limits::default() },
        write_quorum: ident.initial.write_quorum,
        options,
    };
    let parts = Parts { log: store.log(), transport, machine, snapshots: store.snapshots() };
    let replica = ReplicaConfig { engine, founders, requests_max: REQUESTS_MAX, snapshots: config.snapshots.clone() };
    Ok((engines::start_node(ident.owner.engine, replica, S::into_parts(parts))?, kv))
}

fn build_service<S: NodeStore>(
    config: &NodeConfig,
    store: Arc<S>,
    (cluster_id, engine_options): (ClusterId, EngineOptions),
    (replica, kv): (Arc<Replica>, KvReader),
    (transport, certificates): (Arc<QuicTransport>, Certificates),
    revisions: RevisionSignal,
    http: SocketAddr,
) -> Service {
    let ident = store.ident();
    let settings = Settings {
        identity: Identity { cluster_id, first_engine: ident.owner.engine, node: config.node, store: ident.store },
        initial: ident.initial,
        engines: engines::catalog(),
        engine_options,
        limits: config.limits,
        quota_bytes: config.quota_bytes,
        memory: config.memory,
        reads: config.reads,
        request_timeout: config.request_timeout,
        election_timeout: config.timing.election_timeout,
    };
    let http_address = config.advertised_http(http.port());
    let peers =
        QuicPeers { node: config.node, http_address, transport: transport.clone(), certificates: certificates.clone() };
    Service::new(kv_core::Parts {
        log: replica.clone(),
        kv,
        revisions,
        peers: Arc::new(peers),
        disk: store.clone().disk(),
        backups: store.backups(),
        certificates,
        settings,
        counts: Box::new(move || Counts {
            store: store.counts(),
            transport: transport.counts(),
            peers: transport.peers(),
            replica: replica.counts(),
            dropped_log_lines: telemetry::dropped_lines(),
            ..Counts::default()
        }),
    })
}

//! Runs a node: creates its parts, connects them, and stops them in order.
//!
//! ```text
//!   store ─┬─ log, snapshots ──────────▶ replica ◀── transport ◀── certificates
//!          └─ tables ─▶ state machine ──────┘ │
//!                └────▶ reader ──▶ service ◀──┘ ◀── HTTP, the native protocol, etcd's API
//! ```
//!
//! The engine and the connections to peers run on the thread that calls [`run`]. Each port for clients has its own
//! threads, and so have the disks.
//!
//! The startup order is: bind the ports, open the store, bootstrap or join a cluster, start the engine, serve clients.
//! Until the last step, the node is live, and HTTP requests get a 503 that says what the node does or waits for. A
//! leader that is asked to stop transfers leadership first.

pub(crate) mod hosted;
mod ports;
mod repair;
mod service;

use std::sync::Arc;

use consensus_api::{ReplicatedLog, Transport};
use futures_util::future::OptionFuture;
use kv_cli::stop::{Stop, StopReason};
use kv_core::Service;
use kv_core::certificates::Certificates;
use memory::MemoryStore;
use quorate::{Node, Ready, StopError};
use tokio::sync::watch;
use tokio::task::JoinSet;
use transport_quic::QuicTransport;

use crate::config::NodeConfig;
use crate::error::ServiceError;
use crate::node_store::NodeStore;
use crate::pods::Pod;
use crate::store::{self, StoreKind};
use crate::{bootstrap, engines, first_engine, users};
use ports::Ports;

/// The response to requests while the store is opened.
const OPENING: &str = "this node is opening its data directory; retry later";

/// Runs a node until it is asked to stop or fails.
pub(crate) async fn run(mut config: NodeConfig) -> Result<(), ServiceError> {
    store::keep_files_private();
    crate::snapshot_interval::adapt(&mut config);
    let run = crate::restart::Run::begin(&config);
    let outcome = match config.store {
        #[cfg(feature = "rocksdb")]
        StoreKind::Disk => run_on::<store::disk::RocksStore>(config).await,
        StoreKind::Memory => run_on::<MemoryStore>(config).await,
    };
    outcome.map_err(|error| run.failed(error))
}

async fn run_on<S: NodeStore>(mut config: NodeConfig) -> Result<(), ServiceError> {
    let hang_ups = kv_cli::stop::hang_ups()?;
    kv_cli::stop::ignore_other_signals()?;
    let (ports, certificates) = Ports::bind(&config).await?;
    // These tasks are aborted when this function returns.
    let mut background = JoinSet::new();
    background.spawn(crate::certificates::reload_on(hang_ups, certificates.clone(), config.tls_dir.clone()));
    if let Some(directory) = config.tls_dir.clone() {
        background.spawn(certificates.clone().watch(directory));
    }
    let mut stop = Stop::listen(config.exit_with_parent)?;
    crate::restart::cancel_on_stop_signals()?;
    let pod = Pod::new(&config, &certificates, ports.pod_state.clone())?;
    let found = match &pod {
        Some(pod) => {
            find_cluster_as_pod::<S>(pod, &mut config, &ports, &certificates, &mut stop, &mut background).await?
        }
        None => find_cluster::<S>(&config, &ports, &certificates, &mut stop, &mut background).await?,
    };
    let Some(InCluster { store, transport, ready }) = found else { return Ok(()) };
    transport.raise_users_version(store.users_version());
    let Some(is_repaired) = repair::replace_tables(&ready, &ports, &mut stop).await? else {
        transport.close().await;
        return Ok(());
    };

    let http_address = config.advertised_http(ports.http_address().port());
    let progress = watch::Sender::new(OPENING.to_owned());
    let starting = async { service::start(&config, ready, &store, &transport, certificates, http_address, &progress) };
    let Some(started) = ports.wait_for(starting, &progress, &mut stop).await else { return Ok(()) };
    let (node, service) = started?;
    if is_repaired && !repair::apply_log(&node, &ports, &mut stop).await {
        node.replica().shutdown().await;
        return node.stopped().await.map_err(stop_error);
    }
    log_start(&service, &ports);
    let mut outcome = Ok(());
    let stopping = async { outcome = until_stopped(&node, &service, pod.as_ref(), &mut stop).await };
    tokio::select! {
        () = ports.serve(service.clone(), stopping) => {}
        () = run_tasks(&config, &ports, &service) => {}
        () = users::watch(&service, node.replica(), store.clone(), &transport) => {}
    }
    background.shutdown().await;
    node.replica().shutdown().await;
    outcome.and(node.stopped().await.map_err(stop_error))
}

/// Runs the background tasks of the service, forever.
async fn run_tasks(config: &NodeConfig, ports: &Ports, service: &Service) {
    let etcd_url = ports.etcd_address().map(|address| config.advertised_etcd(address));
    let wants_vote = config.join.as_ref().is_some_and(|join| !join.learner);
    service.run(wants_vote, etcd_url).await;
}

/// A node that belongs to a cluster, and has not started its engine yet.
struct InCluster<S> {
    store: Arc<S>,
    transport: Arc<QuicTransport>,
    ready: Ready<S>,
}

/// Opens the store and the transport. If the store has no cluster yet, bootstraps or joins a cluster. Returns `None` if
/// the node is stopped first.
async fn find_cluster<S: NodeStore>(
    config: &NodeConfig,
    ports: &Ports,
    certificates: &Certificates,
    stop: &mut Stop,
    background: &mut JoinSet<()>,
) -> Result<Option<InCluster<S>>, ServiceError> {
    let progress = watch::Sender::new(OPENING.to_owned());
    let opening = first_engine::open_store::<S>(config, certificates, &progress);
    let Some(store) = ports.wait_for(opening, &progress, stop).await else { return Ok(None) };
    let store = Arc::new(store?);
    let ident = store.ident();
    let builder = bootstrap::builder(config, engines::factory(ident.owner.engine)?, certificates)
        // With port 0, this is the port that TCP has got.
        .listen(ports.native_address().to_string())
        .service_address(config.advertised_http(ports.http_address().port()));
    let listening = builder.bind(store.clone()).await?;
    let Some(transport) = listening.quic().cloned() else { unreachable!("the builder has selected QUIC") };
    background.spawn(certificates.clone().update_transport(transport.clone()));
    progress.send_replace(bootstrap::waiting_for(config));
    let finding = bootstrap::find_cluster(config, &ident, listening, certificates, &progress);
    let Some(ready) = ports.wait_for(finding, &progress, stop).await else {
        transport.close().await;
        return Ok(None);
    };
    Ok(Some(InCluster { store, transport, ready: ready? }))
}

/// Like [`find_cluster`], after the pod has chosen its identity. A founder records its cluster before it serves.
async fn find_cluster_as_pod<S: NodeStore>(
    pod: &Pod,
    config: &mut NodeConfig,
    ports: &Ports,
    certificates: &Certificates,
    stop: &mut Stop,
    background: &mut JoinSet<()>,
) -> Result<Option<InCluster<S>>, ServiceError> {
    let progress = watch::Sender::new("this pod is looking for its cluster; retry later".to_owned());
    let Some(identified) = ports.wait_for(pod.identify(config, &progress), &progress, stop).await else {
        return Ok(None);
    };
    identified?;
    let found = tokio::select! {
        found = find_cluster::<S>(config, ports, certificates, stop, background) => found?,
        () = pod.until_bootstrap_is_obsolete(config) => return Err(restart("the set has changed during the bootstrap")),
    };
    let Some(founder) = found.as_ref().filter(|_| config.join.is_none()) else { return Ok(found) };
    progress.send_replace("this pod is recording its cluster in Kubernetes; retry later".to_owned());
    let ident = founder.store.ident();
    match ports
        .wait_for(pod.record_bootstrap(&ident, &config.data_dir, &progress), &progress, stop)
        .await
        .transpose()?
    {
        Some(false) => Err(restart("this node was removed during the bootstrap")),
        recorded => Ok(recorded.and(found)),
    }
}

fn restart(reason: &'static str) -> ServiceError {
    tracing::warn!("restarting, because {reason}");
    ServiceError::Restart(reason)
}

fn log_start(service: &Service, ports: &Ports) {
    let (status, identity) = (service.status().replica(), service.settings().identity);
    let (engine, era) = (status.engine_name, status.engine.ballot.era().number);
    tracing::info!(node = identity.node.0, %engine, era, cluster = %identity.cluster_id, http = %ports.http_address(), "serving");
}

fn stop_error(error: StopError) -> ServiceError {
    ServiceError::Stopped { reason: error.to_string() }
}

/// Waits until the node is asked to stop or fails. If it is asked to stop, it transfers leadership first, and a pod
/// leaves a set that has shrunk.
async fn until_stopped(node: &Node, service: &Service, pod: Option<&Pod>, stop: &mut Stop) -> Result<(), ServiceError> {
    let mut failure = service.failure().subscribe();
    let mut obsolete = std::pin::pin!(OptionFuture::from(pod.map(|pod| pod.until_obsolete(service))));
    tokio::select! {
        Some(reason) = &mut obsolete, if pod.is_some() => Err(restart(reason)),
        Ok(()) = failure.changed() => {
            let reason = failure.borrow().clone().unwrap_or_default();
            Err(ServiceError::Stopped { reason })
        }
        outcome = node.stopped() => outcome.map_err(stop_error),
        reason = stop.requested() => {
            tracing::info!(?reason, "stopping");
            // If the supervisor is gone, all local nodes stop, so no node could take over. Otherwise keep serving
            // clients until another node leads.
            if reason != StopReason::ParentGone {
                let handing_over = async {
                    OptionFuture::from(pod.map(|pod| pod.leave_if_shrunk(service))).await;
                    node.transfer_before_shutdown().await;
                };
                tokio::select! {
                    () = handing_over => {}
                    // A leader removes members until it stops, including itself.
                    Some(_) = &mut obsolete, if pod.is_some() => {}
                    again = stop.requested() => tracing::info!(reason = ?again, "stopping at once"),
                }
            }
            Ok(())
        }
    }
}

//! A node whose store and transport come from another program, such as a simulator.
//!
//! The flags, the ports, the bootstrap, the state machine and the service are those of [`run`](super::run). The node has
//! no signals, no data directory and no pod.

use std::sync::Arc;
use std::time::Duration;

use clap::{Args, FromArgMatches};
use consensus_api::{ReplicatedLog, StateMachine, Store, StoreOwner, Transport};
use kv_core::metrics::Counts;
use kv_core::watch::RevisionSignal;
use kv_core::{Parts, Peers, Service};
use kv_machine::KvMachine;
use quorate::Node;
use quorate::store::SupervisedStore;
use replica::EngineFactory;
use tokio::sync::watch;

use super::ports::Ports;
use super::service::{open_machine, settings};
use crate::config::NodeConfig;
use crate::error::ServiceError;
use crate::settings::Settings;
use crate::{bootstrap, engine_options, engines, users};

/// What a program provides for a [`HostedNode`].
pub trait Host {
    /// Opens the node's store.
    fn store(&self, owner: StoreOwner) -> Arc<impl SupervisedStore + use<Self>>;
    /// Connects the node to its peers.
    fn transport(&self) -> Arc<impl Transport + Peers + use<Self>>;
    /// Returns the state machine that the replica runs, which must pass all entries to `machine`.
    fn machine(&self, machine: KvMachine) -> impl StateMachine + use<Self>;
    /// Receives the running node, and returns the log that the service uses, which must pass all requests to the node.
    fn log(&self, node: &Node) -> Arc<dyn ReplicatedLog>;
}

/// The checked flags of a node. The public fields are those that its host must implement.
pub struct HostedNode {
    config: NodeConfig,
    engine: EngineFactory,
    /// Whether a write waits for a disk.
    pub is_synced: bool,
    /// The value of `--log-delay-ms`.
    pub log_delay: Duration,
    /// The value of `--replication-streams`.
    pub replication_streams: usize,
}

impl HostedNode {
    /// Reads the flags of a node. Environment variables do not count.
    ///
    /// # Errors
    /// [`ServiceError::Usage`] if a node would reject the flags.
    pub fn parse(flags: &[String]) -> Result<HostedNode, ServiceError> {
        let parser = Settings::augment_args(clap::Command::new("node").no_binary_name(true));
        let matches = parser.mut_args(|flag| flag.env(None::<&'static str>)).try_get_matches_from(flags);
        let usage = |error: clap::Error| ServiceError::Usage(error.to_string().lines().take(1).collect());
        let mut settings = matches.and_then(|matches| Settings::from_arg_matches(&matches)).map_err(usage)?;
        // A build without RocksDB can simulate a disk too.
        settings.store.take_if(|store| store.eq_ignore_ascii_case("disk"));
        let has_disk = settings.store.is_none();
        let config = NodeConfig::check(Settings { is_hosted: true, ..settings })?;
        let engine = config.engine.ok_or_else(engines::none_chosen)?;
        engine_options::parse(engine, &config.engine_options)?;
        let NodeConfig { sync, log_delay, replication_streams, .. } = config;
        Ok(HostedNode {
            config,
            engine: engines::factory(engine)?,
            is_synced: has_disk && sync,
            log_delay,
            replication_streams,
        })
    }

    /// Runs the node until it stops.
    ///
    /// # Errors
    /// The reason why the node cannot start, or has failed.
    pub async fn run(self, host: impl Host) -> Result<(), ServiceError> {
        let (config, progress, revisions) = (&self.config, watch::Sender::default(), RevisionSignal::default());
        let (ports, certificates) = Ports::bind(config).await?;
        let (store, peers) = (host.store(StoreOwner::new(config.node, self.engine.name())), host.transport());
        let listening = bootstrap::builder_on(config, self.engine, peers.clone().into()).bind(store.clone()).await?;
        let ready = bootstrap::find_cluster(config, &store.ident(), listening, &certificates, &progress).await?;
        let settings = settings(config, store.ident(), ready.cluster())?;
        let machine = open_machine(config, store.tables(), ready.founders(), &revisions, &progress)?;
        let (kv, node) = (machine.reader(), ready.start_with(host.machine(machine))?);
        let (log, replica) = (host.log(&node), node.replica().clone());
        let counts = Box::new(move || Counts { store: store.counts(), replica: replica.counts(), ..Counts::default() });
        let confirmed_users = users::confirmed_versions(node.replica().clone());
        let parts = Parts {
            log,
            kv,
            revisions,
            peers,
            confirmed_users,
            disk: None,
            backups: None,
            scrub: None,
            certificates,
            counts,
            settings,
        };
        let service = Arc::new(Service::new(parts));
        tokio::select! {
            biased;
            () = ports.serve(service.clone(), async { drop(node.stopped().await) }) => {}
            () = super::run_tasks(config, &ports, &service) => {}
            () = users::confirm(&service, node.replica(), async |_| true) => {}
        }
        node.stopped().await.map_err(super::stop_error)
    }
}

//! Starts the replica with the key-value state machine, and builds the service on it.

use std::sync::Arc;

use consensus_api::{Ballot, ClusterId, Membership, StateMachine, StoreIdent, Tables, restore};
use kv_core::certificates::Certificates;
use kv_core::memory::Share;
use kv_core::metrics::{Counts, CountsSource};
use kv_core::watch::RevisionSignal;
use kv_core::{Identity, Parts, Service, Settings};
use kv_machine::{IndexProgress, KvError, KvMachine};
use quorate::{Node, Ready};
use tokio::sync::watch;
use transport_quic::QuicTransport;

use crate::config::NodeConfig;
use crate::error::ServiceError;
use crate::node_store::NodeStore;
use crate::peers::QuicPeers;
use crate::{engines, history, telemetry};

/// Opens the state machine and starts the node. A blank state machine gets the founders as its first members. Dropping
/// the node stops the replica. Blocks while it reads the tables and the log, and describes that work in `progress`.
pub(super) fn start<S: NodeStore>(
    config: &NodeConfig,
    ready: Ready<S>,
    store: &Arc<S>,
    transport: &Arc<QuicTransport>,
    certificates: Certificates,
    http_address: String,
    progress: &watch::Sender<String>,
) -> Result<(Node, Arc<Service>), ServiceError> {
    let (settings, revisions) = (settings(config, store.ident(), ready.cluster())?, RevisionSignal::default());
    let machine = open_machine(config, store.tables(), ready.founders(), &revisions, progress)?;
    let kv = machine.reader();
    let node = ready.start_with(machine)?;
    let peers =
        QuicPeers { node: config.node, http_address, transport: transport.clone(), certificates: certificates.clone() };
    let parts = Parts {
        log: node.replica().clone(),
        kv,
        revisions,
        peers: Arc::new(peers),
        confirmed_users: crate::users::confirmed_versions(node.replica().clone()),
        disk: store.clone().disk(),
        backups: store.backups(),
        scrub: store.clone().scrub(),
        certificates,
        counts: counts(&node, store.clone(), transport.clone()),
        settings,
    };
    Ok((node, Arc::new(Service::new(parts))))
}

pub(super) fn open_machine(
    config: &NodeConfig,
    tables: Arc<impl Tables>,
    founders: &Membership,
    revisions: &RevisionSignal,
    progress: &watch::Sender<String>,
) -> Result<KvMachine, ServiceError> {
    let report = |IndexProgress { changes_read, keys }: IndexProgress| {
        progress.send_replace(format!(
            "this node is building the index of its {keys} keys, and has read {changes_read} changes; retry later"
        ));
    };
    let mut machine = KvMachine::open_with_progress(tables, &report)?;
    progress.send_replace("this node is reading its log; retry later".to_owned());
    let applied = machine.applied().map_err(KvError::from)?;
    // Until the first entry is applied, a crash may have interrupted the bootstrap.
    if applied.position.ballot == Ballot::ZERO {
        let founders = applied.membership.map_or_else(|| Arc::new(founders.clone()), |members| members.latest);
        machine.bootstrap_at(founders.clone(), restore::time_of(&founders, runtime::time::since_epoch()))?;
    }
    machine.on_new_revision(Box::new(revisions.announcer()));
    machine.limit_recent_changes(config.memory.bytes(Share::RecentChanges));
    machine.cache_values(config.memory.bytes(Share::ValueCache));
    history::configure(&mut machine, config);
    Ok(machine)
}

pub(super) fn settings(
    config: &NodeConfig,
    ident: StoreIdent,
    cluster_id: ClusterId,
) -> Result<Settings, ServiceError> {
    let (first_engine, engines) = (ident.owner.engine, engines::catalog());
    Ok(Settings {
        identity: Identity { cluster_id, first_engine, node: config.node, store: ident.store },
        engine_options: engines.options_of_member(first_engine, &config.engine_options, &ident.initial.options)?,
        initial: ident.initial,
        engines,
        limits: config.limits,
        quota_bytes: config.quota_bytes,
        memory: config.memory,
        reads: config.reads,
        request_timeout: config.request_timeout,
        election_timeout: config.timing.election_timeout,
        progress_interval: config.etcd_progress_interval,
    })
}

fn counts(node: &Node, store: Arc<impl NodeStore>, transport: Arc<QuicTransport>) -> CountsSource {
    let replica = node.replica().clone();
    Box::new(move || Counts {
        store: store.counts(),
        transport: transport.counts(),
        peers: transport.peers(),
        replica: replica.counts(),
        dropped_log_lines: telemetry::dropped_lines(),
        ..Counts::default()
    })
}

//! The driver: runs any [`Engine`] over any [`LogStore`](consensus_api::LogStore), [`Transport`] and
//! [`StateMachine`](consensus_api::StateMachine), and implements [`ReplicatedLog`](consensus_api::ReplicatedLog).
//!
//! ```
//! use std::sync::Arc;
//! use std::time::Duration;
//!
//! use consensus_api::{Engine, ReplicatedLog, Transport};
//! use replica::{NoSnapshots, Parts, ReplicaConfig};
//! use memory::{MemoryLog, MemoryMachine};
//!
//! /// Counts the commands, on every node alike.
//! async fn count<E: Engine, T: Transport>(
//!     config: ReplicaConfig,
//!     transport: Arc<T>,
//! ) -> Result<(), Box<dyn std::error::Error>> {
//!     let mut count = 0;
//!     let machine = MemoryMachine::new(&config.founders, move |_command| {
//!         count += 1;
//!         count.to_string().into()
//!     });
//!     let parts = Parts::new(Arc::new(MemoryLog::default()), transport, machine, Arc::new(NoSnapshots));
//!     let replica = replica::start::<E>(config, parts)?;
//!     let applied = replica.propose("a command".into(), Duration::from_secs(5)).await?;
//!     println!("entry {}: {:?}", applied.index, applied.reply);
//!     replica.shutdown().await;
//!     Ok(())
//! }
//! ```
//!
//! The threads and tasks of one replica:
//!
//! ```text
//!            Replica (handle)                      core       the order of effects, without I/O
//!                 │ requests                       driver     the task that owns the engine
//!                 ▼                                writer     one thread, one fsync for all waiting writes
//!   receiver ─▶ driver(core(engine)) ─▶ transport  applier    one thread, for what is not applied at once
//!                 │        │      │                reader     one thread, reads old entries from the log
//!               writer  applier  reader            snapshots  two threads: one takes snapshots, one transfers them
//!                          │                       digest     one thread, hashes the tables on request
//!                 digest, table-writer             table-writer   one thread, if the state machine has a table writer
//! ```
//!
//! A storage error, a broken invariant or a thread that exits stops the whole replica. The replica then fails all
//! waiting requests with the reason, and rejects new requests. It stops in the same way if its entries or its state
//! differ from those of most members (`consistency_check`), or if its store is an old copy (`rollback_check`).

#![warn(missing_docs)]
#![warn(clippy::disallowed_methods, clippy::disallowed_macros)]

mod applier;
pub mod clock;
mod completions;
mod consistency_check;
// The simulator and the benches drive an engine without threads.
#[doc(hidden)]
pub mod core;
mod counters;
mod digest_worker;
mod driver;
mod early_reply;
mod error;
mod factory;
mod handle;
mod histogram;
mod history;
mod holes;
mod log_summary;
mod lookahead;
mod members;
mod message;
mod milestones;
mod parts;
mod pending;
mod pressure;
pub mod proposer;
mod quorum_silence;
mod reader;
mod receiver;
mod recovery;
mod repair;
mod role_metrics;
mod rollback_check;
pub mod scrub;
mod snapshots;
mod supervisor;
#[doc(hidden)]
pub mod testing;
pub mod throttle;
mod timer;
pub mod transfer;
mod transfer_task;
mod versions;
mod watchdog;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use consensus_api::{
    Engine, EngineConfig, LogIndex, LogRead, Membership, MonoTime, StoreError, StoreIdent, StoreStart, Transport,
};
use parking_lot::Mutex;
use runtime::worker;
use tokio::sync::{mpsc, watch};

use crate::applier::{Applier, ApplierJob};
use crate::completions::Completions;
use crate::consistency_check::ConsistencyCheck;
use crate::digest_worker::{DIGEST_REQUESTS_MAX, DigestReply, DigestWorker};
use crate::driver::{Driver, Held, SharedStatus};
use crate::error::fatal;
use crate::handle::ATTEMPT_TIMEOUT_MARGIN;
use crate::history::Histories;
use crate::pending::Pending;
use crate::pressure::PressureMonitor;
use crate::proposer::Proposer;
use crate::quorum_silence::QuorumSilence;
use crate::receiver::PeerMessage;
use crate::rollback_check::RollbackCheck;
use crate::snapshots::{SnapshotDeps, SnapshotHandle, stored_bytes};
use crate::supervisor::{ExitGuard, Shutdown, Worker, supervise, thread};
use crate::transfer_task::TransferTask;
use crate::versions::Versions;
use crate::watchdog::Watchdog;
use crate::writer::{LogChange, QuickLog};

pub use counters::ReplicaCounts;
pub use error::{Difference, Divergence, FatalError, OldCopy, PartError, ReplicaError, catch_panic};
pub use factory::EngineFactory;
pub use handle::Replica;
pub use histogram::Histogram;
pub use history::{begin_history, known_nodes};
pub use holes::Holes;
pub use log_summary::{LogSummary, ReportedLog, SummaryRange};
pub use members::{ChangeError, StableMembers};
pub use parts::Parts;
pub use repair::fetch_snapshot;
pub use snapshots::{NoSnapshots, NoSnapshotsError, SnapshotSettings};
pub use watchdog::ITERATIONS;

// The simulator runs these parts of the driver in virtual time.
#[doc(hidden)]
pub use recovery::recover;
#[doc(hidden)]
pub use snapshots::{Installations, SnapshotPolicy, trim_target};

/// The settings that [`start`] takes.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// The engine's settings, including this node's id.
    pub engine: EngineConfig,
    /// The initial members, until an entry of the log changes them.
    pub founders: Membership,
    /// The maximum number of pending client requests at this node. Further requests are rejected as busy.
    pub requests_max: usize,
    /// When to take snapshots, and how to transfer them.
    pub snapshots: SnapshotSettings,
}

/// The maximum number of peer messages queued for the engine's task.
const INBOX_MAX: usize = 4096;

/// Returns a new, random [boot id](consensus_api::EngineConfig::boot) for a process that starts on this store.
pub fn new_boot_id(ident: &StoreIdent) -> u64 {
    let incarnation = runtime::random();
    StoreStart { store: ident.store, boots: ident.boots, incarnation }.boot_id()
}

/// Recovers from the disk and starts the replica.
///
/// # Errors
/// Fails if a store cannot be read, if [`recover`] fails, or if a thread cannot be spawned.
///
/// # Panics
/// Panics if called outside a tokio runtime.
pub fn start<E: Engine>(config: ReplicaConfig, parts: Parts) -> Result<Replica, ReplicaError> {
    let ReplicaConfig { engine, founders, requests_max, snapshots: settings } = config;
    let (node, boot, engines) = (engine.node, engine.boot, engine.order(E::ENGINES));
    let proposer = Arc::new(Proposer::new(&engine.options, engine.limits.clone()));
    let pressure = PressureMonitor::new(node, boot, engine.write_quorum);
    let attempt_timeout = ATTEMPT_TIMEOUT_MARGIN + engine.timing.election_timeout;
    let admin_timeout = attempt_timeout + consensus_api::membership_change::confirmation_timeout(&engine.timing);
    let silence = QuorumSilence::new(engine.timing.clone());
    let histories = Histories::load(&*parts.log).map_err(ReplicaError::Log)?;
    let rollbacks = RollbackCheck::new(&engine, histories, parts.log.is_synced(), runtime::random());
    let held = Held::new(engine.timing.election_timeout);
    let snapshot_error = |error: StoreError| ReplicaError::Snapshots(error.into());
    let installed = parts.snapshots.installed().map_err(snapshot_error)?;
    let kept = parts.snapshots.list().map_err(snapshot_error)?;
    let (core, stored) = recovery::recover_with_indexes::<E, _, _>(
        engine,
        founders,
        &*parts.log,
        &*parts.machine,
        installed,
        clock::now(),
    )?;
    let applied = parts.machine.applied().map_err(ReplicaError::Machine)?;
    // A snapshot that was received but not installed covers entries that this node has yet to apply.
    let covered = kept.iter().map(|manifest| manifest.position.index).find(|index| *index <= core.applied());
    let newest = covered.unwrap_or_default();
    let uncovered_bytes = stored_bytes(&*parts.log, &settings, newest, core.applied()).map_err(ReplicaError::Log)?;
    // Connect to the latest members. If other peers are needed too, the engine's first effects name them.
    parts.transport.set_membership(&core.engine().status().membership);

    let transport = parts.transport.clone();
    let pending = Arc::new(Pending::new(node, boot, requests_max));
    let unapplied = parts.machine.lookahead().map(lookahead::Unapplied::new);
    let (version, shape) = (parts.machine.version(), parts.machine.shape());
    let shared = SharedStatus { versions: Arc::new(Versions::new(version)), ..SharedStatus::of(node, &core, newest) };
    *shared.counters.stored.lock() = stored;
    shared.applied_membership.lock().clone_from(&applied.membership);
    let (completion_sender, completions) = mpsc::unbounded_channel();
    let completion_sender = Completions(completion_sender);
    let quick_log =
        parts.is_log_quick.then(|| QuickLog { log: parts.log.clone(), completions: completion_sender.clone() });
    let Threads { workers, changes, applier, jobs, log_reads, mut snapshots, digests, shutdown } =
        start_threads(parts, settings, (core.applied(), newest), &pending, &completion_sender, &shared)?;
    snapshots.policy.count_stored(uncovered_bytes);

    let (request_sender, requests) = mpsc::channel(requests_max);
    let (inbox_sender, inbox) = mpsc::channel(INBOX_MAX);
    let (stopped_sender, stopped) = watch::channel(None);
    let (tasks, watchdog) = (snapshots.tasks.clone(), shared.watchdog.clone());
    let receiver_task = spawn_receiver::<E>(transport.clone(), inbox_sender, tasks, watchdog, completion_sender);
    let driver = Driver {
        node,
        engines,
        core,
        requests,
        inbox,
        completions,
        changes,
        applier,
        quick_log,
        applied_here: None,
        unapplied,
        jobs,
        log_reads,
        transport: transport.clone(),
        pending: pending.clone(),
        shared: shared.clone(),
        pressure,
        silence,
        snapshots,
        consistency: ConsistencyCheck::new(node, (version, shape), (&applied).into()),
        rollbacks,
        held,
        stepped_at: clock::now(),
        hashes_sent_at: MonoTime::default(),
        diagnostics_due: Default::default(),
        wall_clock: Default::default(),
    };
    let driver = runtime::spawn(driver.run());
    runtime::spawn(supervise(driver, transport, workers, shutdown, pending.clone(), stopped_sender, receiver_task));
    Ok(Replica {
        engines,
        node,
        attempt_timeout,
        admin_timeout,
        requests: request_sender,
        digests,
        pending,
        proposer,
        shared,
        stopped,
    })
}

/// The threads beside the engine's task, and the channels to them.
struct Threads {
    workers: Vec<Worker>,
    changes: worker::Sender<LogChange>,
    applier: Arc<Mutex<Applier>>,
    jobs: worker::Sender<ApplierJob>,
    log_reads: worker::Sender<LogRead>,
    snapshots: SnapshotHandle,
    digests: worker::SyncSender<Option<DigestReply>>,
    shutdown: Shutdown,
}

/// Starts the worker threads. The applied index is `applied`, and the newest snapshot covers `newest`.
fn start_threads(
    parts: Parts,
    settings: SnapshotSettings,
    (applied, newest): (LogIndex, LogIndex),
    pending: &Arc<Pending>,
    completions: &Completions,
    shared: &SharedStatus,
) -> Result<Threads, ReplicaError> {
    let Parts { log, transport, mut machine, snapshots: store, .. } = parts;
    let table_writer = machine.table_writer();
    let (changes, change_receiver) = worker::channel();
    let (jobs, job_receiver) = worker::channel();
    let (log_reads, log_read_receiver) = worker::channel();
    let (installed_sender, installed) = worker::channel();
    let (digests, digest_requests) = worker::sync_channel(DIGEST_REQUESTS_MAX);
    let is_stopping = Arc::new(AtomicBool::new(false));
    let applied = Arc::new(AtomicU64::new(applied.0));
    let deps = SnapshotDeps {
        store: store.clone(),
        log: log.clone(),
        transport: transport.clone(),
        jobs: jobs.clone(),
        completions: completions.clone(),
        applied: applied.clone(),
        installed,
    };
    let digest_worker =
        DigestWorker { requests: digest_requests, jobs: jobs.clone(), is_stopping: is_stopping.clone() };
    let (snapshots, snapshot_worker, transfer_worker) = snapshots::build(settings, newest, deps);
    let shutdown = Shutdown {
        jobs: jobs.clone(),
        tasks: snapshots.tasks.clone(),
        digests: digests.clone(),
        is_stopping,
        watchdog: shared.watchdog.clone(),
        applied: applied.clone(),
    };
    let applier = Arc::new(Mutex::new(Applier {
        machine,
        snapshots: store,
        pending: pending.clone(),
        wanted_replies: shared.wanted_replies.clone(),
        transport,
        completions: completions.clone(),
        installed: installed_sender,
        tasks: snapshots.tasks.clone(),
        applied,
        membership: shared.applied_membership.clone(),
        counters: shared.counters.clone(),
        gauges: shared.gauges.clone(),
        watchdog: shared.watchdog.clone(),
        generation: 0,
        tick_interval: None,
        failure: None,
    }));
    // If the applier's thread did this, its lock could keep the first entry from the fast path.
    applier.lock().report_tick_interval();
    let mut workers = vec![
        thread("writer", completions, {
            let (log, completions, counters) = (log.clone(), completions.clone(), shared.counters.clone());
            async move || writer::run(&*log, &change_receiver, &completions, &counters).await
        })?,
        thread("reader", completions, {
            let completions = completions.clone();
            async move || reader::run(&*log, &log_read_receiver, &completions).await
        })?,
        thread("applier", completions, {
            let applier = applier.clone();
            async move || applier::run(&applier, &job_receiver).await
        })?,
        thread("snapshots", completions, async move || snapshot_worker.run().await)?,
        thread("transfers", completions, async move || transfer_worker.run().await)?,
        thread("digest", completions, async move || digest_worker.run().await)?,
    ];
    if let Some(write) = table_writer {
        workers.push(thread("table-writer", completions, async move || write().map_err(fatal(FatalError::Machine)))?);
    }
    Ok(Threads { workers, changes, applier, jobs, log_reads, snapshots, digests, shutdown })
}

fn spawn_receiver<E: Engine>(
    transport: Arc<dyn Transport>,
    inbox: mpsc::Sender<PeerMessage<E::Message>>,
    tasks: worker::SyncSender<TransferTask>,
    watchdog: Arc<Watchdog>,
    completions: Completions,
) -> runtime::task::JoinHandle<()> {
    runtime::spawn(async move {
        let _guard = ExitGuard { worker: "receiver", completions };
        receiver::run::<E>(transport, inbox, tasks, watchdog).await;
    })
}

//! Connects the parts of the service.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use consensus_api::ReplicatedLog;
use kv_machine::KvReader;
use tokio::sync::watch;

use crate::admin::{Admin, Backups};
use crate::auth::{Auth, ConfirmedVersions};
use crate::backend::{Backend, Peers, Settings};
use crate::certificates::Certificates;
use crate::memory::Memory;
use crate::metrics::{CountsSource, Metrics};
use crate::read::Reader;
use crate::scrub::Scrubber;
use crate::space::{Disk, SpaceMonitor};
use crate::status::Status;
use crate::tasks::{expiry, membership_monitor, publish};
use crate::watch::{RevisionSignal, Watches};
use crate::write::{MvccWriter, Writer};
use replica::scrub::Scrub;

/// The dependencies from which a [`Service`] is built.
pub struct Parts {
    /// The log whose state machine is a [`KvMachine`](kv_machine::KvMachine).
    pub log: Arc<dyn ReplicatedLog>,
    /// The reader of the log's state machine.
    pub kv: KvReader,
    /// The signal through which the state machine announces its revisions.
    pub revisions: RevisionSignal,
    /// The node's connections to the other nodes.
    pub peers: Arc<dyn Peers>,
    /// The source of the version of the users that each member has confirmed.
    pub confirmed_users: ConfirmedVersions,
    /// The store's disk, or `None` for a store in memory.
    pub disk: Option<Arc<dyn Disk>>,
    /// The store's snapshots, or `None` if they cannot be downloaded.
    pub backups: Option<Arc<dyn Backups>>,
    /// The search for damage on the disk, or `None` for a store in memory.
    pub scrub: Option<Arc<dyn Scrub>>,
    /// The node's certificates. Login tokens are signed and verified with them.
    pub certificates: Certificates,
    /// The source of the statistics for the metrics.
    pub counts: CountsSource,
    /// The settings that stay fixed while the node runs.
    pub settings: Settings,
}

/// The key-value service of one node, for any engine and store.
pub struct Service {
    pub(crate) backend: Arc<Backend>,
    pub(crate) space: Arc<SpaceMonitor>,
    pub(crate) writer: Arc<Writer>,
    auth: Arc<Auth>,
    reader: Arc<Reader>,
    watches: Arc<Watches>,
    admin: Admin,
    status: Status,
    metrics: Arc<Metrics>,
    memory: Memory,
    scrubber: Scrubber,
}

impl Service {
    /// Creates the service. It starts no task: see [`Service::run`].
    pub fn new(parts: Parts) -> Service {
        let Parts { log, kv, revisions, peers, confirmed_users, disk, backups, scrub, certificates, counts, settings } =
            parts;
        let memory = Memory::new(settings.memory);
        let backend = Arc::new(Backend::new(log, kv, peers, settings));
        let space = Arc::new(SpaceMonitor::new(backend.clone(), disk));
        let auth = Arc::new(Auth::new(backend.clone(), certificates.clone(), confirmed_users));
        let reader = Arc::new(Reader::new(backend.clone(), auth.clone(), &memory));
        let writer = Arc::new(Writer::new(backend.clone(), auth.clone(), reader.clone(), space.clone()));
        let watches =
            Arc::new(Watches::new(backend.clone(), auth.clone(), reader.clone(), revisions, memory.watches.clone()));
        let admin = Admin::new(backend.clone(), auth.clone(), space.clone(), backups);
        let status = Status::new(backend.clone(), space.clone(), certificates.clone());
        let metrics =
            Metrics::new(backend.clone(), space.clone(), watches.clone(), memory.clone(), certificates, counts);
        let (metrics, scrubber) = (Arc::new(metrics), Scrubber::new(backend.clone(), scrub));
        Service { backend, space, writer, auth, reader, watches, admin, status, metrics, memory, scrubber }
    }

    /// Runs the node's background tasks until the future is dropped: it monitors disk space, expires leases, records
    /// the metrics history, and keeps `etcd_url` published. With `wants_vote`, a learner that has never voted also
    /// requests its promotion to voter.
    pub async fn run(&self, wants_vote: bool, etcd_url: Option<String>) {
        self.status.wants_vote.store(wants_vote, Ordering::Relaxed);
        tokio::join!(
            self.space.run(),
            self.metrics.record_history(),
            membership_monitor::run(&self.backend, wants_vote),
            expiry::run(&self.backend),
            publish::run(&self.backend, &self.writer, etcd_url),
        );
    }

    /// Returns the interface for writes.
    pub fn write(&self) -> &Arc<Writer> {
        &self.writer
    }

    /// Creates a writer of multi-version commands.
    pub fn mvcc_writer(&self) -> MvccWriter {
        MvccWriter::new(self.writer.clone(), &self.memory)
    }

    /// Returns the interface for reads.
    pub fn read(&self) -> &Reader {
        &self.reader
    }

    /// Returns the interface for watches.
    pub fn watch(&self) -> &Arc<Watches> {
        &self.watches
    }

    /// Returns the interface for administration.
    pub fn admin(&self) -> &Admin {
        &self.admin
    }

    /// Returns the search for damage on this node's disk.
    pub fn scrub(&self) -> &Scrubber {
        &self.scrubber
    }

    /// Returns the state of this node.
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// Returns the interface for credentials, permissions and users.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Returns the pools for the buffers of front ends.
    pub fn memory(&self) -> &Memory {
        &self.memory
    }

    /// Returns the measurements of this node.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Returns the settings that the service was created with.
    pub fn settings(&self) -> &Settings {
        &self.backend.settings
    }

    /// Returns the channel that holds the reason why the node must stop, or `None` while the node is healthy. The
    /// service sets a reason if the tables are damaged.
    pub fn failure(&self) -> &watch::Sender<Option<String>> {
        &self.backend.failure
    }
}

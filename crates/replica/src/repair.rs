//! Fetches a snapshot from a peer for a node whose tables are damaged, before the node starts its engine.
//!
//! ```text
//!   any message of a peer ──▶ SnapshotWanted{base} ──▶ the usual transfer ──▶ installed ──▶ the engine starts
//! ```
//!
//! **Why the engine must not run meanwhile.** The node has acknowledged entries that its log no longer holds, and that
//! only its tables covered. It could win an election with its log, or report those slots as chosen, but could neither
//! apply nor send them. It also does not know the members. So it neither votes nor acknowledges anything: to the other
//! nodes it looks like a node that has crashed.
//!
//! **Why it may keep its id.** Its entries and its hard state are unchanged, and a snapshot contains only committed
//! entries. If the snapshot reaches the log's base, the node is in the same state as after a crash that followed an
//! installation, or that lost the unflushed part of the tables. [`recover`](crate::recover) handles both.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{Incoming, Lane, LogIndex, MonoTime, NodeId, SnapshotStore, Transport, codec};

use crate::clock;
use crate::error::ReplicaError;
use crate::message::ReplicaMessage;
use crate::transfer::{SnapshotReceiver, TransferActions, TransferMessage, TransferSettings};

/// The minimum time between two requests to one peer. A peer without a suitable snapshot takes a snapshot at the first
/// request, and sends it at a later request.
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);

/// Receives a snapshot that covers the index `base` from any peer, installs it, and returns its index. Waits without a
/// time limit. No replica may use the store or the transport meanwhile.
///
/// The node need not know the members, because every running member sends it messages, at least once per second.
///
/// # Errors
/// Returns [`ReplicaError::Snapshots`] after a fatal error of the store, or if the transport is closed. After any other
/// error of the store, the node requests a snapshot again.
///
/// # Panics
/// Panics if called outside a tokio runtime.
pub async fn fetch_snapshot<N: SnapshotStore>(
    store: Arc<N>,
    transport: &dyn Transport,
    base: LogIndex,
    settings: &TransferSettings,
) -> Result<LogIndex, ReplicaError> {
    let mut fetch = Fetch::new(store, base, settings);
    loop {
        let mut batch = Vec::new();
        if !transport.receive(&mut batch).await {
            return Err(ReplicaError::Snapshots("the transport was closed before a snapshot arrived".into()));
        }
        let handled = runtime::task::spawn_blocking(move || {
            let outcome = batch.iter().try_for_each(|incoming| fetch.on_message(clock::now(), incoming));
            outcome.map(|()| fetch)
        });
        fetch = handled.await.map_err(|error| ReplicaError::Snapshots(error.into()))??;
        for (to, message) in fetch.outbox.drain(..) {
            match codec::encode(&message) {
                Ok(payload) => transport.send(to, Lane::Bulk, payload),
                Err(error) => tracing::error!(to = to.0, %error, "message not encoded"),
            }
        }
        if let Some(index) = fetch.installed {
            return Ok(index);
        }
    }
}

/// The state of a fetch. Its methods block on the disk.
struct Fetch<N> {
    store: Arc<N>,
    receiver: SnapshotReceiver<N>,
    base: LogIndex,
    sender_timeout: Duration,
    /// When the last message of a transfer arrived.
    last_active: MonoTime,
    requested_at: BTreeMap<NodeId, MonoTime>,
    outbox: Vec<(NodeId, ReplicaMessage)>,
    installed: Option<LogIndex>,
}

impl<N: SnapshotStore> Fetch<N> {
    fn new(store: Arc<N>, base: LogIndex, settings: &TransferSettings) -> Fetch<N> {
        Fetch {
            // The receiver accepts only snapshots above the index that it is given.
            receiver: SnapshotReceiver::new(store.clone(), settings, base.previous()),
            store,
            base,
            sender_timeout: settings.sender_timeout,
            last_active: MonoTime::default(),
            requested_at: BTreeMap::new(),
            outbox: Vec::new(),
            installed: None,
        }
    }

    /// Handles a message of a transfer. Any other message only shows that its sender runs.
    fn on_message(&mut self, now: MonoTime, incoming: &Incoming) -> Result<(), ReplicaError> {
        if self.installed.is_some() {
            return Ok(());
        }
        if incoming.lane == Lane::Bulk
            && let Ok(ReplicaMessage::Transfer(message)) = codec::decode(&incoming.payload)
        {
            return self.on_transfer(now, incoming.from, message);
        }
        let is_receiving = self.receiver.incoming().is_some() && now.since(self.last_active) < self.sender_timeout;
        let is_recent = self.requested_at.get(&incoming.from).is_some_and(|at| now.since(*at) < REQUEST_INTERVAL);
        if !is_receiving && !is_recent {
            self.requested_at.insert(incoming.from, now);
            self.outbox.push((incoming.from, ReplicaMessage::SnapshotWanted { at_least: self.base }));
        }
        Ok(())
    }

    fn on_transfer(&mut self, now: MonoTime, from: NodeId, message: TransferMessage) -> Result<(), ReplicaError> {
        let mut actions = TransferActions::default();
        // A sender that cannot hear this node only repeats its offer.
        if self.receiver.incoming().is_none() || matches!(message, TransferMessage::Chunk { .. }) {
            self.last_active = now;
        }
        self.receiver.on_message(now, from, message, &mut actions);
        if let Some(manifest) = actions.install.take() {
            let outcome = match self.store.install(manifest.id) {
                Ok(()) => Ok(manifest.position.index),
                Err(error) if error.is_fatal() => return Err(ReplicaError::Snapshots(error.into())),
                Err(error) => {
                    tracing::error!(%error, "snapshot not installed");
                    Err(error)
                }
            };
            self.installed = outcome.as_ref().ok().copied();
            self.receiver.installed(manifest.id, outcome, &mut actions);
        }
        self.outbox.extend(actions.messages.into_iter().map(|(to, message)| (to, ReplicaMessage::Transfer(message))));
        Ok(())
    }
}

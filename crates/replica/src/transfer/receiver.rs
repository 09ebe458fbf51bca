//! Receives snapshots into the snapshot store, one at a time.
//!
//! ```text
//!   idle ──Offer: store.receive──▶ receiving ──complete──▶ installing ──installed──▶ idle
//!                                    │  ▲
//!               Chunk: store.append ─┘  └── Have{offset}
//! ```
//!
//! Another node's offer replaces a sender that is silent, or that is slow and has sent less than half. The receiver cannot
//! know how fast the other node is, so it tries each node once, and then returns only to a node that was much faster.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{LogIndex, MonoTime, NodeId, SnapshotId, SnapshotManifest, SnapshotStore, StoreError};

use super::TransferSettings;
use super::actions::TransferActions;
use super::message::{RejectReason, TransferMessage};
use super::retention::CatchUpPosition;

/// A sender is slow if it reaches at most one part in this many of the rate limit.
const SLOW_FACTOR: u64 = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Incoming {
    from: NodeId,
    manifest: Arc<SnapshotManifest>,
    offset: u64,
    is_installing: bool,
    // When the sender began or sent its last chunk. `None` if it has been lost as the leader since.
    last_active: Option<MonoTime>,
    // When this sender began, and at which offset.
    began: (MonoTime, u64),
}

impl Incoming {
    /// Returns whether bytes are missing, and the sender has sent no chunk for `timeout` or since it was lost.
    fn is_silent(&self, now: MonoTime, timeout: Duration) -> bool {
        !self.is_installing && self.last_active.is_none_or(|at| now.since(at) >= timeout)
    }

    /// Returns the sender's mean rate in bytes per second, once it has sent for `duration_min`.
    fn rate(&self, now: MonoTime, duration_min: Duration) -> Option<u64> {
        let (duration, bytes) = (now.since(self.began.0), self.offset.saturating_sub(self.began.1));
        (duration >= duration_min).then(|| (bytes as f64 / duration.as_secs_f64()) as u64)
    }
}

/// The receiving end of a transfer. It puts its responses and complete snapshots into [`TransferActions`].
#[derive(Debug)]
pub struct SnapshotReceiver<N: ?Sized> {
    store: Arc<N>,
    /// Without a chunk from the sender for this long, another one may replace it.
    sender_timeout: Duration,
    slow_bytes_per_second: u64,
    /// The rates of the slow senders that were replaced since the last installation.
    replaced: BTreeMap<NodeId, u64>,
    applied: LogIndex,
    incoming: Option<Incoming>,
}

impl<N: SnapshotStore + ?Sized> SnapshotReceiver<N> {
    /// Creates an idle receiver for tables that have applied `applied`.
    pub fn new(store: Arc<N>, settings: &TransferSettings, applied: LogIndex) -> SnapshotReceiver<N> {
        SnapshotReceiver {
            store,
            sender_timeout: settings.sender_timeout,
            slow_bytes_per_second: settings.bytes_per_second / SLOW_FACTOR,
            replaced: BTreeMap::new(),
            applied,
            incoming: None,
        }
    }

    /// Returns the snapshot that is being received or installed.
    pub fn incoming(&self) -> Option<&Arc<SnapshotManifest>> {
        self.incoming.as_ref().map(|incoming| &incoming.manifest)
    }

    /// Returns where the tables continue in the log. A snapshot whose sender is silent does not count.
    pub(super) fn position(&self, now: MonoTime) -> CatchUpPosition {
        let incoming = self.incoming.as_ref().filter(|incoming| !incoming.is_silent(now, self.sender_timeout));
        let index = incoming.map_or(self.applied, |incoming| incoming.manifest.position.index.max(self.applied));
        CatchUpPosition { index, is_receiving: incoming.is_some() }
    }

    /// Records that the tables have applied everything up to `through`.
    pub fn applied(&mut self, through: LogIndex) {
        self.applied = self.applied.max(through);
    }

    /// Records that this node no longer follows `leader`. If that node is the sender, another sender may replace it until
    /// its next chunk. Otherwise a quorum that needs this node would wait for the sender timeout after the election.
    pub fn on_leader_lost(&mut self, leader: NodeId) {
        self.incoming.iter_mut().filter(|incoming| incoming.from == leader).for_each(|it| it.last_active = None);
    }

    /// Discards the incoming snapshot if the tables have already reached its index. Its sender may never return.
    pub fn drop_obsolete(&mut self) {
        let applied = self.applied;
        let is_obsolete =
            |incoming: &mut Incoming| !incoming.is_installing && incoming.manifest.position.index <= applied;
        if self.incoming.take_if(is_obsolete).is_some() {
            self.store.cancel_receive();
        }
    }

    /// Handles an offer or a chunk, and ignores other messages. A chunk is stored only if it is next in order and its
    /// checksum matches.
    pub fn on_message(&mut self, now: MonoTime, from: NodeId, message: TransferMessage, actions: &mut TransferActions) {
        match message {
            TransferMessage::Offer { manifest } => self.on_offer(now, from, manifest, actions),
            TransferMessage::Chunk { id, offset, bytes, crc } => {
                let is_sound = crc32fast::hash(&bytes.0) == crc;
                self.on_chunk(now, (from, id), offset, is_sound.then_some(bytes.0), actions);
            }
            // For the sending end.
            TransferMessage::Have { .. } | TransferMessage::Installed { .. } | TransferMessage::Rejected { .. } => {}
        }
    }

    fn on_offer(&mut self, now: MonoTime, from: NodeId, manifest: SnapshotManifest, actions: &mut TransferActions) {
        let id = manifest.id;
        self.drop_obsolete();
        if manifest.position.index <= self.applied {
            return actions.send(from, TransferMessage::Installed { id, index: self.applied });
        }
        let is_too_slow = self.gives_up_slow_sender(now, from);
        let Some(incoming) = &mut self.incoming else { return self.start(now, from, manifest, actions) };
        let is_replaceable = is_too_slow || incoming.is_silent(now, self.sender_timeout);
        if incoming.manifest.id == id && (incoming.from == from || is_replaceable) {
            // A repeated offer is no activity: a sender that cannot hear this node repeats it and never sends a chunk.
            if incoming.from != from {
                (incoming.from, incoming.last_active, incoming.began) = (from, Some(now), (now, incoming.offset));
            }
            return actions.send(from, TransferMessage::Have { id, offset: incoming.offset });
        }
        // A newer snapshot from another sender has to wait. Otherwise two nodes that take snapshots faster than they
        // can transfer them would replace each other's transfer forever.
        let is_newer = manifest.position.index >= incoming.manifest.position.index;
        if is_replaceable || (!incoming.is_installing && incoming.from == from && is_newer) {
            self.start(now, from, manifest, actions);
        } else if incoming.from != from {
            actions.send(from, TransferMessage::Rejected { id, why: RejectReason::Busy });
        }
    }

    /// Returns whether `other` should replace a slow sender, and if so remembers that sender's rate.
    fn gives_up_slow_sender(&mut self, now: MonoTime, other: NodeId) -> bool {
        let incoming = self.incoming.as_ref().filter(|it| it.from != other && it.offset < it.manifest.bytes() / 2);
        let Some((sender, rate)) = incoming.and_then(|it| Some((it.from, it.rate(now, self.sender_timeout)?))) else {
            return false;
        };
        let may_be_faster = self.replaced.get(&other).is_none_or(|earlier| *earlier / 2 > rate);
        let gives_up = rate <= self.slow_bytes_per_second && may_be_faster;
        self.replaced.extend(gives_up.then_some((sender, rate)));
        gives_up
    }

    fn start(&mut self, now: MonoTime, from: NodeId, manifest: SnapshotManifest, actions: &mut TransferActions) {
        let stored = self.store.receive(&manifest);
        let (index, bytes) = (manifest.position.index.0, manifest.bytes());
        tracing::info!(index, bytes, from_byte = ?stored, "receiving a snapshot");
        let manifest = Arc::new(manifest);
        let began = (now, stored.as_ref().map_or(0, |offset| *offset));
        self.incoming =
            Some(Incoming { from, manifest, offset: 0, is_installing: false, last_active: Some(now), began });
        self.on_stored(stored, actions);
    }

    /// Handles a chunk. `bytes` is `None` if its checksum did not match.
    fn on_chunk(
        &mut self,
        now: MonoTime,
        (from, id): (NodeId, SnapshotId),
        offset: u64,
        bytes: Option<Bytes>,
        actions: &mut TransferActions,
    ) {
        let Some(incoming) = &mut self.incoming else { return };
        if incoming.from != from {
            return actions.send(from, TransferMessage::Rejected { id, why: RejectReason::Busy });
        }
        // A late chunk of an older snapshot needs no response.
        if incoming.manifest.id != id || incoming.is_installing {
            return;
        }
        incoming.last_active = Some(now);
        if incoming.manifest.position.index <= self.applied {
            self.drop_obsolete();
            return actions.send(from, TransferMessage::Installed { id, index: self.applied });
        }
        let rest = incoming.manifest.bytes().saturating_sub(incoming.offset);
        match bytes.filter(|bytes| !bytes.is_empty() && bytes.len() as u64 <= rest) {
            Some(bytes) if offset == incoming.offset => {
                let stored = self.store.append(id, offset, &bytes);
                match &stored {
                    Ok(through) => {
                        tracing::trace!(through, of = incoming.manifest.bytes(), "snapshot part received");
                    }
                    Err(error) => tracing::warn!(%error, "snapshot not received"),
                }
                self.on_stored(stored, actions);
            }
            // A duplicate chunk needs no response: another `Have` would look like a loss.
            _ if offset < incoming.offset => {}
            _ => actions.send(from, TransferMessage::Have { id, offset: incoming.offset }),
        }
    }

    /// Handles the store's result: the offset before which everything is stored, or an error.
    fn on_stored(&mut self, outcome: Result<u64, StoreError>, actions: &mut TransferActions) {
        let Some(incoming) = &mut self.incoming else { return };
        let (to, id, bytes) = (incoming.from, incoming.manifest.id, incoming.manifest.bytes());
        let outcome = match outcome {
            Ok(offset) if offset <= bytes => Ok(offset),
            Ok(offset) => Err(RejectReason::StoreFailed(format!("{offset} of {bytes} bytes are stored"))),
            Err(error) => Err(RejectReason::StoreFailed(error.to_string())),
        };
        match outcome {
            Ok(offset) => {
                (incoming.offset, incoming.is_installing) = (offset, offset == bytes);
                actions.send(to, TransferMessage::Have { id, offset });
                if incoming.is_installing {
                    tracing::info!(index = incoming.manifest.position.index.0, "installing a snapshot");
                    actions.install = Some(incoming.manifest.clone());
                }
            }
            Err(why) => {
                self.incoming = None;
                actions.send(to, TransferMessage::Rejected { id, why });
            }
        }
    }

    /// Reports the outcome of an installation to the sender: the applied index, or the reason for the failure.
    pub fn installed(
        &mut self,
        id: SnapshotId,
        outcome: Result<LogIndex, impl Display>,
        actions: &mut TransferActions,
    ) {
        let is_it = |incoming: &mut Incoming| incoming.manifest.id == id && incoming.is_installing;
        let Some(incoming) = self.incoming.take_if(is_it) else { return };
        self.replaced.clear();
        let message = match outcome {
            Ok(index) => {
                self.applied = self.applied.max(index);
                if index > incoming.manifest.position.index {
                    self.store.cancel_receive();
                }
                TransferMessage::Installed { id, index }
            }
            Err(why) => TransferMessage::Rejected { id, why: RejectReason::InstallFailed(why.to_string()) },
        };
        actions.send(incoming.from, message);
    }
}

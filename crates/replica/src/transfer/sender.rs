//! Sends one snapshot to one peer.
//!
//! ```text
//!            Offer, repeated after a timeout                 chunks within the window
//!   offering ──────────────── Have{offset} ──▶ streaming ─────────── Have{more} ──▶ …  all acked: awaits Installed
//!     ▲                                            │
//!     └─────────── no progress: timeout ───────────┘         peer timeout, or Rejected: failed
//! ```
//!
//! Before the first offer, the store prepares the snapshot's [portable](SnapshotStore::portable) manifest in steps. The
//! transfer already keeps the snapshot and the log after it then, or newer snapshots could replace a large snapshot.
//!
//! Only the response to an offer lowers the acknowledged offset. While streaming, an older `Have` is a late message,
//! and a repeated `Have` means that the chunk at its offset is missing. A `Have` that advances never rewinds:
//! on a link that needs longer than the timeout for one chunk, the whole window would be sent again for each chunk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{LogIndex, MonoTime, NodeId, SnapshotId, SnapshotManifest, SnapshotStore, StoreError};

use super::TransferSettings;
use super::message::{RejectReason, TransferMessage};
use super::rate::Rate;

/// The pause between two steps of the preparation, in which the thread serves the other transfers.
const PREPARATION_PAUSE: Duration = Duration::from_millis(5);

/// The result of a finished transfer, as the sender sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferOutcome {
    /// The peer has applied this index, which is at or beyond the snapshot's index.
    Installed(LogIndex),
    /// The peer rejected the snapshot.
    Rejected(RejectReason),
    /// The peer has not responded within [`TransferSettings::peer_timeout`].
    Silent,
    /// The snapshot was removed here.
    Removed,
    /// The local snapshot store failed to read the snapshot.
    Unreadable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// `next_step_at` is `None` right after a step, whose end only the next call knows.
    Preparing {
        next_step_at: Option<MonoTime>,
    },
    Offering {
        offered_at: Option<MonoTime>,
    },
    Streaming,
}

/// The sending end of one snapshot's transfer to one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotSender {
    to: NodeId,
    /// The snapshot's id in the local store.
    stored_id: SnapshotId,
    /// The manifest that the peer gets.
    manifest: Arc<SnapshotManifest>,
    bytes: u64,
    settings: TransferSettings,
    phase: Phase,
    /// The peer has stored everything before this offset.
    confirmed: u64,
    next: u64,
    /// The offsets within the window at which a repeated `Have` shows no new loss: it comes from the window before a
    /// rewind, or it is the response to an offer that followed the chunks up to there.
    expected_repeats: BTreeSet<u64>,
    /// When the first offer was sent, or the peer last responded. Preparing the offer may take longer than a timeout.
    last_active: Option<MonoTime>,
    last_progress: MonoTime,
    /// Whether this transfer has changed its snapshot.
    has_restarted: bool,
    outcome: Option<TransferOutcome>,
}

impl SnapshotSender {
    /// Creates a transfer to the peer `to`. Its first message is the offer.
    pub fn new(
        to: NodeId,
        manifest: Arc<SnapshotManifest>,
        settings: TransferSettings,
        now: MonoTime,
    ) -> SnapshotSender {
        SnapshotSender {
            to,
            stored_id: manifest.id,
            bytes: manifest.bytes(),
            manifest,
            settings,
            phase: Phase::Preparing { next_step_at: Some(now) },
            confirmed: 0,
            next: 0,
            expected_repeats: BTreeSet::new(),
            last_active: None,
            last_progress: now,
            has_restarted: false,
            outcome: None,
        }
    }

    /// Returns whether `message` shows that the peer is back after a silence, and has no part of the snapshot. A newer
    /// snapshot then saves it the entries in between. This holds only once: on a link whose round trip exceeds the
    /// timeout, every response is late, and no snapshot would ever be sent.
    pub(super) fn may_restart(&self, now: MonoTime, message: &TransferMessage) -> bool {
        let was_silent = self.last_active.is_some_and(|at| now.since(at) >= self.settings.offer_timeout);
        was_silent && !self.has_restarted && *message == TransferMessage::Have { id: self.manifest.id, offset: 0 }
    }

    /// Begins again with another snapshot.
    pub(super) fn restart(&mut self, now: MonoTime, manifest: Arc<SnapshotManifest>) {
        *self = SnapshotSender::new(self.to, manifest, self.settings.clone(), now);
        self.has_restarted = true;
    }

    /// Returns the snapshot's id in the local store.
    pub fn stored_id(&self) -> SnapshotId {
        self.stored_id
    }

    /// Returns the manifest of the snapshot that is being sent.
    pub fn manifest(&self) -> &Arc<SnapshotManifest> {
        &self.manifest
    }

    /// Returns the outcome, or `None` while the transfer is in progress.
    pub fn outcome(&self) -> Option<&TransferOutcome> {
        self.outcome.as_ref()
    }

    /// Handles a response from the receiver. Ignores messages about other snapshots, and all messages once the transfer
    /// has finished.
    pub fn on_message(&mut self, now: MonoTime, message: &TransferMessage) {
        if message.id() != self.manifest.id || self.outcome.is_some() {
            return;
        }
        match message {
            TransferMessage::Have { offset, .. } if *offset <= self.bytes => self.on_have(now, *offset),
            TransferMessage::Installed { index, .. } if *index >= self.manifest.position.index => {
                self.outcome = Some(TransferOutcome::Installed(*index));
            }
            TransferMessage::Rejected { why, .. } => self.outcome = Some(TransferOutcome::Rejected(why.clone())),
            _ => return,
        }
        self.last_active = Some(now);
    }

    fn on_have(&mut self, now: MonoTime, offset: u64) {
        if offset > self.confirmed {
            (self.confirmed, self.next) = (offset, self.next.max(offset));
            self.expected_repeats.retain(|expected| *expected >= offset);
        } else if self.phase != Phase::Streaming {
            (self.confirmed, self.next) = (offset, offset);
            self.expected_repeats.clear();
        } else {
            if offset == self.confirmed && self.expected_repeats.insert(offset) {
                self.next = offset;
            }
            return;
        }
        (self.phase, self.last_progress) = (Phase::Streaming, now);
    }

    /// Returns the next message, or `None` if there is nothing to send until [`SnapshotSender::deadline`].
    pub fn next<N: SnapshotStore + ?Sized>(
        &mut self,
        now: MonoTime,
        rate: &mut Rate,
        store: &N,
    ) -> Option<TransferMessage> {
        if self.outcome.is_none() && !self.prepare(now, store) {
            return None;
        }
        if self.outcome.is_none() && now.since(*self.last_active.get_or_insert(now)) >= self.settings.peer_timeout {
            self.outcome = Some(TransferOutcome::Silent);
        }
        if self.outcome.is_some() {
            return None;
        }
        if self.phase == Phase::Streaming && now.since(self.last_progress) >= self.settings.offer_timeout {
            self.phase = Phase::Offering { offered_at: None };
        }
        match self.phase {
            Phase::Offering { offered_at: Some(at) } if now.since(at) < self.settings.offer_timeout => None,
            Phase::Offering { .. } => {
                self.phase = Phase::Offering { offered_at: Some(now) };
                self.expected_repeats.insert(self.next);
                Some(TransferMessage::Offer { manifest: (*self.manifest).clone() })
            }
            Phase::Streaming if self.has_capacity() && rate.is_free(now) => self.chunk(now, rate, store),
            Phase::Preparing { .. } | Phase::Streaming => None,
        }
    }

    /// Runs a step of the preparation if it is due. Returns whether the manifest is ready.
    fn prepare<N: SnapshotStore + ?Sized>(&mut self, now: MonoTime, store: &N) -> bool {
        let Phase::Preparing { next_step_at } = &mut self.phase else { return true };
        if now < *next_step_at.get_or_insert(now + PREPARATION_PAUSE) {
            return false;
        }
        *next_step_at = None;
        match store.portable(&self.manifest) {
            Ok(Some(portable)) => (self.manifest, self.phase) = (portable, Phase::Offering { offered_at: None }),
            Ok(None) => {}
            Err(error) => self.on_unreadable(&error),
        }
        matches!(self.phase, Phase::Offering { .. })
    }

    fn on_unreadable(&mut self, error: &StoreError) {
        tracing::warn!(to = self.to.0, %error, "snapshot not read");
        self.outcome = Some(TransferOutcome::Unreadable);
    }

    fn chunk<N: SnapshotStore + ?Sized>(
        &mut self,
        now: MonoTime,
        rate: &mut Rate,
        store: &N,
    ) -> Option<TransferMessage> {
        let (id, offset) = (self.manifest.id, self.next);
        let rest = usize::try_from(self.bytes - offset).unwrap_or(usize::MAX);
        let bytes = match store.read(self.stored_id, offset, rest.min(self.settings.chunk_bytes)) {
            Ok(bytes) => bytes.filter(|bytes| !bytes.is_empty()),
            Err(error) => {
                self.on_unreadable(&error);
                return None;
            }
        };
        let Some(bytes) = bytes else {
            self.outcome = Some(TransferOutcome::Removed);
            return None;
        };
        rate.spend(now, bytes.len());
        self.next += bytes.len() as u64;
        tracing::trace!(to = self.to.0, through = self.next, of = self.bytes, "snapshot part sent");
        Some(TransferMessage::chunk(id, offset, bytes))
    }

    /// Returns the latest time at which to call [`SnapshotSender::next`].
    pub fn deadline(&self, rate: &Rate) -> MonoTime {
        if self.outcome.is_some() {
            return MonoTime::default();
        }
        let again = self.settings.offer_timeout;
        let due = match self.phase {
            Phase::Preparing { next_step_at } => next_step_at.unwrap_or_default(),
            Phase::Offering { offered_at } => offered_at.map_or(MonoTime::default(), |at| at + again),
            Phase::Streaming if self.has_capacity() => rate.free_at().min(self.last_progress + again),
            Phase::Streaming => self.last_progress + again,
        };
        self.last_active.map_or(due, |at| due.min(at + self.settings.peer_timeout))
    }

    fn has_capacity(&self) -> bool {
        self.next < self.bytes && self.next - self.confirmed < self.settings.window_bytes
    }
}

//! All snapshot transfers of one node, over its snapshot store.
//!
//! ```text
//!   SendSnapshot ──▶┐                             ┌──▶ messages to peers
//!   messages ──────▶├─▶ TransferManager ── poll ──┼──▶ one snapshot to install ──▶ applier ──▶ installed
//!   the clock ─────▶┘     │                       └──▶ a request for a new snapshot
//!                      read, receive, append
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::sync::Arc;

use consensus_api::{
    LogIndex, Membership, MonoTime, NodeId, SendSnapshot, SnapshotId, SnapshotManifest, SnapshotStore,
};

use super::TransferSettings;
use super::actions::TransferActions;
use super::message::{RejectReason, TransferMessage};
use super::rate::Rate;
use super::receiver::SnapshotReceiver;
use super::retention::{CatchUpPosition, LogGrowth, Retention};
use super::sender::{SnapshotSender, TransferOutcome};

/// The maximum number of snapshots remembered as unusable.
const UNUSABLE_MAX: usize = 8;

/// Runs all snapshot transfers of one node: at most one to each peer, and one incoming. Outgoing transfers share a rate
/// limit.
#[derive(Debug)]
pub struct TransferManager<N: ?Sized> {
    store: Arc<N>,
    settings: TransferSettings,
    rate: Rate,
    sending: BTreeMap<NodeId, SnapshotSender>,
    /// The end of the pause after the last transfer to each peer.
    cooldowns: BTreeMap<NodeId, MonoTime>,
    retention: Retention,
    /// Snapshots that could not be read here or not be installed at a peer.
    unusable: VecDeque<SnapshotId>,
    receiving: SnapshotReceiver<N>,
    actions: TransferActions,
}

impl<N: SnapshotStore + ?Sized> TransferManager<N> {
    /// Creates an idle manager for tables that have applied everything up to `applied`.
    pub fn new(store: Arc<N>, settings: TransferSettings, applied: LogIndex) -> TransferManager<N> {
        store.set_in_transfer(&[]);
        TransferManager {
            receiving: SnapshotReceiver::new(store.clone(), &settings, applied),
            store,
            rate: Rate::new(settings.bytes_per_second),
            retention: Retention::new(settings.keep_log_for),
            settings,
            sending: BTreeMap::new(),
            cooldowns: BTreeMap::new(),
            unusable: VecDeque::new(),
            actions: TransferActions::default(),
        }
    }

    /// Records that the tables have applied everything up to `through`.
    pub fn applied(&mut self, through: LogIndex) {
        self.receiving.applied(through);
    }

    /// Starts to send a snapshot, or requests a new snapshot if none is suitable. Does nothing during another transfer
    /// to this peer, or during the cooldown after it.
    pub fn send_snapshot(&mut self, now: MonoTime, request: SendSnapshot) {
        let is_cooling_down = self.cooldowns.get(&request.to).is_some_and(|until| now < *until);
        if is_cooling_down || self.sending.contains_key(&request.to) {
            return;
        }
        let kept = match self.store.offer(request.at_least) {
            Ok(Some(kept)) => kept,
            Ok(None) => return,
            Err(error) => return tracing::warn!(%error, "kept snapshots not listed"),
        };
        let Some(manifest) = self.newest_usable(kept, request.at_least) else {
            // If the new snapshot has the same content, the old one was not at fault.
            self.unusable.clear();
            self.actions.take = true;
            return;
        };
        let (index, bytes) = (manifest.position.index.0, manifest.bytes());
        tracing::info!(to = request.to.0, index, bytes, "sending a snapshot");
        let sender = SnapshotSender::new(request.to, manifest, self.settings.clone(), now);
        self.sending.insert(request.to, sender);
        self.update_store();
    }

    /// Passes a peer's message to the receiver, or to the transfer to that peer. The next `poll` returns any response.
    pub fn on_message(&mut self, now: MonoTime, from: NodeId, message: TransferMessage) {
        if message.is_from_sender() {
            return self.receiving.on_message(now, from, message, &mut self.actions);
        }
        let Some(sending) = self.sending.get_mut(&from) else { return };
        let may_restart = sending.may_restart(now, &message);
        sending.on_message(now, &message);
        if may_restart {
            self.restart_with_newer_snapshot(now, from);
        }
    }

    /// Records that this node no longer follows `leader`, so that it does not wait for the rest of that node's snapshot.
    pub fn on_leader_lost(&mut self, leader: NodeId) {
        self.receiving.on_leader_lost(leader);
    }

    /// Cancels the transfers to peers that are not in `connected_peers`, and retains nothing for them any more.
    pub fn retain_peers(&mut self, connected_peers: &Membership) {
        let stays = |peer: &NodeId| connected_peers.members.contains_key(peer);
        self.sending.retain(|peer, sending| {
            if !stays(peer) {
                let index = sending.manifest().position.index.0;
                tracing::info!(to = peer.0, index, "snapshot transfer ended: the peer has left");
            }
            stays(peer)
        });
        self.cooldowns.retain(|peer, _| stays(peer));
        self.retention.retain_peers(connected_peers);
        self.update_store();
    }

    /// Reports the outcome of the installation that [`TransferActions::install`] requested.
    pub fn installed(&mut self, id: SnapshotId, outcome: Result<LogIndex, impl Display>) {
        self.receiving.installed(id, outcome, &mut self.actions);
    }

    /// Advances all transfers as far as their windows and the rate limit allow, and returns the accumulated actions.
    pub fn poll(&mut self, now: MonoTime) -> TransferActions {
        self.receiving.drop_obsolete();
        // Send one chunk to each peer in turn, so that all get a share of the rate.
        let mut is_idle = false;
        while !is_idle {
            is_idle = true;
            let peers: Vec<NodeId> = self.sending.keys().copied().collect();
            for peer in peers {
                is_idle &= !self.advance(now, peer);
            }
        }
        self.cooldowns.retain(|_, until| now < *until);
        std::mem::take(&mut self.actions)
    }

    /// Returns the latest time at which to call [`TransferManager::poll`].
    pub fn deadline(&self) -> MonoTime {
        self.sending.values().map(|sending| sending.deadline(&self.rate)).min().unwrap_or(MonoTime::NEVER)
    }

    /// Records how the log has grown, and returns this node's position. Call this at regular intervals, and pass the
    /// position to [`TransferManager::on_position`] at every other member.
    pub fn report(&mut self, now: MonoTime, growth: LogGrowth) -> CatchUpPosition {
        let snapshot_bytes = self.store.list().ok().and_then(|kept| Some(kept.first()?.bytes()));
        self.retention.on_growth(growth, snapshot_bytes.unwrap_or(0));
        self.receiving.position(now)
    }

    /// Records the position that a peer has reported.
    pub fn on_position(&mut self, now: MonoTime, from: NodeId, position: CatchUpPosition) {
        self.retention.on_position(now, from, position, self.receiving.position(now).index);
    }

    /// Returns the index past which the log must not be trimmed, because a peer that catches up continues from there.
    pub fn log_needed_from(&self, now: MonoTime) -> Option<LogIndex> {
        self.retention.needed_from(now, self.sending.values().map(|sending| sending.manifest().position.index))
    }

    /// Returns the snapshots that are being sent, one for each receiver.
    pub fn in_transfer(&self) -> Vec<SnapshotId> {
        self.sending.values().map(SnapshotSender::stored_id).collect()
    }

    fn newest_usable(&self, kept: Vec<Arc<SnapshotManifest>>, at_least: LogIndex) -> Option<Arc<SnapshotManifest>> {
        kept.into_iter().find(|manifest| manifest.position.index >= at_least && !self.unusable.contains(&manifest.id))
    }

    /// Restarts the transfer to `peer` if a newer snapshot is ready. Otherwise the transfer continues.
    fn restart_with_newer_snapshot(&mut self, now: MonoTime, peer: NodeId) {
        let Some(offered) = self.sending.get(&peer).map(|sending| sending.manifest().position.index) else { return };
        let Ok(Some(kept)) = self.store.offer(offered) else { return };
        let Some(manifest) = self.newest_usable(kept, offered.next()) else { return };
        let (index, bytes) = (manifest.position.index.0, manifest.bytes());
        tracing::info!(to = peer.0, index, bytes, "the peer is back; sending a newer snapshot");
        self.sending.entry(peer).and_modify(|sending| sending.restart(now, manifest));
        self.update_store();
    }

    fn update_store(&self) {
        self.store.set_in_transfer(&self.in_transfer());
    }

    /// Sends the next message of one transfer. Returns whether there was one.
    fn advance(&mut self, now: MonoTime, peer: NodeId) -> bool {
        let Some(sending) = self.sending.get_mut(&peer) else { return false };
        let message = sending.next(now, &mut self.rate, &*self.store);
        let has_sent = message.is_some();
        self.actions.messages.extend(message.map(|message| (peer, message)));
        self.finish(now, peer);
        has_sent
    }

    /// Removes a transfer that has ended.
    fn finish(&mut self, now: MonoTime, peer: NodeId) {
        let Some(outcome) = self.sending.get(&peer).and_then(SnapshotSender::outcome).cloned() else { return };
        let Some(sending) = self.sending.remove(&peer) else { return };
        self.update_store();
        let index = sending.manifest().position.index;
        match outcome {
            TransferOutcome::Installed(applied) => {
                tracing::info!(to = peer.0, index = index.0, applied = applied.0, "snapshot sent");
                self.retention.on_installed(now, peer, index);
            }
            TransferOutcome::Rejected(why) => {
                // The peer's text must not forge lines of the log.
                tracing::warn!(to = peer.0, index = index.0, ?why, "snapshot rejected");
                if matches!(why, RejectReason::InstallFailed(_)) {
                    self.store.report_failed_install();
                    self.mark_unusable(sending.stored_id());
                }
            }
            TransferOutcome::Silent => {
                tracing::warn!(to = peer.0, index = index.0, "snapshot transfer failed: no response")
            }
            TransferOutcome::Removed => {
                tracing::warn!(to = peer.0, index = index.0, "snapshot transfer failed: it was removed")
            }
            TransferOutcome::Unreadable => self.mark_unusable(sending.stored_id()),
        }
        self.cooldowns.insert(peer, now + self.settings.cooldown);
    }

    /// Stops using a snapshot that is damaged or cannot be installed, and requests a new one.
    fn mark_unusable(&mut self, id: SnapshotId) {
        if !self.unusable.contains(&id) {
            self.unusable.push_back(id);
        }
        if self.unusable.len() > UNUSABLE_MAX {
            self.unusable.pop_front();
        }
        self.actions.take = true;
    }
}

//! The driver's exchange with the other replicas: its periodic reports, and the messages that are not for the engine.

use consensus_api::{Applied, Engine, EngineStatus, Input, Lane, NodeId, SendSnapshot, codec};

use super::Driver;
use crate::consistency_check::{AppliedHash, HashReport};
use crate::early_reply::EarlyReplyMessage;
use crate::log_summary::LogSummary;
use crate::message::ReplicaMessage;
use crate::pending::Response;
use crate::receiver::{PeerContent, PeerMessage};
use crate::transfer_task::TransferTask;
use crate::{FatalError, clock};

impl<E: Engine> Driver<E> {
    /// Sends the recent hashes, the position and the summary of the log to all members.
    pub(super) fn send_reports(&self) {
        let EngineStatus { membership, commit_index, .. } = self.core.engine().status();
        let report = self.consistency.report(&membership);
        if let Some(stamp) = self.stamp() {
            self.send_to(membership.peers_of(self.node), &ReplicaMessage::AppliedHashes(stamp, report));
        }
        self.send_milestone();
        self.snapshots.report_position(membership.peers_of(self.node).collect());
        let stored = self.shared.counters.stored.try_lock();
        let summary = stored.map(|stored| LogSummary::of(&stored, commit_index, self.engines));
        if let Some(summary) = summary {
            self.send_to(membership.peers_of(self.node), &ReplicaMessage::LogSummary(summary));
        }
    }

    pub(super) fn send_milestone(&self) {
        if let milestone @ 1.. = self.shared.milestones.of(self.node) {
            let membership = self.shared.status.borrow().engine.membership.clone();
            self.send_to(membership.peers_of(self.node), &ReplicaMessage::Milestone(milestone));
        }
    }

    fn send_to(&self, peers: impl IntoIterator<Item = NodeId>, message: &ReplicaMessage) {
        match codec::encode(message) {
            Ok(payload) => {
                for peer in peers {
                    self.transport.send(peer, Lane::Bulk, payload.clone());
                }
            }
            Err(error) => tracing::error!(%error, "message not encoded"),
        }
    }

    /// Converts a peer's message to an input if it is for the engine. Returns an error if the message shows that this
    /// replica has diverged, or runs on an old copy.
    pub(super) fn on_peer_message(
        &mut self,
        message: PeerMessage<E::Message>,
    ) -> Result<Option<Input<E::Message>>, FatalError> {
        let Some(PeerMessage { from, content, .. }) = self.check_stamp(message) else { return Ok(None) };
        match content {
            PeerContent::Engine(message) => return Ok(Some(Input::Message { from, message })),
            PeerContent::CrashHint => return Ok(Some(Input::CrashHint { peer: from })),
            PeerContent::AppliedHashes(report) => self.on_hash_report(from, &report)?,
            PeerContent::Greeting(greeting) => self.on_greeting(from, greeting)?,
            PeerContent::Milestone(milestone) => {
                let membership = &self.shared.status.borrow().engine.membership;
                self.shared.milestones.raise(from, milestone, |node| node == self.node || membership.contains(node));
            }
            PeerContent::SnapshotOffer(offer) if self.may_offer_snapshot(from) => {
                // If the queue is full, the sender repeats its offer.
                let _ = self.snapshots.tasks.try_send(TransferTask::Message { from, message: *offer });
            }
            PeerContent::SnapshotOffer(_) => {}
            PeerContent::EarlyReply(message) => self.on_early_reply(from, message),
            PeerContent::Pressure(message) => self.pressure.on_message(from, message, clock::now()),
            PeerContent::LogSummary(summary) => {
                let membership = self.shared.status.borrow().engine.membership.clone();
                self.shared.counters.peer_logs.add(from, summary, &membership, clock::now());
            }
            PeerContent::SnapshotWanted { at_least } => {
                let is_member = self.shared.status.borrow().engine.membership.members.contains_key(&from);
                // A node that lags would take one useless snapshot for each request.
                if is_member && at_least <= self.core.applied() {
                    self.snapshots.send(SendSnapshot { to: from, at_least });
                }
            }
        }
        Ok(None)
    }

    fn on_hash_report(&mut self, from: NodeId, report: &HashReport) -> Result<(), FatalError> {
        let EngineStatus { membership, leader, .. } = self.core.engine().status();
        if !membership.contains(from) {
            return Ok(());
        }
        self.consistency.on_report(from, report, &membership, leader)?;
        self.shared.versions.on_report(from, report.version, &membership, clock::now());
        self.record_lag(from, &report.hashes);
        Ok(())
    }

    /// Remembers a node's request for its own reply, or completes a request of this node with a member's reply.
    fn on_early_reply(&self, from: NodeId, message: EarlyReplyMessage) {
        if !self.shared.status.borrow().engine.membership.members.contains_key(&from) {
            return;
        }
        match message {
            EarlyReplyMessage::Wanted(id) if id.origin == from => self.shared.wanted_replies.add(id),
            EarlyReplyMessage::Wanted(_) => {}
            EarlyReplyMessage::Reply { id, index, reply } => {
                self.pending.respond([(id, Response::Applied(Applied { index, reply: reply.0 }))]);
            }
        }
    }

    /// Records how far a peer's applied index, as its hashes show it, lags behind the commit index.
    fn record_lag(&self, peer: NodeId, hashes: &[AppliedHash]) {
        let Some(applied) = hashes.iter().map(|hash| hash.index).max() else { return };
        let engine = &self.shared.status.borrow().engine;
        let mut lags = self.shared.counters.reported_lags.lock();
        lags.insert(peer, engine.commit_index.0.saturating_sub(applied.0));
        lags.retain(|node, _| engine.membership.members.contains_key(node));
    }
}

//! Snapshot transfers over the bulk lane of the network.

use std::sync::Arc;

use consensus_api::{Data, Lane, LogIndex, MonoTime, NodeId, SendSnapshot, codec};
use memory::MemorySnapshots;
use replica::transfer::{RejectReason, TransferManager, TransferMessage};

use crate::checks::Violation;
use crate::faults::plan::CrashPoint;
use crate::network::SendOutcome;
use crate::trace::{DropReason, Event, Packet};
use crate::world::World;
use crate::world::event_queue::Task;

/// Returns a short description of a message. The first word is the message's name.
pub(crate) fn describe(message: &TransferMessage) -> String {
    let id = message.id().0 >> 96;
    match message {
        TransferMessage::Offer { manifest } => {
            format!("Offer {id:08x} through {}, {} bytes", manifest.position.index, manifest.bytes())
        }
        TransferMessage::Have { offset, .. } => format!("Have {id:08x} up to {offset}"),
        TransferMessage::Chunk { offset, bytes, .. } => format!("Chunk {id:08x} at {offset}, {} bytes", bytes.0.len()),
        TransferMessage::Installed { index, .. } => format!("Installed {id:08x}, applied {index}"),
        TransferMessage::Rejected { why, .. } => format!("Rejected {id:08x}: {why}"),
    }
}

/// Simulates the transfer manager's thread.
impl World {
    pub(crate) fn send_snapshot(&mut self, id: NodeId, wanted: SendSnapshot) -> Result<(), Violation> {
        self.record(Event::SnapshotRequested(id, wanted));
        self.with_transfer_manager(id, |manager, now| manager.send_snapshot(now, wanted))
    }

    /// Offers another node the newest snapshot, without a request.
    pub fn offer_snapshot(&mut self, from: NodeId, to: NodeId) -> Result<(), Violation> {
        self.send_snapshot(from, SendSnapshot { to, at_least: LogIndex::ZERO })
    }

    pub(crate) fn run_transfers(&mut self, id: NodeId) -> Result<(), Violation> {
        self.with_transfer_manager(id, |_, _| ())
    }

    /// Passes an input to the transfer manager, and executes the resulting actions.
    pub(super) fn with_transfer_manager(
        &mut self,
        id: NodeId,
        tell: impl FnOnce(&mut TransferManager<MemorySnapshots>, MonoTime),
    ) -> Result<(), Violation> {
        let disk_full_errors = self.disk_full_errors(id);
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let local = node.local(self.now);
        let Some(process) = node.process.as_mut() else { return Ok(()) };
        let applied = process.applied_by_tables();
        let manager = &mut process.snapshots.manager;
        manager.applied(applied);
        let sending = manager.in_transfer().len();
        tell(manager, local);
        let begun = manager.in_transfer().len() > sending;
        let actions = manager.poll(local);
        self.check_snapshot_space(id, disk_full_errors)?;
        if begun {
            self.record(Event::TransferStarted(id));
        }
        if let Some(manifest) = actions.install {
            self.enqueue_install(id, manifest);
        }
        if actions.take {
            self.request_snapshot(id);
        }
        for (to, message) in actions.messages {
            let is_chunk = matches!(message, TransferMessage::Chunk { .. });
            self.send_transfer(id, to, message);
            if is_chunk && self.reach(id, CrashPoint::AfterChunkSent)? {
                return Ok(());
            }
        }
        Ok(())
    }

    fn send_transfer(&mut self, from: NodeId, to: NodeId, message: TransferMessage) {
        let message = self.maybe_corrupted(from, message);
        let lane = Lane::Bulk;
        let bytes = self.wire_bytes((from, to), || codec::encoded_bytes(&message));
        self.record_send(|| codec::encoded_bytes(&message));
        let outcome = self.network.send((from, to, lane), bytes, self.now, &mut self.random);
        let words = describe(&message);
        let packet = Packet { from, to, lane, stores: self.connection_stores(from, to), message: Arc::new(message) };
        let event = match outcome {
            SendOutcome::Lost => Event::TransferDropped(from, to, words, DropReason::InTransit),
            SendOutcome::LinkFull => Event::TransferDropped(from, to, words, DropReason::LinkFull),
            SendOutcome::Arrives(first, second) => {
                for due in [first].into_iter().chain(second) {
                    self.queue.schedule(due, Task::DeliverTransfer(packet.clone()));
                }
                Event::TransferSent(from, to, words)
            }
        };
        self.record(event);
    }

    /// Flips a bit in some chunks.
    fn maybe_corrupted(&mut self, from: NodeId, message: TransferMessage) -> TransferMessage {
        let permille = self.config.corrupt_chunks_permille;
        match message {
            TransferMessage::Chunk { id, offset, bytes, crc } if permille > 0 && self.random.below(1000) < permille => {
                let mut corrupted = bytes.0.to_vec();
                let at = self.random.below(corrupted.len() as u64) as usize;
                corrupted[at] ^= 1 << self.random.below(8);
                self.record(Event::ChunkCorrupted(from));
                TransferMessage::Chunk { id, offset, bytes: Data::from(corrupted), crc }
            }
            other => other,
        }
    }

    pub(crate) fn deliver_transfer(&mut self, packet: Packet<TransferMessage>) -> Result<(), Violation> {
        let Packet { from, to, lane, stores, .. } = packet;
        if self.network.is_clogged(from, to) {
            self.queue.hold((from, to), Task::DeliverTransfer(packet));
            return Ok(());
        }
        self.network.remove_packet(from, to, lane);
        let words = describe(&packet.message);
        if let Some(why) = self.drop_reason((from, to), stores) {
            self.record(Event::TransferDropped(from, to, words, why));
            return Ok(());
        }
        let over_the_wire = codec::encode(&*packet.message).and_then(|bytes| codec::decode::<TransferMessage>(&bytes));
        let Ok(message) = over_the_wire else {
            return Err(Violation::Engine { node: from, details: format!("sent {words}, which the codec rejects") });
        };
        self.record(Event::TransferReceived(from, to, words));
        let is_chunk = matches!(message, TransferMessage::Chunk { .. });
        if let TransferMessage::Rejected { why: RejectReason::InstallFailed(why), .. } = &message {
            self.record(Event::SnapshotRejected(from, why.clone()));
        }
        self.with_transfer_manager(to, |manager, now| manager.on_message(now, from, message))?;
        if is_chunk { self.reach(to, CrashPoint::AfterChunkReceived).map(drop) } else { Ok(()) }
    }
}

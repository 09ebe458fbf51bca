//! Receives messages from the transport and decodes them outside the engine's task. The messages of a running snapshot
//! transfer go to the transfers thread, and all other messages go to the engine's task, in order.

use std::sync::Arc;

use consensus_api::codec::CodecError;
use consensus_api::{Engine, Incoming, Lane, LogIndex, NodeId, Transport, codec};
use runtime::worker::SyncSender;
use tokio::sync::mpsc::Sender;

use crate::clock;
use crate::consistency_check::HashReport;
use crate::early_reply::EarlyReplyMessage;
use crate::history::VersionVector;
use crate::log_summary::LogSummary;
use crate::message::ReplicaMessage;
use crate::pressure::PressureMessage;
use crate::rollback_check::{GREETING_TAG, Greeting};
use crate::transfer::TransferMessage;
use crate::transfer_task::TransferTask;
use crate::watchdog::{Iteration, Watchdog};

/// A message for the engine's task.
pub(crate) struct PeerMessage<M> {
    pub(crate) from: NodeId,
    /// The stamp of a message that can change what this node commits or whether it stops.
    pub(crate) stamp: Option<VersionVector>,
    pub(crate) content: PeerContent<M>,
}

pub(crate) enum PeerContent<M> {
    Engine(M),
    /// The transport has evidence that the peer has crashed.
    CrashHint,
    AppliedHashes(HashReport),
    EarlyReply(EarlyReplyMessage),
    Pressure(PressureMessage),
    LogSummary(LogSummary),
    Greeting(Greeting),
    Milestone(u32),
    SnapshotOffer(Box<TransferMessage>),
    SnapshotWanted {
        at_least: LogIndex,
    },
}

/// Runs until the transport is closed or the engine's task has ended. If the engine falls behind, this waits, and the
/// transport's flow control slows the peers down.
pub(crate) async fn run<E: Engine>(
    transport: Arc<dyn Transport>,
    inbox: Sender<PeerMessage<E::Message>>,
    tasks: SyncSender<TransferTask>,
    watchdog: Arc<Watchdog>,
) {
    tokio::select! {
        biased;
        () = pass_messages::<E>(&*transport, &inbox, &tasks, &watchdog) => {}
        () = pass_crash_hints(&*transport, &inbox) => {}
    }
}

async fn pass_crash_hints<M>(transport: &dyn Transport, inbox: &Sender<PeerMessage<M>>) {
    loop {
        let from = transport.next_crash_hint().await;
        if inbox.send(PeerMessage { from, stamp: None, content: PeerContent::CrashHint }).await.is_err() {
            return;
        }
    }
}

async fn pass_messages<E: Engine>(
    transport: &dyn Transport,
    inbox: &Sender<PeerMessage<E::Message>>,
    tasks: &SyncSender<TransferTask>,
    watchdog: &Watchdog,
) {
    let mut batch = Vec::new();
    while transport.receive(&mut batch).await {
        let began = clock::now();
        for incoming in batch.drain(..) {
            match decode::<E::Message>(&incoming, tasks) {
                Ok(None) => {}
                Ok(Some(message)) => {
                    if inbox.send(message).await.is_err() {
                        return;
                    }
                }
                Err(error) => tracing::warn!(from = incoming.from.0, lane = ?incoming.lane, %error, "message dropped"),
            }
        }
        watchdog.end(Iteration::ReceiverMessages, began);
    }
}

/// Decodes a message. Forwards it and returns `None` if it is for the transfers thread.
fn decode<M: serde::de::DeserializeOwned>(
    incoming: &Incoming,
    tasks: &SyncSender<TransferTask>,
) -> Result<Option<PeerMessage<M>>, CodecError> {
    let message = |stamp, content| Ok(Some(PeerMessage { from: incoming.from, stamp, content }));
    if let Some(reply) = EarlyReplyMessage::decode_tagged(&incoming.payload) {
        return message(None, PeerContent::EarlyReply(reply?));
    }
    if let Some(pressure) = PressureMessage::decode_tagged(&incoming.payload) {
        return message(None, PeerContent::Pressure(pressure?));
    }
    if let [GREETING_TAG, frame @ ..] = &incoming.payload[..] {
        return message(None, PeerContent::Greeting(codec::decode(frame)?));
    }
    if incoming.lane != Lane::Bulk {
        let (stamp, content) = codec::decode_shared(&incoming.payload)?;
        return message(Some(stamp), PeerContent::Engine(content));
    }
    match codec::decode(&incoming.payload)? {
        ReplicaMessage::AppliedHashes(stamp, hashes) => message(Some(stamp), PeerContent::AppliedHashes(hashes)),
        ReplicaMessage::LogSummary(summary) => message(None, PeerContent::LogSummary(summary)),
        ReplicaMessage::SnapshotWanted { at_least } => message(None, PeerContent::SnapshotWanted { at_least }),
        ReplicaMessage::Milestone(milestone) => message(None, PeerContent::Milestone(milestone)),
        ReplicaMessage::Transfer(offer @ TransferMessage::Offer { .. }) => {
            message(None, PeerContent::SnapshotOffer(Box::new(offer)))
        }
        ReplicaMessage::Position(position) => {
            // If the queue is full, the next report replaces this report.
            let _ = tasks.try_send(TransferTask::Position { from: incoming.from, position });
            Ok(None)
        }
        ReplicaMessage::Transfer(message) => {
            // Drop the message if the queue is full: transfers resend lost messages, and the engine's messages must not
            // wait for a slow disk.
            let _ = tasks.try_send(TransferTask::Message { from: incoming.from, message });
            Ok(None)
        }
    }
}

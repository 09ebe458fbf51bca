//! An event of a recording: the node at which it happens, and how a diagram marks it.

use consensus_api::{MonoTime, NodeId, RequestId};
use serde::Serialize;

use super::NodeState;
use crate::protocol::describe;
use crate::trace::{DropReason, Event};
use crate::transcript;

#[derive(Debug, Serialize)]
pub(super) struct RecordedEvent {
    at_us: u64,
    step: usize,
    /// Is `None` for an event of the network or of the whole cluster.
    pub(super) node: Option<u64>,
    pub(super) kind: Kind,
    /// Whether the event is an input. Otherwise it is an effect of the node's last input.
    pub(super) is_cause: bool,
    /// The event's line in a transcript. It is empty for the event of a message, which has its own description.
    #[serde(skip_serializing_if = "String::is_empty")]
    text: String,
    /// A few words for the diagram: the request, the fault, or why the message was lost.
    #[serde(skip_serializing_if = "String::is_empty")]
    label: String,
    /// The id of the request that the event submits or completes.
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<String>,
    /// The position of the event's message in the recording.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) message: Option<usize>,
    /// The states that have changed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) states: Vec<NodeState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Send,
    Receive,
    Loss,
    Write,
    Sync,
    Timer,
    Request,
    Response,
    Fault,
    Recovery,
    Link,
    Internal,
}

impl RecordedEvent {
    pub(super) fn of(at: MonoTime, step: usize, event: &Event) -> RecordedEvent {
        let (kind, node, label) = classify(event);
        let (is_cause, text) = match kind {
            Kind::Send | Kind::Loss => (false, String::new()),
            Kind::Receive => (true, String::new()),
            _ => transcript::line(event),
        };
        let (at_us, node, request) = (at.micros, node.map(|node| node.0), request_of(event).map(|id| id.to_string()));
        RecordedEvent { at_us, step, node, kind, is_cause, text, label, request, message: None, states: Vec::new() }
    }
}

fn request_of(event: &Event) -> Option<RequestId> {
    match event {
        Event::Proposed(id, _)
        | Event::ReadRequested(id, _)
        | Event::MembershipRequested(id, _)
        | Event::TransferRequested(id, _)
        | Event::SwitchRequested(id, _)
        | Event::Acknowledged(id, _)
        | Event::ReadServed(id, ..) => Some(*id),
        Event::Rejected(rejected) => Some(rejected.id),
        _ => None,
    }
}

fn classify(event: &Event) -> (Kind, Option<NodeId>, String) {
    let at = |kind, node: &NodeId, label: &str| (kind, Some(*node), label.to_owned());
    let loss = |to, why: &DropReason| at(Kind::Loss, to, transcript::drop_reason(*why));
    match event {
        Event::Sent(packet) => at(Kind::Send, &packet.from, ""),
        Event::TransferSent(from, ..) => at(Kind::Send, from, ""),
        Event::Received(packet) => at(Kind::Receive, &packet.to, ""),
        Event::TransferReceived(_, to, _) => at(Kind::Receive, to, ""),
        Event::Dropped(packet, why) => loss(&packet.to, why),
        Event::TransferDropped(_, to, _, why) => loss(to, why),
        Event::Wrote(node, _) => at(Kind::Write, node, ""),
        Event::Synced(node, _) => at(Kind::Sync, node, ""),
        Event::Ticked(node) => at(Kind::Timer, node, ""),
        Event::Campaigned(node) => at(Kind::Request, node, "campaign"),
        Event::Hinted(node, _) => at(Kind::Request, node, "crash hint"),
        Event::Proposed(id, data) => at(Kind::Request, &id.origin, &format!("put {}", describe::command(data))),
        Event::ReadRequested(id, _) => at(Kind::Request, &id.origin, "read"),
        Event::MembershipRequested(id, _) => at(Kind::Request, &id.origin, "members"),
        Event::TransferRequested(id, _) => at(Kind::Request, &id.origin, "transfer"),
        Event::SwitchRequested(id, to) => at(Kind::Request, &id.origin, &format!("switch to {to}")),
        Event::Acknowledged(id, _) => at(Kind::Response, &id.origin, "ok"),
        Event::ReadServed(id, ..) => at(Kind::Response, &id.origin, "read ok"),
        Event::Rejected(rejected) => at(Kind::Response, &rejected.id.origin, "rejected"),
        Event::Crashed { node, .. } => at(Kind::Fault, node, "crash"),
        Event::Paused(node) => at(Kind::Fault, node, "pause"),
        Event::DiskFailed(node, _) => at(Kind::Fault, node, "disk fails"),
        Event::StartFailed(node, _) => at(Kind::Fault, node, "start fails"),
        Event::Restarted(node, _) => at(Kind::Recovery, node, "restart"),
        Event::Resumed(node) => at(Kind::Recovery, node, "resume"),
        Event::SnapshotInstalled(node, _) => at(Kind::Recovery, node, "snapshot"),
        Event::Cut(..) | Event::Delayed(..) | Event::LinkRestored(..) | Event::LinksRestored => {
            (Kind::Link, None, String::new())
        }
        Event::FaultOccurred(..) | Event::FaultWorsened(_) | Event::ResidualFault(..) => {
            (Kind::Fault, None, String::new())
        }
        Event::FaultEnded(..) => (Kind::Recovery, None, String::new()),
        Event::Duplicated(_) | Event::MembershipChosen(..) => (Kind::Internal, None, String::new()),
        Event::ChangeInterrupted(node)
        | Event::Transferred(node)
        | Event::StaleRead(node)
        | Event::Applied(node, _)
        | Event::EntriesRead(node, _)
        | Event::Trimmed(node, _)
        | Event::InstallReported(node, _)
        | Event::LogTrimmed { node, .. }
        | Event::SnapshotTaken(node, _)
        | Event::NoSnapshotSpace(node)
        | Event::InstallFailed(node, _)
        | Event::SnapshotRejected(node, _)
        | Event::ChunkCorrupted(node)
        | Event::TailTruncated { node, .. }
        | Event::Role(node, _)
        | Event::Committed(node, _)
        | Event::PeersChanged(node, _)
        | Event::MembershipApplied(node, ..)
        | Event::Session(node, _)
        | Event::Watched(node, _)
        | Event::WatchCompacted(node, _)
        | Event::LogReadRequested(node, _)
        | Event::SnapshotRequested(node, _)
        | Event::TransferStarted(node)
        | Event::Store(node, _)
        | Event::MvccRead(node)
        | Event::HistoryRead(node, _)
        | Event::HistoryCompacted(node, _)
        | Event::FastPath(node, _) => at(Kind::Internal, node, ""),
    }
}

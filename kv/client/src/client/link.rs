//! A connection to one node, with a writer task and a reader task.
//!
//! The writer holds at most one frame in advance. Requests that arrive during a write accumulate in the driver and
//! share the next frame.

use std::time::Instant;

use bytes::Bytes;
use quinn::{Connection, RecvStream, SendStream};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::liveness::{Liveness, StallTolerance, Traffic};
use super::request_tracker::LinkId;
use crate::quic::Dialed;
use crate::wire::{
    ClientResponse, FrameError, FrameReader, Leader, Requests, ServerMessage, Welcome, append_frame, close,
};

/// The maximum number of stream chunks to read at once.
const CHUNKS_MAX: usize = 64;

/// An event of a link.
#[derive(Debug)]
pub(super) enum LinkEvent {
    Responses(Vec<ClientResponse>),
    /// The leader has changed.
    Leader(Leader),
    /// The connection is lost.
    Lost(String),
}

/// A connected node. Dropping the link closes the connection.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) id: LinkId,
    /// The address that was dialed.
    pub(super) address: String,
    pub(super) welcome: Welcome,
    pub(super) connection: Connection,
    pub(super) liveness: Liveness,
    /// Whether the last responses said that the node cannot serve requests.
    pub(super) is_refusing: bool,
    /// Whether the node was the leader, and has known no leader since.
    pub(super) has_stepped_down: bool,
    writer: mpsc::Sender<Bytes>,
    tasks: [AbortHandle; 2],
}

impl Link {
    pub(super) fn start(
        id: LinkId,
        address: String,
        dialed: Dialed,
        events: mpsc::Sender<(LinkId, LinkEvent)>,
        now: Instant,
    ) -> Link {
        let Dialed { connection, send, receive, welcome } = dialed;
        let (writer, frames) = mpsc::channel(1);
        let tasks = [
            tokio::spawn(write(send, frames)).abort_handle(),
            tokio::spawn(read(id, connection.clone(), receive, events)).abort_handle(),
        ];
        let liveness = Liveness::new(connection.rtt(), now);
        Link { id, address, welcome, connection, liveness, is_refusing: false, has_stepped_down: false, writer, tasks }
    }

    /// Sends a probe, or checks whether a datagram has arrived since the last probe.
    pub(super) fn check_liveness(&mut self, tolerance: &mut StallTolerance, now: Instant) {
        let stats = self.connection.stats();
        let traffic = Traffic {
            received_datagrams: stats.udp_rx.datagrams,
            sent_frames: stats.frame_tx.stream + stats.frame_tx.ping,
            round_trip: stats.path.rtt,
        };
        let mut probe = Vec::new();
        if self.liveness.check(traffic, tolerance, now)
            && append_frame(&Requests { timeout_ms: 0, requests: Vec::new() }, &mut probe).is_ok()
        {
            // If the writer is busy, its frame serves as the probe.
            let _ = self.writer.try_send(probe.into());
        }
    }

    /// Reserves the writer's next frame if it is free.
    pub(super) fn try_reserve(&self) -> Option<mpsc::Permit<'_, Bytes>> {
        self.writer.try_reserve().ok()
    }

    /// Returns a handle with which to wait until the writer accepts a frame.
    pub(super) fn writer(&self) -> mpsc::Sender<Bytes> {
        self.writer.clone()
    }

    /// Returns the maximum number of outstanding requests that the node accepts.
    pub(super) fn window(&self) -> usize {
        self.welcome.window as usize
    }

    /// Returns whether this link's node is `leader`.
    pub(super) fn leads(&self, leader: &Leader) -> bool {
        leader.node == Some(self.welcome.node)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
        self.connection.close(close::DONE.into(), b"");
    }
}

async fn write(mut stream: SendStream, mut frames: mpsc::Receiver<Bytes>) {
    while let Some(frame) = frames.recv().await {
        // On an error just stop: the reader task finds the cause and reports it.
        if stream.write_chunk(frame).await.is_err() {
            return;
        }
    }
}

async fn read(link: LinkId, connection: Connection, mut stream: RecvStream, events: mpsc::Sender<(LinkId, LinkEvent)>) {
    let reason = match read_all(link, &mut stream, &events).await {
        // The connection's close reason says more than the end of the stream.
        Ok(()) => match tokio::time::timeout(std::time::Duration::from_millis(100), connection.closed()).await {
            Ok(reason) => reason.to_string(),
            Err(_) => "the node closed the stream".to_owned(),
        },
        Err(error) => {
            connection.close(close::BAD_FRAME.into(), error.to_string().as_bytes());
            error.to_string()
        }
    };
    // The driver may have stopped.
    let _ = events.send((link, LinkEvent::Lost(reason))).await;
}

/// Returns when the stream ends. Fails if the node sends something invalid.
async fn read_all(
    link: LinkId,
    stream: &mut RecvStream,
    events: &mpsc::Sender<(LinkId, LinkEvent)>,
) -> Result<(), FrameError> {
    let mut frames = FrameReader::new();
    let mut chunks = [const { Bytes::new() }; CHUNKS_MAX];
    while let Ok(Some(count)) = stream.read_chunks(&mut chunks).await {
        for chunk in &mut chunks[..count] {
            frames.push(&std::mem::take(chunk));
        }
        while let Some(message) = frames.next_message()? {
            let message = match message {
                ServerMessage::Responses(responses) => LinkEvent::Responses(responses),
                ServerMessage::Leader(leader) => LinkEvent::Leader(leader),
            };
            if events.send((link, message)).await.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}

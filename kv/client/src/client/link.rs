//! A connection to one node, with a writer task and a reader task.
//!
//! The writer holds at most one frame in advance. Requests that arrive during a write accumulate in the driver and
//! share the next frame.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::dial::{Connected, Dialed, Stream, describe};
use super::liveness::{Liveness, StallTolerance};
use super::request_tracker::LinkId;
use crate::wire::{FrameReader, Leader, Requests, ServerMessage, Welcome, append_frame};

/// A message from the node of a link. A lost connection appears as [`ServerMessage::Closed`].
pub(super) type LinkEvent = (LinkId, ServerMessage);

/// A connected node. Dropping the link closes the connection.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) id: LinkId,
    /// The address that was dialed.
    pub(super) address: String,
    pub(super) welcome: Welcome,
    /// The address that `address` has resolved to.
    pub(super) target: SocketAddr,
    pub(super) liveness: Liveness,
    /// Whether the last responses said that the node cannot serve requests.
    pub(super) is_refusing: bool,
    /// Whether the node was the leader, and has known no leader since.
    pub(super) has_stepped_down: bool,
    /// The number of reads that have returned bytes, even if they complete no frame.
    reads: Arc<AtomicU64>,
    writer: mpsc::Sender<Vec<u8>>,
    tasks: [AbortHandle; 2],
}

impl Link {
    pub(super) fn start(
        id: LinkId,
        address: String,
        dialed: Dialed,
        events: mpsc::Sender<LinkEvent>,
        now: Instant,
    ) -> Link {
        let (Connected { stream, target, round_trip }, welcome) = dialed;
        let ((receive, send), (writer, frames)) = (tokio::io::split(stream), mpsc::channel(1));
        let reads = Arc::new(AtomicU64::new(0));
        let tasks = [
            tokio::spawn(write(send, frames)).abort_handle(),
            tokio::spawn(read(id, receive, reads.clone(), events)).abort_handle(),
        ];
        let liveness = Liveness::new(round_trip, now);
        Link {
            id,
            address,
            welcome,
            target,
            liveness,
            is_refusing: false,
            has_stepped_down: false,
            reads,
            writer,
            tasks,
        }
    }

    /// Sends a probe, or checks whether any bytes have arrived since the last probe.
    pub(super) fn check_liveness(&mut self, tolerance: &mut StallTolerance, now: Instant) {
        let mut probe = Vec::new();
        if self.liveness.check(self.reads.load(Ordering::Relaxed), tolerance, now)
            && append_frame(&Requests { timeout_ms: 0, requests: Vec::new() }, &mut probe).is_ok()
        {
            // If the writer is blocked, a running node is acknowledging the earlier frames or has said that it is busy.
            let _ = self.writer.try_send(probe);
        }
    }

    /// Reserves the writer's next frame if it is free.
    pub(super) fn try_reserve(&self) -> Option<mpsc::Permit<'_, Vec<u8>>> {
        self.writer.try_reserve().ok()
    }

    /// Returns a handle with which to wait until the writer accepts a frame.
    pub(super) fn writer(&self) -> mpsc::Sender<Vec<u8>> {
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
    }
}

async fn write(mut stream: WriteHalf<Stream>, mut frames: mpsc::Receiver<Vec<u8>>) {
    while let Some(frame) = frames.recv().await {
        // On an error just stop: the reader task finds the cause and reports it.
        if stream.write_all(&frame).await.is_err() || stream.flush().await.is_err() {
            return;
        }
    }
}

/// Passes the node's messages to the driver, until the connection ends or the driver has stopped.
async fn read(link: LinkId, mut stream: ReadHalf<Stream>, reads: Arc<AtomicU64>, events: mpsc::Sender<LinkEvent>) {
    let mut frames = FrameReader::new();
    loop {
        let message = next_message(&mut stream, &mut frames, &reads).await;
        let message = message.unwrap_or_else(|error| ServerMessage::Closed(describe(&error)));
        let is_last = matches!(message, ServerMessage::Closed(_));
        if events.send((link, message)).await.is_err() || is_last {
            return;
        }
    }
}

async fn next_message(
    stream: &mut ReadHalf<Stream>,
    frames: &mut FrameReader,
    reads: &AtomicU64,
) -> io::Result<ServerMessage> {
    loop {
        if let Some(message) = frames.next_message().map_err(io::Error::other)? {
            return Ok(message);
        }
        if stream.read_buf(frames.space()).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        reads.fetch_add(1, Ordering::Relaxed);
    }
}

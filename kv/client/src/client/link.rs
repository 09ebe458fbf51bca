//! A connection to one node. The driver's task polls it, because tasks of its own would double the cost of a request.
//!
//! A link holds at most one frame to write. Requests that arrive during a write accumulate in the driver and share the
//! next frame.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use runtime::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWrite};

use super::dial::{Connected, Dialed, Stream, describe};
use super::leader_loss::LeaderLoss;
use super::leader_loss::QUICK_RETURNS_MAX;
use super::liveness::{Liveness, StallTolerance};
use super::request_tracker::LinkId;
use crate::wire::{FrameReader, Leader, Requests, ServerMessage, Welcome, append_frame};

/// A connected node. Dropping the link closes the connection.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) id: LinkId,
    /// The address that was dialed.
    pub(super) address: String,
    pub(super) welcome: Welcome,
    pub(super) liveness: Liveness,
    /// Whether the last responses said that the node cannot serve requests.
    pub(super) is_refusing: bool,
    /// The number of attempts to leave this node that have led back to it.
    pub(super) returns: u32,
    /// Whether the client has looked for a nearer node among the addresses that it has not measured.
    pub(super) has_searched: bool,
    pub(super) leader_loss: LeaderLoss,
    stream: Stream,
    incoming: FrameReader,
    /// The number of reads that have returned bytes, even if they complete no frame.
    reads: u64,
    /// The frame that is being written. It is emptied once it is flushed.
    outgoing: Vec<u8>,
    written_bytes: usize,
}

impl Link {
    pub(super) fn new(id: LinkId, address: String, dialed: Dialed, now: Instant) -> Link {
        let (Connected { stream, round_trip, .. }, welcome) = dialed;
        Link {
            id,
            address,
            leader_loss: LeaderLoss::new(&welcome, now),
            welcome,
            liveness: Liveness::new(round_trip, now),
            is_refusing: false,
            returns: 0,
            has_searched: false,
            stream,
            incoming: FrameReader::new(),
            reads: 0,
            outgoing: Vec::new(),
            written_bytes: 0,
        }
    }

    /// Sends a probe, or checks whether any bytes have arrived since the last probe.
    pub(super) fn check_liveness(&mut self, tolerance: &mut StallTolerance, now: Instant) {
        // The probe follows a frame that is being written. The node acknowledges that frame, or says that it is busy.
        if self.liveness.check(self.reads, tolerance, now) {
            self.send(&Requests { timeout_ms: 0, requests: Vec::new() });
        }
    }

    /// Returns the number of returns beyond those that a load balancer causes by chance. Only these lengthen a delay.
    pub(super) fn excess_returns(&self) -> u32 {
        self.returns.saturating_sub(if self.may_be_balanced() { QUICK_RETURNS_MAX } else { 0 })
    }

    /// Returns whether the dialed address is not that of a member.
    pub(super) fn may_be_balanced(&self) -> bool {
        !self.welcome.members.contains(&self.address)
    }

    /// Returns whether the last frame is written.
    pub(super) fn is_writable(&self) -> bool {
        self.outgoing.is_empty()
    }

    /// Queues a frame, which [`Link::poll_message`] writes.
    pub(super) fn send(&mut self, requests: &Requests) {
        if let Err(error) = append_frame(requests, &mut self.outgoing) {
            // Sizes are checked on submission. A request that still fails must not be retried forever.
            tracing::error!(%error, "requests cannot be encoded");
        }
    }

    /// Writes the queued frame, and returns the node's next message. A lost connection appears as
    /// [`ServerMessage::Closed`].
    pub(super) fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<ServerMessage> {
        // After a failed write, the read finds the cause, which may follow further responses.
        if !self.is_writable() && self.poll_write(context).is_ready() {
            (self.outgoing, self.written_bytes) = (Vec::new(), 0);
        }
        self.poll_read(context).map(|read| read.unwrap_or_else(|error| ServerMessage::Closed(describe(&error))))
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let unwritten @ [_, ..] = &self.outgoing[self.written_bytes..] {
            match ready!(Pin::new(&mut self.stream).poll_write(context, unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.written_bytes += bytes,
            }
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<ServerMessage>> {
        loop {
            if let Some(message) = self.incoming.next_message().map_err(io::Error::other)? {
                return Poll::Ready(Ok(message));
            }
            if ready!(pin!(self.stream.read_buf(self.incoming.space())).poll(context))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            self.reads += 1;
            if !self.incoming.has_frame() {
                self.liveness.on_progress(Instant::now());
            }
        }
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

//! A TCP connection: two ordered streams of bytes with a delay and with flow control.

use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use runtime::net::VirtualStream;
use runtime::simulation::{schedule, spend};
use runtime::time::Instant;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::RequestCosts;

/// The size of the kernels' buffers for one direction.
const WINDOW_BYTES: usize = 512 << 10;

/// One direction.
#[derive(Debug, Default)]
struct Pipe {
    /// The bytes that were written and not read.
    bytes: BytesMut,
    /// How many of them have arrived.
    arrived_bytes: usize,
    /// The time that the reader needs for the requests that have arrived.
    cost: Duration,
    last_arrival: Option<Instant>,
    has_ended: bool,
    /// Whether the writer knows that the reader has closed its socket.
    is_broken: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Debug, Default)]
pub(super) struct Connection {
    pipes: [Pipe; 2],
    is_silent: bool,
    is_reset: bool,
}

impl Connection {
    pub(super) fn fall_silent(&mut self) {
        self.is_silent = true;
    }

    pub(super) fn reset(&mut self) {
        self.is_reset = true;
        self.pipes.iter_mut().flat_map(|pipe| [pipe.reader.take(), pipe.writer.take()]).flatten().for_each(Waker::wake);
    }
}

/// One end of a connection. It writes to the pipe at `side`.
#[derive(Debug)]
pub(super) struct Stream {
    connection: Arc<Mutex<Connection>>,
    side: usize,
    peer: SocketAddr,
    delay: Duration,
    requests: Arc<Mutex<RequestCosts>>,
}

impl Stream {
    /// Returns the ends of the client and of the server, which have these addresses.
    pub(super) fn pair(
        addresses: [SocketAddr; 2],
        delay: Duration,
        requests: Arc<Mutex<RequestCosts>>,
    ) -> (Stream, Stream) {
        let connection = Arc::<Mutex<Connection>>::default();
        let end = |side: usize, requests| Stream {
            connection: connection.clone(),
            side,
            peer: addresses[1 - side],
            delay,
            requests,
        };
        (end(0, requests), end(1, Arc::default()))
    }

    pub(super) fn connection(&self) -> Weak<Mutex<Connection>> {
        Arc::downgrade(&self.connection)
    }

    /// Sends a packet. On arrival it changes the pipe of its direction, and the opposite pipe.
    fn send(&self, pipe: &mut Pipe, arrive: impl FnOnce(&mut Pipe, &mut Pipe) + 'static) {
        let (connection, side, due) = (self.connection.clone(), self.side, Instant::now() + self.delay);
        schedule(*pipe.last_arrival.insert(due.max(pipe.last_arrival.unwrap_or(due))), move || {
            if let Connection { pipes: [first, second], is_silent: false, .. } = &mut *connection.lock() {
                let (pipe, opposite) = if side == 0 { (first, second) } else { (second, first) };
                arrive(pipe, opposite);
                [pipe.reader.take(), opposite.writer.take()].into_iter().flatten().for_each(Waker::wake);
            }
        });
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let close = |pipe: &mut Pipe, opposite: &mut Pipe| (pipe.has_ended, opposite.is_broken) = (true, true);
        self.send(&mut self.connection.lock().pipes[self.side], close);
    }
}

impl VirtualStream for Stream {
    fn poll_peek(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Connection { pipes, is_reset, .. } = &mut *self.connection.lock();
        let pipe = &mut pipes[1 - self.side];
        if *is_reset {
            return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
        }
        if pipe.arrived_bytes == 0 && !pipe.has_ended {
            pipe.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        if !pipe.cost.is_zero() {
            spend(std::mem::take(&mut pipe.cost));
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        buffer.put_slice(&pipe.bytes[..pipe.arrived_bytes.min(buffer.remaining())]);
        Poll::Ready(Ok(()))
    }

    fn peer_addr(&self) -> SocketAddr {
        self.peer
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(self.poll_peek(context, buffer))?;
        let (read, pipe) = (buffer.filled().len() - before, &mut self.connection.lock().pipes[1 - self.side]);
        pipe.bytes.advance(read);
        pipe.arrived_bytes -= read;
        pipe.writer.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Connection { pipes, is_reset, .. } = &mut *self.connection.lock();
        let (before, pipe) = (pipes[self.side].bytes.len(), &mut pipes[self.side]);
        if *is_reset || pipe.is_broken {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        if before == WINDOW_BYTES {
            pipe.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        for part in parts {
            pipe.bytes.extend_from_slice(&part[..part.len().min(WINDOW_BYTES - pipe.bytes.len())]);
        }
        let mut requests = self.requests.lock();
        let (written, cost) = (pipe.bytes.len() - before, requests.unsent.min(requests.per_write_max));
        requests.unsent -= cost;
        self.send(pipe, move |pipe, _| {
            (pipe.arrived_bytes, pipe.cost) = (pipe.arrived_bytes + written, pipe.cost + cost)
        });
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.send(&mut self.connection.lock().pipes[self.side], |pipe, _| pipe.has_ended = true);
        Poll::Ready(Ok(()))
    }
}

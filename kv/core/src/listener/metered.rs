//! A socket that counts its traffic, for the [budget](super::anonymous_memory) of anonymous connections and for metrics.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use runtime::net::TcpStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Connection;
use super::anonymous_memory::Traffic;

/// The bytes that etcd's port of this process has received and sent.
pub(crate) static ETCD_PORT_BYTES: [AtomicU64; 2] = [const { AtomicU64::new(0) }; 2];

pub(super) struct Metered {
    pub(super) socket: TcpStream,
    connection: Arc<Connection>,
    traffic: Traffic,
    is_etcd: bool,
}

impl Metered {
    pub(super) fn new(socket: TcpStream, connection: Arc<Connection>, is_etcd: bool) -> Metered {
        Metered { socket, connection, traffic: Traffic { may_be_http2: is_etcd, ..Traffic::default() }, is_etcd }
    }

    /// Waits until the connection has sent its first byte and may allocate its buffers. Returns `None` if it has closed.
    pub(super) async fn first_byte(&mut self) -> Option<u8> {
        let mut first = [0];
        self.socket.peek(&mut first).await.ok().filter(|read| *read == 1)?;
        poll_fn(|context| self.connection.poll_room(context)).await;
        Some(first[0])
    }

    fn count(&mut self, received: usize, sent: usize, is_blocked: bool) {
        let before = self.traffic.memory_bytes();
        self.traffic.received = self.traffic.received.saturating_add(received);
        self.traffic.sent = self.traffic.sent.saturating_add(sent);
        self.traffic.has_blocked |= is_blocked;
        if let more_bytes @ 1.. = self.traffic.memory_bytes() - before {
            self.connection.add_memory(more_bytes);
        }
        for (total, bytes) in
            ETCD_PORT_BYTES.iter().zip([received, sent]).filter(|(_, bytes)| self.is_etcd && *bytes > 0)
        {
            total.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }

    fn count_write(&mut self, outcome: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        self.count(0, if let Poll::Ready(Ok(bytes)) = outcome { bytes } else { 0 }, outcome.is_pending());
        outcome
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.connection.poll_room(context));
        let before = buffer.filled().len();
        Pin::new(&mut self.socket)
            .poll_read(context, buffer)
            .map_ok(|()| self.count(buffer.filled().len() - before, 0, false))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.socket).poll_write(context, bytes);
        self.count_write(outcome)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.socket).poll_write_vectored(context, parts);
        self.count_write(outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

impl Drop for Metered {
    /// Resets an evicted connection. After an orderly close, the kernel would keep its unsent bytes.
    fn drop(&mut self) {
        if self.connection.is_evicted() && self.traffic.sent > 0 {
            // An error means that the connection is gone.
            let _ = self.socket.configure(|socket| socket2::SockRef::from(socket).set_linger(Some(Default::default())));
        }
    }
}

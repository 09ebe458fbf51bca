//! Sends several frames of a large response with one system call.
//!
//! `h2` writes each frame of 16 KiB in two parts, and then flushes. For a page of 1 MB, these system calls took a quarter
//! of the node's CPU time. So this socket collects large writes, and postpones the first flush after each of them. If
//! no further frame follows, the connection flushes again, and nothing is delayed.

use std::io;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The sizes of the writes that begin a batch. A larger write is worth a system call of its own.
const FRAME_BYTES: RangeInclusive<usize> = 8 << 10..=16 << 10;
/// A batch is sent once it has this size, so it stays below this size plus one frame.
const BATCH_BYTES: usize = 64 << 10;
/// The size that replaces [`BATCH_BYTES`] while the connection has a permit of [`LARGE_BATCHES`].
const LARGE_BATCH_BYTES: usize = 256 << 10;

/// The permits for large batches. No memory pool counts a batch, and a client that does not read keeps its batch, so
/// only a few connections of the process may have a large batch at once.
pub(super) static LARGE_BATCHES: Semaphore = Semaphore::const_new(32);

pub(super) struct BatchingSocket<S> {
    socket: S,
    /// The buffer is freed by each flush that is not postponed, so an idle connection has none.
    batch: BytesMut,
    large_batches: &'static Semaphore,
    /// The permit for a large batch, which is released with the buffer.
    permit: Option<SemaphorePermit<'static>>,
    /// Whether a frame was written since the last flush.
    is_after_frame: bool,
}

impl<S: AsyncWrite + Unpin> BatchingSocket<S> {
    pub(super) fn new(socket: S, large_batches: &'static Semaphore) -> BatchingSocket<S> {
        BatchingSocket { socket, batch: BytesMut::new(), large_batches, permit: None, is_after_frame: false }
    }

    fn batch_bytes(&self) -> usize {
        if self.permit.is_some() { LARGE_BATCH_BYTES } else { BATCH_BYTES }
    }

    fn begin_batch(&mut self) {
        if self.permit.is_none() {
            self.permit = self.large_batches.try_acquire().ok();
        }
        let capacity = self.batch_bytes() + FRAME_BYTES.end();
        self.batch.reserve(capacity);
    }

    fn poll_send_batch(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.batch.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, &self.batch))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.batch.advance(sent),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for BatchingSocket<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for BatchingSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let is_frame = FRAME_BYTES.contains(&bytes.len());
        let joins_batch = is_frame || (!self.batch.is_empty() && bytes.len() < *FRAME_BYTES.start());
        if !joins_batch || self.batch.len() >= self.batch_bytes() {
            ready!(self.poll_send_batch(context))?;
        }
        if !joins_batch {
            return Pin::new(&mut self.socket).poll_write(context, bytes);
        }
        if self.batch.is_empty() {
            self.begin_batch();
        }
        self.batch.extend_from_slice(bytes);
        self.is_after_frame = is_frame;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.is_after_frame) {
            // hyper flushes whenever its connection is polled, so this wake-up sends the batch at the latest.
            context.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_send_batch(context))?;
        self.batch = BytesMut::new();
        self.permit = None;
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send_batch(context))?;
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::convert::Infallible;
    use std::time::Duration;

    use bytes::Bytes;
    use http::Response;
    use http_body_util::Full;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// A socket that accepts at most `write_bytes_max` at once, and counts its writes.
    struct Recorder {
        bytes: Vec<u8>,
        writes: usize,
        write_bytes_max: usize,
    }

    impl AsyncWrite for Recorder {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            let accepted = &bytes[..bytes.len().min(self.write_bytes_max)];
            self.bytes.extend_from_slice(accepted);
            self.writes += 1;
            Poll::Ready(Ok(accepted.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// Writes 64 frames as `h2` does, then a larger write and the trailers. Returns the number of system calls.
    async fn send_page(write_bytes_max: usize, large_batches: &'static Semaphore) -> usize {
        let mut socket = BatchingSocket::new(Recorder { bytes: Vec::new(), writes: 0, write_bytes_max }, large_batches);
        let mut expected = Vec::new();
        let frames = std::iter::repeat_n([1024, 15_369], 64).chain([[100_000, 9000], [20, 20]]);
        for (number, parts) in (0_u8..).zip(frames) {
            for part in parts.map(|bytes| vec![number; bytes]) {
                socket.write_all(&part).await.unwrap();
                expected.extend(part);
            }
            assert!(socket.batch.len() < socket.batch_bytes() + FRAME_BYTES.end());
            socket.flush().await.unwrap();
        }
        assert!(socket.socket.bytes == expected && socket.batch.capacity() == 0 && socket.permit.is_none());
        socket.socket.writes
    }

    #[tokio::test]
    async fn frames_are_sent_in_order_and_four_at_a_time_without_a_permit() {
        static PERMITS: Semaphore = Semaphore::const_new(0);
        assert_eq!(send_page(usize::MAX, &PERMITS).await, 19);
        send_page(1000, &PERMITS).await;
    }

    #[tokio::test]
    async fn frames_are_sent_in_order_and_sixteen_at_a_time_with_a_permit() {
        static PERMITS: Semaphore = Semaphore::const_new(1);
        assert_eq!(send_page(usize::MAX, &PERMITS).await, 7);
        send_page(1000, &PERMITS).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_ends_with_a_postponed_flush_arrives() {
        let (mut client, server) = tokio::io::duplex(1000);
        let respond = async |_| Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(vec![b'x'; 10_000]))));
        let socket = TokioIo::new(BatchingSocket::new(server, &LARGE_BATCHES));
        tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(socket, service_fn(respond)));
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        runtime::time::timeout(Duration::from_secs(1), client.read_exact(&mut [0; 10_000])).await.unwrap().unwrap();
    }
}

//! Receives a client's frames within the node's memory limit.
//!
//! A large frame reserves its whole size before more of it is read, so that incomplete frames cannot wait for each
//! other. It must then arrive in time, and is decoded on another thread, so that other connections do not wait.

use std::io::{self, ErrorKind::UnexpectedEof};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use kv_api::wire::{FrameError, FrameReader, Requests};
use kv_core::Error;
use kv_core::listener::Stream;
use kv_core::memory::{MemoryPool, Reservation};
use runtime::time::{Sleep, sleep};
use tokio::io::AsyncReadExt;

/// A frame up to this size needs no reservation, and is decoded on the connection's thread.
pub const SMALL_BYTES_MAX: usize = 256 << 10;
/// A large frame must arrive within this time plus the time that it takes at [`BYTES_PER_SECOND_MIN`].
pub const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The slowest rate at which a large frame may arrive.
pub const BYTES_PER_SECOND_MIN: usize = 64 << 10;
/// How long a connection waits for the memory for a frame before it is closed.
pub const MEMORY_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub(super) enum ReceiveError {
    #[error("a frame did not arrive in time; connect again")]
    Late,
    #[error(transparent)]
    Node(#[from] Error),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Read(#[from] io::Error),
}

/// How much a read has taken of the bytes that have arrived.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Arrived {
    /// The stream will wake the task for further bytes.
    All,
    Part,
}

pub(super) struct IncomingFrames {
    reader: FrameReader,
    memory: MemoryPool,
    /// The wait for the memory for a large frame.
    reserving: Option<BoxFuture<'static, Result<Reservation, Error>>>,
    /// The memory for the large frame that is arriving, and its deadline.
    reserved: Option<(Reservation, Pin<Box<Sleep>>)>,
}

impl IncomingFrames {
    pub(super) fn new(memory: MemoryPool) -> IncomingFrames {
        IncomingFrames { reader: FrameReader::new(), memory, reserving: None, reserved: None }
    }

    /// Reads the bytes that have arrived, up to about the size of a small frame. Fails at the end of the stream. Call
    /// [`IncomingFrames::next_requests`] until it returns `None` before the next read.
    pub(super) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut dyn Stream,
    ) -> Poll<Result<Arrived, ReceiveError>> {
        ready!(self.poll_reserve(context))?;
        let mut read_bytes = 0;
        while read_bytes < SMALL_BYTES_MAX {
            match pin!(stream.read_buf(self.reader.space())).poll(context)? {
                Poll::Pending if read_bytes == 0 => return self.poll_deadline(context).map(Err),
                Poll::Pending => return Poll::Ready(Ok(Arrived::All)),
                Poll::Ready(0) if read_bytes == 0 => return Poll::Ready(Err(ReceiveError::Read(UnexpectedEof.into()))),
                Poll::Ready(0) => break,
                Poll::Ready(bytes) => read_bytes += bytes,
            }
        }
        Poll::Ready(Ok(Arrived::Part))
    }

    /// Returns whether a part of the next frame has arrived.
    pub(super) fn has_part(&self) -> bool {
        !self.reader.is_empty()
    }

    /// Returns whether the next frame is large, so that it may wait for memory and takes long to decode.
    pub(super) fn is_large(&self) -> bool {
        self.reader.next_frame_bytes() > SMALL_BYTES_MAX
    }

    /// Waits until the next frame has the memory that it needs.
    fn poll_reserve(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if self.is_large() && self.reserved.is_none() {
            let (bytes, memory) = (self.reader.next_frame_bytes(), self.memory.clone());
            let reserve = || async move { memory.reserve(bytes, MEMORY_TIMEOUT).await }.boxed();
            let outcome = ready!(self.reserving.get_or_insert_with(reserve).poll_unpin(context));
            self.reserving = None;
            let time = ARRIVAL_TIMEOUT + Duration::from_secs((bytes / BYTES_PER_SECOND_MIN) as u64);
            self.reserved = Some((outcome?, Box::pin(sleep(time))));
        }
        Poll::Ready(Ok(()))
    }

    /// Completes once a large frame is late.
    fn poll_deadline(&mut self, context: &mut Context<'_>) -> Poll<ReceiveError> {
        let Some((_, deadline)) = &mut self.reserved else { return Poll::Pending };
        deadline.poll_unpin(context).map(|()| ReceiveError::Late)
    }

    /// Decodes the next frame, or returns `None` if it is incomplete. This method is not cancel-safe.
    pub(super) async fn next_requests(&mut self) -> Result<Option<Requests>, ReceiveError> {
        if !self.is_large() || !self.reader.has_frame() {
            return Ok(self.reader.next_message()?);
        }
        let (mut reader, reserved) = (std::mem::take(&mut self.reader), self.reserved.take());
        let decoding = runtime::task::spawn_blocking(move || {
            let requests = reader.next_message::<Requests>();
            // This frees the frame.
            reader.space();
            drop(reserved);
            (reader, requests)
        });
        // The task fails only if the runtime shuts down.
        let (reader, requests) = decoding.await.map_err(|_| Error::stopping())?;
        self.reader = reader;
        Ok(requests?)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::future::poll_fn;

    use kv_api::protocol::Consistency;
    use kv_api::wire::{ClientRequest, Request, append_frame};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_large_frame_holds_memory_from_its_length_until_it_is_decoded() {
        let request = Request::Get { key: vec![b'k'; 600_000].into(), consistency: Consistency::Stale };
        let requests = Requests { timeout_ms: 1, requests: vec![ClientRequest { id: 1, request }] };
        let (mut frame, pool) = (Vec::new(), MemoryPool::new(1_000_000, "full"));
        append_frame(&requests, &mut frame).unwrap();
        let [mut first, mut second] = [(); 2].map(|()| IncomingFrames::new(pool.clone()));
        first.reader.push(&frame[..4]);
        second.reader.push(&frame[..4]);
        poll_fn(|context| first.poll_reserve(context)).await.unwrap();
        assert_eq!(pool.reserved_bytes(), frame.len() - 4);
        assert_eq!(poll_fn(|context| second.poll_reserve(context)).await, Err(Error::Busy("full")));
        assert!(first.next_requests().await.unwrap().is_none());
        first.reader.push(&frame[4..]);
        assert!(first.next_requests().await.unwrap() == Some(requests));
        assert_eq!((pool.reserved_bytes(), first.is_large()), (0, false));
    }
}

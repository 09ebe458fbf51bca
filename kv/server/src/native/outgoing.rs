//! Writes to clients that may read slowly, or not at all.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use kv_core::Limit;
use kv_core::listener::Stream;
use runtime::time::timeout;
use tokio::io::AsyncWriteExt;

/// The maximum time for which a client may read nothing. The limit is needed because its unsent data holds memory.
pub const STALL_MAX: Duration = Duration::from_secs(10);

/// Writes and flushes everything, however long it takes, as long as the client continues to read.
pub(super) async fn write_all(stream: &mut dyn Stream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match unless_stalled(stream.write(bytes)).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => bytes = &bytes[written..],
        }
    }
    unless_stalled(stream.flush()).await
}

async fn unless_stalled<T>(writing: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let mut writing = pin!(writing);
    // Most writes do not wait, and need no timer.
    if let Some(outcome) = writing.as_mut().now_or_never() {
        return outcome;
    }
    timeout(STALL_MAX, writing).await.unwrap_or_else(|_| {
        Limit::SlowClients.report();
        Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read"))
    })
}

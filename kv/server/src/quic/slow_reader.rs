//! Writes to clients that may read slowly, or not at all.

use std::time::Duration;

use bytes::Bytes;
use kv_core::Limit;
use tokio::time::timeout;
use transport_quic::{SendStream, WriteError};

/// The maximum time for which a client may read nothing. The limit is needed because its unsent data holds memory.
const STALL_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error("the client has read nothing for {} s; connect again", STALL_MAX.as_secs())]
    Stalled,
    #[error(transparent)]
    Lost(#[from] WriteError),
}

/// Writes everything, however long it takes, as long as the client continues to read.
pub(super) async fn write_all(send: &mut SendStream, bytes: Bytes) -> Result<(), SendError> {
    let mut rest = [bytes];
    while !rest[0].is_empty() {
        let written = timeout(STALL_MAX, send.write_chunks(&mut rest)).await;
        written.inspect_err(|_| Limit::SlowClients.report()).map_err(|_| SendError::Stalled)??;
    }
    Ok(())
}

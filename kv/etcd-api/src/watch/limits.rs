//! The limits on the numbers of watches and streams.

use std::sync::Arc;

use kv_core::fairness::AccountLimits;
use tokio::sync::Semaphore;

/// The maximum number of watches per node.
pub const NODE_WATCHES_MAX: usize = 65_536;
/// The maximum number of watches per stream.
pub const STREAM_WATCHES_MAX: usize = 32_768;
/// The maximum number of streams per node. A stream counts only from its first watch on, so that clients without
/// permissions cannot use up the limit.
pub const STREAMS_MAX: usize = 4096;

pub(super) struct Limits {
    pub(super) watches: Arc<Semaphore>,
    pub(super) streams: Arc<Semaphore>,
    pub(super) watches_of_users: AccountLimits,
    pub(super) streams_of_users: AccountLimits,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            watches: Arc::new(Semaphore::new(NODE_WATCHES_MAX)),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            watches_of_users: AccountLimits::new(NODE_WATCHES_MAX),
            streams_of_users: AccountLimits::new(STREAMS_MAX),
        }
    }
}

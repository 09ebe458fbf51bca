//! The client of the HTTP API, for tools and scripts. Programs should use [`Client`](crate::Client).
//!
//! ```text
//!   HttpClient ──► endpoint 1 ✗ connection refused: nothing was sent, try the next
//!              ──► endpoint 2 ✗ 503, no leader: nothing was applied, try the next
//!              ──► endpoint 3 ✓
//! ```

mod auth;
mod call;
mod client;
mod connector;
mod discovery;
mod endpoints;
mod engine;
mod failures;
mod import;
mod liveness;
mod members;
mod scan;
mod session;
mod snapshots;
mod tcp;
mod watch;

pub use client::{HttpClient, ReadOptions, ScanRequest, Value, WriteOptions};
pub use members::Removal;
pub use scan::Scan;
pub use session::HttpSession;
pub use snapshots::SnapshotDownload;
pub use watch::{Watch, WatchRequest};

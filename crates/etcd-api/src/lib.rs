//! etcd's v3 API on the key-value store. `docs/etcd.md` lists the calls and the differences.
//!
//! ```text
//!   JSON ──▶ gateway ─┐
//!   gRPC ─────────────┴▶ services ─┬▶ Store     the node: reads, events
//!                                  └▶ Client    the sender of the request: permissions, writes
//! ```
//!
//! The crate opens no sockets and knows no engine. `kv-service` listens, and implements the traits.

pub mod admin;
mod auth;
mod backend;
mod cluster;
mod concurrency;
mod convert;
mod error;
mod kv;
mod lease;
mod maintenance;
mod server;
pub mod socket;
#[cfg(test)]
mod test_store;
mod watch;

pub use auth::Login;
pub use backend::{Client, Need, NodeState, Store};
pub use error::Error;
pub use lease::Leases;
pub use maintenance::bytes_before_trailer;
pub use server::{Server, is_grpc, method_name, rejection};

/// The version of etcd that the API follows and reports.
pub const ETCD_VERSION: &str = "3.5.1";
/// The maximum size of a request, which is etcd's default.
pub const REQUEST_BYTES_MAX: usize = 1536 << 10;

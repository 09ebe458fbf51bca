//! Implements etcd's v3 API on the key-value service. `docs/etcd.md` lists the calls and the differences from etcd.
//!
//! ```text
//!   port ─▶ server ─┬─ JSON ─▶ gateway ─┐
//!                   └─ gRPC ────────────┴▶ services ─┬▶ Store     the node: reads, events        ─▶ kv-core
//!                                                    └▶ Client    the sender: permissions, writes ─▶ kv-core
//! ```

#![warn(missing_docs)]

mod auth;
mod backend;
mod cluster;
mod concurrency;
mod convert;
mod error;
mod kv;
mod lease;
mod maintenance;
mod port;
mod server;
#[cfg(any(test, feature = "testing"))]
#[cfg_attr(not(test), allow(dead_code))]
mod test_node;
#[cfg(feature = "testing")]
pub mod testing;
mod watch;

use backend::{Client, NodeState, Store};
use error::Error;
use kv_core::auth::Need;

pub use maintenance::bytes_before_trailer;
pub use port::EtcdPort;

/// The limits of etcd's API, which `docs/reference/limits.md` lists.
pub mod limits {
    pub use crate::concurrency::queue::WAITERS_MAX;
    pub use crate::port::STREAMS_MAX as CALLS_MAX;
    pub use crate::port::unsent::BYTES_PER_SECOND_MIN;
    pub use crate::server::read_ahead::QUEUE_BYTES_MAX;
    pub use crate::watch::limits::{NODE_WATCHES_MAX, STREAM_WATCHES_MAX, STREAMS_MAX};
}

/// The version of etcd that the API follows and reports. `scripts/get-etcd` fetches this version for the tests.
pub const ETCD_VERSION: &str = "3.5.30";
/// The maximum size of a request in bytes. It equals etcd's default of 1.5 MiB.
pub const REQUEST_BYTES_MAX: usize = 1536 << 10;

//! Implements the key-value service of one node, independent of any client protocol, engine or store.
//!
//! ```text
//!   HTTP │ native │ etcd's API       decode, call the service, encode
//!   ─────────────────────────────────────────────────────────────────
//!   Service ─┬─ write    limits, permissions, entries
//!            ├─ read     read barriers; memory first, then a thread that may block
//!            ├─ watch    the feed of changes
//!            ├─ admin    members, leadership, engines, backups
//!            └─ status   what this node knows of its cluster
//!   ─────────────────────────────────────────────────────────────────
//!   ReplicatedLog · KvReader · Peers
//! ```
//!
//! A front end cannot reach the log or the state machine, so each rule about limits and permissions is implemented
//! once, in this crate. Requests fail with the same [`Error`], and all front ends reserve their buffers from the same
//! [`memory`] pools.

#![warn(missing_docs)]

pub mod admin;
pub mod auth;
mod backend;
pub mod certificates;
pub mod deadline;
mod error;
pub mod fairness;
mod limit;
pub mod listener;
pub mod memory;
pub mod metrics;
pub mod read;
pub mod scrub;
mod service;
pub mod space;
mod status;
mod tasks;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod watch;
pub mod write;

pub use backend::{Identity, Peers, Settings};
pub use error::{AuthError, BoxError, Error, NoSpace, RoleError, Unknown};
pub use limit::Limit;
pub use service::{Parts, Service};
pub use status::Status;

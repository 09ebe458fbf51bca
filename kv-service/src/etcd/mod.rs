//! Connects the crate `etcd-api` to a node.
//!
//! ```text
//!   EtcdClient ─ permissions, limits ─▶ Proposer ─ batches in sessions ─▶ the log
//!   EtcdStore ─▶ shared read barriers, the state machine's reader
//! ```

mod admin;
mod authority;
mod barriers;
mod client;
mod errors;
pub(crate) mod expiry;
mod key_reads;
mod leases;
mod login;
mod members;
mod metrics;
mod proposer;
pub(crate) mod publish;
mod server;
mod store;
mod threads;
mod unsent;

pub(crate) use server::EtcdServer;

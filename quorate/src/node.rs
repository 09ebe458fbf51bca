//! A replica from its first start to its shutdown.
//!
//! ```text
//!   Builder ──bind──▶ Listening ──bootstrap or join──▶ Ready ──start──▶ Node
//!   settings          the store is open,               the cluster      the engine runs, and a supervisor
//!                     and peers can connect            is known         watches the store and the peers
//! ```
//!
//! `open` takes all steps at once.

mod backup;
mod builder;
mod database_folder;
#[cfg(feature = "rocksdb")]
mod directory;
mod entries;
mod error;
mod founders;
mod greeter;
mod handle;
mod join;
mod link;
mod members;
mod open;
mod propose;
#[cfg(feature = "quic")]
mod quic;
mod removal;
mod settings;
mod startup;
mod store;
mod supervisor;
mod watch;

pub use backup::BackupError;
pub use builder::Builder;
pub(crate) use database_folder::DatabaseFolder;
pub use error::{MembershipError, OldClusterError, StartError, StopError};
pub use handle::Node;
pub use join::{JoinRequest, JoinTicket, ParseJoinError};
pub use link::Network;
pub use open::{InMemory, OpenStore};
pub(crate) use propose::EncodedCommand;
#[cfg(feature = "quic")]
pub use quic::{Security, successor_cluster};
pub use startup::{Listening, Ready};
pub use store::SupervisedStore;
pub use watch::StatusWatch;

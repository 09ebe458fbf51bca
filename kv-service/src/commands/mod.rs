//! The commands of the command line and of the prompt.

#[cfg(feature = "rocksdb")]
mod backup_schedule;
pub(crate) mod cert;
pub(crate) mod client;
pub(crate) mod context;
mod credentials;
pub(crate) mod diagnosis;
pub(crate) mod display;
mod engine;
pub(crate) mod flags;
#[cfg(feature = "rocksdb")]
pub(crate) mod inspect;
mod keys;
pub(crate) mod lock;
#[cfg(feature = "rocksdb")]
mod log_tail;
pub(crate) mod members;
#[cfg(not(feature = "rocksdb"))]
pub(crate) mod no_disk;
pub(crate) mod nodes;
mod options;
pub(crate) mod output;
mod process_group;
#[cfg(feature = "rocksdb")]
pub(crate) mod recover;
pub(crate) mod session;
#[cfg(feature = "rocksdb")]
pub(crate) mod snapshot;
mod txn;
pub(crate) mod users;
mod watch;
pub(crate) mod words;

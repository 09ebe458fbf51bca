//! The commands for data directories and backups. The other commands for a running cluster are in `kv-cli`.

#[cfg(feature = "rocksdb")]
mod backup_retention;
#[cfg(feature = "rocksdb")]
mod backup_schedule;
pub(crate) mod compact;
#[cfg(feature = "rocksdb")]
mod final_name;
#[cfg(feature = "rocksdb")]
pub(crate) mod inspect;
#[cfg(feature = "rocksdb")]
pub(crate) mod interruption;
#[cfg(feature = "rocksdb")]
mod log_tail;
#[cfg(not(feature = "rocksdb"))]
pub(crate) mod no_disk;
#[cfg(feature = "rocksdb")]
pub(crate) mod recover;
#[cfg(feature = "rocksdb")]
mod replay;
#[cfg(feature = "rocksdb")]
pub(crate) mod salvage;
#[cfg(feature = "rocksdb")]
pub(crate) mod snapshot;
pub(crate) mod verify;

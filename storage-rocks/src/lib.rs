//! A node's data directory on RocksDB: the log, the hard state, the identity and the state machine's tables.
//!
//! ```text
//! DIR/lock           locked while a node runs
//! DIR/log/           one RocksDB, with a write-ahead log: one sync per group of writes
//!   default            batch mark · identity · base · hard state · the stores' histories
//!   entries            index ──▶ record, or the locator of a record of at least 1 KiB
//!   archive/           the files of the write-ahead log that contain such records
//!   last-synced        note: a batch that is known to be synced
//!   last-seen          note: what the node has seen of its peers since its last batch
//! DIR/log.manifest   note: how many bytes of that database's MANIFEST were synced when it was opened
//! DIR/last-run       note: whether the store was closed, and which files it had
//! DIR/peer-starts    note: the peers that the node met while the directory had format 18
//! DIR/reserve        empty, with allocated blocks: space for a start on a full disk
//! DIR/tables/        another RocksDB, without a write-ahead log: the node replays its own log instead
//!                    (tables-000001/ and so on once a snapshot was installed)
//!   DAMAGED            marks tables in which a read has found damage
//! DIR/tables-blank/  stands in for damaged tables until they are replaced
//! DIR/live           which of these directories is in use
//! DIR/snapshots/ID/  the files of a snapshot (hard links where possible) and its manifest
//!   incoming/          the snapshot that is being received
//!   damaged            files that a snapshot shares with the tables and that are damaged
//! ```
//!
//! A note is not needed to start, so a damaged note counts as missing. Damage to anything else in use is an error,
//! except that [`RocksStore::open_for_repair`] accepts damaged tables.
//!
//! [`RocksStore::open`] checks everything before it changes anything. The exception is the torn end of a RocksDB
//! manifest, which it truncates because RocksDB could not read the database otherwise.
//!
//! ```no_run
//! use consensus_api::{AppliedState, EngineName, LogStore, NodeId, Store, StoreOwner};
//! use storage_rocks::{MEMORY_BYTES_DEFAULT, RocksStore, StoreOptions};
//!
//! let owner = StoreOwner::new(NodeId(1), EngineName::new("fixed"));
//! let options = StoreOptions {
//!     sync: true,
//!     tables: &["data"],
//!     // A real state machine reads its applied index from the tables here.
//!     applied: |_| Ok(AppliedState::default()),
//!     memory_bytes: MEMORY_BYTES_DEFAULT,
//! };
//! let store = RocksStore::open("data/node-1".as_ref(), owner, options)?;
//! let recovered = store.log().recover(1 << 20)?;
//! println!("{} entries in memory", recovered.tail.len());
//! # Ok::<(), storage_rocks::StorageError>(())
//! ```

#![warn(missing_docs)]

mod archive;
mod compaction;
mod damage_mark;
mod database;
mod directory;
mod disk_failure;
mod error;
mod file_sizes;
mod files;
mod full_sync;
mod generations;
mod identity;
mod inspect;
mod integrity;
mod last_run;
mod last_seen;
mod last_synced;
mod log;
mod manifest_repair;
mod new_cluster;
mod preflight;
mod record;
mod recovery_check;
mod remains;
mod repair;
mod reserve;
mod restore;
mod scrub;
mod settings;
mod slot_states;
mod snapshots;
mod space;
mod store;
mod tables;
mod temporary;
mod wal;
mod wal_sync;

pub use damage_mark::has_marked_tables;
pub use error::StorageError;
pub use identity::{FORMAT, is_between_clusters};
pub use inspect::{InspectedSnapshot, Inspection, inspect, inspect_members, read_ident};
pub use log::RocksLog;
pub use remains::Remains;
pub use restore::{ChangeTables, Restore, read_export};
pub use scrub::ScrubPass;
pub use settings::{MEMORY_BYTES_DEFAULT, open_files_max};
pub use snapshots::{ExportOrigin, RocksSnapshots, check_export, read_export_origin};
pub use space::DiskSpace;
pub use store::{RocksStore, StoreOptions};
pub use tables::RocksTables;
pub use temporary::{TemporaryPath, remove_temporary_paths};

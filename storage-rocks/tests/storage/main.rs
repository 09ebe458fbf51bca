//! Tests of the store on RocksDB: the common store tests, and damage, crashes and full disks.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod archive;
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
mod archive_power_loss;
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
mod copies;
mod disk;
mod failed_snapshot_sync;
mod garbage;
mod identity;
mod inspect;
mod local_snapshots;
mod log;
mod lost_wal;
mod repair;
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
mod restore;
mod scrub;
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
mod snapshot_damage;
mod snapshot_disk;
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
mod snapshots;
mod table_damage;
mod tables;

//! Simulates power failures, to find missing syncs. `kill -9` cannot reveal a missing sync, because written data stay
//! in the page cache.
//!
//! ```text
//!   process under test ──fsync──▶ hooks (LD_PRELOAD) ──▶ kernel       the files below the root
//!                                   │ on success
//!                                   ▼
//!                                 shadow      durable bytes of each file, durable names of each directory
//!                                   │
//!   test: kill -9, then ──────────▶ lose_power: the files are rebuilt from the shadow
//! ```
//!
//! The crate is built as a shared library, which is preloaded into the process under test, and as a Rust library, whose
//! [`Disk`] the test uses. Its replacements of C library functions are linked into the test too, where they pass all
//! calls on.
//!
//! # The model: only synced data survive
//!
//! * **Bytes** of a file are durable once an `fsync` or `fdatasync` *of that file*, started after they were written,
//!   has succeeded. Nothing else makes them durable: not time, `close`, `sync_file_range`, `msync`, `sync`, `O_SYNC` or
//!   the sync of a directory.
//! * **Names** are durable once their directory was synced. Later creations, renames, hard links and unlinks are
//!   undone. The sync of a file does not save its name (ext4 does that, POSIX does not promise it). A durable name
//!   whose file was never synced is an empty file.
//! * **A failed sync** ([`Disk::fail_next_sync`]) loses the bytes that it should have saved, as on Linux: their pages
//!   count as clean, so the next sync succeeds without saving them. They come back as zeros.
//! * **A slow or hanging disk** ([`Disk::delay_syncs`], [`Disk::hang_syncs`]) delays every sync, but no write. A frozen
//!   disk ([`Disk::freeze`]) delays both.
//! * **A full disk** ([`Disk::fill`]) rejects every `write`, `pwrite`, `writev` and `fallocate` with `ENOSPC`, or only
//!   those below one path ([`Disk::fill_beneath`]). `fstatvfs` then reports no free space.
//! * **The power fails** at the moment when the test kills the process, or at a given sync ([`Disk::kill_at_sync`]).
//! * **Torn writes** ([`UnsyncedData::Torn`]): some unsynced bytes survive, as a shorter tail, with zeros for blocks
//!   that were not written yet, or with holes.
//!
//! The same library can step the wall clock of its process: see [`Clock`].
//!
//! # Limits
//!
//! * Files must be written sequentially, as RocksDB does. Zeros at the end of a file are *padding*, which later writes
//!   may replace. [`Disk::lose_power`] panics if other synced bytes were overwritten in place.
//! * Unsynced names never survive, although a real disk may keep some of them. With `Torn` some unsynced bytes do.
//! * Files that were open without a name are lost, as after a real failure. Directories must not be removed while a
//!   process runs. Symbolic links, sockets and devices below the root are errors.
//! * Only calls through the C library's dynamic symbols are seen, not direct system calls.

#![cfg(all(target_os = "linux", target_pointer_width = "64"))]

mod clock;
mod disk;
mod hooks;
mod shadow;

pub use clock::Clock;
pub use disk::{Disk, Loss, UnsyncedData, library_beside};

//! The example `sqlite` reports every failed sync, so that its node does not trim the log over lost commits.
//!
//! This program replaces the C library's sync functions, so it has no other tests.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, unsafe_code)]

#[allow(dead_code)]
#[path = "../src/bin/sqlite/notes.rs"]
mod notes;

use std::ffi::c_int;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};

use notes::{Command, Notes};
use quorate::{BoxError, Context, Database, DatabaseStateMachine};

/// The number of syncs before the sync that fails. It is negative afterwards.
static SYNCS_LEFT: AtomicI64 = AtomicI64::new(-1);

// SAFETY of `no_mangle`: both functions have the signature of the C library's function.
#[unsafe(no_mangle)]
extern "C" fn fsync(_: c_int) -> c_int {
    -c_int::from(SYNCS_LEFT.fetch_sub(1, Ordering::SeqCst) == 0)
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(descriptor: c_int) -> c_int {
    fsync(descriptor)
}

/// Commits enough for two checkpoints, and syncs.
fn fill(notes: &mut Notes) -> Result<(), BoxError> {
    for _ in 0..10 {
        notes.apply(Command::Add("x".repeat(1 << 20)), Context::new(Default::default(), Default::default(), 1))?;
        notes.commit(&[])?;
    }
    notes.sync()
}

fn wal_bytes(folder: &Path) -> u64 {
    folder.join("notes.db-wal").metadata().unwrap().len()
}

#[test]
fn whichever_sync_fails_a_commit_or_the_final_sync_fails() {
    for failing in 0.. {
        let folder = tempfile::tempdir().unwrap();
        let mut notes = Notes::open(folder.path()).unwrap();
        // SQLite syncs the folder with its first commit, which `open` has done already.
        notes.commit(&[]).unwrap();
        SYNCS_LEFT.store(failing, Ordering::SeqCst);
        let outcome = fill(&mut notes);
        if SYNCS_LEFT.swap(-1, Ordering::SeqCst) >= 0 {
            outcome.unwrap();
            assert!(failing >= 5 && wal_bytes(folder.path()) < 6 << 20, "the checkpoints have not run");
            return;
        }
        assert!(outcome.is_err(), "the failure of sync {failing} was missed");
    }
}

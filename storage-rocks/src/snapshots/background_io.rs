//! Checks and syncs snapshot files in the background: the next file is checked while the current file is sent, and
//! received files are synced while more data arrives.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle, ScopedJoinHandle};

use consensus_api::{SnapshotFile, SnapshotId, SnapshotManifest};
use parking_lot::Mutex;

use super::manifest;
use crate::error::StorageError;
use crate::files;

type Outcome = Result<(), StorageError>;

const SYNCS_MAX: usize = 2;
const CHECK_THREADS: usize = 2;

/// The background check of the file that is read next.
#[derive(Default)]
pub(crate) struct NextFileCheck(Mutex<Option<(SnapshotId, usize, JoinHandle<Outcome>)>>);

impl NextFileCheck {
    /// Checks file number `at` of the snapshot in `directory`, and starts checking the next file in the background. If
    /// several nodes read at the same time, they may discard each other's background check and repeat it.
    pub(crate) fn check(&self, directory: &Path, snapshot: &SnapshotManifest, at: usize) -> Outcome {
        let started = self.0.lock().take();
        let outcome = match started {
            Some((id, number, check)) if (id, number) == (snapshot.id, at) => join(check),
            _ => manifest::check_file(directory, snapshot.id, &snapshot.files[at]),
        };
        if let Some(next) = snapshot.files.get(at + 1) {
            let (directory, id, next) = (directory.to_owned(), snapshot.id, next.clone());
            let check = spawn(move || manifest::check_file(&directory, id, &next));
            // If no thread can be started, the file is checked when it is read.
            *self.0.lock() = check.map(|check| (snapshot.id, at + 1, check));
        }
        outcome
    }
}

#[derive(Default)]
pub(crate) struct BackgroundSyncs(VecDeque<JoinHandle<Outcome>>);

impl BackgroundSyncs {
    /// Starts syncing a file. If too many syncs are in progress, first waits for the oldest.
    pub(crate) fn start(&mut self, path: PathBuf) -> Outcome {
        if self.0.len() >= SYNCS_MAX
            && let Some(oldest) = self.0.pop_front()
        {
            join(oldest)?;
        }
        let moved = path.clone();
        match spawn(move || files::sync_file(&moved)) {
            Some(sync) => self.0.push_back(sync),
            None => files::sync_file(&path)?,
        }
        Ok(())
    }

    pub(crate) fn finish(&mut self) -> Outcome {
        // Wait for all syncs, even after an error: the directory may be deleted next.
        let outcomes: Vec<Outcome> = self.0.drain(..).map(join).collect();
        outcomes.into_iter().collect()
    }
}

/// Checks the files in `directory` against the manifest, on several threads.
pub(crate) fn check_all(directory: &Path, id: SnapshotId, files: &[SnapshotFile]) -> Outcome {
    thread::scope(|scope| {
        let check = |first: usize| {
            let mut assigned = files.iter().skip(first).step_by(CHECK_THREADS);
            assigned.try_for_each(|file| manifest::check_file(directory, id, file))
        };
        let others: Vec<_> = (1..CHECK_THREADS)
            .map(|first| thread::Builder::new().spawn_scoped(scope, move || check(first)).map_err(|_| first))
            .collect();
        let outcome = check(0);
        let finish = |other: Result<ScopedJoinHandle<'_, Outcome>, usize>| match other {
            Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            // The thread could not be started.
            Err(first) => check(first),
        };
        others.into_iter().map(finish).fold(outcome, Result::and)
    })
}

fn spawn(work: impl FnOnce() -> Outcome + Send + 'static) -> Option<JoinHandle<Outcome>> {
    thread::Builder::new().name("snapshot-files".into()).spawn(work).ok()
}

fn join(thread: JoinHandle<Outcome>) -> Outcome {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

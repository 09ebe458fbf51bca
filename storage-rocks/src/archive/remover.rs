//! Deletes files in the background. A trim can release hundreds of large files, and the log's writer must not wait
//! until the file system has freed them.

use std::fs;
use std::path::PathBuf;
use std::thread::{Builder, JoinHandle};

use parking_lot::Mutex;

use crate::files;

/// Has the newest thread, which ends after all earlier threads. A drop waits for it.
#[derive(Default)]
pub(super) struct Remover(Mutex<Option<JoinHandle<()>>>);

impl Remover {
    /// Begins to delete these files. Nothing is synced: the next start deletes a file that remains or returns.
    pub(super) fn remove(&self, paths: Vec<PathBuf>) {
        let mut newest = self.0.lock();
        let earlier = newest.take();
        let spawned = Builder::new().name("log-remover".into()).spawn(move || {
            files::free_slowly(paths, |path| {
                if let Err(error) = fs::remove_file(&path) {
                    tracing::warn!(%error, path = %path.display(), "cannot remove a file; the next start tries again");
                }
            });
            join(earlier);
        });
        match spawned {
            Ok(thread) => *newest = Some(thread),
            Err(error) => tracing::warn!(%error, "cannot remove the files of trimmed entries until the next start"),
        }
    }

    /// Waits until the files of all earlier calls of [`remove`](Remover::remove) are deleted.
    pub(super) fn wait(&self) {
        let newest = self.0.lock().take();
        join(newest);
    }
}

impl Drop for Remover {
    fn drop(&mut self) {
        self.wait();
    }
}

fn join(thread: Option<JoinHandle<()>>) {
    if let Some(thread) = thread {
        // A panic was already reported, and costs only disk space.
        let _ = thread.join();
    }
}

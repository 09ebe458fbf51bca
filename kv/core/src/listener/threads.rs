//! The threads of a port. A connection, with its socket, its TLS and all its requests, stays on one thread.
//!
//! Each thread runs its tasks in the order in which they became ready. So all requests that have arrived join a batch
//! before the batch starts, and all requests of a batch produce their responses before their connection writes. tokio's
//! multi-threaded scheduler would run a task right after the first task that wakes it, and would wake another thread
//! for the other tasks.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use runtime::ThreadPool;
use runtime::task::Handle;

/// The maximum number of threads of one port.
const THREADS_MAX: usize = 16;
/// The number of tasks that run before the thread polls sockets and timers and resumes tasks that have yielded. With
/// tokio's default of 61, the watch feed reads new events while most watches still wait for their turn, so each
/// response carries only a few events.
const TASKS_PER_POLL_MAX: u32 = 4096;

/// Returns the number of threads that serve the native protocol, and that serve etcd's API: one per two CPUs, and at
/// most 16. The other CPUs are for the engine, the applier and the disk. Each thread uses four file descriptors.
pub fn threads_per_port() -> usize {
    runtime::cpus().div_ceil(2).min(THREADS_MAX)
}

/// The threads of a port. Dropping this value cancels all their tasks, without waiting for them.
#[derive(Debug)]
pub(super) struct PortThreads {
    threads: Vec<ThreadPool>,
    connections: AtomicUsize,
}

impl PortThreads {
    pub(super) fn start(name: &'static str, count: usize) -> io::Result<PortThreads> {
        let threads = (0..count).map(|_| ThreadPool::single(name, TASKS_PER_POLL_MAX)).collect::<io::Result<_>>()?;
        Ok(PortThreads { threads, connections: AtomicUsize::new(0) })
    }

    /// Returns the runtime that accepts the connections.
    pub(super) fn first(&self) -> &Handle {
        self.threads[0].handle()
    }

    /// Returns the runtime for a new connection, round-robin.
    pub(super) fn next(&self) -> &Handle {
        self.threads[self.connections.fetch_add(1, Ordering::Relaxed) % self.threads.len()].handle()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_take_the_threads_in_turn_and_end_with_them() {
        let threads = PortThreads::start("port", 2).unwrap();
        let next = async || threads.next().spawn(async { std::thread::current().id() }).await.unwrap();
        let (first, second) = (next().await, next().await);
        assert_ne!(second, first);
        assert_eq!(next().await, first);
        let running = threads.next().spawn(std::future::pending::<()>());
        drop(threads);
        assert!(running.await.unwrap_err().into_panic().is_none());
    }
}

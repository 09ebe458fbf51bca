//! Threads that run tasks apart from the caller's runtime.

use std::num::NonZero;
use std::{io, thread};

use tokio::runtime::Builder;
use tokio::sync::oneshot;

use crate::environment;
use crate::task::{Handle, Target};

/// Returns the number of CPUs that the process may use.
pub fn cpus() -> usize {
    environment::current().map_or_else(|| thread::available_parallelism().map_or(1, NonZero::get), |it| it.cpus())
}

/// One or several threads for tasks. Dropping the pool cancels its tasks, without waiting for them.
#[derive(Debug)]
pub struct ThreadPool {
    handle: Handle,
    _stop: oneshot::Sender<()>,
}

impl ThreadPool {
    /// Starts one thread, which runs its tasks in the order in which they became ready. It polls sockets and timers after
    /// at most `tasks_per_poll_max` tasks.
    ///
    /// # Errors
    /// The operating system's error if it cannot create the thread or its four file descriptors.
    pub fn single(name: &'static str, tasks_per_poll_max: u32) -> io::Result<ThreadPool> {
        ThreadPool::start(
            name,
            Builder::new_current_thread().event_interval(tasks_per_poll_max).thread_name(format!("{name}-read")),
        )
    }

    /// Starts one thread per CPU. The threads steal work from each other.
    ///
    /// # Errors
    /// The operating system's error if it cannot create the threads or their file descriptors.
    pub fn per_cpu(name: &'static str) -> io::Result<ThreadPool> {
        ThreadPool::start(name, Builder::new_multi_thread().thread_name(name))
    }

    fn start(name: &'static str, builder: &mut Builder) -> io::Result<ThreadPool> {
        let (stop, stopped) = oneshot::channel();
        if let Some(environment) = environment::current() {
            return Ok(ThreadPool { handle: Handle(Target::Virtual(environment.new_thread(name))), _stop: stop });
        }
        let runtime = builder.enable_all().build()?;
        let handle = Handle(Target::Tokio(runtime.handle().clone()));
        thread::Builder::new().name(name.into()).spawn(move || {
            // Nothing is ever sent on this channel. The thread stops when the sender is dropped.
            let _ = runtime.block_on(stopped);
            runtime.shutdown_background();
        })?;
        Ok(ThreadPool { handle, _stop: stop })
    }

    /// Returns the handle that starts tasks in this pool.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }
}

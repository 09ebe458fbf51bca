//! Runs processes with their threads and tasks on one thread, in virtual time.
//!
//! Code takes no time unless it calls [`spend`], and the clock jumps to the next timer when no task is ready. All
//! functions but [`run`] panic outside a simulation.
//!
//! ```
//! use std::time::Duration;
//!
//! use runtime::simulation::{self, Process};
//!
//! let waited = simulation::run(1, async {
//!     let process = Process::start();
//!     process.spawn(runtime::time::sleep(Duration::from_secs(3600))).await.ok();
//!     simulation::elapsed()
//! });
//! assert_eq!(waited.as_secs(), 3600);
//! ```

mod executor;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use self::executor::{Executor, ProcessState};
use crate::environment::{self, Environment, ThreadId};
use crate::task::{JoinHandle, spawn_in};
use crate::time::{Instant, Sleep};

thread_local! {
    static EXECUTOR: RefCell<Option<Rc<Executor>>> = const { RefCell::new(None) };
}

fn executor() -> Rc<Executor> {
    EXECUTOR
        .with_borrow(Clone::clone)
        .unwrap_or_else(|| panic!("no simulation runs; call this within `simulation::run`"))
}

/// Runs `main` in a first process, and then drops all tasks. The same seed gives the same run.
///
/// # Panics
/// Panics if a task panics, if all tasks wait forever, if tasks keep the time from advancing, or within another simulation.
pub fn run<T>(seed: u64, main: impl Future<Output = T>) -> T {
    /// Ends the simulation, also after a panic.
    struct Installed(Rc<Executor>);

    impl Drop for Installed {
        fn drop(&mut self) {
            self.0.kill(|_| true);
            environment::install(None);
            EXECUTOR.set(None);
        }
    }

    assert!(environment::current().is_none(), "simulations cannot be nested");
    let installed = Installed(Rc::new(Executor::new(seed)));
    EXECUTOR.set(Some(installed.0.clone()));
    environment::install(Some(installed.0.clone()));
    let main = pin!(main);
    installed.0.block_on(main)
}

/// Returns the time since the start of the simulation.
pub fn elapsed() -> Duration {
    executor().elapsed()
}

/// Occupies the current thread for `duration`. The calling task sees the clock advance at once.
pub fn spend(duration: Duration) {
    executor().spend(duration);
}

/// Waits until exactly `due`, while ordinary timers round up to a millisecond.
pub fn wait_until(due: Instant) -> Sleep {
    Sleep::in_virtual_time(due, due)
}

/// Calls `event` at exactly `due`, outside all processes. Events with the same time keep their order.
pub fn schedule(due: Instant, event: impl FnOnce() + 'static) {
    executor().schedule(due.0, Box::new(event));
}

/// Starts a task that need not be `Send` on the current thread.
pub fn spawn_local<T: 'static>(task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    let executor = executor();
    spawn_in(&*executor, executor.current_thread(), Box::pin(task))
}

/// Returns a hash of the time and the task of every step so far. Two runs of a seed must have the same hash.
pub fn trace_hash() -> u64 {
    executor().trace_hash()
}

/// A group of threads that pause and end together. Clones refer to the same process.
#[derive(Clone)]
pub struct Process {
    state: Rc<ProcessState>,
    main_thread: ThreadId,
}

impl Process {
    /// Starts a process without tasks.
    pub fn start() -> Process {
        let (state, main_thread) = executor().new_process();
        Process { state, main_thread }
    }

    /// Returns the process of the calling task. Its new tasks run on the current thread.
    pub fn current() -> Process {
        let executor = executor();
        Process { state: executor.current_process(), main_thread: executor.current_thread() }
    }

    /// Gives the process its network and its number of CPUs.
    #[cfg(feature = "net")]
    pub fn set_machine(&self, network: Rc<dyn crate::net::Network>, cpus: usize) {
        self.state.machine.replace(Some((network, cpus)));
    }

    /// Sets how long each [blocking work](crate::task::spawn_blocking_as) of this kind takes.
    pub fn set_duration(&self, kind: &'static str, duration: Duration) {
        self.state.durations.borrow_mut().insert(kind, duration);
    }

    /// Starts a task on the main thread.
    pub fn spawn<T: 'static>(&self, task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
        spawn_in(&*executor(), self.main_thread, Box::pin(task))
    }

    /// Drops all tasks, like `kill -9`. Call it from another process.
    pub fn kill(&self) {
        executor().kill(|process| Rc::ptr_eq(process, &self.state));
    }

    /// Stops or continues all threads, like `SIGSTOP` and `SIGCONT`.
    pub fn set_paused(&self, is_paused: bool) {
        self.state.is_paused.set(is_paused);
        executor().release_threads_of(&self.state);
    }

    /// Lets the worker with this name hang, or no worker.
    pub fn set_hung_worker(&self, name: Option<&'static str>) {
        self.state.hung_worker.set(name);
        executor().release_threads_of(&self.state);
    }

    /// Multiplies the time that remains of the work in progress, as if the machine changed its speed.
    pub fn scale_remaining_work(&self, factor: f64) {
        executor().scale_remaining_work(&self.state, factor);
    }

    /// Returns the time that the main thread has [spent](spend).
    pub fn busy_time(&self) -> Duration {
        executor().busy_time(self.main_thread)
    }
}

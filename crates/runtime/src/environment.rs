//! The replacement for tokio and the operating system that a thread may have installed.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::Waker;
use std::time::{Duration, Instant};

use futures_util::future::LocalBoxFuture;

/// Identifies a thread of an [`Environment`].
pub(crate) type ThreadId = usize;
/// The time of a timer, and a number that makes it unique.
pub(crate) type TimerId = (Duration, u64);

/// What the other modules need from a machine.
pub(crate) trait Environment {
    fn now(&self) -> Instant;
    fn since_boot(&self) -> Duration;
    /// Returns when an ordinary timer with this deadline fires.
    fn round_deadline(&self, deadline: Instant) -> Instant;
    fn set_timer(&self, due: Instant, waker: Waker) -> TimerId;
    fn cancel_timer(&self, timer: TimerId);
    fn random(&self) -> u64;
    fn current_thread(&self) -> ThreadId;
    fn new_thread(&self, name: &'static str) -> ThreadId;
    /// Returns the thread for blocking work of this kind, and occupies it for the time that the work takes.
    fn blocking_thread(&self, kind: &'static str) -> ThreadId;
    /// Returns whether the current thread is still within a blocking call that has already returned to its task.
    fn is_blocked(&self) -> bool;
    fn spawn(&self, thread: ThreadId, task: LocalBoxFuture<'static, ()>);
    #[cfg(feature = "net")]
    fn cpus(&self) -> usize;
    #[cfg(feature = "net")]
    fn network(&self) -> Rc<dyn crate::net::Network>;
}

thread_local! {
    static CURRENT: RefCell<Option<Rc<dyn Environment>>> = const { RefCell::new(None) };
}

#[inline]
pub(crate) fn current() -> Option<Rc<dyn Environment>> {
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

pub(crate) fn install(environment: Option<Rc<dyn Environment>>) {
    CURRENT.set(environment);
}

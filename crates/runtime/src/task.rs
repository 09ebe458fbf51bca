//! Tasks, and short work that may block.

use std::any::Any;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::{AbortHandle, Abortable};
use tokio::sync::oneshot;

use crate::environment::{self, Environment, ThreadId};

/// Starts a task on the current thread or thread pool.
///
/// # Panics
/// Panics outside a tokio runtime and a simulation.
#[track_caller]
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    match environment::current() {
        Some(environment) => spawn_in(&*environment, environment.current_thread(), Box::pin(task)),
        None => JoinHandle(Task::Tokio(tokio::spawn(task))),
    }
}

/// Runs `work` on a thread that may block. The work must not wait for a task.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    spawn_blocking_as("blocking", work)
}

/// Works like [`spawn_blocking`]. A simulation can give this `kind` of work a duration.
pub fn spawn_blocking_as<T: Send + 'static>(
    kind: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    match environment::current() {
        Some(environment) => spawn_in(&*environment, environment.blocking_thread(kind), Box::pin(async { work() })),
        None => JoinHandle(Task::Tokio(tokio::task::spawn_blocking(work))),
    }
}

pub(crate) fn spawn_in<T: 'static>(
    environment: &dyn Environment,
    thread: ThreadId,
    task: Pin<Box<dyn Future<Output = T>>>,
) -> JoinHandle<T> {
    let ((sender, output), (abort, registration)) = (oneshot::channel(), AbortHandle::new_pair());
    let task = async {
        let outcome = Abortable::new(task, registration).await;
        // The task may be detached.
        let _ = outcome.map(|output| sender.send(output));
    };
    environment.spawn(thread, Box::pin(task));
    JoinHandle(Task::Virtual(output, abort))
}

/// Starts tasks on a certain thread or thread pool.
#[derive(Clone, Debug)]
pub struct Handle(pub(crate) Target);

#[derive(Clone, Debug)]
pub(crate) enum Target {
    Tokio(tokio::runtime::Handle),
    Virtual(ThreadId),
}

impl Handle {
    /// Returns the handle for the threads of the calling task.
    ///
    /// # Panics
    /// Panics outside a tokio runtime and a simulation.
    pub fn current() -> Handle {
        Handle::try_current().unwrap_or_else(|| panic!("there is no runtime; call this within a tokio runtime"))
    }

    /// Works like [`Handle::current`], but returns `None` instead of panicking.
    pub fn try_current() -> Option<Handle> {
        match environment::current() {
            Some(environment) => Some(Handle(Target::Virtual(environment.current_thread()))),
            None => tokio::runtime::Handle::try_current().ok().map(|handle| Handle(Target::Tokio(handle))),
        }
    }

    /// Starts a task.
    pub fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        match (&self.0, environment::current()) {
            (Target::Tokio(handle), _) => JoinHandle(Task::Tokio(handle.spawn(task))),
            (Target::Virtual(thread), Some(environment)) => spawn_in(&*environment, *thread, Box::pin(task)),
            (Target::Virtual(_), None) => panic!("a handle has outlived its simulation"),
        }
    }
}

/// The future of a task's output. Dropping it lets the task continue.
#[derive(Debug)]
pub struct JoinHandle<T>(Task<T>);

#[derive(Debug)]
enum Task<T> {
    Tokio(tokio::task::JoinHandle<T>),
    Virtual(oneshot::Receiver<T>, AbortHandle),
}

impl<T> JoinHandle<T> {
    /// Cancels the task when it next waits.
    pub fn abort(&self) {
        match &self.0 {
            Task::Tokio(task) => task.abort(),
            Task::Virtual(_, abort) => abort.abort(),
        }
    }

    /// Returns a handle that cancels the task when it is dropped.
    pub fn abort_on_drop(self) -> AbortOnDrop<T> {
        AbortOnDrop(self)
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            Task::Tokio(task) => Pin::new(task).poll(context).map_err(|error| JoinError(Some(error))),
            Task::Virtual(output, _) => Pin::new(output).poll(context).map_err(|_| JoinError(None)),
        }
    }
}

/// The future of a task's output. Dropping it cancels the task.
#[derive(Debug)]
#[must_use]
pub struct AbortOnDrop<T>(JoinHandle<T>);

impl<T> AbortOnDrop<T> {
    /// Cancels a task whose output was not taken, and waits until it has ended.
    pub async fn shutdown(self) {
        self.0.abort();
        // The outcome is of no interest any more.
        let _ = self.await;
    }
}

impl<T> Future for AbortOnDrop<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context)
    }
}

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The error of a task that was cancelled or has panicked. In a simulation, a panic ends the whole run instead.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.as_ref().map_or_else(|| "the task was cancelled".to_owned(), ToString::to_string))]
pub struct JoinError(Option<tokio::task::JoinError>);

impl JoinError {
    /// Returns the payload of the panic, or `None` if the task was cancelled.
    pub fn into_panic(self) -> Option<Box<dyn Any + Send>> {
        self.0?.try_into_panic().ok()
    }
}

impl From<JoinError> for std::io::Error {
    fn from(error: JoinError) -> std::io::Error {
        std::io::Error::other(error)
    }
}

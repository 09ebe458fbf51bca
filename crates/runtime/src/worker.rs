//! Long-lived threads that may block, and their queues.
//!
//! A worker is an `async` function that awaits only the futures of this module. On a thread of its own, these futures
//! block, so the worker needs no executor. In a simulation they suspend the worker, which is a task there.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvError, SendError, TryRecvError};
pub use std::sync::mpsc::{RecvTimeoutError, TrySendError};
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::task::AtomicWaker;

use crate::{environment, time};

/// Starts a worker. The returned queue receives its output once it has dropped all its values, and closes if it panics.
///
/// # Errors
/// The operating system's error if it cannot create the thread.
pub fn spawn<T: Send + 'static>(
    name: &'static str,
    work: impl AsyncFnOnce() -> T + Send + 'static,
) -> io::Result<Receiver<T>> {
    let (sender, output) = channel();
    // The worker may be detached.
    let run = move || async move { drop(sender.send(work().await)) };
    if let Some(environment) = environment::current() {
        environment.spawn(environment.new_thread(name), Box::pin(run()));
    } else {
        let run = move || assert!(run().now_or_never().is_some(), "worker {name} has awaited a foreign future");
        std::thread::Builder::new().name(name.into()).spawn(run)?;
    }
    Ok(output)
}

/// Marks the end of a blocking call, before its result is published. A simulation lets the call's duration pass here.
pub async fn returned() {
    poll_fn(|context| {
        if environment::current().is_none_or(|environment| !environment.is_blocked()) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Creates a queue without a bound of its own.
pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let ((sender, receiver), waker) = (mpsc::channel(), Arc::<AtomicWaker>::default());
    (Sender(sender, WakeOnDrop(waker.clone())), Receiver(receiver, waker))
}

/// Creates a queue for up to `bound` messages, which must be at least 1.
pub fn sync_channel<T>(bound: usize) -> (SyncSender<T>, Receiver<T>) {
    let ((sender, receiver), waker) = (mpsc::sync_channel(bound), Arc::<AtomicWaker>::default());
    (SyncSender(sender, WakeOnDrop(waker.clone())), Receiver(receiver, waker))
}

#[derive(Clone)]
struct WakeOnDrop(Arc<AtomicWaker>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.wake();
    }
}

/// The sending side of a [`channel`].
pub struct Sender<T>(mpsc::Sender<T>, WakeOnDrop);

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Sender(self.0.clone(), self.1.clone())
    }
}

impl<T> Sender<T> {
    /// Queues a message. Fails if the receiver is gone.
    pub fn send(&self, message: T) -> Result<(), SendError<T>> {
        self.0.send(message).inspect(|()| self.1.0.wake())
    }
}

/// The sending side of a [`sync_channel`].
pub struct SyncSender<T>(mpsc::SyncSender<T>, WakeOnDrop);

impl<T> Clone for SyncSender<T> {
    fn clone(&self) -> Self {
        SyncSender(self.0.clone(), self.1.clone())
    }
}

impl<T> SyncSender<T> {
    /// Queues a message. Fails if the queue is full or the receiver is gone.
    pub fn try_send(&self, message: T) -> Result<(), TrySendError<T>> {
        self.0.try_send(message).inspect(|()| self.1.0.wake())
    }

    /// Waits until the message is queued. Fails if the receiver is gone. Only a worker may call this method.
    pub async fn send(&self, mut message: T) -> Result<(), SendError<T>> {
        if environment::current().is_none() {
            return self.0.send(message);
        }
        loop {
            message = match self.try_send(message) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Disconnected(message)) => return Err(SendError(message)),
                Err(TrySendError::Full(message)) => message,
            };
            time::sleep(Duration::ZERO).await;
        }
    }
}

/// The receiving side of a queue. Only a worker may wait for it.
pub struct Receiver<T>(mpsc::Receiver<T>, Arc<AtomicWaker>);

impl<T> Receiver<T> {
    /// Waits for a message. Fails once the queue is empty and all senders are gone.
    pub async fn recv(&self) -> Result<T, RecvError> {
        if environment::current().is_none() {
            return self.0.recv();
        }
        poll_fn(|context| {
            self.1.register(context.waker());
            match self.0.try_recv() {
                Err(TryRecvError::Empty) => Poll::Pending,
                outcome => Poll::Ready(outcome.map_err(|_| RecvError)),
            }
        })
        .await
    }

    /// Works like [`Receiver::recv`], but also fails after `timeout`.
    pub async fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        if environment::current().is_none() {
            return self.0.recv_timeout(timeout);
        }
        Ok(time::timeout(timeout, self.recv()).await.map_err(|_| RecvTimeoutError::Timeout)??)
    }

    /// Returns the messages that are waiting.
    pub fn try_iter(&self) -> impl Iterator<Item = T> {
        self.0.try_iter()
    }
}

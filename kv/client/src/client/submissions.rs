//! The queue of requests from the callers to the driver. The window bounds its length.
//!
//! tokio's channel would do, but it spreads over many cache lines. A program with thousands of clients then spends a
//! twentieth of its time in it.

use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use runtime::time::Instant;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::request_tracker::{Outcome, RequestKind, Waiter};

/// A caller that waits for a response.
pub(super) struct Caller {
    pub(super) response: oneshot::Sender<Outcome>,
    /// The caller's slot in the window, or `None` for the client's internal requests.
    pub(super) _permit: Option<OwnedSemaphorePermit>,
}

impl Waiter for Caller {
    fn is_cancelled(&self) -> bool {
        self.response.is_closed()
    }
}

/// A request from a caller to the driver.
pub(super) struct Submission {
    pub(super) kind: RequestKind,
    pub(super) deadline: Instant,
    pub(super) caller: Caller,
}

#[derive(Default)]
pub(super) struct Submissions(Mutex<State>);

#[derive(Default)]
struct State {
    waiting: Vec<Submission>,
    /// Whether the driver must run although nothing was submitted.
    is_notified: bool,
    is_closed: bool,
    driver: Option<Waker>,
}

impl Submissions {
    /// Queues a request. Returns false if the queue is closed.
    pub(super) fn push(&self, submission: Submission) -> bool {
        self.change(|state| state.waiting.push(submission))
    }

    /// Makes the driver look at its state again.
    pub(super) fn notify(&self) {
        self.change(|state| state.is_notified = true);
    }

    /// Rejects further requests, and stops the driver.
    pub(super) fn close(&self) {
        self.change(|state| state.is_closed = true);
    }

    fn change(&self, change: impl FnOnce(&mut State)) -> bool {
        let mut state = self.0.lock();
        if state.is_closed {
            return false;
        }
        change(&mut state);
        let driver = state.driver.take();
        drop(state);
        driver.into_iter().for_each(Waker::wake);
        true
    }

    /// Moves the waiting requests to `taken`, which must be empty. Returns whether the queue is still open.
    pub(super) fn poll_take(&self, context: &mut Context<'_>, taken: &mut Vec<Submission>) -> Poll<bool> {
        let mut state = self.0.lock();
        if std::mem::take(&mut state.is_notified) || state.is_closed || !state.waiting.is_empty() {
            std::mem::swap(&mut state.waiting, taken);
            return Poll::Ready(!state.is_closed);
        }
        state.driver = Some(context.waker().clone());
        Poll::Pending
    }
}

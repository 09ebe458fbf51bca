//! The client of a queued write, and the response that it waits for.

use std::sync::Arc;

use kv_api::Reply;
use kv_machine::AuthState;

use tokio::sync::oneshot;

use super::Deadline;
use crate::error::Error;
use crate::memory::Reservation;

pub(super) struct Waiter {
    /// The version of the users that authorized the write.
    pub(super) users: Arc<AuthState>,
    pub(super) deadline: Deadline,
    pub(super) response: oneshot::Sender<Response>,
    pub(super) _memory: Option<Reservation>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Response {
    Done(Result<Reply, Error>),
    /// The write was not applied, because the users have changed or because its entry has reached a limit. The client
    /// checks its permissions again.
    NotExecuted,
}

impl Waiter {
    pub(super) fn respond(self, response: Response) {
        // The client may be gone.
        let _ = self.response.send(response);
    }
}

/// Completes once all these clients have left.
pub(super) async fn all_left<T>(items: &mut [T], waiter_of: fn(&mut T) -> &mut Waiter) {
    for item in items {
        waiter_of(item).response.closed().await;
    }
}

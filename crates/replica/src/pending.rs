//! Tracks this node's pending client requests.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use consensus_api::{Applied, LogIndex, NodeId, Rejection, RequestId};
use parking_lot::Mutex;
use tokio::sync::oneshot;

#[derive(Debug)]
pub(crate) enum Response {
    Applied(Applied),
    /// The request may have been applied, or may yet be.
    Unknown,
    /// A read may be served at this index.
    Ready(LogIndex),
    /// The request was definitely not applied.
    Rejected(Rejection),
    Stopped(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaits {
    /// The state machine applies the request's entry.
    Entry,
    /// The state machine reaches an index.
    Index,
}

/// A bounded map of pending requests, keyed by sequence number.
pub(crate) struct Pending {
    node: NodeId,
    boot: u64,
    next: AtomicU64,
    requests_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    waiting: HashMap<u64, (Awaits, oneshot::Sender<Response>)>,
    stopped: Option<String>,
}

impl Pending {
    pub(crate) fn new(node: NodeId, boot: u64, requests_max: usize) -> Pending {
        Pending { node, boot, next: AtomicU64::new(1), requests_max, state: Mutex::default() }
    }

    /// Assigns an id to a request, and returns a receiver for its outcome. Fails if too many requests are pending or
    /// the replica has stopped.
    pub(crate) fn register(&self, awaits: Awaits) -> Result<(RequestId, oneshot::Receiver<Response>), Response> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        if let Some(reason) = &state.stopped {
            return Err(Response::Stopped(reason.clone()));
        }
        if state.waiting.len() >= self.requests_max {
            return Err(Response::Rejected(Rejection::Busy));
        }
        let sequence = self.next.fetch_add(1, Ordering::Relaxed);
        state.waiting.insert(sequence, (awaits, sender));
        Ok((RequestId { origin: self.node, boot: self.boot, sequence }, receiver))
    }

    /// Completes requests. Ignores unknown ids, and ids from other processes.
    pub(crate) fn respond(&self, responses: impl IntoIterator<Item = (RequestId, Response)>) {
        let mut state = self.state.lock();
        for (id, response) in responses {
            if id.origin == self.node
                && id.boot == self.boot
                && let Some((_, sender)) = state.waiting.remove(&id.sequence)
            {
                // The client may have given up.
                let _ = sender.send(response);
            }
        }
    }

    /// Reports an unknown outcome to all requests that wait for an entry: a snapshot has replaced entries that this
    /// node will never apply individually.
    pub(crate) fn fail_pending_entries(&self) {
        for (_, (_, sender)) in self.state.lock().waiting.extract_if(|_, (awaits, _)| *awaits == Awaits::Entry) {
            // The client may have given up.
            let _ = sender.send(Response::Unknown);
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.state.lock().waiting.len()
    }

    pub(crate) fn remove(&self, id: RequestId) {
        self.state.lock().waiting.remove(&id.sequence);
    }

    /// Fails all current and future requests with `reason`. If called again, it keeps the first reason.
    pub(crate) fn stop(&self, reason: &str) {
        let mut state = self.state.lock();
        let reason = state.stopped.get_or_insert_with(|| reason.to_owned()).clone();
        for (_, (_, sender)) in state.waiting.drain() {
            let _ = sender.send(Response::Stopped(reason.clone()));
        }
    }

    /// Returns why the replica has stopped, or `None` if it is running.
    pub(crate) fn stopped(&self) -> Option<String> {
        self.state.lock().stopped.clone()
    }
}

//! Client requests of this node that wait for an answer.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use consensus_api::{Applied, LogIndex, NodeId, Rejection, RequestId};
use tokio::sync::oneshot;

#[derive(Debug)]
pub(crate) enum Answer {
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

/// Waiting requests by sequence number. Their number is bounded.
pub(crate) struct Pending {
    node: NodeId,
    boot: u64,
    next: AtomicU64,
    requests_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    waiting: HashMap<u64, (Awaits, oneshot::Sender<Answer>)>,
    stopped: Option<String>,
}

impl Pending {
    pub(crate) fn new(node: NodeId, boot: u64, requests_max: usize) -> Pending {
        Pending { node, boot, next: AtomicU64::new(1), requests_max, state: Mutex::default() }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        // A panic cannot leave the map inconsistent.
        self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Assigns an id to a request and waits for its answer. Fails if too many requests wait or the replica has stopped.
    pub(crate) fn register(&self, awaits: Awaits) -> Result<(RequestId, oneshot::Receiver<Answer>), Answer> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.lock();
        if let Some(reason) = &state.stopped {
            return Err(Answer::Stopped(reason.clone()));
        }
        if state.waiting.len() >= self.requests_max {
            return Err(Answer::Rejected(Rejection::Busy));
        }
        let sequence = self.next.fetch_add(1, Ordering::Relaxed);
        state.waiting.insert(sequence, (awaits, sender));
        Ok((RequestId { origin: self.node, boot: self.boot, sequence }, receiver))
    }

    /// Answers requests. Ignores unknown ids, and those of other nodes or earlier runs of this node.
    pub(crate) fn answer(&self, answers: impl IntoIterator<Item = (RequestId, Answer)>) {
        let mut state = self.lock();
        for (id, answer) in answers {
            if id.origin == self.node
                && id.boot == self.boot
                && let Some((_, sender)) = state.waiting.remove(&id.sequence)
            {
                // The client may have given up.
                let _ = sender.send(answer);
            }
        }
    }

    /// Answers all requests that wait for an entry with an unknown outcome: a snapshot has replaced entries that this
    /// node will never apply one by one.
    pub(crate) fn fail_pending_entries(&self) {
        for (_, (_, sender)) in self.lock().waiting.extract_if(|_, (awaits, _)| *awaits == Awaits::Entry) {
            // The client may have given up.
            let _ = sender.send(Answer::Unknown);
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().waiting.len()
    }

    pub(crate) fn remove(&self, id: RequestId) {
        self.lock().waiting.remove(&id.sequence);
    }

    /// Answers all requests, present and future, with the reason of the stop. The first reason stays.
    pub(crate) fn stop(&self, reason: &str) {
        let mut state = self.lock();
        let reason = state.stopped.get_or_insert_with(|| reason.to_owned()).clone();
        for (_, (_, sender)) in state.waiting.drain() {
            let _ = sender.send(Answer::Stopped(reason.clone()));
        }
    }

    /// The reason of the stop, if the replica has stopped.
    pub(crate) fn stopped(&self) -> Option<String> {
        self.lock().stopped.clone()
    }
}

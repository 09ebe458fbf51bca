//! Tracks this node's pending client requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use consensus_api::{Applied, LogIndex, MonoTime, NodeId, Rejection, RequestId, SharedEntry};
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
    waiting: BTreeMap<u64, Waiter>,
    /// The deadlines of the waiting proposals that the engine has.
    deadlines: BTreeSet<(MonoTime, u64)>,
    /// The proposals that the engine has, and whose callers have left.
    abandoned: Vec<u64>,
    stopped: Option<String>,
}

struct Waiter {
    awaits: Awaits,
    sender: oneshot::Sender<Response>,
    /// The deadline of a proposal, once the engine has it.
    deadline: Option<MonoTime>,
}

impl State {
    fn take(&mut self, sequence: u64) -> Option<Waiter> {
        let waiter = self.waiting.remove(&sequence)?;
        if let Some(deadline) = waiter.deadline {
            self.deadlines.remove(&(deadline, sequence));
        }
        Some(waiter)
    }

    fn abandon(&mut self, sequence: u64) -> Option<Waiter> {
        self.take(sequence).inspect(|waiter| self.abandoned.extend(waiter.deadline.map(|_| sequence)))
    }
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
        let id = self.next_id();
        state.waiting.insert(id.sequence, Waiter { awaits, sender, deadline: None });
        Ok((id, receiver))
    }

    pub(crate) fn next_id(&self) -> RequestId {
        RequestId { origin: self.node, boot: self.boot, sequence: self.next.fetch_add(1, Ordering::Relaxed) }
    }

    /// Completes requests. Ignores unknown ids, and ids from other processes.
    pub(crate) fn respond(&self, responses: impl IntoIterator<Item = (RequestId, Response)>) {
        for (id, response) in responses.into_iter().filter(|(id, _)| id.origin == self.node && id.boot == self.boot) {
            // Release the lock first. The client's thread may run at once, and needs the lock.
            let waiter = self.state.lock().take(id.sequence);
            if let Some(Waiter { sender, .. }) = waiter {
                // The client may have given up.
                let _ = sender.send(response);
            }
        }
    }

    /// Completes the requests of these entries with their replies.
    pub(crate) fn respond_applied(&self, entries: &[SharedEntry], replies: Vec<Bytes>) {
        self.respond(entries.iter().zip(replies).filter_map(|(entry, reply)| {
            Some((entry.payload.request_id()?, Response::Applied(Applied { index: entry.index, reply })))
        }));
    }

    /// Reports an unknown outcome to all requests that wait for an entry: a snapshot has replaced entries that this
    /// node will never apply individually.
    pub(crate) fn fail_pending_entries(&self) {
        let mut state = self.state.lock();
        let of_entries = state.waiting.iter().filter(|(_, waiter)| waiter.awaits == Awaits::Entry);
        let sequences: Vec<u64> = of_entries.map(|(sequence, _)| *sequence).collect();
        for Waiter { sender, .. } in sequences.into_iter().filter_map(|sequence| state.abandon(sequence)) {
            // The client may have given up.
            let _ = sender.send(Response::Unknown);
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.state.lock().waiting.len()
    }

    pub(crate) fn remove(&self, id: RequestId) {
        self.state.lock().abandon(id.sequence);
    }

    /// Records that the engine gets a proposal. Returns false, and records nothing, if its caller has left.
    pub(crate) fn begin_proposal(&self, id: RequestId, deadline: MonoTime) -> bool {
        let mut state = self.state.lock();
        let Some(waiter) = state.waiting.get_mut(&id.sequence) else { return false };
        waiter.deadline = Some(deadline);
        state.deadlines.insert((deadline, id.sequence))
    }

    /// Returns the proposals whose callers have left or whose deadlines have passed, in ascending order. The deadline counts
    /// by itself, because after a pause of the process the engine may run before a caller's timer.
    pub(crate) fn take_abandoned(&self, now: MonoTime) -> Vec<RequestId> {
        let mut state = self.state.lock();
        while let Some((_, sequence)) = state.deadlines.first().copied().filter(|(deadline, _)| *deadline <= now) {
            state.deadlines.pop_first();
            state.abandoned.push(sequence);
        }
        state.abandoned.sort_unstable();
        state.abandoned.drain(..).map(|sequence| RequestId { origin: self.node, boot: self.boot, sequence }).collect()
    }

    /// Fails all current and future requests with `reason`. If called again, it keeps the first reason.
    pub(crate) fn stop(&self, reason: &str) {
        let mut state = self.state.lock();
        let reason = state.stopped.get_or_insert_with(|| reason.to_owned()).clone();
        for Waiter { sender, .. } in std::mem::take(&mut state.waiting).into_values() {
            let _ = sender.send(Response::Stopped(reason.clone()));
        }
    }

    /// Returns why the replica has stopped, or `None` if it is running.
    pub(crate) fn stopped(&self) -> Option<String> {
        self.state.lock().stopped.clone()
    }
}

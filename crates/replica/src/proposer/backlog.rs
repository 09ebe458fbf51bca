//! Orders the writes that wait for room in the window, and removes those that have waited too long. This module reads no
//! clock.
//!
//! Each client gets the same number of bytes (Demers, Keshav and Shenker, "Analysis and Simulation of a Fair Queueing
//! Algorithm", SIGCOMM 1989), so the rare or small writes of a quiet client pass a flood. The connections of a client divide its
//! bytes by the same rule, so more connections gain nothing. Within a connection, the oldest write goes first.
//!
//! While callers give up, a write that has waited for a quarter of their patience is late. It goes last within its flow, and
//! after the writes of new flows. Otherwise a standing queue would serve only the callers that are about to leave (Maurer,
//! "Fail at Scale", ACM Queue, 2015).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::Queue;
use runtime::time::Instant;
use tokio::sync::oneshot;

use super::window::PRESSURE_MEMORY;
use super::{Class, Flow, Target, Write};
use crate::pressure::WAIT_TARGET;

/// The time between two sweeps. A sweep sorts the whole backlog, so a write costs little while no write waits this long.
const SWEEP_INTERVAL: Duration = Duration::from_millis(25);

/// The replies to the first commands of a write.
pub(super) struct Replies<R> {
    pub(super) replies: Vec<R>,
    /// Where the further replies arrive, if the write was divided.
    pub(super) rest: Option<oneshot::Receiver<Replies<R>>>,
}

/// A write that has no entry yet.
pub(super) struct Waiting<T: Target> {
    pub(super) write: Write<T>,
    pub(super) bytes: usize,
    pub(super) reply: oneshot::Sender<Replies<T::Reply>>,
    arrived_at: Instant,
    /// How many bytes each competitor gets until the first command is served.
    rank_bytes: usize,
}

impl<T: Target> Waiting<T> {
    pub(super) fn new(write: Write<T>, bytes: usize, now: Instant, reply: oneshot::Sender<Replies<T::Reply>>) -> Self {
        Waiting { write, bytes, reply, arrived_at: now, rank_bytes: 0 }
    }

    pub(super) fn refuse(self, target: &T, queue: Queue, now: Instant) {
        let refuse = |command| target.refused(command, queue, now - self.arrived_at);
        // The caller may have left.
        let _ = self.reply.send(Replies { replies: self.write.commands.into_iter().map(refuse).collect(), rest: None });
    }

    /// Returns whether half of the timeout has passed. The other half is for the commit.
    fn is_overdue(&self, now: Instant) -> bool {
        now - self.arrived_at >= self.write.deadline - now
    }
}

/// Divides bytes equally among competitors, which are clients or the connections of one client.
#[derive(Default)]
struct Shares {
    /// The bytes that each waiting competitor has got, on a scale on which a new competitor starts at `fair_bytes`.
    served_bytes: BTreeMap<u64, usize>,
    /// What a competitor would have got if it had always waited, and all had been served at once.
    fair_bytes: usize,
}

impl Shares {
    fn charge(&mut self, competitor: u64, bytes: usize) {
        self.fair_bytes += bytes.div_ceil(self.served_bytes.len().max(1));
        self.served_bytes.entry(competitor).and_modify(|served| *served += bytes);
    }

    /// Interleaves the writes of the competitors, each of which has its own writes in order.
    fn sort<T: Target>(
        &mut self,
        writes: &mut [Waiting<T>],
        competitor_of: fn(Flow) -> u64,
        is_late: impl Fn(&Waiting<T>) -> bool,
    ) {
        let (before, mut ends) = (std::mem::take(&mut self.served_bytes), BTreeMap::new());
        for waiting in writes.iter_mut() {
            let competitor = competitor_of(waiting.write.flow);
            let end = ends.entry(competitor).or_insert_with(|| {
                // A competitor saves no credit while its writes go last.
                let least = self.fair_bytes.saturating_sub(waiting.bytes);
                let served = before.get(&competitor).map_or(self.fair_bytes, |it| least.max(*it));
                *self.served_bytes.entry(competitor).or_insert(served)
            });
            let start = if is_late(waiting) { self.fair_bytes.max(*end) } else { *end };
            waiting.rank_bytes = start + waiting.write.commands.first().map_or(0, T::size_bytes);
            *end += waiting.bytes;
        }
        writes.sort_by_key(|waiting| (waiting.rank_bytes, is_late(waiting), waiting.arrived_at));
    }
}

pub(super) struct Backlog<T: Target> {
    writes: VecDeque<Waiting<T>>,
    clients: Shares,
    /// The shares of each waiting client's connections.
    connections: BTreeMap<u64, Shares>,
    /// The longest wait after which a write was recently refused or left by its caller, and when that was.
    patience: Option<(Duration, Instant)>,
    next_sweep: Instant,
}

impl<T: Target> Backlog<T> {
    pub(super) fn new(now: Instant) -> Backlog<T> {
        let (writes, clients, connections) = Default::default();
        Backlog { writes, clients, connections, patience: None, next_sweep: now + SWEEP_INTERVAL }
    }

    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    pub(super) fn next_sweep(&self) -> Instant {
        self.next_sweep
    }

    /// Adds new writes. They get their turn with the next sweep, or earlier if the window has room for all.
    pub(super) fn extend(&mut self, arrivals: Vec<Waiting<T>>) {
        let mut urgent = Vec::new();
        self.writes.reserve(arrivals.len());
        for waiting in arrivals {
            if waiting.write.class == Class::Urgent { urgent.push(waiting) } else { self.writes.push_back(waiting) }
        }
        urgent.into_iter().rev().for_each(|waiting| self.writes.push_front(waiting));
    }

    /// Takes the first write whose caller still waits.
    pub(super) fn pop(&mut self, now: Instant) -> Option<Waiting<T>> {
        loop {
            let waiting = self.writes.pop_front()?;
            if !waiting.reply.is_closed() {
                return Some(waiting);
            }
            self.on_given_up(&waiting, now);
        }
    }

    fn on_given_up(&mut self, waiting: &Waiting<T>, now: Instant) {
        self.patience = self.patience.max(Some((now - waiting.arrived_at, now)));
    }

    pub(super) fn put_back(&mut self, waiting: Waiting<T>) {
        self.writes.push_front(waiting);
    }

    /// Records that a flow has got these bytes of the window.
    pub(super) fn charge(&mut self, flow: Flow, bytes: usize) {
        self.clients.charge(flow.client, bytes);
        self.connections.entry(flow.client).and_modify(|shares| shares.charge(flow.connection, bytes));
    }

    /// If a sweep is due, drops the writes whose callers have left, passes the overdue writes to `refuse`, and sorts the rest.
    pub(super) fn sweep(&mut self, now: Instant, mut refuse: impl FnMut(Waiting<T>)) {
        if now < self.next_sweep {
            return;
        }
        self.next_sweep = now + SWEEP_INTERVAL;
        self.patience.take_if(|(_, at)| now - *at >= PRESSURE_MEMORY);
        let mut kept = Vec::with_capacity(self.writes.len());
        for waiting in std::mem::take(&mut self.writes) {
            if waiting.write.class == Class::Urgent || !(waiting.reply.is_closed() || waiting.is_overdue(now)) {
                kept.push(waiting);
                continue;
            }
            self.on_given_up(&waiting, now);
            if !waiting.reply.is_closed() {
                refuse(waiting);
            }
        }
        self.sort(&mut kept, now);
        self.writes = kept.into();
    }

    fn sort(&mut self, writes: &mut [Waiting<T>], now: Instant) {
        let wait_max = self.patience.map_or(Duration::MAX, |(patience, _)| (patience / 4).max(WAIT_TARGET));
        let is_late = |waiting: &Waiting<T>| now - waiting.arrived_at > wait_max;
        let is_normal = |waiting: &Waiting<T>| waiting.write.class == Class::Normal;
        writes.sort_by_key(|waiting| {
            (is_normal(waiting), waiting.write.flow.client, is_late(waiting), waiting.arrived_at)
        });
        let urgent = writes.partition_point(|waiting| !is_normal(waiting));
        let (normal, mut before) = (&mut writes[urgent..], std::mem::take(&mut self.connections));
        for of_client in normal.chunk_by_mut(|one, next| one.write.flow.client == next.write.flow.client) {
            let client = of_client[0].write.flow.client;
            let shares = self.connections.entry(client).or_insert(before.remove(&client).unwrap_or_default());
            shares.sort(of_client, |flow| flow.connection, is_late);
        }
        self.clients.sort(normal, |flow| flow.client, is_late);
    }
}

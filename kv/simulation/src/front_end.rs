//! A model of what a node does between its clients and its engine.
//!
//! ```text
//!   request ──▶ the clients' threads ──▶ throttle ──▶ entry or barrier ──▶ engine ─┬─▶ response
//!                                                            ▲                     └─ no leader ─┐
//!                                                            └───────────────────────────────────┘
//! ```
//!
//! The rules and their constants are those of `kv-core`'s throttle and write queue, and of the replica's handle.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{EngineSet, MonoTime, NodeId, ReadMode, Rejection};
use kv_api::protocol::Consistency;
use kv_api::{Batch, Command, Expect};
use kv_service::ReplicaSettings;
use scenario::Protocol;
use simulator::world::Response;

use crate::clients::Attempt;
use crate::simulation::{Event, Simulated, Simulation, invalid};

/// The longest time between two batches while requests wait.
const WAIT_MAX: Duration = Duration::from_millis(5);
/// A larger write, or one with a shorter timeout, gets an entry of its own.
const SHARED_BYTES_MAX: usize = 8 << 10;
const SHARED_TIMEOUT_MIN: Duration = Duration::from_millis(250);
/// The size at which a batch of writes is divided.
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// The number of connections that a thread serves before it starts a batch.
const CONNECTIONS_PER_TURN: u64 = 61;
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How long beyond an election timeout a request waits for a leader.
const LEADER_WAIT_MARGIN: Duration = Duration::from_secs(1);
/// How long a read may stay unanswered after another leader is elected.
const NEW_LEADER_GRACE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Write,
    Read,
}

/// An entry or a read barrier, with the requests that wait for it.
pub(crate) struct Request {
    attempts: Vec<Attempt>,
    /// The entry. A barrier has none.
    data: Option<Bytes>,
    /// The number of the permit that it holds, if any.
    permit: Option<u64>,
    issued_at: MonoTime,
    /// Until when it waits for a leader.
    leader_deadline: Option<MonoTime>,
}

/// The requests of one kind that wait for a batch.
#[derive(Default)]
struct Throttle {
    waiting: Vec<Attempt>,
    /// The permits that are taken, each with the time at which its batch times out.
    permits: BTreeMap<u64, MonoTime>,
    batches: u64,
    last_start: MonoTime,
}

pub(crate) struct FrontEnd {
    settings: ReplicaSettings,
    /// When the clients' threads have read all requests so far.
    busy_until_ns: u64,
    throttles: [Throttle; 2],
    /// The requests that have found no leader, or a paused process.
    retries: Vec<Request>,
}

impl FrontEnd {
    pub(crate) fn new(settings: ReplicaSettings) -> FrontEnd {
        FrontEnd { settings, busy_until_ns: 0, throttles: Default::default(), retries: Vec::new() }
    }

    pub(crate) fn engines(&self) -> EngineSet {
        self.settings.engine.engines()
    }
}

impl Request {
    fn kind(&self) -> Kind {
        if self.data.is_some() { Kind::Write } else { Kind::Read }
    }
}

impl Simulation<'_> {
    fn front_end(&mut self, node: NodeId) -> &mut FrontEnd {
        self.front_ends.get_mut(&node).unwrap_or_else(|| unreachable!("there is no node {node}"))
    }

    fn throttle(&mut self, node: NodeId, kind: Kind) -> &mut Throttle {
        let now = self.now();
        let throttle = &mut self.front_end(node).throttles[kind as usize];
        throttle.permits.retain(|_, deadline| *deadline > now);
        throttle
    }

    /// Forgets everything that a node had in progress.
    pub(crate) fn reset_front_end(&mut self, node: NodeId) {
        *self.front_end(node) = FrontEnd::new(self.front_ends[&node].settings.clone());
        self.requests.retain(|id, _| id.origin != node);
    }

    /// Returns the time of the clients' threads for one request of a load.
    fn request_ns(&self, load: usize) -> u64 {
        let (model, is_shared) = (&self.scenario.model, self.loads[load].shape.shares_connections);
        let costs = model.clients.of(self.scenario.protocol);
        (if is_shared { costs.shared_request_ns } else { costs.request_ns }) / model.client_threads
    }

    /// Passes a request that a client has just sent to the threads of a node.
    pub(crate) fn receive(&mut self, node: NodeId, attempt: Attempt) {
        let (arrival, cost_ns) = (self.now() + self.one_way(), self.request_ns(attempt.load));
        let front_end = self.front_end(node);
        front_end.busy_until_ns = front_end.busy_until_ns.max(arrival.micros * 1000) + cost_ns;
        let read_at = MonoTime::default() + Duration::from_nanos(front_end.busy_until_ns);
        // A node gives up on a request before a patient client does, but the Rust client then repeats it.
        let gives_up_at = read_at + front_end.settings.request_timeout;
        if self.scenario.protocol != Protocol::Native
            && let Some(operation) = self.operation(attempt)
        {
            operation.deadline = operation.deadline.min(gives_up_at);
        }
        self.schedule(read_at, Event::Arrive(node, attempt));
    }

    pub(crate) fn on_arrival(&mut self, node: NodeId, attempt: Attempt) -> Simulated {
        let (shape, protocol) = (self.loads[attempt.load].shape, self.scenario.protocol);
        let Some(started) = self.operation(attempt).map(|operation| &operation.started) else { return Ok(()) };
        let (kind, is_shared) = match &started.put {
            Some((key, value)) if !started.reads => {
                let is_small = key.len() + value.len() <= SHARED_BYTES_MAX && shape.timeout >= SHARED_TIMEOUT_MIN;
                (Kind::Write, is_small || protocol == Protocol::Etcd)
            }
            _ => (Kind::Read, protocol != Protocol::Http),
        };
        if kind == Kind::Read && shape.consistency == Consistency::Stale {
            match self.world.is_up(node) {
                true => self.schedule(self.now() + self.one_way(), Event::Respond(attempt, true)),
                false => self.schedule(self.now() + RETRY_PAUSE, Event::Arrive(node, attempt)),
            }
            return Ok(());
        }
        if !is_shared {
            return self.issue_batch(node, kind, vec![attempt], None);
        }
        let throttle = self.throttle(node, kind);
        throttle.waiting.push(attempt);
        if throttle.waiting.len() == 1 {
            self.schedule_batch(node, kind);
        }
        Ok(())
    }

    /// Returns the number of batches in progress at which further requests wait, and whether they then wait at most
    /// [`WAIT_MAX`].
    fn permits_max(&self, kind: Kind) -> (usize, bool) {
        match (kind, self.scenario.protocol) {
            (Kind::Read, _) => (1, true),
            (Kind::Write, Protocol::Etcd) => (4, false),
            (Kind::Write, _) => (2, true),
        }
    }

    /// Returns the earliest time at which the next batch may start, unless a permit is returned before.
    fn batch_due(&mut self, node: NodeId, kind: Kind) -> MonoTime {
        let ((permits_max, is_bounded), now) = (self.permits_max(kind), self.now());
        let throttle = self.throttle(node, kind);
        match throttle.permits.values().min() {
            _ if throttle.permits.len() < permits_max => now,
            Some(deadline) if !is_bounded => *deadline,
            _ => throttle.last_start + WAIT_MAX,
        }
    }

    fn schedule_batch(&mut self, node: NodeId, kind: Kind) {
        let Some(&Attempt { load, .. }) = self.throttle(node, kind).waiting.first() else { return };
        // The thread first reads the other requests that have arrived.
        let mut read_at = MonoTime::default() + Duration::from_nanos(self.front_end(node).busy_until_ns);
        if !self.loads[load].shape.shares_connections {
            read_at = read_at.min(self.now() + Duration::from_nanos(CONNECTIONS_PER_TURN * self.request_ns(load)));
        }
        let has_others = read_at > self.now() + self.one_way() + Duration::from_nanos(self.request_ns(load));
        let due = self.batch_due(node, kind).max(if has_others { read_at } else { self.now() });
        self.schedule(due, Event::StartBatch(node, kind));
    }

    pub(crate) fn start_batch(&mut self, node: NodeId, kind: Kind) -> Simulated {
        let (now, permits_max) = (self.now(), self.permits_max(kind).0);
        let (due, deadline) = (self.batch_due(node, kind), now + self.front_end(node).settings.request_timeout);
        let throttle = self.throttle(node, kind);
        // The event of a later batch follows.
        if throttle.waiting.is_empty() || due > now {
            return Ok(());
        }
        (throttle.batches, throttle.last_start) = (throttle.batches + 1, now);
        let permit = (throttle.permits.len() < permits_max).then_some(throttle.batches);
        throttle.permits.extend(permit.map(|permit| (permit, deadline)));
        let attempts = std::mem::take(&mut throttle.waiting);
        self.issue_batch(node, kind, attempts, permit)
    }

    /// Passes these requests to the engine: reads as one barrier, and writes in as few entries as possible. The last
    /// entry gets the permit.
    fn issue_batch(&mut self, node: NodeId, kind: Kind, all: Vec<Attempt>, permit: Option<u64>) -> Simulated {
        let issued_at = self.now();
        let request = |attempts, data, permit| Request { attempts, data, permit, issued_at, leader_deadline: None };
        if kind == Kind::Read {
            return self.issue(node, request(all, None, permit));
        }
        let (mut attempts, mut requests, mut bytes) = (Vec::new(), Vec::with_capacity(all.len()), 0);
        for attempt in all {
            let Some((key, value)) = self.operation(attempt).and_then(|it| it.started.put.clone()) else { continue };
            if bytes > ENTRY_BYTES_MAX || requests.len() == Batch::REQUESTS_MAX {
                let data = Batch { requests: std::mem::take(&mut requests) }.encode().map_err(invalid)?;
                self.issue(node, request(std::mem::take(&mut attempts), Some(data), None))?;
                bytes = 0;
            }
            bytes += key.len() + value.len();
            attempts.push(attempt);
            requests
                .push(Command::Put { key: key.into_bytes().into(), value: value.into(), expect: Expect::Any }.into());
        }
        let data = Batch { requests }.encode().map_err(invalid)?;
        self.issue(node, request(attempts, Some(data), permit))
    }

    fn issue(&mut self, node: NodeId, mut request: Request) -> Simulated {
        request.attempts.retain(|attempt| self.operation(*attempt).is_some());
        let Some(&Attempt { load, .. }) = request.attempts.first() else {
            self.finish(node, request, false);
            return Ok(());
        };
        let id = match &request.data {
            Some(data) => self.world.propose(node, data.clone())?,
            None => {
                let ReplicaSettings { engine, reads, .. } = self.front_ends[&node].settings;
                let mode = match self.loads[load].shape.consistency {
                    Consistency::Lease if engine.engines().first().reads.contains(&ReadMode::Lease) => ReadMode::Lease,
                    Consistency::Lease => ReadMode::Index,
                    _ => reads,
                };
                self.world.read_key(node, Vec::new(), mode)?
            }
        };
        request.issued_at = self.now();
        match id {
            Some(id) => drop(self.requests.insert(id, request)),
            None => self.retry_later(node, request),
        }
        Ok(())
    }

    pub(crate) fn on_response(&mut self, response: Response) -> Simulated {
        let (node, now) = (response.id().origin, self.now());
        if let Some(answer) = self.answers.get_mut(&response.id()) {
            *answer = Some(!matches!(response, Response::Rejected { .. }));
        }
        let Some(mut request) = self.requests.remove(&response.id()) else { return Ok(()) };
        match response {
            Response::Rejected { reason: Rejection::NoLeader | Rejection::NotLeader { .. }, .. } => {
                let wait = LEADER_WAIT_MARGIN + self.front_end(node).settings.timing.election_timeout;
                match now < *request.leader_deadline.get_or_insert(now + wait) {
                    true => self.retry_later(node, request),
                    false => self.finish(node, request, false),
                }
            }
            Response::Rejected { reason: reason @ Rejection::Unsupported { .. }, .. } => return Err(invalid(reason)),
            Response::Rejected { .. } => self.finish(node, request, false),
            Response::Done { .. } | Response::Read { .. } => self.finish(node, request, true),
        }
        Ok(())
    }

    fn finish(&mut self, node: NodeId, request: Request, is_success: bool) {
        let (kind, due) = (request.kind(), self.world.responds_at(node) + self.one_way());
        request.attempts.into_iter().for_each(|attempt| self.schedule(due, Event::Respond(attempt, is_success)));
        if request.permit.is_some_and(|permit| self.throttle(node, kind).permits.remove(&permit).is_some()) {
            self.schedule_batch(node, kind);
        }
    }

    fn retry_later(&mut self, node: NodeId, request: Request) {
        self.front_end(node).retries.push(request);
        if self.front_end(node).retries.len() == 1 {
            self.schedule(self.now() + RETRY_PAUSE, Event::Retry(node));
        }
    }

    pub(crate) fn retry(&mut self, node: NodeId) -> Simulated {
        std::mem::take(&mut self.front_end(node).retries).into_iter().try_for_each(|request| self.issue(node, request))
    }

    pub(crate) fn on_role_change(&mut self, node: NodeId) {
        let now = self.now();
        self.schedule(now, Event::Retry(node));
        self.schedule_reviews(self.one_way());
        if self.world.leader_of(node).is_some() {
            self.schedule(now + NEW_LEADER_GRACE, Event::RepeatReads(node, now));
        }
    }

    pub(crate) fn repeat_reads(&mut self, node: NodeId, before: MonoTime) -> Simulated {
        let is_old = |request: &Request| request.kind() == Kind::Read && request.issued_at < before;
        let old: Vec<_> =
            self.requests.iter().filter(|(id, it)| id.origin == node && is_old(it)).map(|it| *it.0).collect();
        old.into_iter().try_for_each(|id| self.requests.remove(&id).map_or(Ok(()), |request| self.issue(node, request)))
    }
}

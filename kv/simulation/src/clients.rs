//! A model of the clients of one load: when they start operations, which node they use, and when they give up.
//!
//! | the node of the clients | the Rust client | HTTP and etcd's API |
//! | --- | --- | --- |
//! | is killed | sends its requests to another node | repeat their reads; a write's outcome is unknown |
//! | is paused, or has no leader while another node has one | does the same | wait |
//! | follows another leader | sends new requests to that leader | stay |
//! | rejects a request | repeats it until its timeout | fail |
//!
//! Clients that a case ties to a node never leave it. All clients of a load move together.

use std::collections::VecDeque;
use std::time::Duration;

use consensus_api::{MonoTime, NodeId};
use kv_cli::bench::{Ending, LoadShape, Started, VirtualLoad};
use scenario::{Load, Protocol, Route};
use serde_json::Value;

use crate::simulation::{Event, Simulated, Simulation, invalid};

/// The time after which the Rust client takes a node for silent.
pub(crate) const SILENCE: Duration = Duration::from_millis(20);
/// The pause before the Rust client repeats a request.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The round trips of a new connection: TCP, TLS and the hello.
const CONNECT_ROUND_TRIPS: u32 = 3;

/// One transmission of an operation's request. A later transmission makes it void.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    pub(crate) load: usize,
    operation: u64,
    number: u32,
}

pub(crate) struct Operation {
    pub(crate) started: Started,
    pub(crate) deadline: MonoTime,
    attempts: u32,
    /// The node that has its request, if any.
    node: Option<NodeId>,
    /// Whether a write was sent that has not been rejected.
    may_apply: bool,
}

pub(crate) struct Clients {
    load: VirtualLoad,
    pub(crate) shape: LoadShape,
    route: Route,
    node: NodeId,
    /// The operations from the oldest that has not ended, and the number of that one.
    operations: VecDeque<Option<Operation>>,
    first: u64,
    has_timer: bool,
    free_workers: usize,
    /// The intended starts of the operations that are due and have no worker.
    overdue: VecDeque<Duration>,
}

impl Clients {
    pub(crate) fn new(load: &Load, node: NodeId) -> Simulated<Clients> {
        let (route, load) = (load.route, VirtualLoad::parse(&load.flags).map_err(invalid)?);
        let shape = load.shape();
        let (operations, overdue) = (VecDeque::new(), VecDeque::new());
        Ok(Clients { load, shape, route, node, operations, first: 0, has_timer: false, free_workers: 0, overdue })
    }

    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.operations.is_empty()
    }

    pub(crate) fn report(self) -> Value {
        self.load.report(self.overdue.len() as u64)
    }

    fn operation(&mut self, number: u64) -> Option<&mut Operation> {
        self.operations.get_mut(number.checked_sub(self.first)? as usize)?.as_mut()
    }
}

impl Simulation<'_> {
    pub(crate) fn begin_load(&mut self, load: usize) {
        self.schedule_due(load);
        (0..self.loads[load].shape.workers).for_each(|_| self.on_free(load));
    }

    /// Returns the operation of an attempt that is not void.
    pub(crate) fn operation(&mut self, attempt: Attempt) -> Option<&mut Operation> {
        self.loads[attempt.load].operation(attempt.operation).filter(|it| it.attempts == attempt.number)
    }

    /// Returns the time from a client to its node, or back.
    pub(crate) fn one_way(&self) -> Duration {
        Duration::from_micros(self.scenario.model.clients.of(self.scenario.protocol).round_trip_us / 2)
    }

    fn is_native(&self) -> bool {
        self.scenario.protocol == Protocol::Native
    }

    fn schedule_due(&mut self, load: usize) {
        if let Some(due) = self.loads[load].load.next_start() {
            self.schedule(self.began + due, Event::Due(load));
        }
    }

    pub(crate) fn on_due(&mut self, load: usize) {
        let elapsed = self.now().since(self.began);
        self.loads[load].overdue.push_back(elapsed);
        self.start(load);
        self.schedule_due(load);
    }

    pub(crate) fn on_free(&mut self, load: usize) {
        self.loads[load].free_workers += 1;
        self.start(load);
    }

    /// Starts an operation, if one is due and a worker is free.
    fn start(&mut self, load: usize) {
        let (now, elapsed) = (self.now(), self.now().since(self.began));
        let clients = &mut self.loads[load];
        let intended = if clients.shape.is_open { clients.overdue.front().copied() } else { Some(elapsed) };
        let Some(intended) = intended.filter(|_| clients.free_workers > 0) else { return };
        let Some(started) = clients.load.start(intended, elapsed) else { return };
        clients.overdue.pop_front();
        clients.free_workers -= 1;
        let (operation, deadline) = (clients.first + clients.operations.len() as u64, now + clients.shape.timeout);
        clients.operations.push_back(Some(Operation { started, deadline, attempts: 0, node: None, may_apply: false }));
        if !std::mem::replace(&mut clients.has_timer, true) {
            self.schedule(deadline, Event::Timeout(load));
        }
        self.send(Attempt { load, operation, number: 0 });
    }

    pub(crate) fn send(&mut self, attempt: Attempt) {
        let (clients, voters) = (&self.loads[attempt.load], self.scenario.voters);
        let is_tied = clients.route != Route::Leader;
        let node = if clients.route == Route::Spread { NodeId(attempt.operation % voters + 1) } else { clients.node };
        let is_running = self.world.is_running(node);
        let Some(operation) = self.operation(attempt) else { return };
        if is_running {
            operation.node = Some(node);
            operation.may_apply |= !operation.started.reads;
            self.receive(node, attempt);
        } else if self.is_native() || !is_tied {
            self.send_again(attempt, RETRY_PAUSE);
        } else {
            self.end(attempt, Ending::Rejected);
        }
    }

    /// Makes an attempt void, and sends its request again after a pause.
    fn send_again(&mut self, attempt: Attempt, pause: Duration) {
        let Some(operation) = self.operation(attempt) else { return };
        (operation.attempts, operation.node) = (attempt.number + 1, None);
        self.schedule(self.now() + pause, Event::Send(Attempt { number: attempt.number + 1, ..attempt }));
    }

    pub(crate) fn on_client_response(&mut self, attempt: Attempt, is_success: bool) {
        let is_native = self.is_native();
        let Some(operation) = self.operation(attempt) else { return };
        match (is_success, &mut operation.started) {
            (true, Started { reads: reads @ true, put: Some(_), .. }) => {
                *reads = false;
                self.send(attempt);
            }
            (true, _) => self.end(attempt, Ending::Done),
            (false, _) if is_native => self.send_again(attempt, RETRY_PAUSE),
            (false, _) => self.end(attempt, Ending::Rejected),
        }
    }

    pub(crate) fn on_timeout(&mut self, load: usize) {
        while let Some(Some(oldest)) = self.loads[load].operations.front() {
            if oldest.deadline > self.now() {
                return self.schedule(oldest.deadline, Event::Timeout(load));
            }
            let ending = if oldest.may_apply { Ending::Unknown } else { Ending::Rejected };
            self.end(Attempt { load, operation: self.loads[load].first, number: oldest.attempts }, ending);
        }
        self.loads[load].has_timer = false;
    }

    fn end(&mut self, Attempt { load, operation, .. }: Attempt, ending: Ending) {
        let (now, elapsed) = (self.now(), self.now().since(self.began));
        let clients = &mut self.loads[load];
        let Some(ended) = clients.operations[(operation - clients.first) as usize].take() else { return };
        clients.load.end(&ended.started, ending, elapsed);
        while clients.operations.front().is_some_and(Option::is_none) {
            clients.operations.pop_front();
            clients.first += 1;
        }
        match ending {
            Ending::Done => self.on_free(load),
            _ => self.schedule(now + self.loads[load].shape.failure_pause, Event::Free(load)),
        }
    }

    /// Returns the requests of a load that a node has.
    fn attempts_at(&self, load: usize, node: NodeId) -> Vec<(Attempt, bool)> {
        let clients = &self.loads[load];
        let operations = (clients.first..).zip(&clients.operations).filter_map(|(at, it)| Some((at, it.as_ref()?)));
        let at_node = operations.filter(|(_, it)| it.node == Some(node));
        at_node.map(|(operation, it)| (Attempt { load, operation, number: it.attempts }, it.started.reads)).collect()
    }

    /// Ends the connections to a node that was killed.
    pub(crate) fn disconnect(&mut self, node: NodeId) {
        let pause = 2 * CONNECT_ROUND_TRIPS * self.one_way();
        for load in 0..self.loads.len() {
            self.review(load);
            for (attempt, reads) in self.attempts_at(load, node) {
                if reads || self.is_native() {
                    self.send_again(attempt, pause)
                } else {
                    self.end(attempt, Ending::Unknown)
                }
            }
        }
    }

    pub(crate) fn schedule_reviews(&mut self, after: Duration) {
        (0..self.loads.len()).for_each(|load| self.schedule(self.now() + after, Event::Review(load)));
    }

    /// Moves the clients of a load to a better node, if they may move and there is one.
    pub(crate) fn review(&mut self, load: usize) {
        let (world, node) = (&self.world, self.loads[load].node);
        if self.loads[load].route != Route::Leader || (world.is_running(node) && !self.is_native()) {
            return;
        }
        let voters = self.scenario.voters;
        let others = || (0..voters).map(|step| NodeId((node.0 + step) % voters + 1)).filter(|it| world.is_up(*it));
        let leader_of = |node| world.leader_of(node).filter(|leader| world.is_up(node) && world.is_up(*leader));
        if let Some(leader) = leader_of(node) {
            self.loads[load].node = leader;
        } else if !world.is_up(node) || world.leader_of(node).is_none() {
            let with_leader = others().find_map(leader_of).filter(|_| self.is_native());
            let Some(next) = with_leader.or(others().next().filter(|_| !world.is_up(node))) else { return };
            self.loads[load].node = next;
            if self.is_native() {
                let pause = 2 * CONNECT_ROUND_TRIPS * self.one_way();
                self.attempts_at(load, node).into_iter().for_each(|(attempt, _)| self.send_again(attempt, pause));
            }
        }
    }
}

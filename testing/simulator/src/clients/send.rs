//! How clients send requests: reads, writes and the opening of sessions.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use consensus_api::{MonoTime, NodeId, Rejection, RequestId};
use kv_machine::{Command, Request};
use linearizability::{Operation, Outcome};

use super::log_order::Attempts;
use super::operation::ClientOp;
use super::propose::propose;
use super::{ClientError, Clients, PendingOperation, nanoseconds};
use crate::world::World;

impl Clients {
    pub(super) fn send_next(&mut self, at: usize, world: &mut World) -> Result<(), ClientError> {
        let now = world.now();
        let stale_permille = self.workload.stale_permille;
        if stale_permille > 0 && self.clients[at].op.is_none() && self.random.below(1000) < stale_permille {
            return self.read_stale(at, world);
        }
        let Some(mut pending) = self.clients[at].op.take().or_else(|| self.begin(at, now)) else {
            self.clients[at].wakes_at = MonoTime::NEVER;
            return Ok(());
        };
        // Rejected attempts had no effect: the operation begins with the last attempt.
        if !pending.may_have_executed {
            self.history[pending.history_index].call = nanoseconds(now);
        }
        pending.tries += 1;
        let node = self.clients[at].node;
        let request = match pending.op.command() {
            None => {
                let mode =
                    Some(self.clients[at].reads).filter(|mode| world.engine.engines.first().reads.contains(mode));
                world.request_read(
                    node,
                    Some((pending.op.action.key().into(), pending.op.api)),
                    mode.unwrap_or_default(),
                )?
            }
            Some(command) => match self.clients[at].session {
                None => propose(world, node, command)?,
                Some(session) if pending.request_number.is_none() && !self.sessions[session].is_open() => {
                    self.open(at, session, world)?
                }
                Some(session) => self.send_in_session(&mut pending, command, (node, session), world)?,
            },
        };
        self.attempts[pending.history_index].requests.extend(request);
        let client = &mut self.clients[at];
        client.op = Some(pending);
        match request {
            Some(request) => {
                client.request = Some(request);
                client.wakes_at = now + self.workload.timeout;
                self.requests.insert(request, at);
            }
            None => self.rejected(at, &Rejection::NoLeader, now),
        }
        Ok(())
    }

    fn read_stale(&mut self, at: usize, world: &mut World) -> Result<(), ClientError> {
        let node = self.clients[at].node;
        if self.history.len() < self.operations_max && world.is_up(node) {
            let key = self.random.below(self.workload.keys);
            self.check_value(&world.read_stale(node, ClientOp::get(key).action.key().as_bytes())?)?;
        }
        self.clients[at].wakes_at = world.now() + self.retry_delay();
        Ok(())
    }

    fn open(&mut self, at: usize, session: usize, world: &mut World) -> Result<Option<RequestId>, ClientError> {
        let ttl = self.workload.sessions.as_ref().map_or(Duration::ZERO, |sessions| sessions.ttl);
        let id = self.sessions[session].id();
        self.clients[at].opens = Some(id);
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let command = Command::OpenSession { ttl_ms, client: IpAddr::V4(Ipv4Addr::LOCALHOST), nonce: id.0 as u64 };
        propose(world, self.clients[at].node, command)
    }

    /// Sends a request in a session. Some requests, including a session's first, go to two nodes at once.
    fn send_in_session(
        &mut self,
        pending: &mut PendingOperation,
        command: Command,
        (node, session): (NodeId, usize),
        world: &mut World,
    ) -> Result<Option<RequestId>, ClientError> {
        let session = &mut self.sessions[session];
        let request_number = *pending.request_number.get_or_insert_with(|| (session.id(), session.number()));
        if let Some(value) = pending.op.written() {
            self.duplicates.add(value);
        }
        let request = Request { session: Some(session.tag(request_number)), command };
        let duplicates_permille = self.workload.sessions.as_ref().map_or(0, |sessions| sessions.duplicates_permille);
        if request_number.1 % 5 == 1 || self.random.below(1000) < duplicates_permille {
            let other = NodeId(1 + self.random.below(self.nodes));
            let duplicate = propose(world, other, request.clone())?;
            pending.may_have_executed |= duplicate.is_some();
            self.attempts[pending.history_index].requests.extend(duplicate);
        }
        propose(world, node, request)
    }

    /// Starts a new operation. Returns `None` if the limit is reached.
    fn begin(&mut self, at: usize, now: MonoTime) -> Option<PendingOperation> {
        if self.history.len() >= self.operations_max {
            return None;
        }
        let op = ClientOp::draw(&self.workload, &mut self.random, &self.clients[at].seen, &mut self.written);
        Some(self.record_operation(at, op, now))
    }

    pub(super) fn record_operation(&mut self, at: usize, op: ClientOp, now: MonoTime) -> PendingOperation {
        let history_index = self.history.len();
        let (call, action) = (nanoseconds(now), op.action.clone());
        self.history.push(Operation { client: at as u64, action, call, returned: None, outcome: Outcome::Unknown });
        self.attempts.push(Attempts { op: op.clone(), requests: Vec::new() });
        PendingOperation { op, history_index, request_number: None, tries: 0, retries: 0, may_have_executed: false }
    }
}

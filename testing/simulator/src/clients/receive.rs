//! Handles responses, rejections and timeouts at the clients.

use std::fmt;
use std::time::Duration;

use consensus_api::{MonoTime, NodeId, Rejection};
use kv_machine::{Item, Reply};
use linearizability::{Action, Outcome};

use super::{ClientError, Clients, nanoseconds, operation};

/// The maximum number of attempts before an operation fails as rejected.
const TRIES_MAX: u32 = 8;
/// The average number of operations after which a client moves to another node.
const MOVES_EVERY: u64 = 20;

impl Clients {
    pub(super) fn replied(&mut self, at: usize, reply: &Reply, now: MonoTime) -> Result<(), ClientError> {
        if let (Some(id), Some(session)) = (self.clients[at].opens.take(), self.clients[at].session) {
            match reply {
                Reply::SessionOpened { session: opened, .. } => self.sessions[session].opened(id, *opened),
                Reply::SessionExpired => self.sessions[session].expired(id, &mut self.random),
                Reply::SessionFull { .. } => {}
                reply => return Err(wrong(&id, reply)),
            }
            self.clients[at].wakes_at = now + self.retry_delay();
            return Ok(());
        }
        let Some(pending) = self.clients[at].op.clone() else { return Ok(()) };
        match (reply, pending.request_number, self.clients[at].session) {
            // An earlier attempt may have been applied.
            (Reply::SessionExpired, Some((id, _)), Some(session)) => {
                self.sessions[session].expired(id, &mut self.random);
                let outcome = if pending.may_have_executed { Outcome::Unknown } else { Outcome::Fail };
                self.finish(at, outcome, now);
            }
            (Reply::SessionFull { .. }, Some(_), _) => self.rejected(at, &Rejection::Busy, now),
            _ => {
                let outcome = pending.op.outcome(reply).ok_or_else(|| wrong(&pending.op, reply))?;
                self.finish(at, outcome, now);
            }
        }
        Ok(())
    }

    pub(super) fn read(&mut self, at: usize, found: Option<Item>, now: MonoTime) -> Result<(), ClientError> {
        self.check_value(&found)?;
        if let Some(pending) = &self.clients[at].op {
            let (index, key) = (pending.history_index, pending.op.action.key().to_owned());
            self.history[index].action = Action::Get { key: key.clone(), value: operation::text(&found) };
            self.clients[at].seen.insert(key, found);
        }
        self.finish(at, Outcome::Ok, now);
        Ok(())
    }

    pub(super) fn check_value(&self, found: &Option<Item>) -> Result<(), ClientError> {
        let Some(value) = operation::text(found) else { return Ok(()) };
        match self.duplicates.find_duplicate(&value) {
            None => Ok(()),
            Some(mark) => Err(ClientError::ExecutedTwice { mark, value }),
        }
    }

    /// Handles a rejection. The request had no effect, so the client retries at another node, up to a limit.
    pub(super) fn rejected(&mut self, at: usize, reason: &Rejection, now: MonoTime) {
        let any = NodeId(1 + self.random.below(self.nodes));
        let soon = now + self.retry_delay();
        let client = &mut self.clients[at];
        client.opens = None;
        client.wakes_at = soon;
        if client.pinned {
            return;
        }
        client.node = match reason {
            Rejection::NotLeader { leader: Some(leader) } => *leader,
            Rejection::Busy => client.node,
            _ => any,
        };
        if let Some(pending) = client.op.as_ref().filter(|pending| pending.tries >= TRIES_MAX) {
            let outcome = if pending.may_have_executed { Outcome::Unknown } else { Outcome::Fail };
            self.finish(at, outcome, now);
        }
    }

    /// Handles a timeout. The request may have been applied. In a session, a retry is safe.
    pub(super) fn timed_out(&mut self, at: usize, now: MonoTime) {
        let soon = now + self.retry_delay();
        let retries_max = self.workload.sessions.as_ref().map_or(0, |sessions| sessions.retries_max);
        let any = NodeId(1 + self.random.below(self.nodes));
        let client = &mut self.clients[at];
        if client.opens.take().is_some() {
            (client.node, client.wakes_at) = (any, soon);
            return;
        }
        let Some(pending) = &mut client.op else { return };
        if pending.request_number.is_some() && pending.retries < retries_max {
            (pending.may_have_executed, pending.tries) = (true, 0);
            pending.retries += 1;
            (client.node, client.wakes_at) = (any, soon);
            return;
        }
        self.give_up(at, now);
    }

    /// Abandons the operation. A client with a session does not retry it under another number.
    fn give_up(&mut self, at: usize, now: MonoTime) {
        let Some(pending) = self.clients[at].op.take() else { return };
        self.clients[at].wakes_at = now + self.think_time();
        if let (Some(request_number), Some(session)) = (pending.request_number, self.clients[at].session) {
            self.sessions[session].finish(request_number);
        } else if self.clients[at].pinned || self.random.below(4) == 0 {
            // Some clients repeat the operation, even though it may be applied twice.
            self.clients[at].op = Some(self.record_operation(at, pending.op, now));
        }
        if !self.clients[at].pinned {
            self.clients[at].node = NodeId(1 + self.random.below(self.nodes));
        }
    }

    fn finish(&mut self, at: usize, outcome: Outcome, now: MonoTime) {
        let (think_time, moves) = (self.think_time(), self.random.below(MOVES_EVERY) == 0);
        let any = NodeId(1 + self.random.below(self.nodes));
        let client = &mut self.clients[at];
        client.wakes_at = now + think_time;
        if moves && !client.pinned {
            client.node = any;
        }
        let Some(pending) = client.op.take() else { return };
        let operation = &mut self.history[pending.history_index];
        operation.outcome = outcome;
        operation.returned = (outcome != Outcome::Unknown).then(|| nanoseconds(now));
        let (Some(session), Some(workload)) = (self.clients[at].session, &self.workload.sessions) else { return };
        if let Some(request_number) = pending.request_number {
            self.sessions[session].finish(request_number);
        }
        if self.random.below(1000) < workload.sleeps_permille {
            let ttl_us = u64::try_from(workload.ttl.as_micros()).unwrap_or(u64::MAX / 2);
            self.sessions[session].sleeps_until = now + workload.ttl + Duration::from_micros(self.random.below(ttl_us));
        }
    }

    pub(super) fn retry_delay(&mut self) -> Duration {
        Duration::from_micros(1_000 + self.random.below(30_000))
    }

    fn think_time(&mut self) -> Duration {
        let average_us = u64::try_from(self.workload.think.as_micros()).unwrap_or(u64::MAX / 4);
        Duration::from_micros(self.random.below(2 * average_us + 1))
    }
}

fn wrong(op: &impl fmt::Debug, reply: &Reply) -> ClientError {
    ClientError::WrongReply { op: format!("{op:?}"), reply: format!("{reply:?}") }
}

//! The commands of this node in a protocol in which any node proposes. The [outbox](engine_core::outbox) owns them.
//!
//! ```text
//!   unsent ──Rules::propose──▶ in a slot ──committed there──▶ done
//!     ▲ └──▶ sent to the coordinator           │ another value is committed there
//!     └──── the coordinator lacks it ◀─────────┘
//! ```
//!
//! The coordinator queues its own commands among those of the other nodes, so that neither kind can starve the other.

use consensus_api::{Data, EngineOption, LogTime, NodeId, Payload, Rejection, RequestId};
use engine_core::outbox::{Outbox, State};

use super::Kit;
use crate::context::Rules;
use crate::message::{Body, Item};
use crate::value::Value;

/// A command that has lost this many slots goes to the coordinator. A distant node could otherwise lose every race.
const ATTEMPTS_MAX: u8 = 3;

/// The option that the kit adds to a protocol in which any node proposes. The fallback is not part of such a protocol.
pub const COORDINATOR_FALLBACK: EngineOption = EngineOption::optimisation(
    "coordinator-fallback",
    "A node sends a command that has lost three slots to the coordinator, so that it cannot lose for ever.",
);

/// The pending commands of this process, each with the log time at which it was appended.
pub(super) type Commands = Outbox<LogTime>;

impl<R: Rules> Kit<R> {
    pub(super) fn append_command(&mut self, id: RequestId, data: Data, log_time: LogTime) -> Result<(), Rejection> {
        if !self.cx.config.is_member_of(self.config()) {
            return Err(Rejection::NoLeader);
        }
        if !self.commands.has_capacity(&self.cx.config.limits) {
            return Err(Rejection::Busy);
        }
        self.commands.push(id, data, self.cx.committed(), log_time);
        Ok(())
    }

    /// Drops the commands whose ids are in this ascending list. If this node has numbered any of them, a
    /// [fence](consensus_api::Input::Abandon) replaces them.
    pub(super) fn replace_by_fence(&mut self, ids: &[RequestId], fence: RequestId) {
        let needs_fence = !self.commands.abandon(ids).is_empty();
        let earlier =
            needs_fence.then(|| self.commands.push_fence(fence, self.cx.committed(), self.proposals.log_time));
        self.proposals.abandon(|id| ids.binary_search(&id).is_ok() || earlier == Some(Some(id)));
    }

    /// Finishes the command in a committed value, if it is this node's. The commands that have lost their slots become unsent.
    pub(super) fn complete_commands(&mut self, committed: Option<&Value>) {
        if let Some(&Payload::Hedged { id, serial, .. }) = committed.map(|value| &*value.payload) {
            self.commands.finish(id, serial);
        }
        while let Some((_, number)) = self.commands.next_displaced(self.cx.committed()) {
            self.commands.set_state(number, State::Unsent);
        }
    }

    /// Gives the unsent commands to the rules, or else to the coordinator.
    pub(super) fn dispatch_commands(&mut self) {
        if self.commands.next_unsent().is_none() {
            return;
        }
        let (may_propose, now) = (self.may_propose(), self.log_time());
        let coordinator = self.cx.coordinator.filter(|node| self.cx.peers.is_reachable(*node, self.cx.now));
        let falls_back = coordinator.is_some() && self.cx.config.options.is_on(&COORDINATOR_FALLBACK);
        while let Some(command) = self.commands.next_unsent() {
            let (id, number, attempts) = (command.id, command.serial.number, command.attempts);
            let value = Value::new(command.payload(), command.note.max(now));
            let state = if self.cx.is_coordinator() {
                self.proposals.push(id, value);
                State::Accepted
            } else if may_propose
                && (attempts < ATTEMPTS_MAX || !falls_back)
                && let Some(slot) = self.propose(value.clone())
            {
                State::Proposed(slot)
            } else if let Some(coordinator) = coordinator {
                self.queue(coordinator, Item::Forward(value));
                State::sent(coordinator, self.cx.now)
            } else {
                return;
            };
            self.commands.set_state(number, state);
        }
    }

    /// Asks the coordinator about the commands that are late, unless its link would only queue the query.
    pub(super) fn query_late_commands(&mut self) {
        let Some(coordinator) = self.cx.coordinator.filter(|node| !self.is_busy(*node)) else { return };
        let late = self.commands.take_late(self.cx.now, &self.cx.config.timing);
        if !late.is_empty() {
            self.queue(coordinator, Item::ForwardQuery(late.into_iter().map(|(_, id, _)| id).collect()));
        }
    }

    pub(super) fn on_forward_query(&mut self, from: NodeId, mut ids: Vec<RequestId>) {
        ids.retain(|id| !self.proposals.has_accepted(*id));
        if !ids.is_empty() {
            self.send(from, Body::ForwardReport(ids));
        }
    }

    /// Takes back the commands that the previous coordinator was given, since it drops them with its role.
    pub(super) fn on_coordinator_changed(&mut self) {
        self.proposals.clear();
        self.commands.resend_where(|state| !matches!(state, State::Proposed(_)));
    }
}

//! Routes proposals: appends them at the leader, forwards them at a follower, or rejects them.
//!
//! ```text
//!   Propose ──▶ any node appends ──▶ append; the protocol routes it
//!           ──▶ leader here?     ──▶ keep, and append or defer; or reject with Busy
//!           ──▶ leader elsewhere ──▶ keep, and send a Forwarded::Propose with the leader's ballot
//!           ──▶ no leader known  ──▶ reject with NoLeader
//! ```
//!
//! A node [keeps](super::kept_commands) its commands until they are committed, and gives them to each new leader, which
//! may be the node itself.
//!
//! A rejection promises that the command was not applied and never will be. So a follower passes on only the rejection
//! of a command that it has sent once. A leader rejects such a request only if it sees the request for the first time
//! in the ballot that the request names, and ignores all other copies.
//!
//! Suppose instead that a leader rejected every request after stepping down. It appends a command and steps down. A
//! copy of the request arrives, and the node rejects it. Then the next leader commits the entry. That is why a node
//! remembers the ids that it saw when it last led.

use std::collections::BTreeMap;

use consensus_api::{
    Ballot, Data, Lane, NodeId, Outgoing, Payload, Protocol, Rejected, Rejection, RequestId, Serial, WriteId,
};

use super::{EngineMessage, ProtocolEngine};
use crate::forwarding::{Forwarded, Proposal, RequestDedup};
use crate::outbox::State;

impl<P: Protocol> ProtocolEngine<P> {
    pub(super) fn on_propose(&mut self, id: RequestId, data: Data) {
        self.observe_time();
        let outcome = self.check_size(&data).and_then(|()| match self.leadership.leader {
            _ if self.appends_at_any_node => self.append_hedged(id, data),
            None => Err(Rejection::NoLeader),
            Some(_) => self.keep_command(id, data),
        });
        self.reject_if_failed(id, outcome);
    }

    /// Keeps a new command of this node. A leader appends or [defers](super::deferred) it.
    fn keep_command(&mut self, id: RequestId, data: Data) -> Result<(), Rejection> {
        let (is_leader, era) = (self.is_leader(), self.leadership.ballot.era());
        self.kept.reserve(&self.config.limits, is_leader, |id| self.hedged.await_given_up(id, era))?;
        let committed = self.apply_queue.committed();
        if is_leader {
            let serial = self.kept.outbox.next_serial(committed);
            let proposal = Proposal { id, data: data.clone(), serial, is_repeated: false };
            self.append_or_defer(proposal, self.kept.outbox.has_capacity(&self.config.limits))?;
        }
        let number = self.kept.outbox.push(id, data, committed, ());
        self.kept.outbox.set_state(number, if is_leader { State::Accepted } else { State::Unsent });
        Ok(())
    }

    /// Handles a forwarded request or its response.
    pub(super) fn on_forwarded(&mut self, from: NodeId, forwarded: Forwarded) {
        self.observe_time();
        match forwarded {
            Forwarded::Propose { ballot, proposals } => self.on_proposals(from, ballot, proposals),
            Forwarded::RejectProposals { rejected } => {
                self.effects.rejected.extend(self.kept.on_rejected(from, rejected))
            }
            Forwarded::Query { ballot, commands } => self.on_query(from, ballot, commands),
            Forwarded::Report { ballot, committed, missing } => self.kept.on_report(ballot, committed, missing),
            Forwarded::Admin { ballot, id, request } => {
                if self.seen_in(ballot).is_some_and(|seen| seen.first_seen(id)) {
                    let outcome = self.check_leads(ballot).and_then(|()| self.begin_admin(id, request));
                    self.reject_if_failed(id, outcome);
                }
            }
            // Reads have no side effects, so a copy is executed again.
            Forwarded::Read { ballot, mode, ids } => {
                for id in ids.into_iter().filter(|id| id.origin == from) {
                    let outcome = self.check_leads(ballot).and_then(|()| self.push_read(id, mode));
                    self.reject_if_failed(id, outcome);
                }
            }
            Forwarded::Reject { rejected } => {
                self.forward_queue.rejected(&rejected);
                let own = rejected.into_iter().filter(|rejected| rejected.id.origin == self.config.node);
                // A quorum read that the leader was asked for still waits for its own quorum.
                self.effects.rejected.extend(own.filter(|rejected| !self.reads.contains(rejected.id)));
            }
            Forwarded::ReadIndex { ready } => {
                self.reads.record_delegated(&ready);
                self.effects.reads_ready.extend(self.forward_queue.responded(ready));
            }
        }
    }

    /// Appends or rejects the commands that a follower has sent to the leader of `ballot`.
    fn on_proposals(&mut self, from: NodeId, ballot: Ballot, proposals: Vec<Proposal>) {
        let mut rejected = Vec::new();
        for proposal in proposals {
            let Proposal { id, is_repeated, .. } = proposal;
            let is_due = |seen: &mut RequestDedup| seen.first_seen(id) || is_repeated && !seen.is_appended(id);
            if !self.seen_in(ballot).is_some_and(is_due) {
                continue;
            }
            let outcome = self.check_size(&proposal.data).and_then(|()| self.check_leads(ballot));
            match outcome.and_then(|()| self.accept_proposal(proposal)) {
                Ok(()) => self.seen.1.mark_appended(id),
                Err(reason) => rejected.push(Rejected { id, reason }),
            }
        }
        if !rejected.is_empty() {
            self.send_forwarded(from, Forwarded::RejectProposals { rejected });
        }
    }

    /// At the leader, appends a follower's command behind the earlier commands, or [defers](super::deferred) it.
    fn accept_proposal(&mut self, proposal: Proposal) -> Result<(), Rejection> {
        if proposal.is_repeated {
            self.defer(proposal)?;
            // The command stays deferred if the protocol refuses it.
            return self.append_earlier_commands().or(Ok(()));
        }
        self.append_or_defer(proposal, true)
    }

    /// Tells a follower what has become of the commands that it has sent to the leader of `ballot`.
    fn on_query(&mut self, from: NodeId, ballot: Ballot, commands: Vec<(RequestId, Serial)>) {
        let (mut committed, mut missing) = (Vec::new(), Vec::new());
        for (id, serial) in commands {
            if self.hedged.is_finished(id, serial) { committed.push(id) } else { missing.push(id) }
        }
        if let Some(seen) = self.seen_in(ballot) {
            missing.retain(|id| !seen.is_appended(*id));
            self.send_forwarded(from, Forwarded::Report { ballot, committed, missing });
        }
    }

    /// Returns the requests that this node has seen as the leader of `ballot`, if it remembers them.
    fn seen_in(&mut self, ballot: Ballot) -> Option<&mut RequestDedup> {
        let mut leaderships = std::iter::once(&mut self.seen).chain(&mut self.seen_before_switch);
        leaderships.find(|(led_in, _)| *led_in == ballot).map(|(_, seen)| seen)
    }

    fn check_leads(&self, ballot: Ballot) -> Result<(), Rejection> {
        if self.is_leader() && self.leadership.ballot == ballot {
            return Ok(());
        }
        Err(Rejection::NotLeader { leader: self.leadership.leader })
    }

    fn check_size(&self, data: &Data) -> Result<(), Rejection> {
        let (bytes, limit) = (data.0.len(), self.config.limits.command_bytes_max);
        if bytes > limit {
            return Err(Rejection::TooLarge { bytes: bytes as u64, limit: limit as u64 });
        }
        Ok(())
    }

    /// Appends an entry with the current log time.
    pub(super) fn append(&mut self, payload: Payload) -> Result<(), Rejection> {
        self.check_not_transferring()?;
        self.protocol.append(payload, self.clock.stamp(self.now))?;
        self.clock.on_append(self.now);
        Ok(())
    }

    /// Forwards the unsent commands and the queued requests to the leader.
    pub(super) fn forward_requests(&mut self) {
        let Some(leader) = self.leadership.leader.filter(|leader| *leader != self.config.node) else { return };
        let ballot = Ballot::new(self.leadership.ballot.round, leader);
        let sent = State::sent(leader, self.now);
        let unsent = std::iter::from_fn(|| {
            self.kept.next_unsent().inspect(|it| self.kept.outbox.set_state(it.serial.number, sent))
        });
        let mut messages = Forwarded::proposals(ballot, unsent, self.config.limits.message_bytes_max);
        if !self.forward_queue.is_empty() {
            messages.extend(self.forward_queue.take(ballot));
        }
        messages.into_iter().for_each(|forwarded| self.send_forwarded(leader, forwarded));
    }

    /// Asks the leader about the commands that are late, since they or their rejections may have been lost.
    pub(super) fn query_late_commands(&mut self, leader: NodeId) {
        let late = self.kept.outbox.take_late(self.now, &self.config.timing);
        let commands = Vec::from_iter(late.into_iter().map(|(_, id, serial)| (id, serial)));
        if !commands.is_empty() {
            self.send_forwarded(
                leader,
                Forwarded::Query { ballot: Ballot::new(self.leadership.ballot.round, leader), commands },
            );
        }
    }

    pub(super) fn send_forwarded(&mut self, to: NodeId, forwarded: Forwarded) {
        let message = EngineMessage::Forwarded(forwarded);
        self.effects.messages.push(Outgoing { to, lane: Lane::Requests, after: WriteId(0), message });
    }

    pub(super) fn reject_if_failed(&mut self, id: RequestId, outcome: Result<(), Rejection>) {
        if let Err(reason) = outcome {
            self.reject([Rejected { id, reason }]);
        }
    }

    /// Sends each rejection to the node whose client has sent the request.
    pub(super) fn reject(&mut self, rejected: impl IntoIterator<Item = Rejected>) {
        for (origin, rejected) in by_origin(rejected, |rejected| rejected.id) {
            if origin == self.config.node {
                self.effects.rejected.extend(rejected);
            } else {
                self.send_forwarded(origin, Forwarded::Reject { rejected });
            }
        }
    }
}

/// Groups responses by the node whose clients wait for them.
pub(super) fn by_origin<T>(
    responses: impl IntoIterator<Item = T>,
    id: impl Fn(&T) -> RequestId,
) -> BTreeMap<NodeId, Vec<T>> {
    let mut groups: BTreeMap<NodeId, Vec<T>> = BTreeMap::new();
    for response in responses {
        groups.entry(id(&response).origin).or_default().push(response);
    }
    groups
}

//! Asks the voters before the leader executes a request that could leave the cluster without a quorum.
//!
//! **The guarantee.** The voters change only after a quorum of the new voters has stored and committed an entry that
//! was appended after the request had arrived. Earlier responses do not count, because a node may have crashed since,
//! and neither do heartbeats, which a node with a stalled disk still answers.
//!
//! ```text
//!   request ──▶ append a tick ──▶ ask: report when it is committed and on your disk ──▶ enough reports ──▶ execute
//!                                                          └──▶ too few in time ──▶ reject
//! ```
//!
//! A transfer or an engine switch needs an election. It waits in the same way if a write quorum is too small to elect a
//! leader. Otherwise the voters that sustain this leader can elect the next.
//!
//! This module uses only the log and probes, so it works with every protocol.

use std::collections::BTreeSet;

use consensus_api::membership_change::confirmation_timeout;
use consensus_api::{LogIndex, MonoTime, NodeId, Payload, Protocol, Rejection, RequestId, Write};

use super::ProtocolEngine;
use crate::forwarding::AdminRequest;
use crate::probe::Probe;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Confirmations {
    // At the leader: the one request that waits for reports.
    pending: Option<Pending>,
    // The node that waits for this node's report, and the entry that it has asked about.
    asked: Option<(NodeId, LogIndex)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Pending {
    id: RequestId,
    request: AdminRequest,
    // The current and the new voters, and those among them that have reported.
    voters: BTreeSet<NodeId>,
    confirmed: BTreeSet<NodeId>,
    // The index of the tick, once the leader has written it.
    index: Option<LogIndex>,
    is_appended: bool,
    repeat_at: MonoTime,
    until: MonoTime,
}

impl Confirmations {
    pub(super) fn deadline(&self) -> MonoTime {
        self.pending.as_ref().map_or(MonoTime::NEVER, |pending| pending.repeat_at.min(pending.until))
    }

    /// Drops the waiting request, and returns its id.
    pub(super) fn abort(&mut self) -> Option<RequestId> {
        self.pending.take().map(|pending| pending.id)
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    /// At the leader, lets a request wait for the reports of these voters.
    pub(super) fn begin_confirmation(
        &mut self,
        id: RequestId,
        request: AdminRequest,
        voters: BTreeSet<NodeId>,
    ) -> Result<(), Rejection> {
        if self.confirmations.pending.is_some() {
            return Err(Rejection::ChangePending);
        }
        let (repeat_at, until) = (self.now, self.now + confirmation_timeout(&self.config.timing));
        let confirmed = BTreeSet::new();
        self.confirmations.pending =
            Some(Pending { id, request, voters, confirmed, index: None, is_appended: false, repeat_at, until });
        Ok(())
    }

    /// At the leader, executes or rejects the waiting request if the reports allow it, or else continues to collect them.
    /// It runs before commands are appended, so that the tick gets a slot under overload too.
    pub(super) fn check_confirmation(&mut self) {
        let Some(mut pending) = self.confirmations.pending.take() else { return };
        let is_final = self.now >= pending.until || pending.confirmed == pending.voters;
        match self.check_confirmed(&pending.request, &pending.confirmed, is_final) {
            Err(_) if !is_final => {}
            outcome => {
                let outcome = outcome.and_then(|()| self.execute_admin(pending.id, pending.request));
                return self.reject_if_failed(pending.id, outcome);
            }
        }
        let is_due = self.now >= pending.repeat_at;
        if is_due {
            pending.repeat_at = self.now + self.config.timing.heartbeat_interval;
            self.ask_voters(&pending);
        }
        // In a protocol in which any node proposes, a tick may lose its slot before it is written.
        if pending.index.is_none() && (is_due || !pending.is_appended) {
            pending.is_appended = self.append(Payload::Tick).is_ok();
        }
        self.confirmations.pending = Some(pending);
    }

    /// Asks the voters once a write shows the index of the tick.
    pub(super) fn find_confirmation_tick(&mut self, write: &Write) {
        let is_searching = |pending: &mut Pending| pending.is_appended && pending.index.is_none();
        let Some(mut pending) = self.confirmations.pending.take_if(is_searching) else { return };
        pending.index = write.entries.ranges().rfind(|(entry, _)| entry.payload == Payload::Tick).map(|it| it.1);
        self.ask_voters(&pending);
        self.confirmations.pending = Some(pending);
    }

    fn ask_voters(&mut self, pending: &Pending) {
        let Some(index) = pending.index else { return };
        for voter in pending.voters.difference(&pending.confirmed) {
            if *voter == self.config.node {
                self.on_confirm(*voter, index);
            } else {
                self.send_probe(*voter, Probe::Confirm(index));
            }
        }
    }

    pub(super) fn on_confirm(&mut self, from: NodeId, index: LogIndex) {
        self.confirmations.asked = Some((from, index));
    }

    /// Reports the entry that this node was asked about, once it is committed and durable here.
    pub(super) fn report_confirmed(&mut self) {
        let is_stored = |(_, index): &mut (NodeId, LogIndex)| *index <= self.apply_queue.durable_through();
        match self.confirmations.asked.take_if(is_stored) {
            Some((to, index)) if to == self.config.node => self.on_confirmed(to, index),
            Some((to, index)) => self.send_probe(to, Probe::Confirmed(index)),
            None => {}
        }
    }

    pub(super) fn on_confirmed(&mut self, from: NodeId, index: LogIndex) {
        let is_awaited = |pending: &&mut Pending| pending.index == Some(index) && pending.voters.contains(&from);
        let Some(pending) = self.confirmations.pending.as_mut().filter(is_awaited) else { return };
        if pending.confirmed.is_empty() {
            // The time that the tick took to commit says nothing against the other voters.
            pending.until = self.now + confirmation_timeout(&self.config.timing);
        }
        if pending.confirmed.insert(from) && from == self.config.node {
            // No message follows that would make the leader evaluate its own report.
            pending.repeat_at = self.now;
        }
    }
}

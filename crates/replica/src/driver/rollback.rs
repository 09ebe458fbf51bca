//! Connects the [check for rollbacks](crate::rollback_check) to the log and the peers, and holds the messages that wait for
//! it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{Engine, HistoryUpdate, Input, Lane, MonoTime, NodeId, Outgoing, Write, codec};
use serde::Serialize;

use super::Driver;
use crate::history::{Comparison, VersionVector};
use crate::receiver::PeerMessage;
use crate::rollback_check::{GREETING_TAG, Greeting};
use crate::writer::LogChange;
use crate::{FatalError, INBOX_MAX, OldCopy, clock};

/// How often a fork is logged. It lasts until an operator ends it.
const FORK_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Messages that wait for an exchange of greetings. Dropping them instead would turn each start of a member into a loss
/// of messages between the others.
pub(crate) struct Held<M> {
    /// A message is dropped at this age, by which its sender has given up on it.
    age_max: Duration,
    incoming: VecDeque<(MonoTime, PeerMessage<M>)>,
    outgoing: VecDeque<(MonoTime, Outgoing<M>)>,
    /// Whether the check has learnt something since the messages were last tried.
    may_pass: bool,
    /// The members whose latest stamp was accepted, and when that was.
    accepted_at: BTreeMap<NodeId, MonoTime>,
    log_fork_at: MonoTime,
}

impl<M> Held<M> {
    pub(crate) fn new(age_max: Duration) -> Held<M> {
        let (incoming, outgoing, accepted_at, log_fork_at) = Default::default();
        Held { age_max, incoming, outgoing, may_pass: false, accepted_at, log_fork_at }
    }
}

/// Drops the messages that are too old or too many.
fn expire<T>(queue: &mut VecDeque<(MonoTime, T)>, now: MonoTime, age_max: Duration) {
    while queue.len() > INBOX_MAX || queue.front().is_some_and(|(since, _)| now.since(*since) > age_max) {
        queue.pop_front();
    }
}

fn encode(value: &impl Serialize) -> Bytes {
    let Ok(bytes) = codec::encode(value) else { unreachable!("histories are bounded, and contain only numbers") };
    bytes
}

impl<E: Engine> Driver<E> {
    /// Returns the message if it may be used now, and holds it otherwise.
    pub(super) fn check_stamp(&mut self, message: PeerMessage<E::Message>) -> Option<PeerMessage<E::Message>> {
        let Some(stamp) = &message.stamp else { return Some(message) };
        if self.rollbacks.accepts(message.from, stamp) {
            self.held.accepted_at.insert(message.from, self.stepped_at);
            return Some(message);
        }
        self.held.accepted_at.remove(&message.from);
        self.held.incoming.push_back((clock::now(), message));
        None
    }

    /// Returns whether a snapshot of this peer may replace the tables. An offer has no stamp, but it is repeated, and its
    /// sender's reports have stamps.
    pub(super) fn may_offer_snapshot(&self, peer: NodeId) -> bool {
        let is_recent = |at: &MonoTime| self.stepped_at.since(*at) < 3 * crate::consistency_check::SEND_INTERVAL;
        !self.rollbacks.has_history() || self.held.accepted_at.get(&peer).is_some_and(is_recent)
    }

    /// Adds the held messages that may be used by now to the batch.
    pub(super) fn release_held(&mut self, batch: &mut Vec<Input<E::Message>>) -> Result<(), FatalError> {
        if !std::mem::take(&mut self.held.may_pass) {
            return Ok(());
        }
        expire(&mut self.held.incoming, clock::now(), self.held.age_max);
        for (since, message) in std::mem::take(&mut self.held.incoming) {
            if message.stamp.as_ref().is_some_and(|stamp| self.rollbacks.accepts(message.from, stamp)) {
                batch.extend(self.on_peer_message(message)?);
            } else {
                self.held.incoming.push_back((since, message));
            }
        }
        Ok(())
    }

    pub(super) fn on_greeting(&mut self, from: NodeId, greeting: Greeting) -> Result<(), FatalError> {
        let now = clock::now();
        match self.rollbacks.on_greeting(from, greeting, &self.shared.status.borrow().engine.membership) {
            Comparison::Agrees => self.held.may_pass = true,
            Comparison::OwnStoreWentBack => return Err(OldCopy { witness: from }.into()),
            Comparison::Forked(_) if now < self.held.log_fork_at => {}
            Comparison::Forked(copied) => {
                self.held.log_fork_at = now + FORK_LOG_INTERVAL;
                tracing::error!(
                    "node {copied} went back in time, and has run on an old copy of its data, so this node and node {from} \
                     know different histories and ignore each other; keep every data directory, because each may have \
                     the only copy of acknowledged writes, and see docs/failures.md#old-copies-of-a-directory"
                );
            }
        }
        Ok(())
    }

    pub(super) fn on_runs_stored(&mut self) {
        if self.rollbacks.on_runs_stored() {
            self.held.may_pass = true;
            // The reports so far had no stamp, so the members have not got this node's versions.
            self.send_reports();
        }
    }

    /// Returns the stamp for a message, or `None` if this node may not send yet.
    pub(super) fn stamp(&self) -> Option<VersionVector> {
        self.rollbacks.stamp(&self.shared.status.borrow().engine.membership)
    }

    /// Sends the engine's messages with the current stamp, or holds them until this node may send.
    pub(super) fn send_stamped(&mut self, messages: Vec<Outgoing<E::Message>>) {
        let Some(stamp) = self.stamp() else {
            let now = clock::now();
            return self.held.outgoing.extend(messages.into_iter().map(|message| (now, message)));
        };
        // Followers that keep up get the same message, which is encoded once. Shared entries compare by address.
        for same in messages.chunk_by(|one, next| one.message == next.message) {
            match codec::encode(&(&stamp, &same[0].message)) {
                Ok(payload) => same.iter().for_each(|copy| {
                    self.transport.send(copy.to, copy.lane, payload.clone());
                    self.pressure.on_sent(&*self.transport, copy.to, copy.lane, payload.len(), self.stepped_at);
                }),
                Err(error) => tracing::error!(to = same[0].to.0, %error, "message not encoded"),
            }
        }
    }

    /// Hands a write to the log, together with the current stamp.
    pub(super) fn write_stamped(&mut self, write: Write) -> Result<(), FatalError> {
        let stamp = self.rollbacks.on_write(write.id, &self.shared.status.borrow().engine.membership);
        self.change_log(LogChange::Write(write, encode(&stamp)))
    }

    /// Stores what this node has seen since its last stamp, before it stops.
    pub(super) fn store_last_stamp(&mut self) -> Result<(), FatalError> {
        let stamp = self.rollbacks.stamp_to_store(&self.shared.status.borrow().engine.membership);
        self.change_log(LogChange::History(HistoryUpdate { runs: None, stamp: encode(&stamp) }))
    }

    /// Stores the evidence and sends the greetings that are due, and then the messages that have waited for this node's start.
    pub(super) fn poll_rollback_check(&mut self, now: MonoTime) -> Result<(), FatalError> {
        let output = self.rollbacks.poll(now, &self.shared.status.borrow().engine.membership);
        if let Some(stamp) = output.stamp {
            let update = HistoryUpdate { runs: output.runs.as_ref().map(encode), stamp: encode(&stamp) };
            self.change_log(LogChange::History(update))?;
        }
        for (to, greeting) in output.greetings {
            self.transport.send(to, Lane::Control, [&[GREETING_TAG][..], &encode(&greeting)].concat().into());
        }
        expire(&mut self.held.incoming, now, self.held.age_max);
        expire(&mut self.held.outgoing, now, self.held.age_max);
        if !self.held.outgoing.is_empty() && self.stamp().is_some() {
            let messages = self.held.outgoing.drain(..).map(|(_, message)| message).collect();
            self.send_stamped(messages);
        }
        Ok(())
    }

    /// Forgets the peers that are no members.
    pub(super) fn forget_former_peers(&mut self, peers: &consensus_api::Membership) {
        self.held.accepted_at.retain(|node, _| peers.contains(*node));
    }
}

//! Checks that nothing expires early, as a client sees it: a session or a lease exists until its time to live has passed
//! since its last successful renewal was *sent*. The check knows nothing of the log time or of how expiry works.
//!
//! It runs during all faults. The time to live is measured on the fastest clock of any node.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{LogIndex, LogTime, MonoTime, NodeId, RequestId, SharedEntry, StateMachine};
use kv_machine::mvcc::{self, LeaseCommand, LeaseId, Outcome};
use kv_machine::{AuthChange, Command, Replies, Reply, Request, SessionId};

use crate::checks::Violation;
use crate::protocol::entry_data::{Content, EntryData};
use crate::world::World;

#[derive(Debug, Default)]
pub(super) struct Renewals {
    /// When each proposal was sent, until it is applied.
    sent_at: BTreeMap<RequestId, MonoTime>,
    through: LogIndex,
    /// The send time of the latest renewal, and the time to live. A lease has its id as an owner.
    latest: BTreeMap<SessionId, (MonoTime, Duration)>,
}

impl Renewals {
    pub(super) fn on_sent(&mut self, id: RequestId, now: MonoTime) {
        self.sent_at.insert(id, now);
    }

    fn on_entry(&mut self, entry: &SharedEntry, reply: &[u8]) {
        let Some(sent_at) = entry.payload.request_id().and_then(|id| self.sent_at.remove(&id)) else { return };
        match entry.payload.command().and_then(|data| EntryData::decode(data)).map(|data| data.content) {
            Some(Content::Batch(batch)) => {
                let replies = Replies::decode(reply).map(|replies| replies.replies).unwrap_or_default();
                batch.requests.iter().zip(&replies).for_each(|(request, reply)| self.on_reply(request, reply, sent_at));
            }
            // Only leases have users here. The model of the store checks which of them end.
            Some(Content::UserChange(AuthChange::RemoveUser { .. })) => {
                self.latest.retain(|owner, _| LeaseId::of_owner(*owner).is_none());
            }
            _ => {}
        }
    }

    fn on_reply(&mut self, request: &Request, reply: &Reply, sent_at: MonoTime) {
        match (&request.command, reply) {
            (_, Reply::SessionOpened { session, ttl_ms })
            | (Command::KeepAlive { session, .. }, Reply::KeptAlive { ttl_ms, .. }) => {
                self.renew(*session, sent_at, Duration::from_millis(*ttl_ms));
            }
            (_, Reply::SessionExpired) => return,
            (Command::CloseSession { session }, _) => _ = self.latest.remove(session),
            (Command::Mvcc(command), Reply::Mvcc(reply)) => {
                if let (mvcc::Command::Lease(command) | mvcc::Command::UserLease { command, .. }, Ok(reply)) =
                    (&**command, &**reply)
                {
                    self.on_lease_reply(command, &reply.outcome, sent_at);
                }
            }
            _ => {}
        }
        if let Some((latest, _)) = request.session.and_then(|tag| self.latest.get_mut(&tag.session)) {
            *latest = sent_at.max(*latest);
        }
    }

    fn on_lease_reply(&mut self, command: &LeaseCommand, outcome: &Outcome, sent_at: MonoTime) {
        match (command, outcome) {
            (LeaseCommand::Grant { lease, .. } | LeaseCommand::Renew { lease }, Outcome::Lease { ttl_s }) => {
                self.renew(lease.as_owner(), sent_at, Duration::from_secs(*ttl_s));
            }
            (LeaseCommand::Revoke { lease }, _) => _ = self.latest.remove(&lease.as_owner()),
            _ => {}
        }
    }

    fn renew(&mut self, owner: SessionId, sent_at: MonoTime, ttl: Duration) {
        let latest = self.latest.entry(owner).or_insert((sent_at, ttl));
        *latest = (sent_at.max(latest.0), ttl);
    }
}

impl World {
    /// Returns the log time that a node has applied.
    pub fn log_time(&self, node: NodeId) -> Option<LogTime> {
        self.process(node)?.machine.applied().ok().map(|applied| applied.log_time)
    }

    /// Checks the sessions and leases of a node that is the first to apply some of these entries.
    pub(super) fn check_expiry(
        &mut self,
        node: NodeId,
        entries: &[SharedEntry],
        replies: &[Bytes],
    ) -> Result<(), Violation> {
        let before = self.renewals.through;
        for (entry, reply) in entries.iter().zip(replies).filter(|(entry, _)| entry.index > before) {
            self.renewals.through = entry.index;
            self.renewals.on_entry(entry, reply);
        }
        let has_news = self.renewals.through > before && !self.renewals.latest.is_empty();
        let Some(reader) = self.reader(node).filter(|_| has_news) else { return Ok(()) };
        let sessions = reader.open_sessions(None, usize::MAX).sessions;
        let exists = |owner: &SessionId| match LeaseId::of_owner(*owner) {
            Some(lease) => reader.lease(lease, false).is_some(),
            None => sessions.binary_search_by_key(owner, |info| info.session).is_ok(),
        };
        let ended: BTreeMap<_, _>;
        (self.renewals.latest, ended) =
            std::mem::take(&mut self.renewals.latest).into_iter().partition(|it| exists(&it.0));
        for (owner, (sent_at, ttl)) in ended {
            let age = self.now.since(sent_at);
            if self.nodes.values().all(|node| node.clock.at_highest_rate(age) < ttl) {
                let details = format!("{owner} with a time to live of {ttl:?} ends {age:?} after its renewal was sent");
                return Err(Violation::Property { property: "expiry", details });
            }
        }
        Ok(())
    }
}

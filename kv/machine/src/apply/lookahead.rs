//! Finds the replies to committed renewals while the state machine is busy with other entries.
//!
//! **A reply from here is the reply that the renewal gets when it is applied**, except that its revision may be another.
//! The current sessions and leases give that reply, unless an entry between their state and the renewal changes its owner.
//! So a renewal gets no reply from here while any unapplied entry may do that.

use std::collections::BTreeMap;

use bytes::Bytes;
use consensus_api::{Entry, LogIndex, SharedEntry};
use kv_api::mvcc::{self, LeaseCommand, LeaseId, Outcome, Rejection};
use kv_api::{BATCH_WRITTEN_BYTES_MAX, Batch, Command, Replies, Reply, Request, SessionId};

use super::executor::{first_place, may_use_leases};
use crate::auth::{AuthState, EntryContent};
use crate::reader::KvReader;
use crate::sessions::Sessions;

/// The state behind a [`consensus_api::Lookahead`].
pub(crate) struct RenewalLookahead {
    reader: KvReader,
    /// The last entry that was examined.
    examined: LogIndex,
    /// The last entry that may change each owner. A lease has its [id as an owner](LeaseId::as_owner).
    changed_at: BTreeMap<SessionId, LogIndex>,
    /// The last entry that may change any owner.
    all_changed_at: LogIndex,
}

impl RenewalLookahead {
    pub(crate) fn new(reader: KvReader) -> RenewalLookahead {
        let (examined, changed_at, all_changed_at) = Default::default();
        RenewalLookahead { reader, examined, changed_at, all_changed_at }
    }

    /// Returns the encoded replies if `entry` has only renewals, and their replies are certain. Never waits.
    pub(crate) fn reply(&mut self, unapplied: &[SharedEntry], entry: &Entry) -> Option<Bytes> {
        let (first, users, revision) = (unapplied.first()?.index, self.reader.auth(), self.reader.revision());
        let new = &unapplied[unapplied.partition_point(|entry| entry.index <= self.examined)..];
        if !new.is_empty() {
            self.changed_at.retain(|_, index| *index >= first);
            new.iter().for_each(|entry| self.examine(entry, &users));
        }
        let EntryContent::Batch(batch) = users.content_of(entry.payload.command()?) else { return None };
        let requests = Batch::decode(batch).ok()?.requests;
        let work_bytes: usize = requests.iter().map(|request| request.command.written_bytes_max()).sum();
        let is_valid = (1..=Batch::REQUESTS_MAX).contains(&requests.len()) && work_bytes <= BATCH_WRITTEN_BYTES_MAX;
        let sessions = self.reader.sessions.try_lock()?;
        // A snapshot moves the state past the examined entries. In a log of version 0.2, any entry may end a session.
        let is_known = sessions.last_entry <= self.examined && sessions.age_bound.is_some();
        // A later entry may have removed the key because of which this renewal was denied.
        let may_be_denied = sessions.last_denial >= entry.index;
        if !is_valid || !is_known || may_be_denied || self.all_changed_at >= first {
            return None;
        }
        let reply_to = |(request, place): (Request, u64)| {
            let (owner, reply) = match (request.command, request.session) {
                (Command::KeepAlive { session, .. }, _) => (session, session_reply(&sessions, session, place)?),
                (Command::Mvcc(command), None) => lease_reply(&sessions, &users, *command, revision)?,
                _ => return None,
            };
            self.changed_at.get(&owner).is_none_or(|index| *index < first).then_some(reply)
        };
        let replies = requests.into_iter().zip(first_place(entry.index)..).map(reply_to).collect::<Option<_>>()?;
        Replies { replies }.encode().ok()
    }

    /// Records the owners that the entry may change.
    fn examine(&mut self, entry: &Entry, users: &AuthState) {
        self.examined = entry.index;
        let Some(data) = entry.payload.command().filter(|data| !data.is_empty()) else { return };
        match users.content_of(data) {
            EntryContent::Expiry(expiry) => self.record_changes(expiry.owners),
            EntryContent::Batch(batch) => {
                let requests = Batch::decode(batch).into_iter().flat_map(|batch| batch.requests);
                requests.for_each(|request| self.examine_request(request, users));
            }
            // An entry that is void now may be valid after a change of the users.
            EntryContent::Change(_) | EntryContent::Import(_) | EntryContent::Void => self.all_changed_at = entry.index,
        }
    }

    fn examine_request(&mut self, request: Request, users: &AuthState) {
        // The reply to a keep-alive has a number above those that the client has used, which is usually its place.
        let place = first_place(self.examined);
        self.record_changes(request.session.filter(|it| it.number.max(it.acked_below) >= place).map(|it| it.session));
        match request.command {
            Command::CloseSession { session } => self.record_changes([session]),
            Command::KeepAlive { session, ttl_ms, acked_below } if ttl_ms.is_some() || acked_below >= place => {
                self.record_changes([session]);
            }
            Command::Mvcc(command) => match *command {
                mvcc::Command::Lease(command) | mvcc::Command::UserLease { command, .. } => match command {
                    LeaseCommand::Renew { .. } => {}
                    LeaseCommand::Grant { lease, .. } | LeaseCommand::Revoke { lease } => {
                        self.record_changes([lease.as_owner()]);
                    }
                    LeaseCommand::Expire { .. } => self.all_changed_at = self.examined,
                },
                // A user may renew a lease only if it may write all keys of that lease.
                mvcc::Command::Op(op) | mvcc::Command::UserOp { op, .. } if users.is_enabled => {
                    self.record_changes(op.leases().into_iter().map(LeaseId::as_owner));
                }
                _ => {}
            },
            _ => {}
        }
    }

    fn record_changes(&mut self, owners: impl IntoIterator<Item = SessionId>) {
        self.changed_at.extend(owners.into_iter().map(|owner| (owner, self.examined)));
    }
}

/// A session that is not open may be opened by an unapplied entry, so only a success is certain.
fn session_reply(sessions: &Sessions, session: SessionId, place: u64) -> Option<Reply> {
    let reply = sessions.is_open(session, sessions.timers.now()).then(|| sessions.kept_alive(session, place))?;
    matches!(reply, Reply::KeptAlive { next_number, .. } if next_number == place).then_some(reply)
}

/// An unapplied entry may remove the key because of which a renewal is denied, so a denial is not certain.
fn lease_reply(
    sessions: &Sessions,
    users: &AuthState,
    command: mvcc::Command,
    revision: u64,
) -> Option<(SessionId, Reply)> {
    let lease = match command {
        mvcc::Command::Lease(LeaseCommand::Renew { lease }) => lease,
        mvcc::Command::UserLease { user, command: LeaseCommand::Renew { lease } } => {
            may_use_leases(users, user, &sessions.leases, [lease]).then_some(lease)?
        }
        _ => return None,
    };
    let renewed = |ttl_s| mvcc::Reply { revision, outcome: Outcome::Lease { ttl_s } };
    let outcome = sessions.leases.granted_ttl_s(lease).map(renewed).ok_or(Rejection::LeaseNotFound);
    Some((lease.as_owner(), Reply::Mvcc(Box::new(outcome))))
}

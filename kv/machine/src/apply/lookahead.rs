//! Finds the replies to committed renewals while the state machine is busy with other entries.
//!
//! **A reply from here is the reply that the renewal gets when it is applied**, except that its revision may be another.
//! The current sessions and leases give that reply, unless an entry between their state and the renewal changes its owner.
//! So a renewal is [uncertain](UNCERTAIN_RENEWAL) while any unapplied entry may do that.

use std::collections::BTreeMap;

use bytes::Bytes;
use consensus_api::{Entry, LogIndex, SharedEntry};
use kv_api::mvcc::{self, LeaseCommand, LeaseId, Op, Outcome, Rejection};
use kv_api::{BATCH_WRITTEN_BYTES_MAX, Batch, Command, Replies, Reply, Request, SessionId, SessionLimit};

use super::executor::{first_place, may_use_leases, restricted_keys};
use crate::auth::{AuthState, EntryContent};
use crate::reader::KvReader;
use crate::sessions::Sessions;

/// The early reply to a renewal whose outcome is not known yet, so that the other renewals of its entry need not wait. Propose
/// the renewal again, and wait until it is applied.
pub const UNCERTAIN_RENEWAL: Reply = Reply::SessionFull { limit: SessionLimit::Entry };

/// The state behind a [`consensus_api::Lookahead`].
pub(crate) struct RenewalLookahead {
    reader: KvReader,
    changes: Changes,
}

/// What the unapplied entries may change, and the last entry that may do so.
#[derive(Default)]
struct Changes {
    first_unapplied: LogIndex,
    last_examined: LogIndex,
    last_at: BTreeMap<Change, LogIndex>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    AllOwners,
    Session(SessionId),
    Lease(LeaseId),
    /// The lease may get a key that its user may not write.
    LeaseKeys(LeaseId),
}

/// The state from which the replies are taken.
#[derive(Clone, Copy)]
struct State<'a> {
    sessions: &'a Sessions,
    users: &'a AuthState,
    revision: u64,
}

impl RenewalLookahead {
    pub(crate) fn new(reader: KvReader) -> RenewalLookahead {
        RenewalLookahead { reader, changes: Changes::default() }
    }

    /// Returns the encoded replies if `entry` has only renewals, and at least one reply is certain. Never waits.
    pub(crate) fn reply(&mut self, unapplied: &[SharedEntry], entry: &Entry) -> Option<Bytes> {
        let (users, revision) = (self.reader.auth(), self.reader.revision());
        let (sessions, changes) = (self.reader.sessions.try_lock()?, &mut self.changes);
        let state = State { sessions: &sessions, users: &users, revision };
        changes.update(unapplied, state);
        // A snapshot moves the state past the examined entries. In a log of version 0.2, any entry may end a session.
        if sessions.last_entry > changes.last_examined || sessions.age_bound.is_none() || changes.has(Change::AllOwners)
        {
            return None;
        }
        let EntryContent::Batch(batch) = users.content_of(entry.payload.command()?) else { return None };
        let requests = Batch::decode(batch).ok()?.requests;
        let work_bytes: usize = requests.iter().map(|request| request.command.written_bytes_max()).sum();
        if requests.len() > Batch::REQUESTS_MAX || work_bytes > BATCH_WRITTEN_BYTES_MAX {
            return None;
        }
        let mut replies = Vec::with_capacity(requests.len());
        for (request, place) in requests.into_iter().zip(first_place(entry.index)..) {
            let reply = match (request.command, request.session) {
                (Command::KeepAlive { session, .. }, _) => changes.session_reply(session, place, state),
                (Command::Mvcc(command), None) => {
                    let (user, LeaseCommand::Renew { lease }) = lease_command(*command)? else { return None };
                    changes.lease_reply(lease, user, entry.index, state)
                }
                _ => return None,
            };
            replies.push(reply.unwrap_or(UNCERTAIN_RENEWAL));
        }
        replies.iter().any(|reply| *reply != UNCERTAIN_RENEWAL).then(|| Replies { replies }.encode().ok())?
    }
}

fn lease_command(command: mvcc::Command) -> Option<(Option<u32>, LeaseCommand)> {
    match command {
        mvcc::Command::Lease(command) => Some((None, command)),
        mvcc::Command::UserLease { user, command } => Some((Some(user), command)),
        _ => None,
    }
}

impl Changes {
    fn has(&self, change: Change) -> bool {
        self.last_at.contains_key(&change)
    }

    /// A session that is not open may be opened by an unapplied entry, so only a success is certain.
    fn session_reply(&self, session: SessionId, place: u64, State { sessions, .. }: State<'_>) -> Option<Reply> {
        let is_certain = sessions.is_open(session, sessions.timers.now()) && !self.has(Change::Session(session));
        let is_usual = |reply: &Reply| matches!(reply, Reply::KeptAlive { next_number, .. } if *next_number == place);
        is_certain.then(|| sessions.kept_alive(session, place)).filter(is_usual)
    }

    /// An unapplied entry may remove the key because of which a renewal is denied, before or after that renewal. So a user's
    /// renewal is certain only if it is allowed now, and was not denied.
    fn lease_reply(&self, lease: LeaseId, user: Option<u32>, index: LogIndex, state: State<'_>) -> Option<Reply> {
        let State { sessions, users, revision } = state;
        let may_be_denied = user.filter(|user| restricted_keys(users, *user).is_some()).is_some_and(|user| {
            self.has(Change::LeaseKeys(lease))
                || sessions.last_denial >= index
                || !may_use_leases(users, user, &sessions.leases, [lease])
        });
        let renewed = |ttl_s| mvcc::Reply { revision, outcome: Outcome::Lease { ttl_s } };
        let outcome = sessions.leases.granted_ttl_s(lease).map(renewed).ok_or(Rejection::LeaseNotFound);
        (!may_be_denied && !self.has(Change::Lease(lease))).then(|| Reply::Mvcc(Box::new(outcome)))
    }

    /// Forgets the applied entries, and examines the new entries.
    fn update(&mut self, unapplied: &[SharedEntry], state: State<'_>) {
        if let Some(first) = unapplied.first().filter(|first| first.index != self.first_unapplied) {
            self.first_unapplied = first.index;
            self.last_at.retain(|_, index| *index >= first.index);
        }
        for entry in &unapplied[unapplied.partition_point(|entry| entry.index <= self.last_examined)..] {
            self.last_examined = entry.index;
            let Some(data) = entry.payload.command().filter(|data| !data.is_empty()) else { continue };
            match state.users.content_of(data) {
                EntryContent::Expiry(expiry) => self.record(
                    expiry
                        .owners
                        .into_iter()
                        .map(|id| LeaseId::of_owner(id).map_or(Change::Session(id), Change::Lease)),
                ),
                EntryContent::Batch(batch) => {
                    let requests = Batch::decode(batch).into_iter().flat_map(|batch| batch.requests);
                    requests.for_each(|request| self.examine(request, state));
                }
                // An entry that is void now may be valid after a change of the users.
                EntryContent::Change(_) | EntryContent::Import(_) | EntryContent::Void => {
                    self.record([Change::AllOwners]);
                }
            }
        }
    }

    fn examine(&mut self, request: Request, state: State<'_>) {
        // The reply to a keep-alive has a number above those that the client has used, which is usually its place.
        let place = first_place(self.last_examined);
        let skips_numbers = request.session.filter(|tag| tag.number.max(tag.acked_below) >= place);
        self.record(skips_numbers.map(|tag| Change::Session(tag.session)));
        match request.command {
            Command::CloseSession { session } => self.record([Change::Session(session)]),
            Command::KeepAlive { session, acked_below, .. } if acked_below >= place => {
                self.record([Change::Session(session)]);
            }
            Command::KeepAlive { session, ttl_ms: Some(ttl_ms), .. } if !self.keeps_ttl(session, ttl_ms, state) => {
                self.record([Change::Session(session)]);
            }
            Command::Mvcc(command) => match *command {
                mvcc::Command::Op(op) => self.examine_op(&op, None, state.users),
                mvcc::Command::UserOp { user, op } => self.examine_op(&op, Some(user), state.users),
                command => self.record(lease_command(command).and_then(|(_, command)| match command {
                    LeaseCommand::Renew { .. } => None,
                    LeaseCommand::Grant { lease, .. } | LeaseCommand::Revoke { lease } => Some(Change::Lease(lease)),
                    LeaseCommand::Expire { .. } => Some(Change::AllOwners),
                })),
            },
            _ => {}
        }
    }

    /// Returns whether the session certainly has this time to live before the entry that is being examined.
    fn keeps_ttl(&self, session: SessionId, ttl_ms: u64, State { sessions, .. }: State<'_>) -> bool {
        sessions.last_entry < self.last_examined
            && !self.has(Change::Session(session))
            && !self.has(Change::AllOwners)
            && sessions.open.get(&session).is_some_and(|session| session.head.ttl_ms == ttl_ms)
    }

    /// A user with restricted keys attaches only those keys, and only to its own leases.
    fn examine_op(&mut self, op: &Op, user: Option<u32>, users: &AuthState) {
        let leases = op.leases();
        if !leases.is_empty() && user.is_none_or(|user| restricted_keys(users, user).is_none()) {
            self.record(leases.into_iter().map(Change::LeaseKeys));
        }
    }

    fn record(&mut self, changes: impl IntoIterator<Item = Change>) {
        self.last_at.extend(changes.into_iter().map(|change| (change, self.last_examined)));
    }
}

//! The replicated store behaves like a single sequential store.
//!
//! A reference model executes each entry when the first node applies it. The model keeps all revisions in memory, and
//! has no tables, snapshots or crashes. The nodes must agree with it:
//!
//! - Each reply is the model's reply. In particular, an entry that was authorised under outdated users is void.
//! - After each batch, restart and installation, a node has the keys, leases and users that the model had at that index.
//!   So a void entry changes nothing, and a lease that has ended leaves no key.
//! - A historical read returns the items of its revision, or is rejected for a valid reason.
//! - A restart never returns a node to older users.
//!
//! The model covers the commands that the simulator's clients send, and reports any other command. It learns from the
//! replies whether a session is open; [`sessions`](super::sessions) checks those replies.

mod keys;
mod leases;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use consensus_api::{Entry, LogIndex, LogTime, NodeId};
use kv_machine::mvcc::{self, LeaseCommand, LeaseId, Outcome, Rejection};
use kv_machine::{
    AUTH_CHANGED_REPLY, AuthChange, AuthState, Batch, Command, Replies, Reply, Request, ScanItem, SessionId,
};

use self::keys::Keys;
use self::leases::Leases;
use super::{Violation, violated};
use crate::protocol::entry_data::{Content, EntryData};

/// What an entry has done to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StoreNews {
    /// A multi-version put, delete or range was executed.
    MvccOperation,
    /// A multi-version transaction was executed.
    MvccTransaction,
    /// The history before a revision was compacted.
    Compacted,
    /// A lease was granted.
    LeaseGranted(LeaseId),
    /// A lease was renewed.
    LeaseRenewed(LeaseId),
    /// A lease was revoked, and this many keys were deleted with it.
    LeaseRevoked(LeaseId, u64),
    /// A lease has expired, and this many keys were deleted with it.
    LeaseExpired(LeaseId, u64),
    /// The users have changed to this version.
    UsersChanged(u32),
    /// The entry was void, because it was authorised under this outdated version of the users.
    Outdated(u32),
}

/// The replicated state of a store at one index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoreState {
    pub(crate) revision: u64,
    pub(crate) compacted: Option<u64>,
    /// All items, in key order.
    pub(crate) items: Arc<Vec<ScanItem>>,
    /// All leases, in ascending order.
    pub(crate) leases: Vec<LeaseId>,
    pub(crate) users: Arc<AuthState>,
}

/// The reference model, and its state after each command.
#[derive(Debug, Default)]
pub(super) struct Store {
    through: LogIndex,
    now: LogTime,
    keys: Keys,
    leases: Leases,
    users: Arc<AuthState>,
    /// The requests of sessions that were executed.
    executed: BTreeSet<(SessionId, u64)>,
    states: BTreeMap<LogIndex, StoreState>,
    /// The highest version of the users that each node has had on its current disk.
    users_versions: BTreeMap<NodeId, u32>,
    news: Vec<StoreNews>,
}

impl Store {
    /// Executes the entry if `node` is the first to apply it, and checks the node's reply.
    pub(super) fn replied(&mut self, node: NodeId, entry: &Entry, reply: &[u8]) -> Result<Vec<StoreNews>, Violation> {
        let index = entry.index;
        if index <= self.through {
            return Ok(Vec::new());
        }
        (self.through, self.now) = (index, self.now.max(entry.log_time));
        let Some(data) = entry.payload.command() else { return Ok(Vec::new()) };
        let Some(data) = EntryData::decode(data) else { return Ok(Vec::new()) };
        let checked = self.execute_entry(data, reply);
        self.states.insert(index, self.state());
        let news = std::mem::take(&mut self.news);
        match checked {
            Ok(()) => Ok(news),
            Err(details) => violated!("store", "node {node} at {index} {details}"),
        }
    }

    /// Compares the state of a node that has applied the log up to `index` with the model's state at that index.
    pub(super) fn compare(&mut self, node: NodeId, index: LogIndex, found: &StoreState) -> Result<(), Violation> {
        let (version, highest) = (found.users.version, self.users_versions.entry(node).or_default());
        if version < *highest {
            return violated!("store", "node {node} returns from version {highest} of the users to version {version}");
        }
        *highest = version;
        let expected = self.state_at(index);
        if *found == expected {
            return Ok(());
        }
        violated!("store", "node {node} at {index} has {found:?}, but the model has {expected:?}")
    }

    /// Checks the result of a read at an explicit revision, at a node that has applied the log up to `index`.
    pub(super) fn read_history(
        &self,
        (node, index): (NodeId, LogIndex),
        range: &mvcc::Range,
        found: &Result<mvcc::Reply, Rejection>,
    ) -> Result<(), Violation> {
        let state = self.state_at(index);
        let expected = self.keys.read_at(range, state.revision, state.compacted);
        // Each node also evicts old changes by their size, and reports those revisions as compacted.
        let is_evicted = matches!(found, Err(Rejection::Compacted { first_revision })
            if expected.is_ok() && range.revision.cast_unsigned() < *first_revision);
        if *found == expected || is_evicted {
            return Ok(());
        }
        violated!("store", "node {node} at {index} reads {found:?} for {range:?}, but the model reads {expected:?}")
    }

    pub(super) fn wiped(&mut self, node: NodeId) {
        self.users_versions.remove(&node);
    }

    pub(super) fn has_leases(&self) -> bool {
        self.leases.ids().next().is_some()
    }

    fn state(&self) -> StoreState {
        StoreState {
            revision: self.keys.revision(),
            compacted: self.keys.compacted(),
            items: self.keys.current(),
            leases: self.leases.ids().collect(),
            users: self.users.clone(),
        }
    }

    fn state_at(&self, index: LogIndex) -> StoreState {
        self.states.range(..=index).next_back().map(|(_, state)| state.clone()).unwrap_or_default()
    }
}

// The errors of these methods complete the sentence "node 1 at 7 …".
impl Store {
    fn execute_entry(&mut self, data: EntryData, reply: &[u8]) -> Result<(), String> {
        let (is_void, version) = (
            !matches!(data.content, Content::Expiry(_)) && users::is_void(&self.users, data.users_version),
            self.users.version,
        );
        if is_void != (reply == AUTH_CHANGED_REPLY) {
            let verb = if is_void { "executes" } else { "skips" };
            return Err(format!("{verb} {data:?} while the users have version {version}"));
        }
        match data.content {
            _ if is_void => self.news.extend(data.users_version.map(StoreNews::Outdated)),
            Content::Batch(batch) => self.execute_batch(batch, reply)?,
            Content::Expiry(expiry) => {
                for lease in self.leases.expire(&expiry, self.now) {
                    self.news.push(StoreNews::LeaseExpired(lease, self.keys.delete_keys_of(lease)));
                }
            }
            Content::UserChange(change) => {
                if let AuthChange::RemoveUser { name } = &change {
                    self.revoke_leases_of(name);
                }
                users::change(Arc::make_mut(&mut self.users), change);
                self.news.push(StoreNews::UsersChanged(self.users.version));
            }
        }
        Ok(())
    }

    fn revoke_leases_of(&mut self, name: &str) {
        let Some(user) = self.users.users.get(name).map(|user| user.id) else { return };
        for lease in self.leases.revoke_all_of(user) {
            self.news.push(StoreNews::LeaseRevoked(lease, self.keys.delete_keys_of(lease)));
        }
    }

    fn execute_batch(&mut self, batch: Batch, reply: &[u8]) -> Result<(), String> {
        let replies = Replies::decode(reply).map_err(|error| format!("gives an invalid reply: {error}"))?.replies;
        if replies.len() != batch.requests.len() {
            return Err(format!("gives {} replies to {} requests", replies.len(), batch.requests.len()));
        }
        for (request, found) in batch.requests.iter().zip(replies) {
            if self.must_execute(request, &found) {
                let expected = self.execute(&request.command)?;
                if found != expected {
                    return Err(format!("replies {found:?} to {request:?}, but the model replies {expected:?}"));
                }
            }
        }
        Ok(())
    }

    /// Returns false for the commands of sessions, for duplicates, and for requests that their session has rejected.
    fn must_execute(&mut self, request: &Request, reply: &Reply) -> bool {
        match (&request.command, request.session) {
            (Command::OpenSession { .. } | Command::KeepAlive { .. } | Command::CloseSession { .. }, _) => false,
            (_, None) => true,
            _ if matches!(reply, Reply::SessionExpired | Reply::SessionFull { .. } | Reply::Forgotten) => false,
            (_, Some(tag)) => self.executed.insert((tag.session, tag.number)),
        }
    }

    fn execute(&mut self, command: &Command) -> Result<Reply, String> {
        let not_covered = || format!("applies {command:?}, which the model does not cover; extend checks/store.rs");
        let Command::Mvcc(command) = command else { return self.keys.execute_native(command).ok_or_else(not_covered) };
        self.keys.skip_first_revision();
        let outcome = match &**command {
            command if self.is_denied(command) => Err(Rejection::LeaseDenied),
            mvcc::Command::Op(op) | mvcc::Command::UserOp { op, .. } => {
                let is_txn = matches!(op, mvcc::Op::Txn(_));
                self.news.push(if is_txn { StoreNews::MvccTransaction } else { StoreNews::MvccOperation });
                self.keys.execute(op, &self.leases)
            }
            mvcc::Command::Compact { revision } => {
                self.keys.compact(*revision).inspect(|_| self.news.push(StoreNews::Compacted))
            }
            mvcc::Command::Lease(command) => self.execute_lease(command, None),
            mvcc::Command::UserLease { user, command } => self.execute_lease(command, Some(*user)),
            mvcc::Command::Publish { .. } | mvcc::Command::SetPeerScheme { .. } | mvcc::Command::SetAlarm { .. } => {
                return Err(not_covered());
            }
        };
        Ok(Reply::Mvcc(Box::new(outcome.map(|outcome| mvcc::Reply { revision: self.keys.revision(), outcome }))))
    }

    /// Returns whether the command names a lease that its user may not use.
    fn is_denied(&self, command: &mvcc::Command) -> bool {
        match command {
            mvcc::Command::UserOp { user, op } => op.leases().into_iter().any(|lease| !self.may_use(*user, lease)),
            mvcc::Command::UserLease {
                user,
                command: LeaseCommand::Renew { lease } | LeaseCommand::Revoke { lease },
            } => !self.may_use(*user, *lease),
            _ => false,
        }
    }

    fn may_use(&self, user: u32, lease: LeaseId) -> bool {
        if !self.users.is_enabled || !self.leases.contains(lease) || users::may_write(&self.users, user, b"") {
            return true;
        }
        let items = self.keys.current();
        let mut attached = items.iter().filter(|found| found.item.session == Some(lease.as_owner()));
        self.leases.belongs_to(lease, user) && attached.all(|found| users::may_write(&self.users, user, &found.key))
    }

    fn execute_lease(&mut self, command: &LeaseCommand, user: Option<u32>) -> Result<Outcome, Rejection> {
        match *command {
            LeaseCommand::Grant { lease, ttl_s } => {
                let ttl_s = self.leases.grant(lease, ttl_s, user, self.now)?;
                self.news.push(StoreNews::LeaseGranted(lease));
                Ok(Outcome::Lease { ttl_s })
            }
            LeaseCommand::Renew { lease } => {
                let ttl_s = self.leases.renew(lease, self.now)?;
                self.news.push(StoreNews::LeaseRenewed(lease));
                Ok(Outcome::Lease { ttl_s })
            }
            LeaseCommand::Revoke { lease } => {
                self.leases.revoke(lease)?;
                self.news.push(StoreNews::LeaseRevoked(lease, self.keys.delete_keys_of(lease)));
                Ok(Outcome::Done)
            }
            LeaseCommand::Expire { .. } => unreachable!("no node proposes this command"),
        }
    }
}

//! Divides the capacity for sessions and their replies, so that no single user can exhaust it for the others.
//!
//! Each session belongs to one account. An account may use a quarter of each total limit. The total limits do not apply
//! to the account of the nodes, so clients cannot stop the writes and the lease renewals of etcd's API.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kv_api::{SessionId, SessionLimit, SessionOwner};

use super::{SESSIONS_MAX, SESSIONS_PER_CLIENT_MAX, SESSIONS_REPLY_BYTES_MAX};

/// The maximum size in bytes of the replies that the sessions of one account keep, not counting their shares.
pub const ACCOUNT_REPLY_BYTES_MAX: usize = SESSIONS_REPLY_BYTES_MAX / 4;

/// The party whose limits a session counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Account {
    User(u32),
    /// The anonymous clients and built-in admins at one address.
    Address(IpAddr),
    Nodes,
}

impl Account {
    pub(super) fn of(session: SessionId, client: IpAddr) -> Account {
        match session.owner() {
            SessionOwner::User(0) | SessionOwner::Anonymous => Account::Address(client),
            SessionOwner::User(id) => Account::User(id),
            SessionOwner::Node => Account::Nodes,
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    sessions: usize,
    reply_bytes: usize,
}

/// The usage of each account that has an open session.
#[derive(Debug, Default)]
pub(super) struct Accounts {
    usage: BTreeMap<Account, Usage>,
    /// The bytes that count against [`SESSIONS_REPLY_BYTES_MAX`]. An account adds at most its own limit, because the
    /// shares of its sessions alone could exceed the total limit.
    pub(super) total_reply_bytes: usize,
}

impl Accounts {
    fn usage_of(&self, account: Account) -> Usage {
        self.usage.get(&account).copied().unwrap_or_default()
    }

    /// Returns the limit that prevents another session of the account, while `open` sessions exist in total.
    pub(super) fn session_limit(&self, account: Account, open: usize) -> Option<SessionLimit> {
        // The casts are exact: small constants.
        let max = SESSIONS_PER_CLIENT_MAX as u64;
        if account != Account::Nodes && open >= SESSIONS_MAX {
            return Some(SessionLimit::Sessions { max: SESSIONS_MAX as u64 });
        }
        (self.usage_of(account).sessions >= SESSIONS_PER_CLIENT_MAX).then_some(match account {
            Account::User(_) => SessionLimit::SessionsOfUser { max },
            Account::Address(_) | Account::Nodes => SessionLimit::SessionsOfClient { max },
        })
    }

    /// Returns the limit that a further reply of this size would exceed.
    pub(super) fn reply_limit(&self, account: Account, bytes: usize) -> Option<SessionLimit> {
        if account == Account::Nodes {
            None
        } else if self.usage_of(account).reply_bytes + bytes > ACCOUNT_REPLY_BYTES_MAX {
            Some(SessionLimit::RepliesOfClient)
        } else {
            (self.total_reply_bytes + bytes > SESSIONS_REPLY_BYTES_MAX).then_some(SessionLimit::RepliesOfAll)
        }
    }

    /// Returns whether the account's sessions may fill their shares. Otherwise an account with thousands of sessions
    /// could keep far more than its limit.
    pub(super) fn has_shares(&self, account: Account) -> bool {
        self.usage_of(account).reply_bytes < 2 * ACCOUNT_REPLY_BYTES_MAX
    }

    pub(super) fn add_session(&mut self, account: Account) {
        self.usage.entry(account).or_default().sessions += 1;
    }

    /// Removes a session whose replies have this size.
    pub(super) fn remove_session(&mut self, account: Account, reply_bytes: usize) {
        self.change_replies(account, 0, reply_bytes);
        let Some(usage) = self.usage.get_mut(&account) else { return };
        usage.sessions -= 1;
        if usage.sessions == 0 {
            self.usage.remove(&account);
        }
    }

    /// Records that a session of the account has kept or dropped replies of these sizes.
    pub(super) fn change_replies(&mut self, account: Account, kept_bytes: usize, dropped_bytes: usize) {
        let Some(usage) = self.usage.get_mut(&account) else { return };
        let before = usage.reply_bytes.min(ACCOUNT_REPLY_BYTES_MAX);
        usage.reply_bytes = usage.reply_bytes + kept_bytes - dropped_bytes;
        if account != Account::Nodes {
            self.total_reply_bytes = self.total_reply_bytes + usage.reply_bytes.min(ACCOUNT_REPLY_BYTES_MAX) - before;
        }
    }
}

//! The keys of the reference model: a full copy of all items for each revision.
//!
//! A command changes a [`Draft`] of the next revision, which is kept if the command succeeds and has changed a key.
//! Ranges support a limit, but no filters and no other order than that of the keys.

use std::sync::Arc;

use consensus_api::Data;
use kv_machine::mvcc::{self, Compare, DeleteRange, LeaseId, Op, Outcome, Put, Range, Rejection, Target};
use kv_machine::{Command, Expect, Item, KeyRange, Reply, ScanItem, SessionId};

use super::leases::Leases;

#[derive(Debug)]
pub(super) struct Keys {
    /// The items in key order, indexed by revision. Revision 0 is the empty store.
    revisions: Vec<Arc<Vec<ScanItem>>>,
    compacted: Option<u64>,
}

impl Default for Keys {
    fn default() -> Keys {
        Keys { revisions: vec![Arc::default()], compacted: None }
    }
}

impl Keys {
    pub(super) fn revision(&self) -> u64 {
        self.revisions.len() as u64 - 1
    }

    pub(super) fn compacted(&self) -> Option<u64> {
        self.compacted
    }

    pub(super) fn current(&self) -> Arc<Vec<ScanItem>> {
        self.revisions.last().cloned().unwrap_or_default()
    }

    /// Gives an empty store revision 1, as in etcd. Every multi-version command does this first.
    pub(super) fn skip_first_revision(&mut self) {
        if self.revision() == 0 {
            self.revisions.push(Arc::default());
        }
    }

    /// Executes a put, an append or a delete. Returns `None` for any other command.
    pub(super) fn execute_native(&mut self, command: &Command) -> Option<Reply> {
        let mut draft = self.draft();
        let (key, expect, value) = match command {
            Command::Put { key, value, expect } => (key, expect, Some(value.clone())),
            Command::Append { key, suffix, expect } => {
                let start = draft.get(key).map(|item| item.value.clone()).unwrap_or_default();
                (key, expect, Some([&start[..], &suffix[..]].concat().into()))
            }
            Command::Delete { key, expect } => (key, expect, None),
            _ => return None,
        };
        let (version, mod_revision) = draft.get(key).map_or((0, 0), |item| (item.version, item.mod_revision));
        if ![Expect::Any, Expect::Version(version), Expect::ModRevision(mod_revision)].contains(expect) {
            return Some(Reply::Mismatch { version, mod_revision });
        }
        let reply = match value {
            Some(value) => Reply::Written { version: draft.put(key, value, None), revision: draft.revision() },
            None => {
                let deleted = !draft.delete(|found| found.key == *key).is_empty();
                Reply::Deleted { deleted, revision: draft.revision() }
            }
        };
        self.keep(draft);
        Some(reply)
    }

    pub(super) fn execute(&mut self, op: &Op, leases: &Leases) -> Result<Outcome, Rejection> {
        let mut draft = self.draft();
        let outcome = draft.execute(op, leases)?;
        self.keep(draft);
        Ok(outcome)
    }

    /// Deletes the keys of a lease at one revision, and returns their number.
    pub(super) fn delete_keys_of(&mut self, lease: LeaseId) -> u64 {
        let mut draft = self.draft();
        let deleted = draft.delete(|found| found.item.session == Some(lease.as_owner()));
        self.keep(draft);
        deleted.len() as u64
    }

    pub(super) fn compact(&mut self, revision: i64) -> Result<Outcome, Rejection> {
        let first_revision = self.compacted.map_or(0, |compacted| compacted + 1);
        self.compacted = Some(within(revision, first_revision, self.revision())?);
        Ok(Outcome::Done)
    }

    /// Reads at the range's revision, as a store would that has reached revision `current`.
    pub(super) fn read_at(
        &self,
        range: &Range,
        current: u64,
        compacted: Option<u64>,
    ) -> Result<mvcc::Reply, Rejection> {
        // Reads see an empty store at revision 1.
        let revision = within(range.revision, compacted.unwrap_or(0), current.max(1))?;
        let items = &self.revisions[revision.min(current) as usize];
        Ok(mvcc::Reply { revision: current.max(1), outcome: read(items, range) })
    }

    fn draft(&self) -> Draft {
        let before = self.current();
        Draft { items: before.to_vec(), before, next_revision: self.revision() + 1, has_changed: false }
    }

    fn keep(&mut self, draft: Draft) {
        if draft.has_changed {
            self.revisions.push(Arc::new(draft.items));
        }
    }
}

/// The items during a command.
struct Draft {
    /// The items before the command, which its comparisons see.
    before: Arc<Vec<ScanItem>>,
    items: Vec<ScanItem>,
    next_revision: u64,
    has_changed: bool,
}

impl Draft {
    fn revision(&self) -> u64 {
        self.next_revision - u64::from(!self.has_changed)
    }

    fn get(&self, key: &Data) -> Option<&Item> {
        self.items.iter().find(|found| found.key == *key).map(|found| &found.item)
    }

    /// Writes a key, and returns its new version.
    fn put(&mut self, key: &Data, value: Data, owner: Option<SessionId>) -> u64 {
        let mod_revision = self.next_revision;
        let (version, create_revision) =
            self.get(key).map_or((1, mod_revision), |item| (item.version + 1, item.create_revision));
        self.items.retain(|found| found.key != *key);
        let at = self.items.partition_point(|found| found.key.0 < key.0);
        let item = Item { value, version, create_revision, mod_revision, session: owner };
        self.items.insert(at, ScanItem { key: key.clone(), item });
        self.has_changed = true;
        version
    }

    /// Deletes the matching items, and returns them.
    fn delete(&mut self, matches: impl Fn(&ScanItem) -> bool) -> Vec<ScanItem> {
        let deleted: Vec<ScanItem> = self.items.extract_if(.., |found| matches(found)).collect();
        self.has_changed |= !deleted.is_empty();
        deleted
    }

    fn execute(&mut self, op: &Op, leases: &Leases) -> Result<Outcome, Rejection> {
        match op {
            Op::Range(range) => Ok(read(&self.items, range)),
            Op::Put(put) => self.execute_put(put, leases),
            Op::DeleteRange(DeleteRange { keys, returns_previous }) => {
                let items = self.delete(|found| keys.contains(&found.key));
                let deleted = items.len() as u64;
                Ok(Outcome::DeleteRange { deleted, previous: if *returns_previous { items } else { Vec::new() } })
            }
            Op::Txn(txn) => {
                let succeeded = txn.compare.iter().all(|compare| holds(&self.before, compare));
                let mut replies = Vec::new();
                for op in if succeeded { &txn.then } else { &txn.otherwise } {
                    let outcome = self.execute(op, leases)?;
                    replies.push(mvcc::Reply { revision: self.revision(), outcome });
                }
                Ok(Outcome::Txn { succeeded, replies })
            }
        }
    }

    fn execute_put(&mut self, put: &Put, leases: &Leases) -> Result<Outcome, Rejection> {
        let previous = self.get(&put.key).cloned();
        let existing = || previous.as_ref().ok_or(Rejection::KeyNotFound);
        let value = match &put.value {
            Some(value) => value.clone(),
            None => existing()?.value.clone(),
        };
        let owner = match put.lease {
            _ if put.keeps_lease => existing()?.session,
            Some(lease) if !leases.contains(lease) => return Err(Rejection::LeaseNotFound),
            lease => lease.map(LeaseId::as_owner),
        };
        self.put(&put.key, value, owner);
        let previous = previous.filter(|_| put.returns_previous);
        Ok(Outcome::Put { previous: previous.map(|item| ScanItem { key: put.key.clone(), item }) })
    }
}

fn in_range<'a>(items: &'a [ScanItem], keys: &KeyRange) -> Vec<&'a ScanItem> {
    items.iter().filter(|found| keys.contains(&found.key)).collect()
}

fn read(items: &[ScanItem], range: &Range) -> Outcome {
    let all = in_range(items, &range.keys);
    let (count, limit) = (all.len() as u64, range.limit.unwrap_or(u64::MAX));
    let items = all.into_iter().take(count.min(limit) as usize).cloned().collect();
    Outcome::Range { items, more: count > limit, count }
}

/// Returns whether the comparison holds for each key in its range. Without keys, all numbers are zero and no value
/// matches.
fn holds(items: &[ScanItem], compare: &Compare) -> bool {
    let holds_for = |item: Option<&Item>| {
        let number = |field: fn(&Item) -> u64| item.map_or(0, field).cast_signed();
        let lease = item.and_then(|item| LeaseId::of_owner(item.session?)).map_or(0, |lease| lease.0);
        let ordering = match &compare.target {
            Target::Version(version) => Some(number(|item| item.version).cmp(version)),
            Target::CreateRevision(revision) => Some(number(|item| item.create_revision).cmp(revision)),
            Target::ModRevision(revision) => Some(number(|item| item.mod_revision).cmp(revision)),
            Target::Lease(id) => Some(lease.cmp(id)),
            Target::Value(value) => item.map(|item| item.value.0.cmp(&value.0)),
        };
        ordering.is_some_and(|ordering| compare.relation.holds(ordering))
    };
    let all = in_range(items, &compare.keys);
    if all.is_empty() { holds_for(None) } else { all.iter().all(|found| holds_for(Some(&found.item))) }
}

/// Returns the revision if it lies in `first_revision..=current`.
fn within(revision: i64, first_revision: u64, current: u64) -> Result<u64, Rejection> {
    if revision > current.cast_signed() {
        Err(Rejection::FutureRevision)
    } else if revision < first_revision.cast_signed() {
        Err(Rejection::Compacted { first_revision })
    } else {
        Ok(revision.cast_unsigned())
    }
}

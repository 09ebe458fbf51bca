//! The rules that a command must follow regardless of the store's state.

use std::collections::BTreeSet;

use super::{Command, DeleteRange, Op, Range, Rejection, Target, Txn};
use crate::{KeyRange, KvLimits, Quantity};

// The deepest valid transaction and its reply must be decodable. Each transaction adds a list and an enum, and the
// messages around it add a few more levels.
const _: () = assert!(2 * (KvLimits::APPLIED.txn_operations_max + 1) + 32 <= consensus_api::codec::DEPTH_MAX);

/// The maximum total number of operations and comparisons in a transaction, across all branches and nesting levels.
pub const TXN_PARTS_MAX: usize = 8192;
const URL_BYTES_MAX: usize = 1024;

impl Rejection {
    /// Checks a size against its limit.
    ///
    /// # Errors
    /// Returns [`Rejection::TooLarge`] if `found` exceeds `limit`.
    pub fn check_size(what: Quantity, found: usize, limit: usize) -> Result<(), Rejection> {
        if found > limit { Err(Rejection::TooLarge { what, found: found as u64, limit: limit as u64 }) } else { Ok(()) }
    }
}

impl Command {
    /// Checks the rules that do not depend on the store's state.
    ///
    /// # Errors
    /// Fails like [`Op::check`], or if a published URL is longer than 1024 bytes.
    pub fn check(&self, limits: &KvLimits) -> Result<(), Rejection> {
        match self {
            Command::Op(op) | Command::UserOp { op, .. } => op.check(limits),
            Command::Publish { .. } => Rejection::check_size(Quantity::ValueBytes, self.bytes(), URL_BYTES_MAX),
            Command::Compact { .. }
            | Command::Lease(_)
            | Command::UserLease { .. }
            | Command::SetPeerScheme { .. }
            | Command::SetAlarm { .. } => Ok(()),
        }
    }
}

impl Op {
    /// Checks the rules that do not depend on the store's state. The limit on operations applies to their sum along
    /// each path of nested transactions.
    ///
    /// # Errors
    /// Rejects empty keys, keys that may be written twice, and sizes over these limits or [`KvLimits::APPLIED`].
    pub fn check(&self, limits: &KvLimits) -> Result<(), Rejection> {
        self.check_sizes(&limits.within_applied(), 0)?;
        let Op::Txn(txn) = self else { return Ok(()) };
        Rejection::check_size(Quantity::Operations, txn.parts(), TXN_PARTS_MAX)?;
        Writes::of_txn(txn).map(drop)
    }

    fn check_sizes(&self, limits: &KvLimits, outer_operations: usize) -> Result<(), Rejection> {
        let check_value =
            |value: &[u8]| Rejection::check_size(Quantity::ValueBytes, value.len(), limits.value_bytes_max);
        match self {
            Op::Range(Range { keys, .. }) | Op::DeleteRange(DeleteRange { keys, .. }) => check_range(keys, limits),
            Op::Put(put) => {
                check_key(&put.key, limits.key_bytes_max)?;
                put.value.as_deref().map_or(Ok(()), check_value)
            }
            Op::Txn(txn) => {
                let operations = outer_operations + txn.compare.len().max(txn.then.len()).max(txn.otherwise.len());
                Rejection::check_size(Quantity::Operations, operations, limits.txn_operations_max)?;
                for compare in &txn.compare {
                    check_range(&compare.keys, limits)?;
                    if let Target::Value(value) = &compare.target {
                        check_value(value)?;
                    }
                }
                txn.then.iter().chain(&txn.otherwise).try_for_each(|op| op.check_sizes(limits, operations))
            }
        }
    }
}

impl Txn {
    fn parts(&self) -> usize {
        let parts = |op: &Op| if let Op::Txn(nested) = op { 1 + nested.parts() } else { 1 };
        self.compare.len() + self.then.iter().chain(&self.otherwise).map(parts).sum::<usize>()
    }
}

fn check_key(key: &[u8], bytes_max: usize) -> Result<(), Rejection> {
    if key.is_empty() {
        Err(Rejection::EmptyKey)
    } else {
        Rejection::check_size(Quantity::KeyBytes, key.len(), bytes_max)
    }
}

fn check_range(keys: &KeyRange, limits: &KvLimits) -> Result<(), Rejection> {
    // The bound right after the longest key has one more byte.
    let bytes_max = limits.key_bytes_max + 1;
    check_key(&keys.start, bytes_max)?;
    Rejection::check_size(Quantity::KeyBytes, keys.end.as_ref().map_or(0, |end| end.len()), bytes_max)
}

/// The keys that operations may put, and the ranges that they may delete.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<&'a KeyRange>,
}

impl<'a> Writes<'a> {
    /// Collects the writes of both branches. Only one branch is executed, so the two may overlap.
    fn of_txn(txn: &'a Txn) -> Result<Writes<'a>, Rejection> {
        let (mut then, otherwise) = (Writes::of_branch(&txn.then)?, Writes::of_branch(&txn.otherwise)?);
        then.puts.extend(otherwise.puts);
        then.deletes.extend(otherwise.deletes);
        Ok(then)
    }

    /// Collects the writes of a branch. As in etcd, a nested transaction may delete a key that an earlier sibling has
    /// put. A put must never follow another change of its key.
    fn of_branch(branch: &'a [Op]) -> Result<Writes<'a>, Rejection> {
        let (mut all, mut direct, mut nested) = (Writes::default(), Writes::default(), Vec::new());
        for op in branch {
            match op {
                Op::Put(put) if !direct.puts.insert(&put.key) => return Err(Rejection::DuplicateKey),
                Op::Put(_) | Op::Range(_) => {}
                Op::DeleteRange(delete) => all.deletes.push(&delete.keys),
                Op::Txn(txn) => nested.push(Writes::of_txn(txn)?),
            }
        }
        nested.into_iter().chain([direct]).try_for_each(|later| all.add(later))?;
        Ok(all)
    }

    fn add(&mut self, later: Writes<'a>) -> Result<(), Rejection> {
        let has_put =
            |keys: &&'a KeyRange| later.puts.range(&*keys.start..).next().is_some_and(|key| keys.contains(key));
        if !self.puts.is_disjoint(&later.puts) || self.deletes.iter().any(has_put) {
            return Err(Rejection::DuplicateKey);
        }
        self.puts.extend(later.puts);
        self.deletes.extend(later.deletes);
        Ok(())
    }
}

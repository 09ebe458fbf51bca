//! Executes a read-only transaction of the native API outside the log.
//!
//! The items of the comparisons and of both branches are looked up under one lock, so they belong to one revision. The
//! limit of the results bounds their number. The values are read afterwards, and only for the branch that runs.

use consensus_api::Data;
use kv_api::{
    CommandError, KeyRange, Operation, OperationResult, Quantity, Reply, ScanItem, TXN_RESULT_BYTES_MAX, Txn,
};

use super::KvReader;
use crate::error::KvError;
use crate::mvcc::comparisons::Comparisons;
use crate::state::State;
use crate::state::scan::Located;
use crate::state::scan::{PageBuilder, ScanLimits, charge_bytes};
use crate::state::store::{ReadError, Store, locate, merge};

/// The result of an operation, whose values may still be in the tables.
enum PendingResult {
    Got(Data, Option<Located>),
    Scanned(PageBuilder),
}

impl KvReader {
    /// Returns the reply that the transaction would get as the next command. May wait for the disk. The transaction
    /// must have passed [`Command::check`](kv_api::Command::check).
    ///
    /// # Errors
    /// If the tables fail or are damaged, or are replaced during the read.
    ///
    /// # Panics
    /// If the transaction has a write.
    pub fn read_txn(&self, txn: &Txn) -> Result<Reply, KvError> {
        self.store.repeat_if_removed(|| evaluate(&self.store, txn))
    }
}

fn evaluate(store: &Store, txn: &Txn) -> Result<Reply, ReadError> {
    let state = store.read();
    let (revision, comparisons) = (state.revision, Comparisons::look_up(&state, &txn.compare));
    let (then, otherwise) = (look_up(&state, &txn.then), look_up(&state, &txn.otherwise));
    drop(state);
    let branch = comparisons.all_hold(store, &mut 0)?.and_then(|succeeded| {
        let pending = if succeeded { then } else { otherwise };
        pending.map(|pending| (succeeded, pending))
    });
    match branch {
        Ok((succeeded, pending)) => {
            let results = pending.into_iter().map(|result| fetch(store, result)).collect::<Result<_, _>>()?;
            Ok(Reply::Txn { succeeded, revision, results })
        }
        Err(error) => Ok(error.into()),
    }
}

/// Looks up the items that a branch returns, unless they exceed the limit of the results.
fn look_up(state: &State, branch: &[Operation]) -> Result<Vec<PendingResult>, CommandError> {
    let (mut results, mut bytes) = (Vec::with_capacity(branch.len()), 0);
    for operation in branch {
        match operation {
            Operation::Get { key } => {
                let item = state.get(key).map(|indexed| locate(state, &indexed));
                bytes += item.as_ref().map_or(0, |item| charge_bytes(key, item.value_bytes()));
                results.push(PendingResult::Got(key.clone(), item));
            }
            Operation::Scan { start, end, limit } => {
                let limits = ScanLimits { items_max: *limit as usize, bytes_max: TXN_RESULT_BYTES_MAX - bytes };
                let mut page = PageBuilder::new(limits);
                merge(state, &KeyRange { start: start.clone(), end: end.clone() }, &[], &mut page);
                bytes += page.bytes;
                results.push(PendingResult::Scanned(page));
            }
            _ => unreachable!("a write must go through the log"),
        }
        Quantity::ResultBytes.check(bytes, TXN_RESULT_BYTES_MAX)?;
    }
    Ok(results)
}

fn fetch(store: &Store, result: PendingResult) -> Result<OperationResult, ReadError> {
    let fetch_item = |key: Data, located: Located| -> Result<ScanItem, ReadError> {
        let item = store.fetch(&key, located)?;
        Ok(ScanItem { key, item })
    };
    Ok(match result {
        PendingResult::Got(key, located) => {
            OperationResult::Got { item: located.map(|located| fetch_item(key, located)).transpose()? }
        }
        PendingResult::Scanned(page) => {
            OperationResult::Scanned { items: store.fetch_all(page.found)?, more: page.more }
        }
    })
}

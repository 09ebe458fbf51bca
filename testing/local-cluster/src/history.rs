//! Records the operations of concurrent clients as a history for the linearizability checker.

use std::collections::BTreeSet;
use std::time::Instant;

use linearizability::{Action, Operation, Outcome};
use parking_lot::Mutex;

use crate::client::{ApiClient, Write};
use crate::failure::{Failure, FailureKind};

/// A history that is being recorded. Its times are nanoseconds since its start.
///
/// The caller passes the time of each call: usually [`Recorder::now`], and in an open loop the time at which the
/// operation was due.
#[derive(Debug)]
pub struct Recorder {
    started: Instant,
    /// The operations in the order in which they ended.
    operations: Mutex<Vec<Operation>>,
}

impl Recorder {
    /// Creates an empty history whose time counts from `started`.
    pub fn new(started: Instant) -> Recorder {
        Recorder { started, operations: Mutex::default() }
    }

    /// Returns the current time of the history.
    pub fn now(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    /// Reads a key as client `number`, and records the operation.
    ///
    /// # Errors
    /// Returns the client's failure, which is recorded too.
    pub async fn read(
        &self,
        client: &dyn ApiClient,
        number: u64,
        key: String,
        call: u64,
    ) -> Result<Option<String>, Failure> {
        let found = client.get(&key).await;
        // A failed read has no effect, so its outcome is never unknown.
        let outcome = if found.is_ok() { Outcome::Ok } else { Outcome::Fail };
        self.record(number, Action::Get { key, value: found.clone().unwrap_or_default() }, call, outcome);
        found
    }

    /// Writes a key as client `number`, and records the operation with its outcome.
    pub async fn write(&self, client: &dyn ApiClient, number: u64, key: String, write: Write, call: u64) {
        let outcome = match client.write(&key, &write).await {
            Ok(()) => Outcome::Ok,
            Err(failure) if failure.kind == FailureKind::Unknown => Outcome::Unknown,
            Err(_) => Outcome::Fail,
        };
        let action = match write {
            Write::Put(value) => Action::Put { key, value },
            Write::Append(value) => Action::Append { key, value },
            Write::Delete => Action::Delete { key },
            Write::Cas { from, to } => Action::Cas { key, from, to },
        };
        self.record(number, action, call, outcome);
    }

    /// Adds an operation that has just ended.
    pub fn record(&self, client: u64, action: Action, call: u64, outcome: Outcome) {
        let mut operations = self.operations.lock();
        let returned = (outcome != Outcome::Unknown).then(|| self.now());
        operations.push(Operation { client, action, call, returned, outcome });
    }

    /// Returns the number of recorded operations.
    pub fn count(&self) -> usize {
        self.operations.lock().len()
    }

    /// Returns every key of the history. A last read of each key reveals lost writes.
    pub fn keys(&self) -> BTreeSet<String> {
        self.operations.lock().iter().map(|operation| operation.action.key().to_owned()).collect()
    }

    /// Returns the clients that have a successful operation which was called at the time `since` or later.
    pub fn clients_with_success(&self, since: u64) -> BTreeSet<u64> {
        let operations = self.operations.lock();
        let recent = operations.iter().rev().take_while(|operation| operation.returned.is_none_or(|end| end >= since));
        let successful = recent.filter(|operation| operation.outcome == Outcome::Ok && operation.call >= since);
        successful.map(|operation| operation.client).collect()
    }

    /// Removes and returns the recorded operations.
    pub fn take(&self) -> Vec<Operation> {
        std::mem::take(&mut *self.operations.lock())
    }
}

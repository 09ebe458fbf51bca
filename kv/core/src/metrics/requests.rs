//! The durations of client requests, by interface, operation and outcome. Clients cannot create label values.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use replica::Histogram;
use runtime::time::Instant;

/// The front end that received a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interface {
    /// The HTTP API.
    Http,
    /// The native protocol of the Rust client.
    Native,
    /// etcd's API, as gRPC or JSON.
    Etcd,
}

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// A read of one key, or a Range call of etcd's API.
    Get,
    /// A read of a range over HTTP or the native protocol.
    Scan,
    /// A write of one value.
    Put,
    /// An append to a value.
    Append,
    /// A deletion of a key or a range.
    Delete,
    /// A transaction.
    Txn,
    /// A request about a session or a lease.
    Session,
    /// The start of a watch.
    Watch,
    /// Any other request, such as for status or administration.
    Other,
}

/// The way in which a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The request succeeded.
    Ok,
    /// The request is invalid or not allowed, or its condition does not hold.
    Rejected,
    /// A limit or the quota is reached.
    Limited,
    /// The node had no leader or no quorum, or was stopping.
    Unavailable,
    /// The outcome of a write is unknown.
    Unknown,
    /// The node had an internal error.
    Error,
    /// The client left before the response.
    Cancelled,
}

impl Outcome {
    /// Returns the outcome of an HTTP status. The error codes of the client protocol also have a status.
    pub fn of_status(status: u16) -> Outcome {
        match status {
            ..400 => Outcome::Ok,
            429 | 507 => Outcome::Limited,
            503 => Outcome::Unavailable,
            504 => Outcome::Unknown,
            400..=499 | 501 => Outcome::Rejected,
            _ => Outcome::Error,
        }
    }

    /// Returns whether the request failed because of the service rather than the client.
    pub(crate) fn is_failure(self) -> bool {
        !matches!(self, Outcome::Ok | Outcome::Rejected | Outcome::Cancelled)
    }
}

/// The labels of a histogram. Their values are the variants' names in lower case.
pub type Series = (Interface, Operation, Outcome);

#[derive(Debug)]
pub(crate) struct RequestDurations(Mutex<BTreeMap<Series, Histogram>>);

impl Default for RequestDurations {
    /// Creates the most common series up front. The other series appear with their first request.
    fn default() -> RequestDurations {
        let common = |interface| [Operation::Get, Operation::Put].map(|operation| (interface, operation, Outcome::Ok));
        let series = [Interface::Http, Interface::Native].into_iter().flat_map(common);
        RequestDurations(Mutex::new(series.map(|series| (series, Histogram::default())).collect()))
    }
}

impl RequestDurations {
    pub(crate) fn record(&self, requests: impl IntoIterator<Item = (Series, Duration)>) {
        let mut histograms = self.0.lock();
        for (series, duration) in requests {
            histograms.entry(series).or_default().record(duration);
        }
    }

    pub(crate) fn read(&self) -> BTreeMap<Series, Histogram> {
        self.0.lock().clone()
    }
}

/// Measures a request, and records it on drop. A timer that was not stopped records [`Outcome::Cancelled`], because a
/// server drops the handler when the client disconnects.
pub struct Timer<'a> {
    durations: &'a RequestDurations,
    interface: Interface,
    operation: Operation,
    outcome: Outcome,
    since: Instant,
}

impl Timer<'_> {
    pub(super) fn start(durations: &RequestDurations, interface: Interface, operation: Operation) -> Timer<'_> {
        Timer { durations, interface, operation, outcome: Outcome::Cancelled, since: Instant::now() }
    }

    /// Records the request with this outcome.
    pub fn stop(mut self, outcome: Outcome) {
        self.outcome = outcome;
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.durations.record([((self.interface, self.operation, self.outcome), self.since.elapsed())]);
    }
}

//! The durations of client requests, by interface, operation and outcome. Clients cannot create label values.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use replica::Histogram;

use super::Observed;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Interface {
    Http,
    Quic,
    Etcd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Operation {
    Get,
    Scan,
    Put,
    Append,
    Delete,
    Txn,
    Session,
    /// The start of a watch.
    Watch,
    /// Status and administration.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    Ok,
    /// The request is invalid or not allowed, or its condition does not hold.
    Rejected,
    /// A limit or the quota is reached.
    Limited,
    Unavailable,
    Unknown,
    Error,
    /// The client left before the response.
    Cancelled,
}

impl Outcome {
    /// Returns the outcome of an HTTP status. The error codes of the client protocol also have a status.
    pub(crate) fn of_status(status: u16) -> Outcome {
        match status {
            ..400 => Outcome::Ok,
            429 | 507 => Outcome::Limited,
            503 => Outcome::Unavailable,
            504 => Outcome::Unknown,
            400..=499 | 501 => Outcome::Rejected,
            _ => Outcome::Error,
        }
    }

    /// Returns whether the service is the cause, and not the client.
    pub(crate) fn is_failure(self) -> bool {
        !matches!(self, Outcome::Ok | Outcome::Rejected | Outcome::Cancelled)
    }
}

/// The labels of a histogram. Their values are the variants' names in lower case.
pub(crate) type Series = (Interface, Operation, Outcome);

#[derive(Debug)]
pub(crate) struct RequestDurations(Mutex<BTreeMap<Series, Histogram>>);

impl Default for RequestDurations {
    /// Creates the most common series at once. The other series appear with their first request.
    fn default() -> RequestDurations {
        let common = |interface| [Operation::Get, Operation::Put].map(|operation| (interface, operation, Outcome::Ok));
        let series = [Interface::Http, Interface::Quic].into_iter().flat_map(common);
        RequestDurations(Mutex::new(series.map(|series| (series, Histogram::default())).collect()))
    }
}

impl RequestDurations {
    /// Records these requests, and takes the lock only once for all of them.
    pub(crate) fn record(&self, requests: impl IntoIterator<Item = (Series, Duration)>) {
        let mut histograms = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (series, duration) in requests {
            histograms.entry(series).or_default().record(duration);
        }
    }

    pub(crate) fn read(&self) -> BTreeMap<Series, Histogram> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Records a request on drop: a server drops the handler if the client leaves.
pub(crate) struct Timer<'a> {
    observed: &'a Observed,
    interface: Interface,
    operation: Operation,
    outcome: Outcome,
    since: Instant,
}

impl Timer<'_> {
    pub(crate) fn start(observed: &Observed, interface: Interface, operation: Operation) -> Timer<'_> {
        Timer { observed, interface, operation, outcome: Outcome::Cancelled, since: Instant::now() }
    }

    pub(crate) fn stop(mut self, outcome: Outcome) {
        self.outcome = outcome;
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.observed.requests.record([((self.interface, self.operation, self.outcome), self.since.elapsed())]);
    }
}

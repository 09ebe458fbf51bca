//! What the clients have seen. All times count from the start of the simulation.

use std::cell::RefCell;
use std::fmt;
use std::time::Duration;

use linearizability::Outcome;

use super::clients::Api;

/// A put or a get. The value of a put begins with its position in the history.
pub(super) struct Operation {
    pub(super) client: usize,
    pub(super) api: Api,
    pub(super) key: String,
    pub(super) is_put: bool,
    /// The number of failed operations that this operation repeats.
    pub(super) attempt: usize,
    pub(super) call: Duration,
    pub(super) returned: Duration,
    pub(super) outcome: Outcome,
    /// The put whose value a get has found.
    pub(super) found: Option<usize>,
    pub(super) error: String,
}

/// A change that a watch has delivered.
#[derive(Clone, Copy, Debug)]
pub(super) struct WatchedPut {
    pub(super) revision: u64,
    pub(super) put: usize,
    pub(super) at: Duration,
}

#[derive(Default)]
pub(super) struct History {
    pub(super) operations: RefCell<Vec<Operation>>,
    pub(super) watches: RefCell<Vec<(Api, Vec<WatchedPut>)>>,
    /// The longest time in which no majority of the nodes followed a working leader.
    pub(super) longest_election: std::cell::Cell<Duration>,
}

pub(super) fn value_of(put: usize, bytes: u64) -> bytes::Bytes {
    let mut value = put.to_le_bytes().to_vec();
    value.resize(bytes as usize, b'v');
    value.into()
}

pub(super) fn put_of(value: &[u8]) -> usize {
    value.first_chunk().map_or(usize::MAX, |bytes| usize::from_le_bytes(*bytes))
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Operation { client, api, key, call, returned, outcome, error, .. } = self;
        let (kind, took) = (if self.is_put { "put" } else { "get" }, returned.saturating_sub(*call));
        write!(f, "{kind} {key} of client {client} ({api:?}) at {call:.3?} takes {took:.3?}: {outcome:?} {error}")
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.operations.borrow().iter().try_for_each(|operation| writeln!(f, "{operation}"))
    }
}

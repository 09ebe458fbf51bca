//! A proposal is committed at most once, never after a rejection, and at the index that its client was given.

use std::collections::BTreeMap;

use consensus_api::{Entry, LogIndex, Rejection, RequestId};

use super::{Violation, violated};

#[derive(Debug, Default)]
pub(crate) struct Requests {
    committed: BTreeMap<RequestId, LogIndex>,
    rejected: BTreeMap<RequestId, Rejection>,
    acknowledged: BTreeMap<RequestId, LogIndex>,
}

impl Requests {
    pub(super) fn committed(&mut self, entry: &Entry) -> Result<(), Violation> {
        let Some(id) = entry.payload.request_id() else { return Ok(()) };
        if let Some(reason) = self.rejected.get(&id) {
            return violated!("requests", "{id} is committed at {}, after it was rejected: {reason}", entry.index);
        }
        match self.committed.insert(id, entry.index) {
            None => Ok(()),
            Some(other) => violated!("requests", "{id} is committed twice, at {other} and at {}", entry.index),
        }
    }

    pub(super) fn acknowledged(&mut self, id: RequestId, index: LogIndex) -> Result<(), Violation> {
        self.acknowledged.insert(id, index);
        if self.committed.get(&id) == Some(&index) {
            return Ok(());
        }
        violated!("requests", "{id} is acknowledged at {index}, but is not committed there")
    }

    pub(super) fn rejected(&mut self, id: RequestId, reason: &Rejection) -> Result<(), Violation> {
        self.rejected.insert(id, reason.clone());
        match self.committed.get(&id) {
            None => Ok(()),
            Some(index) => violated!("requests", "{id} is rejected, but it is committed at {index}: {reason}"),
        }
    }

    pub(crate) fn acknowledged_at(&self, id: RequestId) -> Option<LogIndex> {
        self.acknowledged.get(&id).copied()
    }

    pub(crate) fn is_rejected(&self, id: RequestId) -> bool {
        self.rejected.contains_key(&id)
    }

    pub(crate) fn last_acknowledged(&self) -> LogIndex {
        self.acknowledged.values().copied().max().unwrap_or_default()
    }
}

//! A read returns everything that any client knew when the read was requested, from an acknowledged command or an
//! earlier read (Raft thesis §6.4).

use std::collections::BTreeMap;

use consensus_api::{LogIndex, RequestId};

use super::{Violation, violated};

#[derive(Debug, Default)]
pub(crate) struct Reads {
    visible: LogIndex,
    floors: BTreeMap<RequestId, LogIndex>,
}

impl Reads {
    /// Records that a client knows that everything up to `index` is applied.
    pub(crate) fn visible(&mut self, index: LogIndex) {
        self.visible = self.visible.max(index);
    }

    pub(super) fn requested(&mut self, id: RequestId) {
        self.floors.insert(id, self.visible);
    }

    pub(super) fn rejected(&mut self, id: RequestId) {
        self.floors.remove(&id);
    }

    pub(super) fn served(&mut self, id: RequestId, served: LogIndex) -> Result<(), Violation> {
        // Only the first response counts. The network may duplicate a forwarded read, and the leader may serve one copy
        // and reject the other.
        let Some(floor) = self.floors.remove(&id) else { return Ok(()) };
        self.visible(served);
        if served >= floor {
            return Ok(());
        }
        violated!("reads", "{id} is served at {served}, but a client had seen {floor} before the request")
    }
}

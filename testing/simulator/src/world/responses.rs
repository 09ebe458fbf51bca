//! Serves reads and collects the responses to clients.

use bytes::Bytes;
use consensus_api::{Input, LogIndex, NodeId, ReadMode, Rejection, RequestId};
use kv_machine::Item;

use crate::checks::Violation;
use crate::trace::{Event, ReadPath};
use crate::world::World;

/// The family of commands and reads through which a client accesses a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Api {
    Native,
    /// The multi-version commands, which serve etcd's API.
    Mvcc,
}

#[derive(Clone, Debug)]
pub(crate) struct PendingRead {
    /// The key to read, or `None` if the client asks only for the read index.
    key: Option<(Vec<u8>, Api)>,
    mode: ReadMode,
    messages_received: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    Done {
        id: RequestId,
        reply: Bytes,
    },
    /// The request had no effect and never will.
    Rejected {
        id: RequestId,
        reason: Rejection,
    },
    Read {
        id: RequestId,
        found: Option<Item>,
    },
}

impl Response {
    pub fn id(&self) -> RequestId {
        match self {
            Response::Done { id, .. } | Response::Rejected { id, .. } | Response::Read { id, .. } => *id,
        }
    }
}

impl World {
    /// Requests a read index at a node. Returns `None` if the node is down or paused.
    pub fn read(&mut self, node: NodeId, mode: ReadMode) -> Result<Option<RequestId>, Violation> {
        self.request_read(node, None, mode)
    }

    /// Reads a key at a node. Returns `None` if the node is down or paused. The first [`Response`] to the request counts.
    pub fn read_key(&mut self, node: NodeId, key: Vec<u8>, mode: ReadMode) -> Result<Option<RequestId>, Violation> {
        self.request_read(node, Some((key, Api::Native)), mode)
    }

    /// Requests a read of a key, or only of the read index. Returns `None` if the node is down or paused.
    pub(crate) fn request_read(
        &mut self,
        node: NodeId,
        key: Option<(Vec<u8>, Api)>,
        mode: ReadMode,
    ) -> Result<Option<RequestId>, Violation> {
        let Some(id) = self.next_request(node) else { return Ok(None) };
        let messages_received = self.process(node).map_or(0, |process| process.messages_received);
        self.checks.read_requested(id);
        self.pending_reads.insert(id, PendingRead { key, mode, messages_received });
        self.request(id, Event::ReadRequested(id, mode), Input::Read { id, mode })?;
        Ok(Some(id))
    }

    /// Performs a stale read: returns the value in the node's tables.
    pub fn read_stale(&mut self, node: NodeId, key: &[u8]) -> Result<Option<Item>, Violation> {
        self.record(Event::StaleRead(node));
        self.peek(node, key)
    }

    /// Returns the value in a node's tables, whether or not a client may read it.
    pub fn peek(&self, node: NodeId, key: &[u8]) -> Result<Option<Item>, Violation> {
        let Some(found) = self.nodes.get(&node).map(|node| node.peek(key)) else { return Ok(None) };
        found.map_err(|error| Violation::engine(node, error))
    }

    pub fn record_responses(&mut self) {
        self.responses = Some(Vec::new());
    }

    /// Takes the responses collected since the last call.
    pub fn take_responses(&mut self) -> Vec<Response> {
        self.responses.as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub(crate) fn respond(&mut self, response: Response) {
        if let Some(responses) = &mut self.responses {
            responses.push(response);
        }
    }

    /// Responds to a read with the value in the node's tables.
    pub(crate) fn serve_read(&mut self, node: NodeId, id: RequestId) -> Result<(), Violation> {
        let applied = self.applied(node).unwrap_or_default();
        self.serve_read_at(node, id, applied)
    }

    /// As [`World::serve_read`], with tables that have applied everything up to `applied`.
    pub(crate) fn serve_read_at(&mut self, node: NodeId, id: RequestId, applied: LogIndex) -> Result<(), Violation> {
        let pending_reads = self.pending_reads.remove(&id);
        let read_path = pending_reads.as_ref().map(|pending_reads| self.read_path(node, pending_reads));
        self.record(Event::ReadServed(id, applied, read_path.unwrap_or_default()));
        self.checks.read_served(id, applied)?;
        if let Some((key, api)) = pending_reads.and_then(|pending_reads| pending_reads.key) {
            let seen = self.process(node).map_or(applied, |process| process.applied_by_tables());
            self.request_log.record_read(id, seen);
            let found = match api {
                Api::Native => self.peek(node, &key)?,
                Api::Mvcc => {
                    self.record(Event::MvccRead(node));
                    self.peek_mvcc(node, key)?
                }
            };
            self.respond(Response::Read { id, found });
        }
        Ok(())
    }

    /// Infers how the read was confirmed. In a multi-node cluster, a node that has received no message since the
    /// request must have used a lease, or the positions that it had.
    fn read_path(&self, node: NodeId, pending_reads: &PendingRead) -> ReadPath {
        let is_alone = self.status(node).is_none_or(|status| status.membership.all_voters().count() == 1);
        let messages_received = self.process(node).map_or(0, |process| process.messages_received);
        match pending_reads.mode {
            ReadMode::Lease if messages_received == pending_reads.messages_received && !is_alone => ReadPath::Lease,
            ReadMode::Local if messages_received == pending_reads.messages_received && !is_alone => ReadPath::Local,
            ReadMode::Quorum | ReadMode::Local => ReadPath::Quorum,
            ReadMode::Log => ReadPath::Log,
            _ => ReadPath::Round,
        }
    }
}

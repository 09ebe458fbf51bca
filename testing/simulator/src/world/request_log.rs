//! Follows each write and read from its arrival at a node to its response, as its client sees it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{Entry, Era, LogIndex, MonoTime, NodeId, Payload, ReadMode, Rejection, RequestId, SharedEntry};

use crate::exemptions::{Exemption, ExemptionCounts};
use crate::trace::Event;

/// The kinds of requests that a node must serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RequestKind {
    Write,
    /// A read in any mode but [`ReadMode::Quorum`] and [`ReadMode::Local`].
    Read,
    QuorumRead,
}

impl fmt::Display for RequestKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RequestKind::Write => "write",
            RequestKind::Read => "read",
            RequestKind::QuorumRead => "quorum read",
        })
    }
}

/// A request without a response.
#[derive(Debug)]
struct OpenRequest {
    arrived_at: MonoTime,
    bytes: usize,
    /// The era of its node when it arrived.
    era: Era,
}

/// The requests of one kind at the current process of one node.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    open: BTreeMap<RequestId, OpenRequest>,
    /// The time of the first rejection since the last success, and the latest reason.
    pub(crate) rejected: Option<(MonoTime, Rejection)>,
    pub(crate) served_at: MonoTime,
    /// The latencies of the successful requests, until a check takes them.
    pub(crate) latencies: Vec<Duration>,
}

impl Requests {
    /// Returns the request that has waited longest, and its arrival time.
    pub(crate) fn oldest(&self) -> Option<(RequestId, MonoTime)> {
        self.open.iter().map(|(id, open)| (*id, open.arrived_at)).min_by_key(|(_, at)| *at)
    }
}

#[derive(Debug, Default)]
pub(crate) struct RequestLog {
    requests: BTreeMap<(NodeId, RequestKind), Requests>,
    /// The writes of crashed processes that may still wait at the leader, with the time of the crash and their size in bytes.
    orphans: BTreeMap<RequestId, (MonoTime, usize)>,
    /// The index and the reply of each applied request.
    executions: BTreeMap<RequestId, (LogIndex, Bytes)>,
    /// The applied index at which each read was served.
    reads: BTreeMap<RequestId, LogIndex>,
    /// The era that each node has last reported, or has restarted in.
    pub(super) eras: BTreeMap<NodeId, Era>,
    /// The number of requests and changes that may rightly replace the leader.
    pub(crate) admin_events: u64,
}

impl RequestLog {
    pub(crate) fn of(&mut self, node: NodeId, kind: RequestKind) -> &mut Requests {
        self.requests.entry((node, kind)).or_default()
    }

    /// Returns the number and the total size in bytes of the requests without a response, at all nodes. Each may become an
    /// entry, and counts against the byte limits as such.
    pub(crate) fn backlog(&self) -> (u64, u64) {
        total(self.requests.values().flat_map(|requests| requests.open.values()).map(|open| open.bytes))
    }

    /// Returns the same figures for the writes of crashed processes. A leader cannot tell a crashed node from a slow one, so
    /// it still commits them. They count until they are applied, or until a write that has arrived after the crash is served.
    pub(crate) fn orphans(&self) -> (u64, u64) {
        total(self.orphans.values().map(|(_, bytes)| *bytes))
    }

    pub(crate) fn execution(&self, id: RequestId) -> Option<&(LogIndex, Bytes)> {
        self.executions.get(&id)
    }

    pub(crate) fn read_at(&self, id: RequestId) -> Option<LogIndex> {
        self.reads.get(&id).copied()
    }

    /// Records the index of the tables that a read has seen. On the fast path, they are ahead of the engine.
    pub(super) fn record_read(&mut self, id: RequestId, applied: LogIndex) {
        self.reads.entry(id).or_insert(applied);
    }

    pub(super) fn applied(&mut self, entries: &[SharedEntry], replies: &[Bytes]) {
        for (entry, reply) in entries.iter().zip(replies) {
            if let Some(id) = entry.payload.request_id() {
                self.orphans.remove(&id);
                self.executions.entry(id).or_insert_with(|| (entry.index, reply.clone()));
            }
        }
    }

    pub(super) fn observe(&mut self, now: MonoTime, event: &Event, exemptions: &mut ExemptionCounts) {
        match event {
            Event::Proposed(id, data) => self.open(*id, RequestKind::Write, data.len(), now),
            Event::ReadRequested(id, mode) => {
                let kind = if matches!(mode, ReadMode::Quorum | ReadMode::Local) {
                    RequestKind::QuorumRead
                } else {
                    RequestKind::Read
                };
                self.open(*id, kind, 0, now);
            }
            Event::Acknowledged(id, _) | Event::ReadServed(id, ..) => self.served(*id, now),
            Event::Rejected(rejected) => self.rejected(rejected.id, &rejected.reason, now),
            Event::Crashed { node, .. } => self.crashed(*node, now),
            Event::Role(node, change) => _ = self.eras.insert(*node, change.ballot.era()),
            Event::MembershipChosen(members, _) => {
                self.forget_removed(|node| !members.contains(node), exemptions);
                self.admin_events += 1;
            }
            // A node may learn of its removal after it has accepted further requests, and return later.
            Event::MembershipApplied(node, entry, false) => {
                if matches!(&entry.payload, Payload::Membership { membership, .. } if !membership.contains(*node)) {
                    self.forget_removed(|other| other == *node, exemptions);
                }
            }
            Event::TransferRequested(..) | Event::SwitchRequested(..) => self.admin_events += 1,
            _ => {}
        }
    }

    fn crashed(&mut self, node: NodeId, now: MonoTime) {
        let writes = self.requests.remove(&(node, RequestKind::Write)).unwrap_or_default().open;
        let unapplied = writes.into_iter().filter(|(id, _)| !self.executions.contains_key(id));
        self.orphans.extend(unapplied.map(|(id, open)| (id, (now, open.bytes))));
        self.requests.retain(|(other, _), _| *other != node);
    }

    /// Forgets the requests at nodes that are not members.
    pub(super) fn forget_removed(&mut self, is_removed: impl Fn(NodeId) -> bool, exemptions: &mut ExemptionCounts) {
        for (_, requests) in self.requests.iter_mut().filter(|((node, _), _)| is_removed(*node)) {
            std::mem::take(requests).open.keys().for_each(|_| exemptions.count(Exemption::RemovedNode));
        }
    }

    fn open(&mut self, id: RequestId, kind: RequestKind, bytes: usize, now: MonoTime) {
        let era = self.eras.get(&id.origin).copied().unwrap_or(Era::FIRST);
        self.of(id.origin, kind).open.insert(id, OpenRequest { arrived_at: now, bytes, era });
    }

    /// Removes an open request. Returns the requests of its kind, and its arrival time.
    fn close(&mut self, id: RequestId) -> Option<(&mut Requests, MonoTime)> {
        let mut of_node =
            self.requests.range_mut((id.origin, RequestKind::Write)..=(id.origin, RequestKind::QuorumRead));
        of_node.find_map(|(_, requests)| requests.open.remove(&id).map(|open| (requests, open.arrived_at)))
    }

    fn served(&mut self, id: RequestId, now: MonoTime) {
        if let Some((requests, arrived_at)) = self.close(id) {
            (requests.rejected, requests.served_at) = (None, now);
            requests.latencies.push(now.since(arrived_at));
            if self.executions.contains_key(&id) {
                self.orphans.retain(|_, (crashed_at, _)| *crashed_at >= arrived_at);
            }
        }
    }

    fn rejected(&mut self, id: RequestId, reason: &Rejection, now: MonoTime) {
        let is_invalid = matches!(reason, Rejection::TooLarge { .. });
        if let Some((requests, _)) = self.close(id).filter(|_| !is_invalid) {
            let since = requests.rejected.as_ref().map_or(now, |(since, _)| *since);
            requests.rejected = Some((since, reason.clone()));
        }
    }

    /// Forgets the requests whose outcome the node cannot learn after it has installed a snapshot through this index.
    /// `era` is the era of the node after the installation.
    pub(super) fn installed(&mut self, node: NodeId, (index, era): (LogIndex, Era), exemptions: &mut ExemptionCounts) {
        for (_, requests) in self.requests.iter_mut().filter(|((other, _), _)| *other == node) {
            requests.open.retain(|id, open| {
                let is_contained = self.executions.get(id).is_some_and(|(at, _)| *at <= index);
                let exemption = (is_contained.then_some(Exemption::ReplyInSnapshot))
                    .or((open.era < era).then_some(Exemption::SnapshotOfLaterEra));
                exemption.inspect(|exemption| exemptions.count(*exemption)).is_none()
            });
        }
    }
}

/// Returns the number of the requests with these sizes, and their total size as entries.
fn total(sizes: impl Iterator<Item = usize>) -> (u64, u64) {
    sizes.fold((0, 0), |(count, total), bytes| (count + 1, total + (Entry::FLAT_BYTES + bytes) as u64))
}

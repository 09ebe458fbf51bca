//! Client requests that a follower forwards to the leader, and the leader's responses.
//!
//! ```text
//!   follower                                   leader
//!   propose ──Propose{ballot, …}─────────────▶ appends each id once
//!           ◀─Reject{…}─────────────────────── or rejects it
//!   admin ────Admin{ballot, id, request}─────▶ changes members, transfers leadership
//!   read ─────Read{ballot, mode, …}──────────▶ one quorum round for the batch, or none under a lease
//!           ◀─ReadIndex{…}──────────────────── serve it once that index is applied
//! ```
//!
//! A proposal completes when the follower itself applies an entry with its id. The follower forwards it once, and names
//! the leader's ballot. This makes deduplication exact. The leader remembers the ids that it has seen in its ballot,
//! and a late copy names a ballot in which no node leads any more. Without the ballot, a leader that restarted and lost
//! these ids would append the copy a second time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bincode::{Decode, Encode};
use consensus_api::{
    Ballot, Data, EngineName, Membership, NodeId, ReadMode, ReadReady, Rejected, Rejection, RequestId,
};

/// A client's command that a follower forwards to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Proposal {
    /// The request's id, which the leader uses to detect duplicates.
    pub id: RequestId,
    /// The command for the state machine.
    pub data: Data,
}

/// An operator's request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum AdminRequest {
    /// Change to these members.
    ChangeMembership(Arc<Membership>),
    /// Transfer leadership to this voter, or to the most up-to-date voter if `None`.
    TransferLeadership(Option<NodeId>),
    /// Switch to this engine.
    SwitchEngine(EngineName),
}

/// A request from a follower to the leader, or the leader's response.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Forwarded {
    /// Append these commands.
    Propose {
        /// The leader's ballot.
        ballot: Ballot,
        /// The commands, in the order in which they were proposed.
        proposals: Vec<Proposal>,
    },
    /// Execute this request.
    Admin {
        /// The leader's ballot.
        ballot: Ballot,
        /// The request's id, which the leader uses to detect duplicates.
        id: RequestId,
        /// The operation to execute.
        request: AdminRequest,
    },
    /// Determine the read index for these reads.
    Read {
        /// The leader's ballot.
        ballot: Ballot,
        /// The mode that all these reads use.
        mode: ReadMode,
        /// The reads, which must all come from the sender's own clients.
        ids: Vec<RequestId>,
    },
    /// These requests were not applied.
    Reject {
        /// Each request's id, with the reason for its rejection.
        rejected: Vec<Rejected>,
    },
    /// These reads may be served.
    ReadIndex {
        /// Each read's id, with the index that must be applied first.
        ready: Vec<ReadReady>,
    },
}

/// The maximum number of admin requests in the queue.
const ADMIN_REQUESTS_MAX: usize = 64;

/// A follower's unsent requests, and its reads that are waiting for a response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ForwardQueue {
    proposals: Vec<Proposal>,
    admin: Vec<(RequestId, AdminRequest)>,
    reads: BTreeMap<ReadMode, Vec<RequestId>>,
    awaited: BTreeMap<RequestId, ReadMode>,
}

impl ForwardQueue {
    /// Queues a proposal for the next [`take`](Self::take).
    pub fn propose(&mut self, proposal: Proposal) {
        self.proposals.push(proposal);
    }

    /// Queues an admin request.
    ///
    /// # Errors
    /// [`Rejection::Busy`] if 64 admin requests are already queued.
    pub fn admin(&mut self, id: RequestId, request: AdminRequest) -> Result<(), Rejection> {
        if self.admin.len() >= ADMIN_REQUESTS_MAX {
            return Err(Rejection::Busy);
        }
        self.admin.push((id, request));
        Ok(())
    }

    /// Queues a read.
    ///
    /// # Errors
    /// [`Rejection::Busy`] if `reads_max` reads are already waiting for their index.
    pub fn read(&mut self, id: RequestId, mode: ReadMode, reads_max: usize) -> Result<(), Rejection> {
        if self.awaited.len() >= reads_max {
            return Err(Rejection::Busy);
        }
        self.reads.entry(mode).or_default().push(id);
        self.awaited.insert(id, mode);
        Ok(())
    }

    /// Returns whether any read, sent or not, is waiting for its index.
    pub fn awaits_reads(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Queues all waiting reads again, since the request or the response may have been lost.
    pub fn repeat_reads(&mut self) {
        self.reads.clear();
        for (id, mode) in &self.awaited {
            self.reads.entry(*mode).or_default().push(*id);
        }
    }

    /// Returns whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.proposals.is_empty() && self.admin.is_empty() && self.reads.is_empty()
    }

    /// Removes the queued requests and returns them as messages for the leader of `ballot`. Proposals are split into
    /// batches of at most about `bytes_max` bytes.
    pub fn take(&mut self, ballot: Ballot, bytes_max: usize) -> Vec<Forwarded> {
        let mut messages = Vec::new();
        let mut batch: Vec<Proposal> = Vec::new();
        let mut bytes = 0;
        for proposal in std::mem::take(&mut self.proposals) {
            let size = proposal.data.0.len() + 64;
            if bytes + size > bytes_max && !batch.is_empty() {
                messages.push(Forwarded::Propose { ballot, proposals: std::mem::take(&mut batch) });
                bytes = 0;
            }
            bytes += size;
            batch.push(proposal);
        }
        if !batch.is_empty() {
            messages.push(Forwarded::Propose { ballot, proposals: batch });
        }
        let admin = std::mem::take(&mut self.admin).into_iter();
        messages.extend(admin.map(|(id, request)| Forwarded::Admin { ballot, id, request }));
        let reads = std::mem::take(&mut self.reads).into_iter();
        messages.extend(reads.map(|(mode, ids)| Forwarded::Read { ballot, mode, ids }));
        messages
    }

    /// Handles the leader's response to reads. Yields only the reads that were still waiting.
    pub fn answered(&mut self, ready: Vec<ReadReady>) -> impl Iterator<Item = ReadReady> + '_ {
        ready.into_iter().filter(|read| self.awaited.remove(&read.id).is_some())
    }

    /// Stops waiting for the reads that the leader has rejected.
    pub fn rejected(&mut self, rejected: &[Rejected]) {
        for rejection in rejected {
            self.awaited.remove(&rejection.id);
        }
    }

    /// Rejects the waiting reads and the unsent requests after a change of leader. Does not reject proposals that were
    /// sent, because the old leader may have appended them.
    pub fn abandon(&mut self, leader: Option<NodeId>) -> Vec<Rejected> {
        self.reads.clear();
        let admin = std::mem::take(&mut self.admin).into_iter().map(|(id, _)| id);
        let unsent = std::mem::take(&mut self.proposals).into_iter().map(|proposal| proposal.id).chain(admin);
        let awaited = std::mem::take(&mut self.awaited).into_keys();
        unsent.chain(awaited).map(|id| Rejected { id, reason: Rejection::NotLeader { leader } }).collect()
    }
}

/// The request ids that a leader has seen in its ballot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RequestDedup {
    origins: BTreeMap<NodeId, Origin>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Origin {
    boot: u64,
    // Ids up to the floor count as seen.
    floor: u64,
    seen: BTreeSet<u64>,
}

/// The maximum number of remembered ids per node. Nodes send them in order, so only a very late copy is below the
/// floor. It is dropped, and its outcome stays unknown.
const SEQUENCES_MAX: usize = 65_536;

impl RequestDedup {
    /// Records the id and returns whether it is new. Do not respond to a duplicate: the original may have been appended
    /// or rejected.
    pub fn first_seen(&mut self, id: RequestId) -> bool {
        let origin = self.origins.entry(id.origin).or_default();
        if id.boot > origin.boot {
            *origin = Origin { boot: id.boot, ..Origin::default() };
        }
        if id.boot < origin.boot || id.sequence <= origin.floor || !origin.seen.insert(id.sequence) {
            return false;
        }
        if origin.seen.len() > SEQUENCES_MAX
            && let Some(oldest) = origin.seen.pop_first()
        {
            origin.floor = oldest;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used, clippy::unwrap_used)]

    use super::*;

    fn id(boot: u64, sequence: u64) -> RequestId {
        RequestId { origin: NodeId(2), boot, sequence }
    }

    #[test]
    fn an_id_is_new_once_in_any_order_and_never_after_a_restart() {
        let mut dedup = RequestDedup::default();
        let cases = [(1, 2, true), (1, 1, true), (1, 2, false), (2, 1, true), (1, 7, false)];
        for (boot, sequence, is_first) in cases {
            assert_eq!(dedup.first_seen(id(boot, sequence)), is_first, "{boot}.{sequence}");
        }
    }

    #[test]
    fn forgotten_ids_count_as_seen() {
        let mut dedup = RequestDedup::default();
        for sequence in 1..=(SEQUENCES_MAX as u64 + 10) {
            assert!(dedup.first_seen(id(1, sequence)));
        }
        assert!(!dedup.first_seen(id(1, 5)));
    }

    #[test]
    fn a_change_of_leader_rejects_only_unsent_proposals() {
        let mut queue = ForwardQueue::default();
        queue.propose(Proposal { id: id(1, 1), data: Data::from("sent") });
        assert_eq!(queue.take(Ballot::ZERO, 1000).len(), 1);
        queue.propose(Proposal { id: id(1, 2), data: Data::from("not sent") });
        queue.read(id(1, 3), ReadMode::Index, 10).expect("there is room");
        let rejected: Vec<u64> = queue.abandon(None).iter().map(|rejected| rejected.id.sequence).collect();
        assert_eq!(rejected, [2, 3]);
    }

    #[test]
    fn reads_are_batched_by_mode_also_when_repeated() {
        let mut queue = ForwardQueue::default();
        for (sequence, mode) in [(1, ReadMode::Lease), (2, ReadMode::Index), (3, ReadMode::Lease)] {
            queue.read(id(1, sequence), mode, 10).expect("there is room");
        }
        let ballot = Ballot::ZERO;
        let expected = [
            Forwarded::Read { ballot, mode: ReadMode::Index, ids: vec![id(1, 2)] },
            Forwarded::Read { ballot, mode: ReadMode::Lease, ids: vec![id(1, 1), id(1, 3)] },
        ];
        assert_eq!(queue.take(ballot, 1000), expected);
        assert!(queue.is_empty());
        queue.repeat_reads();
        assert_eq!(queue.take(ballot, 1000), expected);
    }
}

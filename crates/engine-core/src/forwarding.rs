//! Client requests that a follower forwards to the leader, and the leader's responses.
//!
//! ```text
//!   follower                                   leader
//!   propose ──Propose{ballot, …}─────────────▶ appends each id once
//!           ◀─RejectProposals{…}────────────── or rejects it
//!   if late ──Query{ballot, …}───────────────▶
//!           ◀─Report{ballot, …}─────────────── the follower sends the missing proposals again
//!   admin ────Admin{ballot, id, request}─────▶ changes members, transfers leadership
//!   read ─────Read{ballot, mode, …}──────────▶ one quorum round for the batch, or none under a lease
//!           ◀─ReadIndex{…}──────────────────── serve it once that index is applied
//! ```
//!
//! A proposal completes when the follower itself applies an entry with its id. Until then the follower sends it to each
//! new leader, and the [replicated filter](consensus_api::DuplicateFilter) lets only one copy take effect.
//!
//! Every request names the leader's ballot, and the leader remembers the ids that it has seen in its ballot. So it
//! never both executes and rejects a request that the network has duplicated. A late copy names a ballot in which no
//! node leads any more, and is ignored by a leader that has restarted and lost these ids.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use consensus_api::{
    Ballot, Data, EngineName, Membership, NodeId, ReadMode, ReadReady, Rejected, Rejection, RequestId, Serial,
};
use serde::{Deserialize, Serialize};

/// A client's command that a follower forwards to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Proposal {
    /// The request's id, which the leader uses to detect duplicates.
    pub id: RequestId,
    /// The command for the state machine.
    pub data: Data,
    /// The number by which every replica recognises copies of the command.
    pub serial: Serial,
    /// Whether the command was sent before. The follower then passes no rejection to its client, so the leader may
    /// append a command that it has rejected earlier.
    pub is_repeated: bool,
}

/// An operator's request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AdminRequest {
    /// Change to these members.
    ChangeMembership {
        /// The new members.
        target: Arc<Membership>,
        /// Whether a working voter may lose its vote while another is down.
        is_forced: bool,
    },
    /// Transfer leadership to this voter, or to the best successor if `None`.
    TransferLeadership(Option<NodeId>),
    /// Switch to this engine.
    SwitchEngine(EngineName),
}

/// A request from a follower to the leader, or the leader's response.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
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
    /// These reads and admin requests were not executed.
    Reject {
        /// Each request's id, with the reason for its rejection.
        rejected: Vec<Rejected>,
    },
    /// These reads may be served.
    ReadIndex {
        /// Each read's id, with the index that must be applied first.
        ready: Vec<ReadReady>,
    },
    /// These copies of commands were not appended.
    RejectProposals {
        /// Each command's id, with the reason for its rejection.
        rejected: Vec<Rejected>,
    },
    /// Report which of these commands are committed, and which are missing. The query follows the commands on the same lane.
    Query {
        /// The leader's ballot.
        ballot: Ballot,
        /// The commands that the sender has not seen committed.
        commands: Vec<(RequestId, Serial)>,
    },
    /// The response to a query.
    Report {
        /// The ballot in the query.
        ballot: Ballot,
        /// The commands of which a copy is committed.
        committed: Vec<RequestId>,
        /// The other commands of the query, except those that the leader has accepted in this ballot.
        missing: Vec<RequestId>,
    },
}

impl Forwarded {
    /// Returns the messages that carry these proposals to the leader of `ballot`, in batches of at most about
    /// `bytes_max` bytes.
    pub fn proposals(ballot: Ballot, proposals: impl Iterator<Item = Proposal>, bytes_max: usize) -> Vec<Forwarded> {
        let mut messages = Vec::new();
        let mut bytes = 0;
        for proposal in proposals {
            let size = proposal.data.0.len() + 64;
            bytes += size;
            match messages.last_mut() {
                Some(Forwarded::Propose { proposals, .. }) if bytes <= bytes_max => proposals.push(proposal),
                _ => {
                    messages.push(Forwarded::Propose { ballot, proposals: vec![proposal] });
                    bytes = size;
                }
            }
        }
        messages
    }
}

/// The maximum number of admin requests in the queue.
const ADMIN_REQUESTS_MAX: usize = 64;

/// A follower's unsent admin requests, and its reads that are waiting for a response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ForwardQueue {
    admin: Vec<(RequestId, AdminRequest)>,
    reads: BTreeMap<ReadMode, Vec<RequestId>>,
    awaited: BTreeMap<RequestId, ReadMode>,
}

impl ForwardQueue {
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
        self.admin.is_empty() && self.reads.is_empty()
    }

    /// Removes the queued requests and returns them as messages for the leader of `ballot`.
    pub fn take(&mut self, ballot: Ballot) -> Vec<Forwarded> {
        let mut messages = Vec::new();
        let admin = std::mem::take(&mut self.admin).into_iter();
        messages.extend(admin.map(|(id, request)| Forwarded::Admin { ballot, id, request }));
        let reads = std::mem::take(&mut self.reads).into_iter();
        messages.extend(reads.map(|(mode, ids)| Forwarded::Read { ballot, mode, ids }));
        messages
    }

    /// Handles the leader's response to reads. Yields only the reads that were still waiting.
    pub fn responded(&mut self, ready: Vec<ReadReady>) -> impl Iterator<Item = ReadReady> + '_ {
        ready.into_iter().filter(|read| self.awaited.remove(&read.id).is_some())
    }

    /// Stops waiting for the reads that the leader has rejected.
    pub fn rejected(&mut self, rejected: &[Rejected]) {
        for rejection in rejected {
            self.awaited.remove(&rejection.id);
        }
    }

    /// Rejects the waiting reads and the unsent admin requests after a change of leader. Does not reject admin requests
    /// that were sent, because the old leader may have executed them.
    pub fn abandon(&mut self, leader: Option<NodeId>) -> Vec<Rejected> {
        self.reads.clear();
        let unsent = std::mem::take(&mut self.admin).into_iter().map(|(id, _)| id);
        let awaited = std::mem::take(&mut self.awaited).into_keys();
        unsent.chain(awaited).map(|id| Rejected { id, reason: Rejection::NotLeader { leader } }).collect()
    }
}

/// The request ids that a leader has seen in its ballot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RequestDedup {
    // The processes of each node. The process that was heard last comes first.
    origins: BTreeMap<NodeId, Vec<Process>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Process {
    boot: u64,
    // Ids up to the floor count as seen.
    floor: u64,
    // The sequence numbers above the floor, each with whether its command was appended.
    seen: BTreeMap<u64, bool>,
}

/// The maximum number of remembered ids per process. Nodes send them in order, so only a very late copy is below the
/// floor.
const SEQUENCES_MAX: usize = 65_536;
/// The number of processes per node whose single ids are remembered. Boot ids have no order, so after a late message
/// either of the last two processes may be the running one. The other processes keep only a floor.
const RECENT_PROCESSES: usize = 2;
/// The maximum number of remembered processes per node. No message outlasts this many restarts of its sender.
const PROCESSES_MAX: usize = 1024;

impl RequestDedup {
    /// Records the id and returns whether it is new. Do not respond to a duplicate: the original may have been appended
    /// or rejected.
    pub fn first_seen(&mut self, id: RequestId) -> bool {
        let process = self.latest_process(id);
        match process.seen.entry(id.sequence) {
            Entry::Vacant(entry) if id.sequence > process.floor => entry.insert(false),
            _ => return false,
        };
        if process.seen.len() > SEQUENCES_MAX
            && let Some((oldest, _)) = process.seen.pop_first()
        {
            process.floor = oldest;
        }
        true
    }

    /// Returns whether the id is known to have been seen. The result is false for an id that is forgotten.
    pub fn contains(&self, id: RequestId) -> bool {
        self.get(id).is_some()
    }

    /// Records that the command of an id that was seen is appended.
    pub fn mark_appended(&mut self, id: RequestId) {
        self.latest_process(id).seen.entry(id.sequence).and_modify(|is_appended| *is_appended = true);
    }

    /// Returns whether the command is known to be appended. The result is false for an id that is forgotten.
    pub fn is_appended(&self, id: RequestId) -> bool {
        self.get(id) == Some(true)
    }

    fn get(&self, id: RequestId) -> Option<bool> {
        let process = self.origins.get(&id.origin)?.iter().find(|process| process.boot == id.boot)?;
        process.seen.get(&id.sequence).copied()
    }

    /// Moves the process of `id` to the front of its node's list, and returns it.
    fn latest_process(&mut self, id: RequestId) -> &mut Process {
        let processes = self.origins.entry(id.origin).or_default();
        match processes.iter().position(|process| process.boot == id.boot) {
            Some(position) => processes[..=position].rotate_right(1),
            None => processes.insert(0, Process { boot: id.boot, ..Process::default() }),
        }
        processes.truncate(PROCESSES_MAX);
        if let Some(earlier) = processes.get_mut(RECENT_PROCESSES) {
            earlier.floor = std::mem::take(&mut earlier.seen).into_keys().next_back().unwrap_or(earlier.floor);
        }
        &mut processes[0]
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
    fn an_id_is_new_once_in_any_order_of_ids_and_processes() {
        let mut dedup = RequestDedup::default();
        let first = [(5, 2), (5, 1), (9, 1), (1, 1), (5, 3), (7, 1)];
        let cases = [true, false].into_iter().flat_map(|is_first| first.map(|(boot, it)| (boot, it, is_first)));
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
    fn a_change_of_leader_rejects_reads_and_only_unsent_admin_requests() {
        let mut queue = ForwardQueue::default();
        queue.admin(id(1, 1), AdminRequest::TransferLeadership(None)).expect("the queue is empty");
        assert_eq!(queue.take(Ballot::ZERO).len(), 1);
        queue.admin(id(1, 2), AdminRequest::TransferLeadership(None)).expect("the queue is empty");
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
        assert_eq!(queue.take(ballot), expected);
        assert!(queue.is_empty());
        queue.repeat_reads();
        assert_eq!(queue.take(ballot), expected);
    }
}

//! Phase 1 for all open slots at once: from the first promise to becoming leader. Raft has no counterpart: there only a
//! node whose log contains every committed entry is elected; here any node may be, and then learns which values may
//! have been chosen.
//!
//! ```text
//!                       11   12   13   14   15
//!   promise of 1        2.1   ·   1.3   ·    ·      chosen through 10
//!   promise of 2        3.2   ·    ·   3.2   ·      chosen through 11
//!                        │    │    │    │
//!                     chosen noop  │    │           first: catch up to 11, the highest "chosen through"
//!                              ▼   ▼    ▼           then: each open slot's highest ballot, holes filled,
//!   leader of 4.3             4.3 4.3  4.3          all under its own ballot; new proposals follow
//! ```
//!
//! The candidate is an acceptor like the others: its own promise counts when it is durable, and its own accepted values
//! arrive by the same pages ([`promises`](crate::promises)). Every configuration that decides a slot above the chosen
//! ones must promise with a quorum ([`membership`](crate::membership)). A candidate that catches up may learn of
//! another configuration, and then asks its voters too.
//!
//! Why pages may be taken one after another: an acceptor that has promised the ballot accepts nothing below it, so the
//! values in a later page were there when the promise was made, except for values learnt as chosen. If compaction has
//! passed the start of a page, the missing entries lie at or below its "chosen through", to which the candidate catches
//! up before it leads.

use std::collections::BTreeSet;

use consensus_api::commit_notice::CommitNotice;
use consensus_api::detector::QuorumActivity;
use consensus_api::lease::Lease;
use consensus_api::reads::ReadQueue;
use consensus_api::{Ballot, LogIndex, LogTime, MonoTime, NodeId, Payload, SharedEntry};

use crate::MultiPaxosProtocol;
use crate::catch_up::ReadPurpose;
use crate::message::{Message, Prepare, Promise};
use crate::open_slots::OpenSlots;
use crate::promises::PromiseSet;
use crate::role::{Leader, RoleState};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Candidate {
    pub(crate) promises: PromiseSet,
    /// When to send requests that are not answered yet.
    pub(crate) resend_at: MonoTime,
    /// An operator or the previous leader has requested this election.
    pub(crate) forced: bool,
    /// The ballot of the leader that transfers its leadership to this node.
    pub(crate) transferred_from: Option<Ballot>,
}

impl MultiPaxosProtocol {
    /// Requests the next page of every incomplete promise, unless that was requested recently.
    pub(crate) fn request_promises(&mut self) {
        let (me, interval) = (self.config.node, self.config.timing.heartbeat_interval);
        let Some(promises) = self.role.promises_mut() else { return };
        for (node, from) in promises.due(me, self.now, interval) {
            self.send_prepare(node, from);
        }
    }

    fn send_prepare(&mut self, to: NodeId, from: LogIndex) {
        let (forced, transferred_from) = match &self.role {
            RoleState::Candidate(candidate) => (candidate.forced, candidate.transferred_from),
            _ => (false, None),
        };
        self.send_durable(to, Message::Prepare(Prepare { ballot: self.ballot, from, forced, transferred_from }));
    }

    /// A candidate has learnt of another configuration: asks its voters too.
    pub(crate) fn request_new_voters(&mut self) {
        let (configs, from) = (self.active_configs(), self.log.chosen_through().next());
        let RoleState::Candidate(candidate) = &mut self.role else { return };
        for voter in configs.voters() {
            candidate.promises.include(voter, from);
        }
        self.request_promises();
        self.try_to_lead();
    }

    /// Once the ballot is durable, and every heartbeat interval: requests the promises that are missing.
    pub(crate) fn check_resend_timer(&mut self) {
        let RoleState::Candidate(candidate) = &mut self.role else { return };
        if self.now >= candidate.resend_at {
            candidate.resend_at = self.now + self.config.timing.heartbeat_interval;
            self.request_promises();
            self.count_own_promise(&[]);
            self.try_to_lead();
        }
    }

    /// Takes this node's own promise page by page, once it is durable and no lease grant blocks it, as far as the cache
    /// and the entries in `read` reach.
    pub(crate) fn count_own_promise(&mut self, read: &[SharedEntry]) {
        let (me, ballot) = (self.config.node, self.ballot);
        while let Some(from) = self.own_cursor() {
            match self.promise_page(from, read) {
                Ok(promise) => self.on_promise(me, promise),
                Err((first, last)) => {
                    return self.fetch_entries(ReadPurpose::Promise { to: me, ballot, from }, first, last);
                }
            }
        }
    }

    /// The first slot of the next page of this node's own promise, if one is missing and may be given.
    fn own_cursor(&self) -> Option<LogIndex> {
        let cursor = self.role.promises()?.cursor(self.config.node)?;
        let is_blocked = self.lease_grant.blocks_vote_for(self.config.node, self.now);
        (self.persisted >= self.ballot_write && !is_blocked).then_some(cursor)
    }

    /// Sends the page of this node's promise that starts at `from`, after reading entries that are neither cached nor
    /// in `read`.
    pub(crate) fn answer_prepare(&mut self, to: NodeId, from: LogIndex, read: &[SharedEntry]) {
        match self.promise_page(from, read) {
            Ok(promise) => self.send_durable(to, Message::Promise(promise)),
            Err((first, last)) => {
                self.fetch_entries(ReadPurpose::Promise { to, ballot: self.ballot, from }, first, last);
            }
        }
    }

    /// Continues with a page whose entries were read.
    pub(crate) fn continue_promise(&mut self, to: NodeId, ballot: Ballot, from: LogIndex, read: &[SharedEntry]) {
        if ballot != self.ballot {
            return;
        }
        if to == self.config.node {
            self.count_own_promise(read);
        } else {
            self.answer_prepare(to, from, read);
        }
    }

    /// The page that starts at `from`, or the range that must be read first. A candidate that asks from below the base
    /// has to catch up to "chosen through" anyway, so its page starts after that.
    fn promise_page(&self, from: LogIndex, read: &[SharedEntry]) -> Result<Promise, (LogIndex, LogIndex)> {
        let (chosen_through, compacted_through) = (self.log.chosen_through(), self.log.base().index);
        let (ballot, accepted) = (self.ballot, Vec::new());
        let mut promise = Promise { ballot, from, accepted, next: None, chosen_through, compacted_through };
        let mut bytes = 0;
        let begin = if from <= compacted_through { chosen_through.next() } else { from };
        for run in self.log.runs_from(begin) {
            for slot in (run.first.0..=run.last.0).map(LogIndex) {
                let Some(entry) = self.log.cache().get(slot).or_else(|| find(read, slot, run.ballot)) else {
                    if promise.accepted.is_empty() {
                        return Err((slot, self.log.last_index()));
                    }
                    promise.next = Some(slot);
                    return Ok(promise);
                };
                bytes += entry.size_bytes();
                if bytes > self.config.limits.message_bytes_max && !promise.accepted.is_empty() {
                    promise.next = Some(slot);
                    return Ok(promise);
                }
                promise.accepted.push(entry.clone());
            }
        }
        Ok(promise)
    }

    /// Processes a page of a promise: learns the values that it shows to be chosen, keeps the value of the highest
    /// ballot for each later slot, and requests the next page. Chosen values that do not follow the known ones are left
    /// out: once this promise is complete, the candidate catches up over them before it leads, and a leader before it
    /// proposes in new slots.
    pub(crate) fn on_promise(&mut self, from: NodeId, promise: Promise) {
        if promise.ballot != self.ballot {
            return;
        }
        let Some(promises) = self.role.promises_mut().filter(|promises| promises.expects(from, &promise)) else {
            return;
        };
        let next = promises.add_page(from, &promise, self.now);
        let max_chosen_through = promises.max_chosen_through();
        for entry in promise.accepted {
            assert!(entry.ballot < self.ballot, "{from} promised {} and reports {}", self.ballot, entry.ballot);
            if entry.index <= promise.chosen_through && entry.index == self.log.chosen_through().next() {
                self.learn(entry);
            } else if entry.index > self.log.chosen_through().max(promise.chosen_through).max(max_chosen_through)
                && let Some(promises) = self.role.promises_mut()
            {
                promises.report(entry);
            }
        }
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.peers.get_mut(&from)
        {
            progress.record_answer(self.now, &self.config.timing);
        }
        if let RoleState::Candidate(candidate) = &mut self.role {
            // It learns these values before it leads. So it does not collect, and hold in memory, the accepted slots of
            // an acceptor with a hole at slot 5 and a million slots above.
            candidate.promises.drop_through(max_chosen_through);
            // A candidate that makes progress continues.
            self.detector.rearm(self.now + self.extra_timeout());
        }
        match next {
            Some(_) if from == self.config.node => {}
            Some(next) => self.send_prepare(from, next),
            None => {
                self.try_to_lead();
                self.finish_new_config();
            }
        }
    }

    /// Leads if a quorum has promised and this node knows as much to be chosen as any of them; otherwise catches up.
    pub(crate) fn try_to_lead(&mut self) {
        // The values just learnt may invalidate promises: those of nodes that returned with another disk.
        self.activate_configs();
        let configs = self.active_configs();
        let RoleState::Candidate(candidate) = &self.role else { return };
        // They may also have removed this node.
        if !self.is_voter() || !configs.has_election_quorum(|node| candidate.promises.has_promised(node)) {
            return;
        }
        match candidate.promises.catch_up_source(self.log.chosen_through()) {
            Some((chosen_through, node)) => self.request_chosen(node, chosen_through),
            None => self.become_leader(),
        }
    }

    /// Proposes the value of the highest ballot for every open slot and a no-op for every hole, under its own ballot
    /// ("Paxos Made Simple" §3). New proposals follow them.
    fn become_leader(&mut self) {
        let RoleState::Candidate(candidate) = &mut self.role else { return };
        assert!(self.ballot.node == self.config.node, "leads in a ballot of {}", self.ballot.node);
        let chosen_through = self.log.chosen_through();
        let mut promises = std::mem::take(&mut candidate.promises);
        promises.forget_incomplete();
        promises.drop_through(chosen_through);
        let current = self.current().clone();
        self.catch_up = None;
        self.detector.record_victory();
        self.role = RoleState::Leader(Box::new(Leader {
            peers: Default::default(),
            activity: QuorumActivity::new(self.now),
            reads: ReadQueue::default(),
            deferred_reads: Vec::new(),
            lease: Lease::new(
                &self.config.timing,
                self.config.node,
                current.quorums().for_writes(self.config.write_quorum),
            ),
            inherited_through: promises.last_reported().unwrap_or(chosen_through),
            heartbeat_at: self.now,
            heartbeat_due: false,
            commit_notice: CommitNotice::default(),
            open: OpenSlots::after(chosen_through),
            promises,
            prepared_config: self.latest().version,
            transfer: None,
        }));
        self.refresh_peers(&BTreeSet::new());
        if let RoleState::Leader(leader) = &mut self.role {
            // Clients of any node may have proposed these.
            leader.commit_notice.await_index(leader.inherited_through);
            for (node, progress) in &mut leader.peers {
                progress.has_answered = leader.promises.has_promised(*node);
            }
        }
        self.repropose_open_slots();
    }

    /// Proposes the reported values again, as far as the limits allow; the rest later.
    pub(crate) fn repropose_open_slots(&mut self) {
        if self.role.promises().is_none_or(|promises| promises.reported.is_empty()) {
            return;
        }
        while self.has_room()
            && let RoleState::Leader(leader) = &mut self.role
            && let Some(last) = leader.promises.last_reported()
        {
            let next = leader.open.next();
            leader.promises.drop_through(next.previous());
            if next > last {
                return;
            }
            match leader.promises.reported.remove(&next) {
                Some(entry) => self.propose_next(entry.payload.clone(), entry.log_time),
                None => self.propose_next(Payload::Noop, LogTime::default()),
            }
        }
    }
}

/// The entry of this slot and ballot in a sorted list.
fn find(read: &[SharedEntry], slot: LogIndex, ballot: Ballot) -> Option<&SharedEntry> {
    let at = read.binary_search_by_key(&slot, |entry| entry.index).ok()?;
    read.get(at).filter(|entry| entry.ballot == ballot)
}

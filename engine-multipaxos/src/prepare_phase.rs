//! Phase 1 for all open slots at once: from the first promise to becoming leader. Raft has no counterpart: there only a
//! node whose log contains every committed entry is elected; here any node may be, and then learns which values may
//! have been chosen.
//!
//! ```text
//!   promises of a quorum ──▶ catch up to their "chosen through" ──▶ fetch the reported values that are missing
//!                                                                                      │
//!   new proposals ◀── propose the open slots again, in slices, holes filled ◀── lead ◀─┘
//! ```
//!
//! The candidate is an acceptor like the others: its own promise counts when it is durable, and is a report like theirs
//! ([`promises`](crate::promises)). Every configuration that decides a slot above the chosen ones must promise with a
//! quorum ([`membership`](crate::membership)). A candidate that catches up may learn of another configuration, and then
//! asks its voters too.
//!
//! A promise is small and travels on the control lane, so an election never waits behind values on a slow link, and a
//! repeated Prepare costs no more than a repeated vote request in Raft.
//!
//! Pages may be fetched one after another because an acceptor that has promised the ballot accepts nothing below it, so
//! the values in a later page were there when the promise was made, except for values learnt as chosen. If compaction
//! has passed the start of a page, the missing entries lie at or below its "chosen through", to which the candidate
//! catches up before the promise counts.

use std::collections::{BTreeMap, BTreeSet};

use consensus_api::{Entries, LogIndex, LogTime, NodeId, Payload, SharedEntry};
use engine_core::commit_notice::CommitNotice;
use engine_core::detector::QuorumActivity;
use engine_core::lease::Lease;
use engine_core::reads::ReadQueue;

use crate::MultiPaxosProtocol;
use crate::message::{Message, Prepare, Promise};
use crate::open_slots::OpenSlots;
use crate::role::{Leader, RoleState};

/// The maximum size in bytes of the values in a promise, and also of its ranges. On a link of 10 Mbit/s each takes 26
/// ms.
pub(crate) const PROMISE_VALUE_BYTES_MAX: usize = 32 << 10;

/// The number of bytes that one range counts towards the size of a promise.
const RANGE_BYTES: usize = 64;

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
        let prepare = Prepare { ballot: self.ballot, from, held: self.log.held(), forced, transferred_from };
        self.send_durable(to, Message::Prepare(prepare));
    }

    /// Requests promises from the voters of another configuration of which a candidate has learnt.
    pub(crate) fn request_new_voters(&mut self) {
        let (configs, from) = (self.active_configs(), self.log.chosen_through().next());
        let RoleState::Candidate(candidate) = &mut self.role else { return };
        for voter in configs.voters() {
            candidate.promises.include(voter, from);
        }
        self.request_promises();
        self.try_to_lead();
    }

    /// Requests the missing promises once the ballot is durable, and again every heartbeat interval.
    pub(crate) fn check_resend_timer(&mut self) {
        let RoleState::Candidate(candidate) = &mut self.role else { return };
        if self.now >= candidate.resend_at {
            candidate.resend_at = self.now + self.config.timing.heartbeat_interval;
            self.request_promises();
            self.count_own_promise();
            self.try_to_lead();
        }
    }

    /// Takes this node's own promise page by page, once it is durable and no lease grant blocks it.
    pub(crate) fn count_own_promise(&mut self) {
        while let Some(from) = self.own_cursor() {
            self.on_promise(self.config.node, self.promise_page(from));
        }
    }

    /// Returns the first slot of the next page of this node's own promise, if one is missing and may be given.
    fn own_cursor(&self) -> Option<LogIndex> {
        let cursor = self.role.promises()?.cursor(self.config.node)?;
        let is_blocked = !self.guard.may_vote_for_itself(self.now);
        (self.persisted >= self.ballot_write && !is_blocked).then_some(cursor)
    }

    /// Sends the requested page of this node's promise. Only the first reply in a ballot carries values, so that none
    /// is sent twice.
    pub(crate) fn respond_to_prepare(&mut self, to: NodeId, prepare: &Prepare, is_first: bool) {
        let mut promise = self.promise_page(prepare.from);
        if is_first {
            let needed = self.log.first_needed_by(prepare.from, prepare.held);
            let first = if self.options.promise_ranges { needed } else { prepare.from };
            promise.values = self.values_for_promise(first, self.promise_bytes_max());
        }
        self.send_durable(to, Message::Promise(promise));
    }

    fn promise_bytes_max(&self) -> usize {
        PROMISE_VALUE_BYTES_MAX.min(self.config.limits.message_bytes_max)
    }

    /// Returns the cached values from `first` on, up to the first hole and strictly within `bytes_max`.
    pub(crate) fn values_for_promise(&self, first: LogIndex, bytes_max: usize) -> Entries {
        let fits = self.log.cache().get(first).is_some_and(|entry| entry.size_bytes() <= bytes_max);
        if fits { self.log.cache().run(first, self.log.last_index(), bytes_max) } else { Entries::default() }
    }

    /// Returns the page that starts at `from`, without values. Of the chosen slots it reports only the last range,
    /// because the candidate is likely to hold those slots.
    fn promise_page(&self, from: LogIndex) -> Promise {
        let (chosen_through, compacted_through) = (self.log.chosen_through(), self.log.base().index);
        let begin = self.log.range_through(chosen_through).map_or(from, |range| range.first.max(from));
        let mut ranges = self.log.runs_from(begin);
        let accepted = ranges.by_ref().take((self.promise_bytes_max() / RANGE_BYTES).max(1)).collect();
        let (next, values) = (ranges.next().map(|range| range.first), Entries::default());
        let (ballot, new_leader) = (self.ballot, self.new_leader);
        Promise { ballot, from, accepted, values, next, chosen_through, compacted_through, new_leader }
    }

    /// Processes a page of a promise: learns the values that it shows to be chosen, keeps the others, and requests the
    /// next page.
    pub(crate) fn on_promise(&mut self, from: NodeId, promise: Promise) {
        if promise.ballot != self.ballot {
            return;
        }
        let Some(promises) = self.role.promises_mut().filter(|promises| promises.expects(from, &promise)) else {
            return;
        };
        let next = promises.add_page(from, &promise, self.now);
        for range in &promise.accepted {
            assert!(range.ballot < self.ballot, "{from} promised {} and reports {}", self.ballot, range.ballot);
        }
        if let RoleState::Candidate(_) = self.role {
            while self.choose_known_to_acceptors() {}
            // Restart the election timer, so that a candidate that makes progress continues its campaign.
            self.guard.timer.rearm(self.now + self.extra_timeout());
        }
        self.learn_page(&promise.values, promise.chosen_through);
        let chosen_through = self.log.chosen_through().max(promise.chosen_through);
        promise.values.iter().filter(|entry| entry.index > chosen_through).for_each(|entry| self.collect_value(entry));
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.peers.get_mut(&from)
        {
            progress.record_response(self.now, &self.config.timing);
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

    /// Requests the acceptor's promise again if the acceptor now knows fewer slots to be chosen than it has reported. A
    /// restart may lower its commit index. The old promise would never count, because no node may be able to send those
    /// slots as chosen.
    pub(crate) fn renew_outdated_promise(&mut self, acceptor: NodeId, chosen_through: LogIndex) {
        let known = chosen_through.max(self.log.chosen_through());
        if self.role.promises().is_some_and(|promises| promises.chosen_through(acceptor) > known) {
            self.renew_promise(acceptor);
        }
    }

    /// Drops the acceptor's promise and requests it again, if this node is collecting promises.
    pub(crate) fn renew_promise(&mut self, acceptor: NodeId) {
        let first = match &self.role {
            RoleState::Leader(leader) => self.proposal_limit(leader),
            _ => Some(self.log.chosen_through().next()),
        };
        if let Some((promises, first)) = self.role.promises_mut().zip(first) {
            promises.renew(acceptor, first);
        }
    }

    /// Leads if a quorum has promised and this node has every value that it inherits; otherwise requests what is
    /// missing.
    pub(crate) fn try_to_lead(&mut self) {
        while self.is_elected() && (self.choose_known_to_acceptors() || self.choose_accepted_by_quorum()) {}
        if !self.is_elected() {
            return;
        }
        let (configs, first) = (self.active_configs(), self.log.chosen_through().next());
        if let Some(inherited) = self.inherit(first, &|has| configs.has_election_quorum(has)) {
            self.become_leader(inherited);
        }
    }

    /// Returns whether this node is a candidate to which a quorum of each known configuration has promised.
    fn is_elected(&mut self) -> bool {
        // The values just learnt may invalidate promises: the promises of nodes that returned with a different disk.
        self.activate_configs();
        let RoleState::Candidate(candidate) = &self.role else { return false };
        // They may also have removed this node.
        self.is_voter() && self.active_configs().has_election_quorum(|node| candidate.promises.has_promised(node))
    }

    /// Proposes the value of the highest ballot for every open slot and a no-op for every hole, under its own ballot
    /// ("Paxos Made Simple" §3). New proposals follow them, once the leader is [established](crate::new_leader).
    fn become_leader(&mut self, inherited: BTreeMap<LogIndex, SharedEntry>) {
        let RoleState::Candidate(candidate) = &mut self.role else { return };
        assert!(self.ballot.node == self.config.node, "leads in a ballot of {}", self.ballot.node);
        let chosen_through = self.log.chosen_through();
        let mut promises = std::mem::take(&mut candidate.promises);
        promises.forget_incomplete();
        promises.reported = inherited;
        let current = self.current().clone();
        self.catch_up = None;
        self.pre_votes = 0;
        self.guard.timer.record_victory(self.now);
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
            announcement: Default::default(),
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
            // Clients of any node may have proposed these values.
            leader.commit_notice.await_index(leader.inherited_through);
            for (node, progress) in &mut leader.peers {
                progress.has_responded = leader.promises.has_promised(*node);
            }
        }
        self.repropose_open_slots();
    }

    /// Proposes the inherited values again, one slice at a time. A whole tail in one step could keep this node, and
    /// then its followers, busy for longer than an election timeout, and every later leader would start over. The
    /// slices that are chosen stay chosen.
    pub(crate) fn repropose_open_slots(&mut self) {
        if self.role.promises().is_none_or(|promises| promises.reported.is_empty()) {
            return;
        }
        while self.has_capacity()
            && let RoleState::Leader(leader) = &mut self.role
            && (leader.open.len() as u64) < self.options.reproposal_slice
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

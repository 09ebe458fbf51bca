//! Learning chosen values from a node that knows them, and reading entries that have left the cache.
//!
//! ```text
//!   chosen through 10   accepted, under the leader's ballot 4.3
//!        │ gap           │
//!   ─────┼────┬────┬─────┼────┬─────── leader's commit index 16
//!        │ 11   12   13  │ 14   15  16 │
//!        │ 2.1   ·    ·  │ 4.3  4.3  4.3
//!          └─ LearnRequest{11..13} ─▶ leader ──Learned{11, 12, 13}──▶ chosen through 16
//! ```
//!
//! The commit index may overtake Accepts on other lanes, and a request for their slots would fetch everything twice. So a
//! leader says up to where it sends no Accepts, and a follower requests only those slots. Page follows page, one request at
//! a time, until everything that the source knows has arrived.
//!
//! If an answer does not come, it may be lost or late. The node asks ([`consensus_api::inflights`]), and requests the page
//! again only if it is lost. A node whose disk is behind requests no more until some of its writes are done.

use std::collections::BTreeMap;

use consensus_api::inflights::AskTimer;
use consensus_api::{Ballot, Entries, LogIndex, LogRead, LogReadId, NodeId, SharedEntry};

use crate::MultiPaxosProtocol;
use crate::message::{LearnRequest, Learned, Message};
use crate::role::RoleState;

/// The chosen values that this node needs from `source`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CatchUp {
    pub(crate) source: NodeId,
    through: LogIndex,
    /// The first slot of the pending request.
    requested: Option<LogIndex>,
    ask_timer: AskTimer,
    /// Whether the source was asked if its answer is lost.
    asked: bool,
}

impl CatchUp {
    /// The requested values are lost, or have arrived by another way: requests the rest.
    pub(crate) fn restart(&mut self) {
        (self.requested, self.asked) = (None, false);
    }
}

/// The pending reads from the log store. Bounded: one of each kind per peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct LogReads {
    last: LogReadId,
    pending: BTreeMap<LogReadId, ReadPurpose>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ReadPurpose {
    /// To answer a [`LearnRequest`] for the slots `from..=through`.
    Learned { to: NodeId, from: LogIndex, through: LogIndex },
    /// To send the page of a promise that starts at `from`. `to` is this node itself if it is the candidate.
    Promise { to: NodeId, ballot: Ballot, from: LogIndex },
}

impl LogReads {
    /// Whether values that this node has requested are being read.
    fn is_pending_for(&self, node: NodeId) -> bool {
        self.pending.values().any(|purpose| matches!(purpose, ReadPurpose::Learned { to, .. } if *to == node))
    }
}

impl ReadPurpose {
    /// Whether a read for this purpose makes the other one unnecessary.
    fn replaces(&self, other: &ReadPurpose) -> bool {
        match (self, other) {
            (ReadPurpose::Learned { to, .. }, ReadPurpose::Learned { to: other, .. }) => to == other,
            (ReadPurpose::Promise { to, .. }, ReadPurpose::Promise { to: other, .. }) => to == other,
            _ => false,
        }
    }
}

impl MultiPaxosProtocol {
    /// Reads entries from the log store, unless the same read is pending. It replaces an older one of its kind.
    pub(crate) fn fetch_entries(&mut self, purpose: ReadPurpose, first: LogIndex, last: LogIndex) {
        let pending = &mut self.log_reads.pending;
        if pending.values().any(|other| *other == purpose) {
            return;
        }
        pending.retain(|_, other| !purpose.replaces(other));
        let id = LogReadId(self.log_reads.last.0 + 1);
        self.log_reads.last = id;
        self.log_reads.pending.insert(id, purpose);
        let bytes_max = self.config.limits.message_bytes_max;
        self.output.log_read.push(LogRead { id, first, last, bytes_max });
    }

    /// Uses entries that were read, each only if it is still in the log. Otherwise it was replaced meanwhile, and its
    /// successor is cached.
    pub(crate) fn on_entries_read(&mut self, id: LogReadId, mut entries: Vec<SharedEntry>) {
        let Some(purpose) = self.log_reads.pending.remove(&id) else { return };
        entries.retain(|entry| self.log.ballot_at(entry.index) == Some(entry.ballot));
        match purpose {
            ReadPurpose::Learned { to, from, through } => {
                let follows = |(entry, slot): &(SharedEntry, u64)| entry.index.0 == *slot && entry.index <= through;
                let run = entries.into_iter().zip(from.0..).take_while(follows);
                let run: Entries = run.map(|(entry, _)| entry).collect();
                if !run.is_empty() {
                    self.send_learned(to, run);
                }
            }
            ReadPurpose::Promise { to, ballot, from } => self.continue_promise(to, ballot, from, &entries),
        }
    }

    /// Requests the first missing slots for which the leader sends no Accepts.
    pub(crate) fn request_unsent(&mut self, leader: NodeId) {
        if let Some((_, last)) = self.log.missing(self.ballot, self.follower.learn_through) {
            self.request_chosen(leader, last);
        }
    }

    /// Requests the values up to `through`, which `source` knows to be chosen. The request is sent with the next output,
    /// or as soon as the disk has caught up. If one to the same source is pending, only asks for its answer when that is
    /// late.
    pub(crate) fn request_chosen(&mut self, source: NodeId, through: LogIndex) {
        let mut ask_timer = AskTimer::new(self.now);
        if let Some(catch_up) = &mut self.catch_up
            && let Some(from) = catch_up.requested
        {
            let is_late = catch_up.ask_timer.take_due(self.now, self.config.timing.heartbeat_interval);
            if catch_up.source == source {
                if is_late {
                    catch_up.asked = true;
                    let question = LearnRequest { from, through: from.previous() };
                    self.send(source, Message::LearnRequest(question));
                }
                return;
            }
            ask_timer = catch_up.ask_timer;
        }
        self.catch_up = Some(CatchUp { source, through, requested: None, ask_timer, asked: false });
    }

    /// Whether this node needs chosen values, and the answer is not late.
    pub(crate) fn is_catching_up(&self) -> bool {
        let is_late = |catch_up: CatchUp| {
            catch_up.requested.is_some() && catch_up.ask_timer.is_due(self.now, self.config.timing.heartbeat_interval)
        };
        self.catch_up.is_some_and(|catch_up| !is_late(catch_up))
    }

    /// Sends the next request, unless the cache is full of entries that are not durable yet. One page may always be on its
    /// way to the disk: otherwise a steady flow of Accepts keeps the cache full, and the hole below them stays.
    pub(crate) fn send_learn_request(&mut self) {
        let Some(catch_up) = self.catch_up.as_mut().filter(|catch_up| catch_up.requested.is_none()) else { return };
        let writes_chosen = self.log.writer.first_volatile().is_some_and(|slot| slot <= self.log.chosen_through());
        if writes_chosen && self.log.waits_for_disk(self.config.limits.cache_bytes_max) {
            return;
        }
        let (source, from, through) = (catch_up.source, self.log.chosen_through().next(), catch_up.through);
        if from > through {
            self.catch_up = None;
            return;
        }
        catch_up.requested = Some(from);
        catch_up.ask_timer.restart(self.now);
        self.send(source, Message::LearnRequest(LearnRequest { from, through }));
    }

    /// Sends the chosen values, as far as this node knows them and one message can hold them. Compacted ones are sent
    /// as a snapshot; until then the answer says how far the log is chosen.
    pub(crate) fn on_learn_request(&mut self, to: NodeId, request: LearnRequest) {
        if request.through < request.from {
            if !self.log_reads.is_pending_for(to) {
                self.send_learned(to, Entries::default());
            }
            return;
        }
        if request.from <= self.log.base().index {
            self.request_snapshot(to);
            return self.send_learned(to, Entries::default());
        }
        let (from, through) = (request.from, request.through.min(self.log.chosen_through()));
        if from > through {
            return self.learn_from_requester(to, request.from.previous());
        }
        let entries = self.log.cache().run(from, through, self.config.limits.message_bytes_max);
        if entries.is_empty() {
            self.fetch_entries(ReadPurpose::Learned { to, from, through }, from, through);
        } else {
            self.send_learned(to, entries);
        }
    }

    /// A node that requests slots above `through` knows everything up to there. It may be the only one: a leader adds
    /// voters that lag, is removed by that change and stops, and the other old members know that they must not
    /// campaign.
    fn learn_from_requester(&mut self, node: NodeId, through: LogIndex) {
        if through > self.log.chosen_through() && !self.is_catching_up() {
            self.request_chosen(node, through);
        }
    }

    fn send_learned(&mut self, to: NodeId, entries: Entries) {
        let chosen_through = self.log.chosen_through();
        self.send(to, Message::Learned(Learned { entries, chosen_through }));
    }

    /// The source was asked whether its answer is lost: it is, or it would have arrived first. Otherwise the values are
    /// sent as a snapshot, which takes a while.
    fn on_empty_answer(&mut self, from: NodeId, chosen_through: LogIndex) {
        let Some(catch_up) = self.catch_up.as_mut().filter(|catch_up| catch_up.source == from) else { return };
        if catch_up.asked {
            catch_up.restart();
        } else if catch_up.requested.is_some_and(|first| first <= chosen_through) {
            catch_up.ask_timer.restart(self.now + self.config.timing.election_timeout);
        }
    }

    /// Learns chosen values that follow the known ones, and requests the next page. The answer to the current request ends
    /// it even if the values have arrived by other ways. A copy of an earlier answer does not.
    pub(crate) fn on_learned(&mut self, from: NodeId, learned: Learned) {
        if learned.entries.is_empty() {
            return self.on_empty_answer(from, learned.chosen_through);
        }
        let before = self.log.chosen_through();
        let first = learned.entries.first().map(|entry| entry.index);
        for entry in &learned.entries {
            if entry.index == self.log.chosen_through().next() {
                self.learn(entry.clone());
            } else if entry.index <= self.log.chosen_through() {
                self.log.assert_same_value(entry);
            }
        }
        let request = self.catch_up.filter(|catch_up| catch_up.source == from);
        let has_news = self.log.chosen_through() > before;
        let is_answer = request.is_some_and(|catch_up| catch_up.requested.is_some() && catch_up.requested == first);
        if !has_news && !is_answer {
            return;
        }
        if request.is_some() {
            self.catch_up = None;
        }
        self.log.choose_accepted(self.ballot, self.follower.leader_chosen);
        if matches!(self.role, RoleState::Candidate(_)) {
            if has_news {
                self.detector.rearm(self.now);
            }
            return self.try_to_lead();
        }
        // A learner without a leader has asked all voters, and continues with the first one that answers.
        let through = request.map_or(learned.chosen_through, |catch_up| catch_up.through);
        if self.log.chosen_through() < through {
            if !self.is_catching_up() {
                self.request_chosen(from, through);
            }
        } else if let RoleState::Follower { leader: Some(leader) } = self.role {
            self.request_unsent(leader);
        }
    }

    /// Learns one chosen value. A ballot above the promise is promised too: a node that knows of a chosen ballot must
    /// not accept below it, and a leader below it steps down.
    pub(crate) fn learn(&mut self, entry: SharedEntry) {
        if entry.ballot > self.ballot {
            self.promise(entry.ballot);
        }
        let slot = entry.index;
        let is_of_new_config = matches!(&self.role, RoleState::Leader(leader)
            if self.proposal_limit(leader).is_some_and(|limit| slot >= limit));
        self.log.learn(entry);
        if let RoleState::Leader(leader) = &mut self.role {
            // A quorum of promises has reported all values chosen below this ballot, so this one was proposed again, or
            // will be next; unless it was chosen by a configuration that has yet to promise.
            let is_known = slot < leader.open.next() || slot <= leader.inherited_through || is_of_new_config;
            assert!(is_known, "{slot} is chosen below {}, whose owner did not see it", self.ballot);
            leader.open.mark_chosen_through(slot);
            self.log.choose_through(leader.open.close_chosen());
        }
    }
}

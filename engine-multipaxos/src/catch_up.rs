//! Fetching values that this node lacks: chosen values from any node that knows them, and for an election the accepted
//! values that promises have reported. [`log_reads`](crate::log_reads) is the source's side.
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
//! The commit index may overtake Accepts on other lanes, and a request for their slots would fetch everything twice. So
//! a leader announces the slot up to which it sends no Accepts, and a follower requests only those slots.
//!
//! **Pipelining.** Each request gets one page. The first page shows how many slots fit in a page, and from then on this
//! node requests as many pages at a time as a Raft leader would send. Pages that overtake others wait in memory, and
//! are learnt in order. A node whose disk is behind requests no more until some of its writes are done.
//!
//! **The fastest source.** If a page is late, the node requests it from all other peers too, and continues with the
//! peer that delivers it first. It does so at most once in [`RACE_PAGES`] pages, because its own link may be the slow one.
//!
//! **Loss.** A page that does not come may be lost or late, so the node asks ([`engine_core::inflights`]). The source
//! replies twice: at once on the control lane, which shows that it hears this node, and behind its pages, which shows
//! what is lost. Only the lost pages are requested again. A source that does not reply at all is replaced by the next
//! peer, because a node may hear a leader that does not hear it. While quorum reads wait, their queries show earlier
//! that a source is silent. The pages of a silent source may still be on their way, so a node that returns to it asks
//! what is lost before it requests anything.

use std::collections::BTreeMap;

use consensus_api::{Entries, Limits, LogIndex, MonoTime, NodeId, SharedEntry, total_size_bytes};
use engine_core::inflights::AskTimer;

use crate::MultiPaxosProtocol;
use crate::message::{LearnQuery, LearnReport, LearnRequest, Learned, Message, Wanted};
use crate::role::RoleState;

/// A source is silent if it has not replied to a read query for this many heartbeat intervals. Reports overtake pages,
/// so a slow link does not make a source silent.
const SILENT_INTERVALS: u32 = 2;

/// A source is replaced after this many queries without a reply, or after twice as many if it has replied to one.
const QUERIES_MAX: u32 = 2;

/// The minimum number of pages between two requests to all peers.
const RACE_PAGES: u32 = 16;

/// The values that this node is fetching.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CatchUp {
    pub(crate) wanted: Wanted,
    source: NodeId,
    first_source: NodeId,
    /// The peers that may replace the source.
    untried: Vec<NodeId>,
    /// The inclusive ranges that are not requested yet, keyed by their first slot.
    unrequested: BTreeMap<LogIndex, LogIndex>,
    /// The pending requests, keyed by their first slot. Each has its last slot and the last query round before it.
    requested: BTreeMap<LogIndex, (LogIndex, u64)>,
    /// The pages of chosen values that have arrived before an earlier page.
    early: BTreeMap<LogIndex, Entries>,
    /// The number of slots in one request.
    page_slots: u64,
    /// The first slot of the page that was requested from all peers, until the page arrives.
    race: Option<LogIndex>,
    /// The number of pages that must arrive before the next request to all peers.
    pages_before_race: u32,
    ask_timer: AskTimer,
    /// The number of further queries before a silent source is replaced.
    queries_left: u32,
    /// When the first read query was sent since the source's last report or page.
    read_query_at: Option<MonoTime>,
}

/// Returns the maximum number of pages in flight to a node: the limits of a leader's messages to one peer.
pub(crate) fn pages_max(limits: &Limits) -> usize {
    (limits.inflight_bytes_max / limits.message_bytes_max.max(1)).min(limits.inflight_messages_max).max(1)
}

impl CatchUp {
    /// Requests everything again that was requested before this query round.
    pub(crate) fn repeat_before(&mut self, round: u64) {
        self.requested.retain(|first, (last, requested_in)| {
            if *requested_in < round {
                self.unrequested.insert(*first, *last);
            }
            *requested_in >= round
        });
    }

    /// Records that a read query was sent to `to`.
    pub(crate) fn record_read_query(&mut self, to: NodeId, now: MonoTime) {
        if to == self.source {
            self.read_query_at.get_or_insert(now);
        }
    }

    /// Records that `from` has replied to a read query of any round.
    pub(crate) fn record_read_report(&mut self, from: NodeId) {
        self.read_query_at.take_if(|_| from == self.source);
    }

    /// Takes the slots of the next request, unless the limit is reached. A gap below early pages is always requested.
    fn next_request(&mut self, chosen_through: LogIndex, pages_max: usize) -> Option<(LogIndex, LogIndex)> {
        if !self.requested.is_empty() && self.requested.len() + self.early.len() >= pages_max {
            return None;
        }
        let (first, last) =
            std::iter::from_fn(|| self.unrequested.pop_first()).find(|(_, last)| *last > chosen_through)?;
        let first = first.max(chosen_through.next());
        let through = last.min(LogIndex(first.0.saturating_add(self.page_slots - 1)));
        if through < last {
            self.unrequested.insert(through.next(), last);
        }
        Some((first, through))
    }

    /// Completes the request to which this page replies, and adapts the size of later requests. Returns false if no
    /// such request is pending.
    fn complete_request(&mut self, page: &Entries, bytes_max: usize, now: MonoTime) -> bool {
        let Some((first, last)) = page.first().zip(page.last()) else { return false };
        let Some((through, _)) = self.requested.remove(&first.index) else { return false };
        if last.index < through {
            self.unrequested.insert(last.index.next(), through);
            // Leave a margin for larger values, since each short page costs another request.
            self.page_slots = (page.len() - page.len() / 16) as u64;
        } else if total_size_bytes(page) <= bytes_max / 2 {
            self.page_slots = self.page_slots.max(2 * page.len() as u64);
        }
        (self.ask_timer, self.queries_left, self.read_query_at) = (AskTimer::new(now), QUERIES_MAX, None);
        self.pages_before_race = self.pages_before_race.saturating_sub(1);
        true
    }

    /// Makes `from` the source if it is the first to deliver the page that was requested from all peers.
    fn finish_race(&mut self, from: NodeId, first: LogIndex) {
        if self.race.take_if(|slot| *slot == first).is_some() && self.untried.contains(&from) {
            self.untried.retain(|node| *node != from);
            self.untried.push(std::mem::replace(&mut self.source, from));
            self.repeat_before(u64::MAX);
        }
    }

    fn is_done(&self, chosen_through: LogIndex) -> bool {
        self.requested.is_empty() && self.unrequested.values().all(|last| *last <= chosen_through)
    }
}

impl MultiPaxosProtocol {
    /// Requests the first missing slots for which the leader sends no Accepts.
    pub(crate) fn request_unsent(&mut self, leader: NodeId) {
        if let Some((_, last)) = self.log.missing(self.ballot, self.follower.learn_through) {
            self.request_chosen(leader, last);
        }
    }

    /// Requests the values up to `through`, which `source` knows to be chosen.
    pub(crate) fn request_chosen(&mut self, source: NodeId, through: LogIndex) {
        self.request_values(source, vec![(self.log.chosen_through().next(), through)], Wanted::Chosen);
    }

    /// Requests these slots with the next output, or as soon as the disk has caught up. Does nothing while such values
    /// are being fetched from this source, or from a peer that has replaced it.
    pub(crate) fn request_values(&mut self, source: NodeId, slots: Vec<(LogIndex, LogIndex)>, wanted: Wanted) {
        let is_same = |it: &CatchUp| it.wanted == wanted && (it.source == source || it.first_source == source);
        if self.catch_up.as_ref().is_some_and(is_same) {
            return;
        }
        // Any node may know chosen values, while only the promises show who has accepted other values.
        let may_replace = |node: &NodeId| wanted == Wanted::Chosen && ![source, self.config.node].contains(node);
        self.catch_up = Some(CatchUp {
            wanted,
            source,
            first_source: source,
            untried: self.connected_peers.members.keys().copied().filter(may_replace).collect(),
            unrequested: slots.into_iter().collect(),
            requested: BTreeMap::new(),
            early: BTreeMap::new(),
            page_slots: u64::MAX,
            race: None,
            pages_before_race: 0,
            ask_timer: AskTimer::new(self.now),
            queries_left: QUERIES_MAX,
            read_query_at: None,
        });
    }

    /// Returns whether this node is fetching values. Fetching stops once they have arrived, or no peer has sent them.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.catch_up.is_some()
    }

    /// Returns the node from which values are being fetched.
    pub(crate) fn catch_up_source(&self) -> Option<NodeId> {
        self.catch_up.as_ref().map(|catch_up| catch_up.source)
    }

    /// Sends the next requests, unless the cache is full of entries that are not durable yet. Some pages may always be
    /// on their way to the disk: otherwise a steady flow of Accepts keeps the cache full, and the hole below them
    /// stays.
    pub(crate) fn send_learn_requests(&mut self) {
        let chosen_through = self.log.chosen_through();
        self.catch_up.take_if(|catch_up| catch_up.is_done(chosen_through));
        if !self.is_catching_up() {
            return;
        }
        let writes_chosen = self.log.writer.first_volatile().is_some_and(|slot| slot <= chosen_through);
        if writes_chosen && self.log.waits_for_disk(self.config.limits.cache_bytes_max) {
            return;
        }
        let was_silent = self.catch_up_source().is_some_and(|source| self.silent_sources.contains_key(&source));
        let pages_max = if self.options.pipelined_catch_up && !was_silent { pages_max(&self.config.limits) } else { 1 };
        while let Some(catch_up) = &mut self.catch_up
            && let Some((from, through)) = catch_up.next_request(chosen_through, pages_max)
        {
            if catch_up.requested.is_empty() {
                catch_up.ask_timer = AskTimer::new(self.now);
            }
            catch_up.requested.insert(from, (through, self.learn_round));
            let (source, wanted) = (catch_up.source, catch_up.wanted);
            if was_silent {
                // An earlier page completes this request, or the report shows it as lost.
                self.query_source(source);
            } else {
                self.send(source, Message::LearnRequest(LearnRequest { from, through, wanted, chosen_through }));
            }
        }
    }

    /// Returns when to ask for pages that have not arrived.
    pub(crate) fn catch_up_deadline(&self) -> MonoTime {
        let waiting = self.catch_up.as_ref().filter(|catch_up| !catch_up.requested.is_empty());
        waiting.map_or(MonoTime::NEVER, |catch_up| catch_up.ask_timer.deadline(self.config.timing.heartbeat_interval))
    }

    /// Queries a source whose pages are late, or replaces it if it has not replied to the last queries.
    pub(crate) fn check_catch_up_timer(&mut self) {
        let Some(catch_up) = self.catch_up.as_mut().filter(|catch_up| !catch_up.requested.is_empty()) else { return };
        let interval = self.config.timing.heartbeat_interval;
        if !catch_up.ask_timer.take_due(self.now, interval) {
            return;
        }
        if catch_up.read_query_at.is_some_and(|at| self.now.since(at) >= interval.saturating_mul(SILENT_INTERVALS))
            && let Some((other, _)) =
                self.quorum_reads.catch_up_source(self.log.chosen_through(), Some(catch_up.source))
            && let Some(position) = catch_up.untried.iter().position(|node| *node == other)
        {
            // Another voter has reported chosen values, so it is tried next.
            catch_up.untried[position..].rotate_left(1);
            return self.replace_silent_source();
        }
        if catch_up.queries_left == 0 {
            return self.replace_silent_source();
        }
        catch_up.queries_left -= 1;
        let source = catch_up.source;
        self.query_source(source);
        self.start_race();
    }

    fn query_source(&mut self, source: NodeId) {
        self.learn_round += 1;
        self.send(source, Message::LearnQuery(LearnQuery { round: self.learn_round }));
    }

    /// Requests the first late page from the peers that may replace the source.
    fn start_race(&mut self) {
        let Some(catch_up) = self.catch_up.as_mut().filter(|catch_up| catch_up.pages_before_race == 0) else { return };
        let Some((&from, &(through, _))) = catch_up.requested.first_key_value() else { return };
        (catch_up.race, catch_up.pages_before_race) = (Some(from), RACE_PAGES);
        let (wanted, chosen_through) = (Wanted::ChosenInLog, self.log.chosen_through());
        for peer in catch_up.untried.clone() {
            self.send(peer, Message::LearnRequest(LearnRequest { from, through, wanted, chosen_through }));
        }
    }

    fn replace_silent_source(&mut self) {
        self.silent_sources.retain(|node, _| self.connected_peers.members.contains_key(node));
        if let Some(CatchUp { source, requested, .. }) = &self.catch_up
            && let Some(round) = requested.values().map(|(_, round)| *round).max()
        {
            // A source that was silent before has only been queried since. If that raised its round, a source whose reports
            // always come too late would never get a request again.
            self.silent_sources.entry(*source).or_insert(round);
        }
        self.replace_source();
    }

    /// Continues with the next peer. After the last one it gives up; whatever needs the values requests them again.
    fn replace_source(&mut self) {
        let Some(catch_up) = &mut self.catch_up else { return };
        let Some(source) = catch_up.untried.pop() else {
            self.catch_up = None;
            return self.quorum_reads.forget_commits();
        };
        (catch_up.source, catch_up.ask_timer, catch_up.queries_left) = (source, AskTimer::new(self.now), QUERIES_MAX);
        catch_up.read_query_at = None;
        catch_up.repeat_before(u64::MAX);
    }

    pub(crate) fn on_learn_report(&mut self, from: NodeId, report: LearnReport) {
        if report.follows_pages && self.silent_sources.get(&from).is_some_and(|round| *round < report.round) {
            self.silent_sources.remove(&from);
        }
        let Some(catch_up) = self.catch_up.as_mut().filter(|catch_up| catch_up.source == from) else { return };
        catch_up.queries_left = 2 * QUERIES_MAX;
        if report.follows_pages {
            catch_up.repeat_before(report.round);
        }
    }

    /// Handles an empty page: the source lacks the values, or has compacted them and sends a snapshot, which takes a
    /// while.
    fn on_empty_page(&mut self, from: NodeId, chosen_through: LogIndex) {
        self.renew_outdated_promise(from, chosen_through);
        let Some(catch_up) = self.catch_up.as_mut().filter(|catch_up| catch_up.source == from) else { return };
        match catch_up.requested.keys().next() {
            Some(first) if *first > chosen_through => {
                if catch_up.wanted == Wanted::Accepted {
                    // Otherwise its promise would make this node request the same values again at once.
                    self.renew_promise(from);
                }
                self.replace_source();
            }
            _ => {
                catch_up.queries_left = 2 * QUERIES_MAX;
                catch_up.ask_timer = AskTimer::new(self.now + self.config.timing.election_timeout);
            }
        }
    }

    /// Processes a page. A reply completes its request even if the values have already arrived another way. A copy of
    /// an earlier reply changes nothing.
    pub(crate) fn on_learned(&mut self, from: NodeId, learned: Learned) {
        let Learned { entries: page, chosen_through } = learned;
        let Some((first, last)) = page.first().zip(page.last()).map(|(first, last)| (first.index, last.index)) else {
            return self.on_empty_page(from, chosen_through);
        };
        let (before, was_catching_up) = (self.log.chosen_through(), self.is_catching_up());
        self.learn_page(&page, chosen_through);
        let mut is_reply = false;
        if let Some(catch_up) = &mut self.catch_up
            && (last <= chosen_through || catch_up.wanted == Wanted::Accepted)
            && catch_up.complete_request(&page, self.config.limits.message_bytes_max, self.now)
        {
            is_reply = true;
            catch_up.finish_race(from, first);
            match catch_up.wanted {
                Wanted::Chosen | Wanted::ChosenInLog => drop(catch_up.early.insert(first, page)),
                Wanted::Accepted => page.iter().for_each(|entry| self.collect_value(entry)),
            }
        }
        self.learn_early_pages();
        if !is_reply && self.log.chosen_through() == before {
            return;
        }
        self.catch_up.take_if(|catch_up| catch_up.is_done(self.log.chosen_through()));
        match self.role {
            RoleState::Candidate(_) => {
                if !was_catching_up {
                    // The sender has replied with its first page instead of a promise.
                    self.request_chosen(from, chosen_through);
                }
                self.continue_campaign();
            }
            RoleState::Follower { leader: Some(leader) } if !self.is_catching_up() => self.request_unsent(leader),
            // A learner without a leader has asked all voters, and continues with the first one that replies.
            _ if !was_catching_up => self.request_chosen(from, chosen_through),
            _ => {}
        }
    }

    /// Restarts the election timer of a candidate that makes progress, and continues its campaign.
    fn continue_campaign(&mut self) {
        self.guard.timer.rearm(self.now);
        if self.catch_up.as_ref().is_none_or(|catch_up| catch_up.wanted == Wanted::Chosen) {
            self.try_to_lead();
        }
    }

    /// Learns the values up to `chosen_through` that follow the known chosen values.
    pub(crate) fn learn_page(&mut self, page: &[SharedEntry], chosen_through: LogIndex) {
        for entry in page.iter().take_while(|entry| entry.index <= chosen_through) {
            if entry.index == self.log.chosen_through().next() {
                self.learn(entry.clone());
            } else if entry.index <= self.log.chosen_through() {
                self.log.assert_same_value(entry);
            }
        }
    }

    /// Learns the pages below which no gap is left.
    pub(crate) fn learn_early_pages(&mut self) {
        self.follow_leader_commit();
        while let Some(page) = self.catch_up.as_mut().and_then(|catch_up| catch_up.early.first_entry())
            && *page.key() <= self.log.chosen_through().next()
        {
            let page = page.remove();
            self.learn_page(&page, LogIndex(u64::MAX));
            self.follow_leader_commit();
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
            // A quorum of promises has reported all values chosen below this ballot, so this value was proposed again,
            // or will be next; unless it was chosen by a configuration that has yet to promise.
            let is_known = slot < leader.open.next() || slot <= leader.inherited_through || is_of_new_config;
            assert!(is_known, "{slot} is chosen below {}, whose owner did not see it", self.ballot);
            leader.open.mark_chosen_through(slot);
            self.log.choose_through(leader.open.close_chosen());
        }
    }
}

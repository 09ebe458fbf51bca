//! Brings a node that has missed the end of its era into the next one. After a switch, that is every follower.
//!
//! ```text
//!   node in era 0                                        any node in a later era
//!                ◀── any message ─────────────────────────
//!                ─── Fetch, after its commit index ──────▶ reads its log, or sends a snapshot
//!                ◀── Fetched, page by page ───────────────
//!   one write, once the StopSign has arrived
//! ```
//!
//! The pages stay in memory until that write, and the old protocol runs on an unchanged log. The old protocol may still
//! be needed: if the only node in the new era fails, the others must commit the StopSign by themselves. A node that
//! lacks more than [`Limits::uncommitted_bytes_max`](consensus_api::Limits::uncommitted_bytes_max) asks for a snapshot
//! instead.

use std::collections::BTreeMap;

use consensus_api::{
    Entries, Lane, LogIndex, LogRead, LogReadId, MonoTime, NodeId, Outgoing, Protocol, SendSnapshot, SharedEntry,
    total_size_bytes,
};

use super::{EraMessage, MessageOf, Switchable, Wanted};

/// The progress of a node that knows of a later era.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct CatchUp {
    source: NodeId,
    request: u64,
    // `None` if the next request is due.
    requested_at: Option<MonoTime>,
    progressed_at: MonoTime,
    // The entries fetched so far, which are committed and consecutive.
    entries: Vec<SharedEntry>,
    needs_snapshot: bool,
}

impl CatchUp {
    fn next_index(&self, commit: LogIndex) -> LogIndex {
        self.entries.last().map_or(commit, |last| last.index.max(commit)).next()
    }
}

/// The state for serving peers that are still in earlier eras.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LaggingPeers {
    // At most one log read for each peer, with the request that it serves.
    reads: BTreeMap<LogReadId, (NodeId, u64)>,
    read_count: u64,
    // The snapshots that were requested within the last election timeout.
    snapshots_requested: BTreeMap<NodeId, MonoTime>,
}

/// These read ids lie above a protocol's ids and below the ids of the [apply queue](crate::apply_queue).
const READ_IDS_FROM: u64 = 1 << 62;

impl LaggingPeers {
    pub(super) fn owns(id: LogReadId) -> bool {
        id.0 >= READ_IDS_FROM
    }
}

impl<A: Protocol, B: Protocol, C: Protocol> Switchable<A, B, C> {
    /// Handles a message from a peer in a later era. Starts to fetch from it, or probes whether the last request was
    /// lost.
    pub(super) fn on_later_era(&mut self, from: NodeId) {
        let (now, timing) = (self.now, &self.config.timing);
        let catch_up = self.catch_up.get_or_insert(CatchUp { source: from, progressed_at: now, ..CatchUp::default() });
        let is_late = catch_up.requested_at.is_some_and(|at| now.since(at) >= timing.heartbeat_interval);
        let may_change_source = now.since(catch_up.progressed_at) >= timing.election_timeout;
        if is_late && (from == catch_up.source || may_change_source) {
            let request = catch_up.request;
            self.send(from, EraMessage::Fetch { request, wanted: Wanted::Probe });
        }
    }

    pub(super) fn on_fetched(&mut self, from: NodeId, request: u64, entries: &[SharedEntry]) {
        let Some(catch_up) = &mut self.catch_up else { return };
        let (next, before) = (catch_up.next_index(self.log.commit()), catch_up.entries.len());
        let new = entries.iter().skip_while(|entry| entry.index < next).zip(next.0..);
        let consecutive = new.take_while(|(entry, index)| entry.index.0 == *index);
        catch_up.entries.extend(consecutive.map(|(entry, _)| entry.clone()));
        let has_progressed = catch_up.entries.len() > before;
        if has_progressed {
            catch_up.progressed_at = self.now;
        }
        if has_progressed || request == catch_up.request {
            (catch_up.source, catch_up.requested_at) = (from, None);
        }
    }

    /// If the fetched entries reach the end of the era, commits and returns them. Otherwise sends a request that is
    /// due.
    pub(super) fn advance_catch_up(&mut self) -> Option<Vec<SharedEntry>> {
        let catch_up = self.catch_up.as_mut().filter(|catch_up| catch_up.requested_at.is_none())?;
        let commit = self.log.commit();
        // Entries that this node has committed keep their ballots, because its tables may refer to them.
        catch_up.entries.retain(|entry| entry.index > commit);
        let (next, mut log) = (catch_up.next_index(commit), self.log.clone());
        log.written(None, &catch_up.entries.clone().into());
        if log.commit_through(next.previous()) {
            catch_up.entries.retain(|entry| entry.index <= log.commit());
            self.log = log;
            return Some(std::mem::take(&mut catch_up.entries));
        }
        if total_size_bytes(&catch_up.entries) > self.config.limits.uncommitted_bytes_max {
            (catch_up.entries, catch_up.needs_snapshot) = (Vec::new(), true);
        }
        catch_up.request += 1;
        catch_up.requested_at = Some(self.now);
        let wanted = if catch_up.needs_snapshot { Wanted::Snapshot } else { Wanted::Entries(next) };
        let (to, request) = (catch_up.source, catch_up.request);
        self.send(to, EraMessage::Fetch { request, wanted });
        None
    }

    pub(super) fn on_fetch(&mut self, from: NodeId, request: u64, wanted: Wanted) {
        // Until the era's write is durable, the log store may hold entries that it replaces.
        let is_durable = self.persisted >= self.running.era_write();
        if !is_durable || self.lagging_peers.reads.values().any(|(peer, _)| *peer == from) {
            return;
        }
        let last = self.era_base();
        match wanted {
            Wanted::Probe => self.send(from, EraMessage::Fetched { request, entries: Entries::default() }),
            Wanted::Snapshot => self.request_snapshot(from, last),
            Wanted::Entries(first) if first > last => {}
            Wanted::Entries(first) if first <= self.compacted => self.request_snapshot(from, self.compacted),
            Wanted::Entries(first) => {
                self.lagging_peers.read_count += 1;
                let id = LogReadId(READ_IDS_FROM + self.lagging_peers.read_count);
                self.lagging_peers.reads.insert(id, (from, request));
                self.output.log_read.push(LogRead { id, first, last, bytes_max: self.config.limits.message_bytes_max });
            }
        }
    }

    pub(super) fn on_entries_read(&mut self, id: LogReadId, entries: Vec<SharedEntry>) {
        if let Some((to, request)) = self.lagging_peers.reads.remove(&id) {
            self.send(to, EraMessage::Fetched { request, entries: entries.into() });
        }
    }

    /// Requests a snapshot for a peer, at most once per election timeout.
    fn request_snapshot(&mut self, to: NodeId, at_least: LogIndex) {
        let requested = &mut self.lagging_peers.snapshots_requested;
        requested.retain(|_, at| self.now.since(*at) < self.config.timing.election_timeout);
        requested.entry(to).or_insert_with(|| {
            self.output.snapshots.push(SendSnapshot { to, at_least });
            self.now
        });
    }

    /// Sends a message once this node's era is durable. All messages use one lane, so that a probe follows its page.
    /// That is not the catch-up lane: a node accepts no entry of the new era before it has the pages, so commits wait for
    /// them.
    pub(super) fn send(&mut self, to: NodeId, message: MessageOf<A, B, C>) {
        self.output.messages.push(Outgoing { to, lane: Lane::Replication, after: self.running.era_write(), message });
    }
}

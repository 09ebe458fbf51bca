//! Copies committed entries from any peer that is ahead, page by page, or as a snapshot if the peer has trimmed them.
//!
//! The rules usually bring a decision soon after a peer has it. So a node fetches only after a heartbeat interval in which it
//! was behind and has committed nothing, or if it [lags](crate::peers). In the first case, it also waits for the packets that
//! are on their way: full links would otherwise carry each value twice.

use std::collections::BTreeMap;

use consensus_api::{
    AppliedMembership, DuplicateFilter, Entries, LogIndex, LogReadId, MonoTime, NodeId, SendSnapshot, SharedEntry,
};

use super::Kit;
use crate::context::Rules;
use crate::message::Body;
use crate::value::Value;

/// A node tries another source after this many election timeouts without a new entry.
const SOURCE_TIMEOUTS: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// Holds from the moment when the node lags until no peer is ahead. If it ended earlier, a slow link would carry both the
    /// old and the new entries, and the node would soon lag again.
    pub(super) is_far_behind: bool,
    source: NodeId,
    request: u64,
    is_requested: bool,
    // The commit index at the last check, whether a peer was ahead then, and since when the source has not helped.
    commit: LogIndex,
    was_behind: bool,
    stalled_since: MonoTime,
    // For the peers that fetch from this node: the log read with its request, and the time of the last snapshot request.
    reads: BTreeMap<NodeId, (LogReadId, u64)>,
    snapshots: BTreeMap<NodeId, MonoTime>,
}

impl<R: Rules> Kit<R> {
    fn sources(&self) -> Vec<NodeId> {
        let ahead = self.cx.peers.reachable(self.cx.now).filter(|(_, peer)| peer.last.stored > self.cx.committed());
        ahead.map(|(node, _)| node).collect()
    }

    /// Starts a fetch that is due, or asks whether the last page was lost. Runs once per heartbeat interval.
    pub(super) fn check_catch_up(&mut self) {
        let (now, commit, sources) = (self.cx.now, self.cx.committed(), self.sources());
        let state = &mut self.catch_up;
        let is_stalled = state.was_behind && state.commit == commit;
        (state.commit, state.was_behind) = (commit, !sources.is_empty());
        state.is_far_behind = state.was_behind && (state.is_far_behind || commit < self.cx.peers.earlier.of_peers);
        if !is_stalled {
            state.stalled_since = now;
        }
        let patience = self.cx.config.timing.election_timeout.saturating_mul(SOURCE_TIMEOUTS);
        if now.since(state.stalled_since) >= patience {
            let next = sources.iter().find(|node| **node > state.source).or(sources.first());
            (state.source, state.is_requested, state.stalled_since) = (next.copied().unwrap_or_default(), false, now);
        }
        state.is_requested &= sources.contains(&state.source);
        if state.is_requested && is_stalled {
            let (source, request) = (state.source, state.request);
            self.send(source, Body::Fetch { request, first: None });
        } else if state.is_far_behind || is_stalled && !self.awaits_packet() {
            self.fetch();
        }
    }

    /// Requests the next page if a peer is ahead, unless a request is open.
    pub(super) fn fetch(&mut self) {
        let is_usual = |node| (node == self.catch_up.source, Some(node) == self.cx.coordinator);
        let source = self.sources().into_iter().max_by_key(|node| (is_usual(*node), self.cx.peers.stored(*node)));
        self.catch_up.is_far_behind &= source.is_some();
        let is_ready = !self.catch_up.is_requested && self.loading.is_none() && !self.is_disk_behind();
        let Some(source) = source.filter(|_| is_ready) else { return };
        let request = self.cx.random.below(1 << 31);
        (self.catch_up.source, self.catch_up.request, self.catch_up.is_requested) = (source, request, true);
        self.send(source, Body::Fetch { request, first: Some(self.cx.committed().next()) });
    }

    pub(super) fn on_fetched(&mut self, request: u64, entries: &Entries) {
        for entry in entries {
            // An entry behind a membership change belongs to the next configuration, so the entries are committed one by one.
            if entry.index == self.cx.committed().next() && !self.has_stopped {
                self.cx.decide(entry.index, Value::of_entry(entry));
                self.advance_commit();
            }
        }
        self.catch_up.is_requested &= request != self.catch_up.request;
        if !entries.is_empty() && (self.catch_up.is_far_behind || !self.awaits_packet()) {
            self.fetch();
        }
    }

    pub(super) fn on_fetch(&mut self, from: NodeId, request: u64, first: Option<LogIndex>) {
        match first {
            _ if self.catch_up.reads.contains_key(&from) => return,
            Some(first) if first <= self.base => self.request_snapshot(from),
            Some(first) if first <= self.stored() => {
                let read = self.read_log(first, self.stored());
                self.catch_up.reads.insert(from, (read.id, request));
                return;
            }
            _ => {}
        }
        self.send(from, Body::Fetched { request, entries: Entries::default() });
    }

    pub(super) fn on_page_read(&mut self, id: LogReadId, entries: Vec<SharedEntry>) {
        if let Some((&to, &(_, request))) = self.catch_up.reads.iter().find(|(_, (read, _))| *read == id) {
            self.catch_up.reads.remove(&to);
            self.send(to, Body::Fetched { request, entries: entries.into() });
        }
    }

    /// Requests a snapshot for a peer, at most once per election timeout.
    fn request_snapshot(&mut self, to: NodeId) {
        let (now, timeout) = (self.cx.now, self.cx.config.timing.election_timeout);
        self.catch_up.snapshots.retain(|_, at| now.since(*at) < timeout);
        self.catch_up.snapshots.entry(to).or_insert_with(|| {
            self.output.snapshots.push(SendSnapshot { to, at_least: self.base });
            now
        });
    }

    pub(super) fn on_snapshot(&mut self, base: LogIndex, members: AppliedMembership, duplicates: &DuplicateFilter) {
        self.base = self.base.max(base);
        if base > self.cx.committed() {
            self.cx.slots.skip_through(base);
            self.proposals.on_snapshot(base, duplicates);
            self.commands.on_snapshot(duplicates);
            self.complete_commands(None);
            if members.latest.version > self.config().version {
                self.enter_config(members);
            } else if members.epoch != self.members.applied.epoch {
                self.members.applied.epoch = members.epoch;
                self.restart_rules();
            }
            self.fetch();
        }
    }
}

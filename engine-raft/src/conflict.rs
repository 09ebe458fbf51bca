//! Bringing a peer with a different log up to date: finding where the logs differ, one term per round trip, and reading
//! entries that have left the cache (paper §5.3, last paragraphs).
//!
//! ```text
//!   index     4  5  6  7  8  9
//!   leader    1  1  4  4  6  6     probe: does it have 9 at term 6?
//!   follower  1  1  2  2  3  3     no: XTerm 3 from XIndex 8 ─▶ the leader has no term 3, probes 7
//!                                  no: XTerm 2 from XIndex 6 ─▶ the leader has no term 2, probes 5
//!                                  yes: everything from 6 on follows
//! ```

use consensus_api::{LogIndex, LogRead, LogReadId, NodeId, SharedEntry};

use crate::RaftProtocol;
use crate::log::Log;
use crate::message::Conflict;
use crate::replication::Sender;
use crate::role::{Phase, Progress};

impl Progress {
    /// Handles a reply that the peer has kept an append that arrived after a gap. If the entries in the gap are in
    /// flight, they are late or lost, and the leader asks about them with its next heartbeat.
    pub(crate) fn on_early(&mut self, conflict: &Conflict, log: &Log) {
        let is_gap_in_flight = match self.phase {
            Phase::Optimistic => self.in_flight.first().is_some_and(|first| first <= conflict.prev),
            Phase::Replicate => true,
            Phase::Probe | Phase::Snapshot { .. } => false,
        };
        if !is_gap_in_flight {
            self.back_off(conflict, log);
        } else if conflict.prev > self.match_index {
            self.in_flight.responded(conflict.prev);
            self.in_flight.ask_soon();
        }
    }

    /// Handles a peer's report of the entries that it lacks. If the logs are known to agree, only these entries are
    /// sent again.
    pub(crate) fn on_missing(&mut self, conflict: &Conflict, ranges: &[(LogIndex, LogIndex)], log: &Log) {
        if self.phase != Phase::Replicate {
            return self.back_off(conflict, log);
        }
        self.in_flight.responded(conflict.prev);
        for (first, last) in ranges {
            self.lost.extend(self.in_flight.take_lost(*first, *last));
        }
    }

    /// Moves `next_index` back because the peer lacks the `prev` entry of an append. Continues where the peer's log
    /// ends, or skips the whole conflicting term.
    pub(crate) fn back_off(&mut self, conflict: &Conflict, log: &Log) {
        let is_response = match self.phase {
            // Any other reply belongs to a message that was sent before the last conflict.
            Phase::Probe => {
                let probed = self.in_flight.first().map(LogIndex::previous);
                let is_queried = conflict.prev == self.next_index.previous() && !self.in_flight.is_newer_than_queries();
                Some(conflict.prev) == probed || is_queried
            }
            Phase::Optimistic | Phase::Replicate | Phase::Snapshot { .. } => true,
        };
        // The peer still has everything that it has acknowledged. So the reply is outdated, unless the rejected append
        // has only overtaken its predecessor, and is still awaited.
        let is_awaited = self.phase == Phase::Replicate && self.in_flight.first() == Some(conflict.prev.next());
        if !is_response || conflict.prev < self.match_index || conflict.prev == self.match_index && !is_awaited {
            return;
        }
        let next = match conflict.x_term {
            None => conflict.x_len.next(),
            Some(term) => log.last_of_term(term, conflict.prev).map_or(conflict.x_index, LogIndex::next),
        };
        let next = next.min(conflict.prev);
        if matches!(self.phase, Phase::Snapshot { .. }) && next <= log.base().index {
            return;
        }
        self.probe_from(next);
    }
}

impl Sender<'_> {
    /// Reads the next entries for the peer, which have left the cache.
    pub(crate) fn fetch_entries(&mut self, peer: NodeId, progress: &mut Progress, (first, last): (LogIndex, LogIndex)) {
        let id = self.log_reads.next_id();
        self.log_reads.pending.insert(id, (peer, self.ballot));
        progress.pending_read = Some(id);
        let bytes_max = self.config.limits.message_bytes_max;
        self.output.log_read.push(LogRead { id, first, last, bytes_max });
    }

    /// Reads the peer's next message while the earlier messages are in flight, so that the link does not wait for the disk.
    pub(crate) fn read_ahead(&mut self, peer: NodeId, progress: &mut Progress) {
        let (next, last) = (progress.next_index, self.log.last_index());
        let is_only_on_disk = next <= last && next > self.log.base().index && self.log.cache().get(next).is_none();
        if is_only_on_disk && progress.pending_read.is_none() && progress.read_ahead.is_none() {
            self.fetch_entries(peer, progress, (next, last));
        }
    }
}

impl RaftProtocol {
    /// Sends the entries to the peer that needs them, as far as they are still in the log.
    pub(crate) fn on_entries_read(&mut self, id: LogReadId, mut entries: Vec<SharedEntry>) {
        let Some((peer, ballot)) = self.log_reads.pending.remove(&id) else {
            return self.on_entries_read_for_fetch(id, entries);
        };
        let is_present = |entry: &SharedEntry| self.log.ballot_at(entry.index) == Some(entry.ballot);
        entries.truncate(entries.iter().take_while(|entry| is_present(entry)).count());
        if ballot != self.ballot {
            return;
        }
        let Some((leader, mut sender)) = self.as_leader() else { return };
        let Some(progress) = leader.peers.get_mut(&peer).filter(|progress| progress.pending_read == Some(id)) else {
            return;
        };
        progress.pending_read = None;
        // Meanwhile the peer may have advanced, or be probed again.
        let Some((next, last)) = progress.unsent(sender.log.last_index(), &sender.config.limits) else {
            progress.read_ahead = Some(entries.into());
            return;
        };
        entries.retain(|entry| (next..=last).contains(&entry.index));
        let follows = entries.first().is_some_and(|entry| entry.index == next);
        if follows && matches!(progress.phase, Phase::Optimistic | Phase::Replicate) {
            sender.send_next(peer, progress, entries.into());
        }
    }
}

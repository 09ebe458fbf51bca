//! The time that nodes need to catch up, derived from the run's links, disks, CPU cost and limits. Liveness checks add it
//! to their limits, so that they excuse the work that must be done, and nothing else.
//!
//! ```text
//!   2 × ( batches × round trip  +  bytes ÷ rate of the slowest link  +  CPU time  +  queue on the links  +  snapshot )
//! ```
//!
//! The factor covers an entry that travels twice: to a candidate in a promise, and back in a proposal. It also
//! covers a second snapshot, which a node needs if it changes its source.

use std::time::Duration;

use consensus_api::{LogIndex, NodeId};
use engine_multipaxos::options::RECONFIGURATION_WINDOW;

use crate::world::World;

/// The approximate size of a snapshot chunk without its content.
const CHUNK_HEADER_BYTES: u64 = 32;
const SLOW_PATH_STEPS: u32 = 3;

impl World {
    /// Returns the time that these nodes need to apply every entry that any node has logged.
    pub(crate) fn catch_up_time(&self, nodes: &[NodeId]) -> Duration {
        let applied = nodes.iter().map(|node| self.applied(*node).unwrap_or_default()).min().unwrap_or_default();
        let (entries, bytes) = self.logged_after(applied);
        let transmission = self.transmission_time(nodes, bytes);
        // A leader outside the set is not replaced while its heartbeats arrive, so its queues delay the set, too.
        let leader = self.leader().filter(|leader| self.is_up(*leader));
        let from_leader = nodes.iter().filter_map(|to| Some((leader.filter(|leader| leader != to)?, *to)));
        // A repaired link still delivers its queue at the old rate, and that queue may hold the pages of a catch-up.
        let from_any = self.ids().into_iter().flat_map(|from| nodes.iter().map(move |to| (from, *to)));
        let repaired = from_any.filter(|(from, to)| from != to && self.network.rate(*from, *to).is_none());
        let queued = self
            .links_to(nodes)
            .chain(from_leader)
            .chain(repaired)
            .map(|(from, to)| self.network.drains_at(from, to).max(self.now).since(self.now))
            .max();
        let round_trips = self.round_trip() * u32::try_from(self.batches(entries, bytes)).unwrap_or(u32::MAX);
        let snapshot = self.snapshot_time(nodes);
        (round_trips + transmission + self.config.cpu.of(entries, bytes) + queued.unwrap_or_default() + snapshot) * 2
    }

    /// Returns the time to send a snapshot to each of these nodes that lacks entries which another node has trimmed.
    pub(crate) fn snapshot_time(&self, nodes: &[NodeId]) -> Duration {
        let (ids, transfer) = (self.ids(), &self.config.snapshots.transfer);
        let trimmed = ids.iter().map(|id| self.trimmed_through(*id)).max().unwrap_or_default();
        let kept = ids.iter().flat_map(|id| self.kept_snapshots(*id));
        let bytes = kept.map(|manifest| manifest.bytes()).max().unwrap_or(0);
        let chunks = bytes.div_ceil(transfer.chunk_bytes as u64);
        // A lost or damaged chunk costs a timeout, and the rest of its window is sent again.
        let loss_permille = 2 * self.network.faults().loss_permille + self.config.corrupt_chunks_permille;
        let losses = (chunks * loss_permille).div_ceil(1000);
        let sent_bytes = bytes + chunks * CHUNK_HEADER_BYTES + losses * transfer.window_bytes.min(bytes);
        let times = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
        let waits = self.round_trip() * times(2 + bytes.div_ceil(transfer.window_bytes))
            + transfer.offer_timeout * times(losses)
            + Duration::from_micros(sent_bytes * 1_000_000 / transfer.bytes_per_second);
        let lagging = nodes.iter().filter(|node| self.applied(**node) < Some(trimmed));
        lagging.map(|node| waits + self.transmission_time(&[*node], sent_bytes)).sum()
    }

    /// Returns the time to replicate a single entry of this size over a link without a rate limit.
    pub(crate) fn batch_time(&self, bytes: u64) -> Duration {
        self.round_trip() + self.config.cpu.of(1, bytes)
    }

    /// Returns the time to commit a batch that has had to wait. QuePaxa hedges such a batch, which takes three steps. So does the
    /// recovery of a slot in other protocols with several proposers.
    pub(crate) fn commit_time(&self) -> Duration {
        self.round_trip() * if self.engine.families.reports_decisions(self.era()) { SLOW_PATH_STEPS } else { 1 }
    }

    /// Returns the time that these nodes need to catch up, and to complete the requests that wait at any node.
    pub(crate) fn backlog_time(&self, nodes: &[NodeId]) -> Duration {
        let waiting = self.requests_time(nodes, self.request_log.backlog());
        // A node follows a lost leader for as long as that leader's queued packets arrive.
        let lost = self.ids().into_iter().filter(|id| !self.is_up(*id));
        let drains_at = lost.flat_map(|from| nodes.iter().map(move |to| self.network.drains_at(from, *to))).max();
        self.catch_up_time(nodes) + waiting + drains_at.unwrap_or_default().max(self.now).since(self.now)
    }

    /// Returns the time that these nodes need to commit the writes that crashed processes have left behind.
    pub(crate) fn orphans_time(&self, nodes: &[NodeId]) -> Duration {
        self.requests_time(nodes, self.request_log.orphans())
    }

    fn requests_time(&self, nodes: &[NodeId], (requests, bytes): (u64, u64)) -> Duration {
        let round_trips = self.commit_time() * u32::try_from(self.batches(requests, bytes)).unwrap_or(u32::MAX);
        (round_trips + self.transmission_time(nodes, bytes) + self.config.cpu.of(requests, bytes)) * 2
    }

    /// Returns the highest index that is committed or in the log of a running node.
    fn last_logged(&self) -> LogIndex {
        let last = self.nodes.values().filter_map(|node| node.status()).map(|status| status.last_index).max();
        last.unwrap_or_default().max(self.last_committed())
    }

    /// Returns the links between these nodes or, for a single node, the links to it.
    fn links_to(&self, nodes: &[NodeId]) -> impl Iterator<Item = (NodeId, NodeId)> {
        let links = self.ids().into_iter().flat_map(move |from| nodes.iter().map(move |to| (from, *to)));
        links.filter(move |(from, to)| from != to && (nodes.len() == 1 || nodes.contains(from)))
    }

    fn transmission_time(&self, nodes: &[NodeId], bytes: u64) -> Duration {
        let rate = self.links_to(nodes).filter_map(|(from, to)| self.network.rate(from, to)).min();
        rate.map_or(Duration::ZERO, |rate| Duration::from_micros(bytes * 1_000_000 / rate))
    }

    /// Returns the total size of the committed entries that this node has neither applied nor stored.
    pub(crate) fn missing_committed_bytes(&self, node: NodeId) -> usize {
        let unapplied = (self.applied(node).unwrap_or_default().0 + 1..=self.last_committed().0).map(LogIndex);
        let missing = unapplied.filter(|index| self.disk(node).is_none_or(|disk| disk.durable_entry(*index).is_none()));
        missing.filter_map(|index| self.checks.chosen_at(index)).map(|entry| entry.size_bytes()).sum()
    }

    /// Returns the number and total size of the entries after this index, including entries that wait for a sync.
    fn logged_after(&self, index: LogIndex) -> (u64, u64) {
        let last = self.last_logged();
        let size = |index| match self.checks.chosen_at(index) {
            Some(entry) => Some(entry.size_bytes()),
            None => self.nodes.values().filter_map(|node| Some(node.disk.durable_entry(index)?.size_bytes())).max(),
        };
        let durable: usize = (index.0 + 1..=last.0).map(LogIndex).filter_map(size).sum();
        let processes = self.nodes.values().filter_map(|node| node.process.as_ref());
        let pending = processes.map(|process| {
            process.writes.iter().flat_map(|write| &write.entries).map(|entry| entry.size_bytes()).sum()
        });
        (last.0.saturating_sub(index.0), (durable + pending.max().unwrap_or(0)) as u64)
    }

    /// The number of batches into which the tightest limit divides these entries.
    fn batches(&self, entries: u64, bytes: u64) -> u64 {
        let limits = &self.config.limits;
        let bytes_max = (limits.message_bytes_max.min(limits.inflight_bytes_max))
            .min(limits.uncommitted_bytes_max.min(limits.unapplied_bytes_max));
        entries.min(bytes.div_ceil(bytes_max as u64).max(entries.div_ceil(self.open_slots_max())))
    }

    /// Returns the lowest limit that an engine of this run may have on its uncommitted entries.
    pub(crate) fn open_slots_max(&self) -> u64 {
        self.config.options.number(&RECONFIGURATION_WINDOW).min(self.config.limits.uncommitted_entries_max as u64)
    }

    /// The mean time for one batch: it is read, sent, synced and acknowledged. A lost packet costs a timeout.
    fn round_trip(&self) -> Duration {
        let links = self.network.faults();
        let losses = self.config.timing.election_timeout * u32::try_from(links.loss_permille).unwrap_or(1000) / 1000;
        let one_way = links.delay.mean() + Duration::from_micros(links.tail_mean_us) + losses;
        one_way * 2 + self.config.local.mean() + self.config.sync.mean().max(self.sync_min())
    }
}

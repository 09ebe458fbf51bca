//! Checks that a lagging node becomes current while the load goes on.
//!
//! In every run, the members that the faults have left behind must catch up before the clients stop. But the repaired
//! links are fast, so some runs end with a harder case: a follower needs a snapshot, writes use most of its links, and
//! the other nodes keep trimming their logs. The follower gains slowly, and never arrives if it needs one snapshot
//! after another.

use std::time::Duration;

use consensus_api::{Data, LogIndex, NodeId};
use engine_raft::options::EARLY_APPENDS;
use kv_machine::{Command, Expect};

use super::run::{Run, RunError, TURN};
use crate::exemptions::Exemption;
use crate::network::LinkFaults;
use crate::world::Survivors;

/// One of this many runs with snapshots, small messages and short round trips ends with a follower behind slow links.
const SLOW_RUNS: u64 = 4;
/// The load uses at most one part in this many of what a follower can receive. An operation may take several entries.
const CAPACITY_PER_LOAD: u32 = 4;
const SMALL_ENTRY_BYTES: usize = 100;
const VALUE_BYTES: usize = 2000;
/// The share of a slow link that the values use. Headers and heartbeats use up to a tenth more.
const LOAD_PERCENT: u64 = 70;
/// The number of values in the snapshot.
const SNAPSHOT_VALUES: usize = 32;
/// A second snapshot is needed if the source of the entries had trimmed beyond the first snapshot from the start.
const SNAPSHOTS_MAX: u64 = 2;
/// The share of a slow link that is left for catching up.
const SPARE_SHARE: f64 = 0.2;
/// The time for an election and for the first requests, in election timeouts.
const TIMEOUTS_MAX: u32 = 20;

impl Run {
    /// Waits until all members are current. The clients must still be running.
    pub(super) fn converge_under_load(&mut self) -> Result<(), RunError> {
        let links = *self.world.network.faults();
        if self.knobs.options.is_on(&EARLY_APPENDS) {
            return self.wait_until_current();
        }
        self.world.checks.exemptions.count(Exemption::ReorderedAppends);
        self.world.set_links(LinkFaults { in_order: true, ..links });
        self.wait_until_current()?;
        self.world.set_links(links);
        Ok(())
    }

    fn wait_until_current(&mut self) -> Result<(), RunError> {
        // No follower gains on a load that saturates its equals. The clients' retries cannot be throttled, so a run with
        // tight limits replaces the clients by writes that use a fixed share of its capacity.
        let interval = self.entry_time() * CAPACITY_PER_LOAD;
        let is_throttled = interval * u32::try_from(self.operations_per_turn).unwrap_or(u32::MAX) > TURN;
        if is_throttled {
            self.operations_per_turn = 0;
            self.clients.stop();
        }
        let (mut committed, mut write_at) = (self.world.last_committed(), self.world.now());
        self.wait("a lagging node does not catch up while the load goes on", |run| {
            let members = run.world.start_members()?;
            while is_throttled && write_at <= run.world.now() {
                write_at = write_at + interval;
                run.probe(run.world.leader().unwrap_or(members[0]))?;
            }
            let earlier = std::mem::replace(&mut committed, run.world.last_committed());
            Ok(members.iter().all(|node| run.has_applied(*node, earlier)))
        })
    }

    /// Returns about how long a follower needs to receive or to apply each small entry, under the run's limits.
    fn entry_time(&self) -> Duration {
        let limits = &self.knobs.limits;
        let entries_in = |bytes: usize| u32::try_from(bytes.div_ceil(SMALL_ENTRY_BYTES)).unwrap_or(u32::MAX);
        let in_flight = entries_in(limits.message_bytes_max).saturating_mul(limits.inflight_messages_max as u32);
        // An entry that has left the cache is read before it is applied.
        let read_together = entries_in(limits.message_bytes_max.min(limits.unapplied_bytes_max));
        (self.world.batch_time(0) / in_flight).max(self.knobs.local.mean() * 2 / read_together)
    }

    /// Checks that a follower catches up over slow links. The clients must have stopped, so that the load is known.
    pub(super) fn converge_over_slow_links(&mut self) -> Result<(), RunError> {
        let is_chosen = self.knobs.takes_snapshots && self.world.config.seed.is_multiple_of(SLOW_RUNS);
        let (leader, members) = (self.world.leader().filter(|_| is_chosen), self.world.intact_members());
        self.world.update_atlas();
        let others = |id: &NodeId| members.iter().copied().filter(|other| other != id).collect();
        let follower =
            members.iter().copied().find(|id| Some(*id) != leader && self.world.atlas.is_quorum(&others(id)));
        let Some((leader, follower)) = leader.zip(follower) else { return Ok(()) };
        let interval = self.election_timeout() / 4;
        let rate = VALUE_BYTES as u64 * 100 / LOAD_PERCENT * 1_000_000 / interval.as_micros() as u64;
        if !self.is_limited_by_rate(interval, rate) {
            return Ok(());
        }
        self.leave_behind(follower, leader)?;
        members.iter().filter(|id| **id != follower).for_each(|id| self.world.limit_rate(*id, follower, rate));
        self.world.restart(follower)?;
        let patience = self.election_timeout() * TIMEOUTS_MAX * self.disturbance();
        // With one entry in flight, the link is idle for a round trip after each value.
        let gain = SPARE_SHARE - self.world.batch_time(VALUE_BYTES as u64).div_duration_f64(interval);
        let mut snapshot = self.world.snapshot_time(&[follower]);
        let from_log = if snapshot.is_zero() { self.world.catch_up_time(&[follower]) / 2 } else { Duration::ZERO };
        // Each damaged chunk costs a timeout and a window, and a run may have many more than the mean.
        let transfer = &self.knobs.snapshots.transfer;
        let per_chunk = transfer.offer_timeout + Duration::from_micros(transfer.window_bytes * 1_000_000 / rate);
        let before = self.world.trace.counts().chunks_corrupted;
        self.write_until_current(follower, interval, |run| {
            // The other nodes may still have their logs, and trim them before they learn that the follower is back.
            if snapshot.is_zero() {
                snapshot = run.world.snapshot_time(&[follower]);
            }
            let missing = from_log.max(snapshot * SNAPSHOTS_MAX as u32);
            let damaged = u32::try_from(run.world.trace.counts().chunks_corrupted - before).unwrap_or(u32::MAX);
            patience + (missing + per_chunk * damaged).div_f64(gain)
        })
    }

    /// Returns whether the run's settings let a follower gain on a value in each `interval`, over links of this rate.
    fn is_limited_by_rate(&self, interval: Duration, bytes_per_second: u64) -> bool {
        // A follower shows no progress while a message is in transit. By default the log is kept for 30 s, in which a
        // link must carry 1 MiB. A run may keep the log for only a second.
        let message_time =
            Duration::from_micros(self.knobs.limits.message_bytes_max as u64 * 1_000_000 / bytes_per_second);
        // A run may allow only one entry in flight, so round trips and CPU time add to the transmission time.
        let batch_time = self.world.batch_time(VALUE_BYTES as u64);
        message_time * 2 <= self.knobs.snapshots.transfer.keep_log_for && batch_time * 8 <= interval
    }

    /// Crashes a follower, and makes the other nodes write a large state and trim their logs.
    fn leave_behind(&mut self, follower: NodeId, leader: NodeId) -> Result<(), RunError> {
        self.world.crash(follower, Survivors::default())?;
        for key in 0..SNAPSHOT_VALUES {
            self.write_value(leader, key)?;
            self.run_until(self.world.now() + self.world.batch_time(VALUE_BYTES as u64) * 2)?;
        }
        // The log is trimmed up to the older of two snapshots.
        for _ in 0..2 {
            self.write_value(leader, 0)?;
            for node in self.world.ids() {
                self.world.flush_tables(node)?;
                self.world.request_snapshot(node);
            }
            self.run_until(self.world.now() + self.election_timeout())?;
        }
        Ok(())
    }

    /// Writes a value in each interval, until the follower is at most two intervals behind.
    fn write_until_current(
        &mut self,
        follower: NodeId,
        interval: Duration,
        mut limit: impl FnMut(&Run) -> Duration,
    ) -> Result<(), RunError> {
        let began = self.world.now();
        let installed = |run: &Run| run.world.process(follower).map_or(0, |process| process.generation);
        while self.world.now().since(began) < limit(self) && installed(self) <= SNAPSHOTS_MAX {
            let committed = self.world.last_committed();
            for _ in 0..2 {
                if let Some(leader) = self.world.leader() {
                    self.write_value(leader, 0)?;
                }
                self.run_until(self.world.now() + interval)?;
            }
            if self.has_applied(follower, committed) {
                return Ok(());
            }
        }
        let limit = limit(self);
        Err(RunError::NotLive(format!(
            "writes use {LOAD_PERCENT} % of the links to node {follower}, but it has not caught up in {:?}, with {} \
             snapshots; the limits are {limit:?} and {SNAPSHOTS_MAX}",
            self.world.now().since(began),
            installed(self)
        )))
    }

    fn write_value(&mut self, node: NodeId, key: usize) -> Result<(), RunError> {
        let (key, value) = (Data::from(format!("large{key}").into_bytes()), Data::from(vec![b'v'; VALUE_BYTES]));
        self.world.propose(node, Command::Put { key, value, expect: Expect::Any }.encode()?)?;
        Ok(())
    }

    fn has_applied(&self, node: NodeId, index: LogIndex) -> bool {
        self.world.applied(node) >= Some(index)
    }
}

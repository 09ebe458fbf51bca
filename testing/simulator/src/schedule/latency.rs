//! Checks that the latency at a node follows the working quorum that the node reaches, and not the slowest node.
//!
//! In QuePaxa any node proposes, so this holds under a slow leader too. The check needs a cluster that is far from its
//! capacity and loses no packets, so it runs under the [steady load](super::Knobs::steady_load_interval).

use std::collections::BTreeSet;
use std::time::Duration;

use consensus_api::{MonoTime, NodeId};
use engine_core::local_reads::LOCAL_READS_HOLD_MS;
use engine_quepaxa::options::HEDGING_DELAY_US;

use super::run::{Run, RunError, ScheduledAction};
use crate::world::request_log::RequestKind;

/// The median is taken over this many election timeouts, so that one election does not decide it.
const WINDOW_TIMEOUTS: u32 = 8;
/// The median is at most this many steps, each with the longest round trip and the longest sync. The slow path of QuePaxa
/// takes three steps after the hedging delay, and more if proposers compete.
const STEPS_MAX: u32 = 20;

/// The latencies at a node that has had to serve since the window began.
#[derive(Debug)]
pub(super) struct LatencyWindow {
    since: MonoTime,
    admin_events: u64,
    latencies: Vec<Duration>,
}

impl Run {
    /// Sends a write and a read to every node.
    pub(super) fn send_steady_load(&mut self, interval: Duration) -> Result<(), RunError> {
        self.schedule(interval, ScheduledAction::SendSteadyLoad(interval));
        for node in self.world.ids() {
            self.send_request(node, RequestKind::Write)?;
            self.send_request(node, RequestKind::Read)?;
        }
        Ok(())
    }

    /// Adds the latencies since the last check to the node's window, and checks the window once it is complete.
    pub(super) fn check_latency(
        &mut self,
        (node, kind): (NodeId, RequestKind),
        quorum: &BTreeSet<NodeId>,
        latencies: Vec<Duration>,
    ) -> Result<(), RunError> {
        // Only the steady load sends enough requests, and it sends no quorum reads.
        if self.knobs.steady_load_interval.is_none() || kind == RequestKind::QuorumRead {
            return Ok(());
        }
        // The general contract has no latency. In Mencius, for example, every slot waits for the slowest node that runs.
        if self.world.engine.families.is_general(self.world.era()) {
            return Ok(());
        }
        let (now, admin_events) = (self.world.now(), self.world.request_log.admin_events);
        let window = self.availability.windows.remove(&(node, kind));
        // The packets that a slow link has queued may still be arriving, and their sender is followed until then.
        let is_draining = now < self.availability.faults_changed_at || self.has_old_queue(quorum);
        // A node that returns from a partition may need a snapshot first. The check of the responses bounds that time.
        let is_steady = !is_draining && self.world.snapshot_time(&Vec::from_iter(quorum.iter().copied())).is_zero();
        let Some(mut window) = window.filter(|window| window.admin_events == admin_events && is_steady) else {
            let window = LatencyWindow { since: now, admin_events, latencies: vec![] };
            self.availability.windows.insert((node, kind), window);
            return Ok(());
        };
        let duration = now.since(window.since);
        // A request that arrived before the window may have waited for a quorum.
        let latency_max = duration.saturating_sub(self.election_timeout());
        window.latencies.extend(latencies.into_iter().filter(|latency| *latency <= latency_max));
        if duration < self.election_timeout() * WINDOW_TIMEOUTS {
            self.availability.windows.insert((node, kind), window);
            return Ok(());
        }
        self.availability.counts.latency_windows += 1;
        window.latencies.sort_unstable();
        let bound = self.latency_max();
        match window.latencies.get(window.latencies.len() / 2) {
            Some(median) if *median > bound => Err(RunError::Slow(format!(
                "the median {kind} at node {node} took {median:?} during the last {duration:?}, but the working quorum \
                 that it reaches allows {bound:?}"
            ))),
            _ => Ok(()),
        }
    }

    /// Returns whether a link between these nodes has a queue that takes longer than the bound. The links of this check have
    /// no rate limit, so the queue is that of a slow link which has been repaired, and it still drains at the old rate.
    fn has_old_queue(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let limit = self.world.now() + self.latency_max();
        nodes.iter().any(|from| nodes.iter().any(|to| self.world.network.drains_at(*from, *to) > limit))
    }

    fn latency_max(&self) -> Duration {
        let knobs = &self.knobs;
        let step = Duration::from_micros(2 * knobs.links.delay.most_us + knobs.sync.most_us + knobs.local.most_us);
        let fixed_hedging_delay = Duration::from_micros(knobs.options.number(&HEDGING_DELAY_US));
        // With local reads, a node may apply an entry only after the hold, and a ninth more for a clock that is being corrected.
        let hold = Duration::from_millis(knobs.options.number(&LOCAL_READS_HOLD_MS)) * 10 / 9;
        // A node may learn of a decision only with the next heartbeat.
        step * STEPS_MAX + fixed_hedging_delay + hold + self.world.config.timing.heartbeat_interval
    }
}

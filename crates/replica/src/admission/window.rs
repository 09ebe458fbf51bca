//! Derives how much load a node may have in flight from the delay of its proposals. This module reads no clock.
//!
//! The rule is that of FAST TCP (Wei et al., IEEE/ACM Transactions on Networking, 2006). If a proposal took the time `d`
//! with the load `n` in flight, then the load `n × target / d` would take the target time. The target allows a short queue
//! on top of the *base delay*, which a proposal needs in an idle cluster.

use std::time::Duration;

use super::sync_time::SyncTime;

/// The queueing delay that the target allows. It is well below the default election timeout, because heartbeats share the
/// queues of the network with the entries, and a leader whose sync takes too long counts as failed.
const QUEUE_DELAY: Duration = Duration::from_millis(150);
/// A proposal may wait for the sync in progress, and then for its own sync.
const BASE_DELAYS: u32 = 2;
/// After this many light samples in a row, the node is not overloaded.
const LIGHT_SAMPLES_MIN: u32 = 16;
/// Any link can take this many bytes at once. It is about the initial window of TCP (RFC 6928).
const SLOW_START_BYTES_MAX: usize = 16 << 10;
const INITIAL: Load = Load { proposals: 64, bytes: 256 << 10 };

/// An amount of work. Either dimension can be the bottleneck.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    /// The number of proposals. An entry that several commands share may count as that many.
    pub(super) proposals: usize,
    pub(super) bytes: usize,
}

impl Load {
    /// Rounds away from the current load, so that even a small window moves.
    fn times(self, factor: f64) -> Load {
        let round = if factor >= 1.0 { f64::ceil } else { f64::floor };
        // The casts saturate.
        let scale = |amount: usize| round(amount as f64 * factor) as usize;
        Load { proposals: scale(self.proposals), bytes: scale(self.bytes) }
    }

    fn combine(self, other: Load, pick: fn(usize, usize) -> usize) -> Load {
        Load { proposals: pick(self.proposals, other.proposals), bytes: pick(self.bytes, other.bytes) }
    }
}

/// The measurement of one applied proposal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// This node's load in flight right after the proposal was admitted.
    pub(super) load: Load,
    /// The entries of all nodes that were applied meanwhile, with the proposal's own entry.
    pub(super) entries: u64,
    /// The bytes that this node's disk has written meanwhile, beyond `load`.
    pub(super) other_bytes: usize,
    pub(super) delay: Duration,
}

impl Sample {
    fn has_delay_of(&self, earlier: &Sample) -> bool {
        (earlier.delay..2 * earlier.delay).contains(&self.delay)
    }
}

pub(super) struct Window {
    pub(super) limit: Load,
    pub(super) sync_time: SyncTime,
    base_delay: Duration,
    /// The delay that the measured round trips explain. It includes the queues of the links.
    pub(super) path_delay: Duration,
    /// Whether the delay has jumped while this node had hardly any load, and the cause is not known yet.
    has_jumped: bool,
    /// The last sample that has met hardly any queue.
    unqueued: Option<Sample>,
    /// The first of the latest samples, if they have all exceeded the target.
    first_late: Option<Sample>,
    /// The number of samples in a row that have used at most half of the window.
    light_samples: u32,
    /// The limit after the last sample that has met the target, unless a new leader has used it since.
    timely_limit: Option<Load>,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            limit: INITIAL,
            sync_time: SyncTime::default(),
            base_delay: Duration::ZERO,
            path_delay: Duration::ZERO,
            has_jumped: false,
            unqueued: None,
            first_late: None,
            light_samples: LIGHT_SAMPLES_MIN,
            timely_limit: None,
        }
    }
}

impl Window {
    pub(super) fn target(&self) -> Duration {
        QUEUE_DELAY + BASE_DELAYS * self.base_delay.max(self.sync_time.fixed())
    }

    /// Returns the longest delay that the syncs explain. No smaller window would avoid it.
    fn sync_delay(&self) -> Duration {
        BASE_DELAYS * self.sync_time.fixed() + QUEUE_DELAY / 2
    }

    /// Returns the target for callers that wait for up to `timeout`. The queue may take half of the time that they can spare.
    pub(super) fn target_within(&self, timeout: Duration) -> Duration {
        // A timeout must shrink the window, even if the syncs explain it, because they may hide a queue.
        let unavoidable = self.sync_delay().min(timeout - timeout / 8);
        self.target().min((timeout.saturating_add(self.base_delay) / 2).max(unavoidable).max(QUEUE_DELAY))
    }

    pub(super) fn on_applied(&mut self, sample: Sample, timeout: Duration, members: usize) {
        self.update_base_delay(sample, members as u64);
        let target = self.target_within(timeout);
        let factor = target.div_duration_f64(sample.delay.max(Duration::from_micros(1)));
        self.limit =
            if factor < 1.0 { self.shrunk(sample, factor, members) } else { self.grown(sample, factor, members) };
        if factor >= 1.0 {
            self.timely_limit = Some(self.limit);
        }
        tracing::trace!(target: "admission", ?sample, ?target, limit = ?self.limit, "window corrected");
    }

    /// Reopens a window that the wait for a leader has closed, up to its initial size, as TCP does after a spurious timeout
    /// (RFC 4015). With syncs of a second, it would otherwise take 15 s to admit 250 proposals again. Returns the time that the
    /// new leader needs for its predecessor's entries.
    ///
    /// Returns `None` if the previous leader has applied nothing in time, because the load may be what causes the elections.
    pub(super) fn on_new_leader(&mut self) -> Option<Duration> {
        self.limit = self.limit.combine(self.timely_limit.take()?.combine(INITIAL, usize::min), usize::max);
        self.first_late = None;
        Some(self.sync_delay())
    }

    /// If less load has not shortened the delay, the base delay may be rising gradually. The window then drains to measure
    /// it, as in BBR's ProbeRTT (Cardwell et al., ACM Queue, 2016).
    ///
    /// The nodes measure different base delays, and the node with the highest target would take the whole capacity. So a
    /// node with less than two thirds of an equal share adds a proposal, and leaves the shrinking to the others.
    fn shrunk(&mut self, sample: Sample, factor: f64, members: usize) -> Load {
        let first = self.first_late.get_or_insert(sample);
        let Load { proposals, bytes } = sample.load;
        if 3 * (members * proposals) as u64 <= 2 * sample.entries {
            return Load { proposals: proposals + 1, bytes: bytes + bytes / proposals };
        }
        let is_in_vain = 8 * sample.entries < 7 * first.entries && sample.has_delay_of(first);
        if is_in_vain { Load::default() } else { sample.load.times(factor) }
    }

    fn grown(&mut self, sample: Sample, factor: f64, members: usize) -> Load {
        // If the same delay now meets the target, the earlier load was not its cause.
        let restored =
            self.first_late.take().filter(|first| sample.has_delay_of(first)).map_or(self.limit, |it| it.load);
        // All members may have measured the same free capacity. Each takes its share, or doubles its load.
        let grown = restored.combine(sample.load.times((factor / members as f64).max(factor.min(2.0))), usize::max);
        if sample.delay > self.sync_delay() {
            return grown;
        }
        // With syncs of a second, the factor is only 1.07, and a window that a stall has closed would take minutes to
        // open. More bytes must not double: on a full link, they would queue for seconds.
        let doubled = sample.load.times(2.0);
        grown.combine(Load { bytes: doubled.bytes.min(SLOW_START_BYTES_MAX), ..doubled }, usize::max)
    }

    /// Handles a proposal that has timed out, or whose caller has left, after `delay`.
    pub(super) fn on_abandoned(&mut self, load: Load, delay: Duration, timeout: Duration) {
        if delay > self.target_within(timeout) {
            self.limit = self.limit.combine(load.times(0.5), usize::min);
        }
    }

    /// A queue grows with the load. So if the delay has doubled at the same load, the base delay has risen, for example
    /// because the disks have become slow. A smaller window would then only lose throughput.
    ///
    /// An overloaded node believes only a minimal load. Each outlier would otherwise double its target, and the longer queue
    /// would hide the true base delay from then on. For the same reason, the time that the disk has spent on other
    /// entries never counts: `entries` misses those that share a sync with the proposal, but follow it in the log.
    fn update_base_delay(&mut self, sample: Sample, members: u64) {
        let Sample { load, entries, other_bytes, delay } = sample;
        let is_light = 2 * load.proposals <= self.limit.proposals && 2 * load.bytes <= self.limit.bytes;
        self.light_samples = if is_light { self.light_samples.saturating_add(1) } else { 0 };
        let has_doubled = self.unqueued.is_none_or(|before| {
            2 * entries <= 3 * before.entries && 2 * load.bytes <= 3 * before.load.bytes && delay > 2 * before.delay
        });
        // No window can go below one request for each member.
        let is_minimal = load.proposals == 1 && load.bytes >= self.limit.bytes && entries <= members;
        let has_risen =
            (has_doubled && self.light_samples >= LIGHT_SAMPLES_MIN) || (is_minimal && delay > self.target());
        self.base_delay = self.base_delay.min(delay);
        if has_risen {
            self.base_delay = self.base_delay.max(delay.saturating_sub(self.sync_time.of_bytes(other_bytes)));
        }
        self.follow_path_delay(sample);
        if delay <= self.target() / 2 {
            self.unqueued = Some(sample);
        }
    }

    /// Believes a longer path, for example to a new leader, while other nodes keep writing. Their entries then look like a queue,
    /// and nothing drains it, because those nodes are not late.
    ///
    /// The round trips alone are no proof, since a full link lengthens them, and each raised target would lengthen them again.
    /// So the delay must have jumped under a load that any link can take. The measurements follow about a second later.
    fn follow_path_delay(&mut self, Sample { load, delay, .. }: Sample) {
        let is_tiny = load.bytes <= SLOW_START_BYTES_MAX && self.light_samples >= LIGHT_SAMPLES_MIN;
        let is_jump = is_tiny && self.unqueued.is_some_and(|before| delay > 2 * before.delay);
        self.has_jumped = delay > self.target() / 2 && (self.has_jumped || is_jump);
        if self.has_jumped && 4 * delay <= 5 * self.path_delay {
            self.base_delay = self.base_delay.max(delay.min(self.path_delay));
            self.has_jumped = false;
        }
    }
}

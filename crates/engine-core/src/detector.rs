//! Failure detection. All protocols share it, so that differences in failover time come from the protocols themselves.
//!
//! A follower campaigns if its leader is silent for one to two election timeouts, drawn anew from the seed after each
//! message. A leader steps down if a quorum is silent for one election timeout, and transfers its leadership if its
//! disk hangs.
//!
//! **Slow disks.** An election needs two writes, first at the candidate and then at the voters. If a disk takes longer
//! than an election timeout, nodes would campaign over and over, each before the last candidate had its votes. So the
//! timer pauses while a node's own ballot is being written, and then gives the voters as much extra time as that write
//! took. The timeout also grows with repeated campaigns.
//!
//! **Short-lived leaders.** The timeout returns to its normal length only once a leader has lasted for a while. If
//! winning an election were enough, nodes that are too busy to keep a leader would never back off.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{Membership, MonoTime, NodeId, Quorums, SeededRandom, Timing, WriteId, WriteQuorum};

/// The election timeout doubles with each campaign from the third on, up to eight times its length. The second campaign
/// often follows a split vote, and must not delay a normal failover.
const CAMPAIGNS_BEFORE_DOUBLING: u32 = 2;
const DOUBLINGS_MAX: u32 = 3;

/// A leader that lasts for this many election timeouts ends the back-off.
const STABLE_TIMEOUTS: u32 = 2;

/// A follower's election timer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FailureDetector {
    election_timeout: Duration,
    random: SeededRandom,
    heard_at: Option<MonoTime>,
    deadline: MonoTime,
    // The number of campaigns since the last stable leader.
    campaigns: u32,
    // Since when the current ballot has had a leader, and whether that is this node.
    led_since: Option<MonoTime>,
    leads: bool,
    // When the node's ballot changed; `None` once the change is durable.
    ballot_changed_at: Option<MonoTime>,
}

impl FailureDetector {
    /// Creates a detector and starts its timer. `seed` determines the random part of each timeout.
    pub fn new(timing: &Timing, seed: u64, now: MonoTime) -> FailureDetector {
        let mut detector = FailureDetector {
            election_timeout: timing.election_timeout,
            random: SeededRandom::new(seed),
            heard_at: None,
            deadline: now,
            campaigns: 0,
            led_since: None,
            leads: false,
            ballot_changed_at: None,
        };
        detector.rearm(now);
        detector
    }

    /// Records a message from the leader, and restarts the timer.
    pub fn record_contact(&mut self, now: MonoTime) {
        self.heard_at = Some(now);
        self.ballot_changed_at = None;
        self.record_leader(now);
        self.rearm(now);
    }

    /// Records that the current ballot still has a leader. A stable leader resets the back-off.
    fn record_leader(&mut self, now: MonoTime) {
        let since = *self.led_since.get_or_insert(now);
        if now.since(since) >= self.election_timeout.saturating_mul(STABLE_TIMEOUTS) {
            self.campaigns = 0;
        }
    }

    /// Records that this node has started a campaign, which counts towards the back-off.
    pub fn record_campaign(&mut self) {
        self.campaigns = (self.campaigns + 1).min(CAMPAIGNS_BEFORE_DOUBLING + DOUBLINGS_MAX);
    }

    /// Records that this node was elected.
    pub fn record_victory(&mut self, now: MonoTime) {
        (self.led_since, self.leads) = (Some(now), true);
    }

    /// Records that this node has voted or entered another ballot. The timer pauses until the change is durable.
    pub fn record_ballot(&mut self, now: MonoTime) {
        self.ballot_changed_at = Some(now);
        (self.led_since, self.leads) = (None, false);
        self.deadline = MonoTime::NEVER;
    }

    /// Records that this node's ballot is durable. If the timer was paused for that write, restarts it and returns
    /// true.
    pub fn record_durable_ballot(&mut self, now: MonoTime, extra_timeout: Duration) -> bool {
        let Some(since) = self.ballot_changed_at.take() else { return false };
        // The other voters' disks are probably as slow.
        self.rearm(now + now.since(since) + extra_timeout);
        true
    }

    /// Restarts the election timer without contact to a leader, for example after a pre-vote. Does nothing while the
    /// timer waits for the disk.
    ///
    /// An infinite timeout draws no random number. Under a model checker, which decides itself when to start elections,
    /// states then do not differ by the number of restarts.
    pub fn rearm(&mut self, now: MonoTime) {
        // A leader restarts its timer when it steps down.
        if std::mem::take(&mut self.leads) {
            self.record_leader(now);
        }
        if self.ballot_changed_at.is_some() {
            return;
        }
        let least = self.timeout_min();
        if now + least == MonoTime::NEVER {
            self.deadline = MonoTime::NEVER;
            return;
        }
        let spread = u64::try_from(least.as_micros()).unwrap_or(u64::MAX);
        self.deadline = now + least + Duration::from_micros(self.random.below(spread));
    }

    /// Restarts the election timer so that it expires after the timer of another node that restarts it now, unless that
    /// node has backed off further.
    pub fn defer(&mut self, now: MonoTime) {
        self.rearm(now + self.timeout_min());
    }

    fn timeout_min(&self) -> Duration {
        self.election_timeout.saturating_mul(1 << self.campaigns.saturating_sub(CAMPAIGNS_BEFORE_DOUBLING))
    }

    /// Returns whether this node has led, or followed a leader, since its ballot last changed.
    pub fn has_ballot_had_leader(&self) -> bool {
        self.led_since.is_some()
    }

    /// Forgets the last contact with the leader. Call this once the leader is known to have stepped down.
    pub fn forget_leader(&mut self) {
        self.heard_at = None;
    }

    /// Lets the timer expire now, unless it waits for the disk.
    pub fn expire(&mut self, now: MonoTime) {
        if self.ballot_changed_at.is_none() {
            self.deadline = self.deadline.min(now);
        }
    }

    /// Returns when the follower will campaign, unless it hears from the leader first.
    pub fn deadline(&self) -> MonoTime {
        self.deadline
    }

    /// Returns whether the election timeout has expired.
    pub fn suspects(&self, now: MonoTime) -> bool {
        now >= self.deadline
    }

    /// Returns whether the leader has sent a message within the minimum election timeout. If so, the node votes for no
    /// other candidate. A dead leader therefore blocks an election for at most that timeout.
    pub fn hears_leader(&self, now: MonoTime) -> bool {
        self.heard_at.is_some_and(|at| now.since(at) < self.election_timeout)
    }
}

/// Tracks when a leader last heard from each voter (check-quorum).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct QuorumActivity {
    since: MonoTime,
    heard_at: BTreeMap<NodeId, MonoTime>,
    is_suspended: bool,
}

impl QuorumActivity {
    /// Creates the state of a new leader. It starts with a full timeout, since a quorum has just elected it.
    pub fn new(now: MonoTime) -> QuorumActivity {
        QuorumActivity { since: now, heard_at: BTreeMap::new(), is_suspended: false }
    }

    /// Suspends a leader that has lost its quorum, if it might be impossible to replace. Returns false if the leader
    /// must step down instead. The quorum counts as lost until the leader resumes with a new `QuorumActivity`.
    pub fn suspend(&mut self, members: &Membership, quorum: WriteQuorum) -> bool {
        self.is_suspended = members.has_small_write_quorum(quorum);
        self.is_suspended
    }

    /// Returns whether the leader is [suspended](Self::suspend).
    pub fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    /// Records a response from a voter.
    pub fn record(&mut self, node: NodeId, now: MonoTime) {
        self.heard_at.insert(node, now);
    }

    /// Returns whether no quorum has responded within `timeout`. Check this before each input, so that a leader that
    /// was paused steps down before it serves any request.
    pub fn is_lost(&self, now: MonoTime, timeout: Duration, me: NodeId, quorums: Quorums<'_>) -> bool {
        let heard_at = |node| self.heard_at.get(&node).copied().unwrap_or(self.since);
        self.is_suspended || !quorums.reached(|node| node == me || now.since(heard_at(node)) < timeout)
    }
}

/// A disk counts as stalled if it completes no write for this many election timeouts.
const STALL_TIMEOUTS: u32 = 4;

/// The number of writes over which [`DiskActivity::median_latency`] is taken.
pub const LATENCY_SAMPLES: usize = 9;

/// Measures a disk's latency, and detects a disk that hangs without an error. A slow disk that still completes writes
/// does not count as stalled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DiskActivity {
    last_write: WriteId,
    persisted: WriteId,
    // When the disk last completed a write, or was last idle.
    active_at: MonoTime,
    // The durations of the last writes, newest first.
    latencies: [Duration; LATENCY_SAMPLES],
}

impl DiskActivity {
    /// Records that a write was passed to the log store.
    pub fn record_write(&mut self, write: WriteId, now: MonoTime) {
        if self.persisted == self.last_write {
            self.active_at = now;
        }
        self.last_write = write;
    }

    /// Records that every write up to `write` is durable, and takes a latency sample.
    pub fn record_persisted(&mut self, write: WriteId, now: MonoTime) {
        self.latencies.rotate_right(1);
        self.latencies[0] = now.since(self.active_at);
        (self.persisted, self.active_at) = (write, now);
    }

    /// Returns the last durable write.
    pub fn persisted(&self) -> WriteId {
        self.persisted
    }

    /// Returns the median duration of the last [`LATENCY_SAMPLES`] writes. After startup, missing samples count as
    /// zero.
    pub fn median_latency(&self) -> Duration {
        let mut latencies = self.latencies;
        latencies.sort_unstable();
        latencies[LATENCY_SAMPLES / 2]
    }

    /// Returns the [median latency](Self::median_latency), or the duration of the last write if that is shorter. So the
    /// end of a slow period shows at once.
    pub fn current_latency(&self) -> Duration {
        self.median_latency().min(self.latencies[0])
    }

    /// Returns the duration of the last write, or of the write in progress if that is longer. So the beginning of a slow
    /// period shows at once.
    pub fn recent_latency(&self, now: MonoTime) -> Duration {
        self.latencies[0].max(self.busy_for(now))
    }

    /// Returns whether the disk has stayed stalled for a further [`stall_timeout`], and for at least twice the duration
    /// of its last write.
    pub fn is_hung(&self, now: MonoTime, timing: &Timing) -> bool {
        now.since(self.stalls_at(timing)) >= stall_timeout(timing).max(self.latencies[0].saturating_mul(2))
    }

    /// Returns when the write in progress will have taken twice the [median latency](Self::median_latency).
    pub fn overdue_at(&self) -> MonoTime {
        self.active_at + self.median_latency().saturating_mul(2)
    }

    /// Returns how long the disk has had work without completing a write.
    pub fn busy_for(&self, now: MonoTime) -> Duration {
        if self.persisted == self.last_write { Duration::ZERO } else { now.since(self.active_at) }
    }

    /// Returns when the disk will count as stalled, unless it completes a write first. An idle disk never stalls.
    pub fn stalls_at(&self, timing: &Timing) -> MonoTime {
        let is_idle = self.persisted == self.last_write;
        if is_idle { MonoTime::NEVER } else { self.active_at + stall_timeout(timing) }
    }
}

/// Returns how long a busy disk may complete no write before it counts as stalled: four election timeouts.
pub fn stall_timeout(timing: &Timing) -> Duration {
    timing.election_timeout.saturating_mul(STALL_TIMEOUTS)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const TIMEOUT_MS: u64 = 100;

    fn at(millis: u64) -> MonoTime {
        MonoTime::from_micros(millis * 1000)
    }

    fn timing() -> Timing {
        Timing::default().with(|timing| timing.election_timeout = Duration::from_millis(TIMEOUT_MS))
    }

    #[test]
    fn the_seed_decides_a_timeout_of_one_to_two_election_timeouts() {
        let mut deadlines = BTreeSet::new();
        for seed in 0..100 {
            let detector = FailureDetector::new(&timing(), seed, at(0));
            assert_eq!(detector, FailureDetector::new(&timing(), seed, at(0)));
            assert!(detector.deadline() >= at(TIMEOUT_MS) && detector.deadline() < at(2 * TIMEOUT_MS));
            deadlines.insert(detector.deadline());
        }
        assert!(deadlines.len() > 90, "seeds must not share a timeout");
    }

    #[test]
    fn rearming_an_infinite_timeout_leaves_the_state_unchanged() {
        let endless = Timing::default().with(|timing| timing.election_timeout = Duration::MAX);
        let mut detector = FailureDetector::new(&endless, 1, at(0));
        let fresh = detector.clone();
        detector.rearm(at(5));
        assert_eq!(detector, fresh);
        assert!(!detector.suspects(at(1_000_000)));
    }

    #[test]
    fn a_dead_leader_counts_as_active_for_one_election_timeout() {
        let mut detector = FailureDetector::new(&timing(), 1, at(0));
        assert!(!detector.hears_leader(at(0)));
        detector.record_contact(at(50));
        assert!(detector.hears_leader(at(50 + TIMEOUT_MS - 1)));
        assert!(!detector.hears_leader(at(50 + TIMEOUT_MS)));
    }

    #[test]
    fn rearming_is_not_contact_to_a_leader() {
        let mut detector = FailureDetector::new(&timing(), 1, at(0));
        detector.rearm(at(500));
        assert!(!detector.hears_leader(at(500)));
        assert!(!detector.suspects(at(500 + TIMEOUT_MS - 1)));
        assert!(detector.suspects(at(500 + 2 * TIMEOUT_MS)));
    }

    #[test]
    fn a_leader_loses_its_quorum_one_timeout_after_the_last_responses() {
        let voters: BTreeSet<NodeId> = (1..=5).map(NodeId).collect();
        let none = BTreeSet::new();
        let quorums = Quorums::new(&voters, &none);
        let timeout = Duration::from_millis(TIMEOUT_MS);
        let mut activity = QuorumActivity::new(at(0));
        activity.record(NodeId(2), at(60));
        activity.record(NodeId(3), at(40));
        activity.record(NodeId(9), at(99)); // Not a voter: does not count.
        assert!(!activity.is_lost(at(139), timeout, NodeId(1), quorums));
        assert!(activity.is_lost(at(140), timeout, NodeId(1), quorums), "the third of five voters last answered at 40");
    }

    #[test]
    fn the_timer_waits_for_the_ballot_and_then_as_much_longer_as_the_disk_took() {
        let mut detector = FailureDetector::new(&timing(), 1, at(0));
        detector.record_ballot(at(100));
        detector.rearm(at(150));
        assert_eq!(detector.deadline(), MonoTime::NEVER);
        assert!(detector.record_durable_ballot(at(400), Duration::ZERO));
        assert!(
            !detector.suspects(at(400 + 300 + TIMEOUT_MS - 1)) && detector.suspects(at(400 + 300 + 2 * TIMEOUT_MS))
        );
        assert!(!detector.record_durable_ballot(at(500), Duration::ZERO), "it has started already");
    }

    #[test]
    fn the_timeout_doubles_from_the_third_campaign_on_until_a_leader_lasts() {
        let mut detector = FailureDetector::new(&timing(), 1, at(0));
        for factor in [1, 1, 2, 4, 8, 8] {
            detector.record_campaign();
            detector.rearm(at(0));
            let least = factor * TIMEOUT_MS;
            assert!(detector.deadline() >= at(least) && detector.deadline() < at(2 * least), "{factor}");
        }
        detector.record_contact(at(0));
        assert!(!detector.suspects(at(7 * TIMEOUT_MS)), "the leader may not last");
        detector.record_contact(at(2 * TIMEOUT_MS));
        assert!(detector.suspects(at(4 * TIMEOUT_MS)));
    }

    #[test]
    fn a_victory_ends_the_back_off_only_if_the_leadership_lasts() {
        for (led_ms, is_reset) in [(TIMEOUT_MS, false), (2 * TIMEOUT_MS, true)] {
            let mut detector = FailureDetector::new(&timing(), 1, at(0));
            (0..4).for_each(|_| detector.record_campaign());
            detector.record_victory(at(0));
            detector.rearm(at(led_ms));
            assert_eq!(detector.suspects(at(led_ms + 2 * TIMEOUT_MS)), is_reset);
        }
    }

    #[test]
    fn a_disk_stalls_four_timeouts_after_its_last_completed_write() {
        let mut disk = DiskActivity::default();
        let stalls_at = |disk: &DiskActivity| disk.stalls_at(&timing());
        assert_eq!(stalls_at(&disk), MonoTime::NEVER);
        disk.record_write(WriteId(1), at(1_000));
        disk.record_write(WriteId(2), at(1_300));
        assert_eq!(stalls_at(&disk), at(1_000 + 4 * TIMEOUT_MS));
        disk.record_persisted(WriteId(1), at(1_350));
        assert_eq!(stalls_at(&disk), at(1_350 + 4 * TIMEOUT_MS), "it is only slow");
        disk.record_persisted(WriteId(2), at(1_400));
        assert_eq!(stalls_at(&disk), MonoTime::NEVER);
    }
}

//! Failure detection, the same for every protocol, so that a comparison of failover times compares the protocols.
//!
//! A follower campaigns if its leader is silent for one to two election timeouts, drawn anew from the seed after each
//! message. A leader steps down if a quorum is silent for one election timeout, and transfers its leadership if its disk
//! hangs.
//!
//! **Slow disks.** An election needs two writes, one at the candidate and then one at the voters. If a disk takes longer
//! than an election timeout, nodes would campaign over and over, each before the last candidate had its votes. So the timer
//! waits while a node's own ballot is being written, then allows the voters as much time as that took, and grows with
//! each further campaign.
//!
//! **Leaders that do not last.** The timeout returns to its normal length only once a leader has lasted for a while. If a
//! victory were enough, nodes that are too busy to keep a leader would never back off.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{Membership, MonoTime, NodeId, Quorums, Timing, WriteId, WriteQuorum};

use crate::random::SeededRandom;

/// The election timeout doubles with each campaign from the third on, up to eight times its length. The second one often
/// follows a split vote, and must not delay a normal failover.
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
    // Campaigns since a leader has lasted.
    campaigns: u32,
    // Since when the current ballot has had a leader, and whether that is this node.
    led_since: Option<MonoTime>,
    leads: bool,
    // When the node's ballot changed, until that is durable.
    ballot_changed_at: Option<MonoTime>,
}

impl FailureDetector {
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

    /// The leader has sent a message.
    pub fn record_contact(&mut self, now: MonoTime) {
        self.heard_at = Some(now);
        self.ballot_changed_at = None;
        self.record_leader(now);
        self.rearm(now);
    }

    /// The current ballot still has a leader at this time.
    fn record_leader(&mut self, now: MonoTime) {
        let since = *self.led_since.get_or_insert(now);
        if now.since(since) >= self.election_timeout.saturating_mul(STABLE_TIMEOUTS) {
            self.campaigns = 0;
        }
    }

    /// This node campaigns.
    pub fn record_campaign(&mut self) {
        self.campaigns = (self.campaigns + 1).min(CAMPAIGNS_BEFORE_DOUBLING + DOUBLINGS_MAX);
    }

    /// This node was elected.
    pub fn record_victory(&mut self, now: MonoTime) {
        (self.led_since, self.leads) = (Some(now), true);
    }

    /// This node votes, or enters another ballot. The election timer waits until that is durable.
    pub fn record_ballot(&mut self, now: MonoTime) {
        self.ballot_changed_at = Some(now);
        (self.led_since, self.leads) = (None, false);
        self.deadline = MonoTime::NEVER;
    }

    /// This node's ballot is durable. Starts the timer if it has waited for that, and returns whether it has.
    pub fn record_durable_ballot(&mut self, now: MonoTime, extra_timeout: Duration) -> bool {
        let Some(since) = self.ballot_changed_at.take() else { return false };
        // The other voters' disks are probably as slow.
        self.rearm(now + now.since(since) + extra_timeout);
        true
    }

    /// Restarts the election timer without contact to a leader, for example after a pre-vote. Does nothing while the timer
    /// waits for the disk.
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
        let doublings = self.campaigns.saturating_sub(CAMPAIGNS_BEFORE_DOUBLING);
        let least = self.election_timeout.saturating_mul(1 << doublings);
        if now + least == MonoTime::NEVER {
            self.deadline = MonoTime::NEVER;
            return;
        }
        let spread = u64::try_from(least.as_micros()).unwrap_or(u64::MAX);
        self.deadline = now + least + Duration::from_micros(self.random.below(spread));
    }

    /// Call this once the leader is known to have stepped down.
    pub fn forget_leader(&mut self) {
        self.heard_at = None;
    }

    /// When the follower campaigns, unless the leader sends a message before.
    pub fn deadline(&self) -> MonoTime {
        self.deadline
    }

    /// Whether the election timeout has passed.
    pub fn suspects(&self, now: MonoTime) -> bool {
        now >= self.deadline
    }

    /// Whether the leader has sent a message within the minimum election timeout. The node then votes for no other
    /// candidate. Since this ends by the clock, a dead leader cannot block an election for longer.
    pub fn hears_leader(&self, now: MonoTime) -> bool {
        self.heard_at.is_some_and(|at| now.since(at) < self.election_timeout)
    }
}

/// A leader's view of its voters (check-quorum).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct QuorumActivity {
    since: MonoTime,
    heard_at: BTreeMap<NodeId, MonoTime>,
    is_suspended: bool,
}

impl QuorumActivity {
    /// A new leader starts with a full timeout: a quorum has just elected it.
    pub fn new(now: MonoTime) -> QuorumActivity {
        QuorumActivity { since: now, heard_at: BTreeMap::new(), is_suspended: false }
    }

    /// Suspends a leader that has lost its quorum, if it might be impossible to replace. Returns false if the leader must
    /// step down instead. The quorum counts as lost until the leader resumes with a new `QuorumActivity`.
    pub fn suspend(&mut self, members: &Membership, quorum: WriteQuorum) -> bool {
        self.is_suspended = members.has_small_write_quorum(quorum);
        self.is_suspended
    }

    pub fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    /// A voter has answered.
    pub fn record(&mut self, node: NodeId, now: MonoTime) {
        self.heard_at.insert(node, now);
    }

    /// Whether no quorum has answered within `timeout`. Check this before each input, so that a leader that was paused
    /// steps down before it answers anything.
    pub fn is_lost(&self, now: MonoTime, timeout: Duration, me: NodeId, quorums: Quorums<'_>) -> bool {
        let heard_at = |node| self.heard_at.get(&node).copied().unwrap_or(self.since);
        self.is_suspended || !quorums.reached(|node| node == me || now.since(heard_at(node)) < timeout)
    }
}

/// A disk counts as stalled if it completes no write for this many election timeouts.
const STALL_TIMEOUTS: u32 = 4;

/// The number of writes over which [`DiskActivity::median_latency`] is taken.
pub const LATENCY_SAMPLES: usize = 9;

/// Measures a disk's latency, and detects a disk that hangs without an error. A slow disk that still completes writes does
/// not count as stalled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DiskActivity {
    last_write: WriteId,
    persisted: WriteId,
    // When the disk last completed a write, or was last idle.
    active_at: MonoTime,
    // How long it took to complete the last writes, the latest first.
    latencies: [Duration; LATENCY_SAMPLES],
}

impl DiskActivity {
    pub fn record_write(&mut self, write: WriteId, now: MonoTime) {
        if self.persisted == self.last_write {
            self.active_at = now;
        }
        self.last_write = write;
    }

    pub fn record_persisted(&mut self, write: WriteId, now: MonoTime) {
        self.latencies.rotate_right(1);
        self.latencies[0] = now.since(self.active_at);
        (self.persisted, self.active_at) = (write, now);
    }

    /// The last write that is durable.
    pub fn persisted(&self) -> WriteId {
        self.persisted
    }

    /// The median duration of the last [`LATENCY_SAMPLES`] writes. Missing writes after a start count as zero.
    pub fn median_latency(&self) -> Duration {
        let mut latencies = self.latencies;
        latencies.sort_unstable();
        latencies[LATENCY_SAMPLES / 2]
    }

    /// Whether the disk has been stalled for another [`stall_timeout`], and takes far longer than for its last write.
    pub fn is_hung(&self, now: MonoTime, timing: &Timing) -> bool {
        now.since(self.stalls_at(timing)) >= stall_timeout(timing).max(self.latencies[0].saturating_mul(2))
    }

    /// When the disk counts as stalled, unless it completes a write before.
    pub fn stalls_at(&self, timing: &Timing) -> MonoTime {
        let is_idle = self.persisted == self.last_write;
        if is_idle { MonoTime::NEVER } else { self.active_at + stall_timeout(timing) }
    }
}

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
        Timing { election_timeout: Duration::from_millis(TIMEOUT_MS), ..Timing::default() }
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
        let endless = Timing { election_timeout: Duration::MAX, ..Timing::default() };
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
    fn a_leader_loses_its_quorum_one_timeout_after_the_last_answers() {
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

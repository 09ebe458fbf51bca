//! Leases for reads. While a leader holds a lease, no other node can lead, so it serves reads without asking a quorum
//! (Raft thesis §6.4.1).
//!
//! ```text
//!   leader's clock   s ──────────────── lease ───────────────▶ s + E·(1−ρ)/(1+ρ)
//!                    │ round r starts        ▲ a quorum has responded to r with grants of E
//!                    ▼                       │
//!   voter's clock      h ────────────── grant ───────────────────────▶ h + E
//!                      receives r            votes for no other node
//! ```
//!
//! **Lease grants.** A voter that hears from a leader at time `h` of its own clock votes for no other node before
//! `h+E`, where E is its election timeout. This holds for forced elections, for its own candidacy, and after a restart:
//! the longest grant is in the [`HardState`](consensus_api::HardState) before the first response with a grant is sent,
//! and a restarted voter waits that long before it votes, whatever its current settings. Each response contains the
//! duration of its grant, and the leader relies on exactly that duration.
//!
//! **Duration of a lease.** Every clock runs at 1−ρ to 1+ρ times the true rate. The leader reads `s` *before* it sends
//! the heartbeats of round r, so every voter's `h` is later in true time. A grant of E lasts for at least E/(1+ρ) of
//! true time. Until then, counted from `s`, no quorum can elect another leader, since each election quorum shares a
//! voter with the write quorum that responded. In that time the leader's own clock advances by at least E·(1−ρ)/(1+ρ),
//! so the lease is valid up to `s + E·(1−ρ)/(1+ρ)`. Clocks are read in whole microseconds, so a voter may have waited
//! almost a microsecond less than it counted. One microsecond is therefore subtracted from E, and the result is rounded
//! down.
//!
//! **Why the lease does not start when the response arrives.** Let E = 500 ms and ρ = 1 %, with a slow clock at the
//! leader and a fast clock at the voter. In true time:
//!
//! ```text
//!     0 ms   round 7 is sent; the voter receives it and gives its grant
//!    80 ms   the response arrives late; the leader counts 500 ms of its slow clock from here: until 585 ms
//!   495 ms   the voter's fast clock has counted 500 ms: it votes, and the new leader acknowledges a write
//!   500 ms   the old leader serves a read under its lease, without that write
//! ```
//!
//! Counted from the start of the round, but without the drift factor, the lease would still last until 505 ms. With
//! both corrections it expires at 490 ms of the leader's clock, which is 495 ms of true time.
//!
//! **A clock that stops breaks the bound on drift.** A paused process is safe, because its clock advances and each read
//! checks the lease. But a hypervisor that pauses a virtual machine can stop the guest's clocks. The grants then expire
//! while the leader's lease does not, and the resumed leader serves stale reads. The guest cannot detect this.
//!
//! **Forced elections.** A voter with a valid grant rejects a forced election, but [suspends](LeaseGrant::suspend) its
//! grants. The candidate retries, and the voter is free to vote once its last grant has expired.
//!
//! **Transfers and membership changes.** Before a leader transfers its leadership it [gives up](Lease::give_up) its
//! lease for the rest of its ballot. The successor tells the voters, which then [release](LeaseGrant::release) their
//! grants. During a membership change, the lease counts the quorums that decide on the next entry.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{MonoTime, NodeId, Quorums, Timing, WriteId};

/// Rounds that start within 1/64 of an election timeout share one start time, since reads may start thousands of rounds
/// per timeout. This shortens a lease by 1/64 at most.
const STARTS_PER_TIMEOUT: u32 = 64;

/// A leader's lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    // `None` if leases are disabled or the lease was given up.
    clock_drift_ppm: Option<u32>,
    election_timeout: Duration,
    // When rounds started, in order. Starts older than an election timeout are dropped.
    starts: VecDeque<(u64, MonoTime)>,
    // When each voter's grant expires, by this node's clock.
    grants: BTreeMap<NodeId, MonoTime>,
    // When the lease expires: a quorum's grants are valid until then.
    end: MonoTime,
}

impl Lease {
    /// Creates the lease of a new leader, which has no grants yet. A node that is a quorum by itself needs no grants.
    pub fn new(timing: &Timing, me: NodeId, quorums: Quorums<'_>) -> Lease {
        let mut lease = Lease {
            clock_drift_ppm: timing.lease.map(|lease| lease.clock_drift_ppm),
            election_timeout: timing.election_timeout,
            starts: VecDeque::new(),
            grants: BTreeMap::new(),
            end: MonoTime::default(),
        };
        lease.recompute(me, quorums);
        lease
    }

    /// Registers the start of a round. Read `now` before its heartbeats are sent.
    pub fn round_started(&mut self, round: u64, now: MonoTime) {
        if self.clock_drift_ppm.is_none() {
            return;
        }
        while self.starts.front().is_some_and(|(_, at)| now.since(*at) >= self.election_timeout) {
            self.starts.pop_front();
        }
        let apart = self.election_timeout / STARTS_PER_TIMEOUT;
        if self.starts.back().is_none_or(|(_, at)| now.since(*at) >= apart) {
            self.starts.push_back((round, now));
        }
    }

    /// Records a voter's response to `round`. `grant` is the duration of its grant, by the voter's clock.
    pub fn record_grant(&mut self, (node, round): (NodeId, u64), grant: Duration, me: NodeId, quorums: Quorums<'_>) {
        let Some(clock_drift_ppm) = self.clock_drift_ppm.filter(|_| !grant.is_zero()) else { return };
        // The latest known start that is not later than the round's own.
        let start = self.starts.iter().rev().find(|(started, _)| *started <= round).map(|(_, at)| *at);
        let Some(start) = start else { return };
        let until = start + usable_duration(grant, clock_drift_ppm);
        let known = self.grants.entry(node).or_default();
        *known = until.max(*known);
        self.recompute(me, quorums);
    }

    /// Returns whether the lease is valid at `now`, so that no other node can lead.
    pub fn is_valid(&self, now: MonoTime) -> bool {
        now < self.end
    }

    /// Gives up the lease until the next election.
    pub fn give_up(&mut self) {
        self.clock_drift_ppm = None;
        self.starts.clear();
        self.grants.clear();
        self.end = MonoTime::default();
    }

    /// Removes the grant of a node that has rejoined with a new disk, and so no longer remembers the grant.
    pub fn remove_grant(&mut self, node: NodeId) {
        self.grants.remove(&node);
    }

    /// Recomputes the lease from the current grants after a membership change has changed the quorums.
    pub fn update_quorums(&mut self, me: NodeId, quorums: Quorums<'_>) {
        self.end = MonoTime::default();
        self.recompute(me, quorums);
    }

    /// Recomputes the expiry time. The leader counts itself: it votes for another node only after it has stepped down.
    fn recompute(&mut self, me: NodeId, quorums: Quorums<'_>) {
        if self.clock_drift_ppm.is_some() {
            let until = |node| self.grants.get(&node).copied().unwrap_or_default();
            self.end = quorums.highest(|node| if node == me { MonoTime::NEVER } else { until(node) });
        }
    }
}

/// Returns how long the leader may rely on a grant, by the leader's clock.
fn usable_duration(grant: Duration, clock_drift_ppm: u32) -> Duration {
    const MILLION: u128 = 1_000_000;
    let (grant_micros, drift) = (grant.as_micros().saturating_sub(1), u128::from(clock_drift_ppm).min(MILLION));
    let micros = grant_micros.saturating_mul(MILLION - drift) / (MILLION + drift);
    Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
}

/// A voter's promise to the leader to vote for no other node for some time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LeaseGrant {
    // The duration of each grant; zero if leases are disabled.
    duration: Duration,
    // The longest duration in the hard state.
    longest: Duration,
    // The write that makes `longest` durable.
    longest_write: WriteId,
    leader: NodeId,
    expires_at: MonoTime,
    suspended_until: MonoTime,
}

impl LeaseGrant {
    /// Restores the grant at startup. `longest` comes from the hard state; the leader that received the last grant is
    /// unknown. A node that is a quorum by itself (`alone`) has no other leader to wait for.
    pub fn recovered(timing: &Timing, longest: Duration, alone: bool, now: MonoTime) -> LeaseGrant {
        let is_free = longest.is_zero() || alone;
        LeaseGrant {
            duration: if timing.lease.is_some() { timing.election_timeout } else { Duration::ZERO },
            longest,
            longest_write: WriteId(0),
            leader: NodeId::NONE,
            expires_at: if is_free { MonoTime::default() } else { now + longest },
            suspended_until: MonoTime::default(),
        }
    }

    /// Renews the grant after a message from the leader. This may replace a grant to an earlier leader, whose lease has
    /// expired: otherwise no quorum could have elected the new one.
    pub fn grant(&mut self, leader: NodeId, now: MonoTime) {
        if !self.duration(now).is_zero() {
            self.leader = leader;
            self.expires_at = self.expires_at.max(now + self.duration);
        }
    }

    /// Returns whether the hard state must be written before a response can carry a grant, because the stored
    /// duration is too short.
    pub fn must_persist(&self) -> bool {
        self.duration > self.longest
    }

    /// Returns the duration to store in the hard state that `write` carries. Call this for every write of the hard
    /// state. The write of a vote then also covers the grant to the new leader, which need not wait for a second write.
    pub fn persist(&mut self, write: WriteId) -> Duration {
        if self.must_persist() {
            (self.longest, self.longest_write) = (self.duration, write);
        }
        self.longest
    }

    /// Returns the duration to put in a response that is sent once the write `durable` is complete. The duration is
    /// zero until the grant is durable, so that the response need not wait for a slow disk: the leader would miss its
    /// quorum and step down.
    pub fn durable_duration(&self, now: MonoTime, durable: WriteId) -> Duration {
        if self.must_persist() || durable < self.longest_write { Duration::ZERO } else { self.duration(now) }
    }

    /// Returns the duration of a grant given at `now`, or zero if grants are disabled or suspended.
    pub fn duration(&self, now: MonoTime) -> Duration {
        if now < self.suspended_until { Duration::ZERO } else { self.duration }
    }

    /// Stops giving grants for one grant duration, so that the current grant expires and a forced election can succeed
    /// when the candidate retries. The leader may not notice the election.
    pub fn suspend(&mut self, now: MonoTime) {
        self.suspended_until = now + self.duration;
    }

    /// Returns whether this node must not vote for `candidate` yet. The leader itself is never blocked: it has stepped
    /// down, and so given up its lease, before it campaigns.
    pub fn blocks_vote_for(&self, candidate: NodeId, now: MonoTime) -> bool {
        candidate != self.leader && now < self.expires_at
    }

    /// Releases the grant to `from`, which has given up its lease and transferred its leadership.
    ///
    /// Call this only if the node has neither promised nor voted in a ballot above the transferred ballot: `from` may
    /// have been elected again while its successor still campaigns, and then relies on the grant for its new ballot.
    pub fn release(&mut self, from: NodeId, now: MonoTime) {
        if self.leader == from {
            self.expires_at = self.expires_at.min(now);
        }
    }

    /// Returns when the last grant expires, by this node's clock.
    pub fn expires_at(&self) -> MonoTime {
        self.expires_at
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used, clippy::unwrap_used)]

    use std::collections::BTreeSet;

    use consensus_api::LeaseTiming;
    use proptest::prelude::*;

    use super::*;

    const ME: NodeId = NodeId(1);
    const TWO: NodeId = NodeId(2);
    const THREE: NodeId = NodeId(3);

    fn at(millis: u64) -> MonoTime {
        MonoTime::from_micros(millis * 1000)
    }

    fn timing() -> Timing {
        let lease = Some(LeaseTiming::default().with(|lease| lease.clock_drift_ppm = 10_000));
        Timing::default().with(|timing| {
            timing.election_timeout = Duration::from_millis(100);
            timing.lease = lease;
        })
    }

    struct Fixture {
        lease: Lease,
        voters: BTreeSet<NodeId>,
        none: BTreeSet<NodeId>,
    }

    impl Fixture {
        fn with_voters(count: u64) -> Fixture {
            let (voters, none) = ((1..=count).map(NodeId).collect(), BTreeSet::new());
            let lease = Lease::new(&timing(), ME, Quorums::new(&voters, &none));
            Fixture { lease, voters, none }
        }

        fn responded(&mut self, node: NodeId, round: u64, grant_ms: u64) {
            let quorums = Quorums::new(&self.voters, &self.none);
            self.lease.record_grant((node, round), Duration::from_millis(grant_ms), ME, quorums);
        }
    }

    #[test]
    fn a_transfer_releases_only_the_grant_to_the_old_leader() {
        let timing = timing().with(|timing| timing.election_timeout = Duration::from_millis(500));
        let mut grant = LeaseGrant::recovered(&timing, Duration::ZERO, false, at(0));
        grant.grant(TWO, at(100));
        grant.release(THREE, at(110));
        assert!(grant.blocks_vote_for(THREE, at(110)), "the grant was given to another leader");
        grant.release(TWO, at(110));
        assert!(!grant.blocks_vote_for(THREE, at(110)));
        let mut restarted = LeaseGrant::recovered(&timing, Duration::from_millis(500), false, at(0));
        restarted.release(TWO, at(10));
        assert!(restarted.blocks_vote_for(TWO, at(10)), "after a restart the leader is unknown");
    }

    #[test]
    fn a_lease_starts_with_the_round_and_ends_before_the_grants_expire() {
        let mut fixture = Fixture::with_voters(3);
        fixture.lease.round_started(1, at(1_000));
        assert!(!fixture.lease.is_valid(at(1_000)), "no voter has answered");
        fixture.responded(TWO, 1, 100);
        assert!(fixture.lease.is_valid(at(1_098)), "0.99 / 1.01 of 100 ms are 98.02 ms");
        assert!(!fixture.lease.is_valid(at(1_099)));
    }

    #[test]
    fn a_lease_needs_grants_from_a_quorum() {
        let mut fixture = Fixture::with_voters(5);
        fixture.lease.round_started(1, at(1_000));
        fixture.responded(TWO, 1, 100);
        fixture.responded(THREE, 1, 0);
        fixture.responded(NodeId(9), 1, 100);
        assert!(!fixture.lease.is_valid(at(1_002)), "one answer has no grant, and one is not from a voter");
        fixture.lease.round_started(2, at(1_050));
        fixture.responded(NodeId(4), 2, 100);
        assert!(
            fixture.lease.is_valid(at(1_097)) && !fixture.lease.is_valid(at(1_099)),
            "it ends with the earlier of the two"
        );
    }

    #[test]
    fn a_shorter_grant_gives_a_shorter_lease() {
        let mut fixture = Fixture::with_voters(3);
        fixture.lease.round_started(1, at(1_000));
        fixture.responded(TWO, 1, 50);
        assert!(fixture.lease.is_valid(at(1_049)) && !fixture.lease.is_valid(at(1_050)));
    }

    #[test]
    fn a_single_voter_always_has_a_valid_lease() {
        assert!(Fixture::with_voters(1).lease.is_valid(at(1_000_000)));
    }

    #[test]
    fn a_lease_that_was_given_up_does_not_return() {
        let mut fixture = Fixture::with_voters(3);
        fixture.lease.round_started(1, at(1_000));
        fixture.responded(TWO, 1, 100);
        fixture.lease.give_up();
        assert!(!fixture.lease.is_valid(at(1_002)));
        fixture.lease.round_started(2, at(1_010));
        fixture.responded(TWO, 2, 100);
        assert!(!fixture.lease.is_valid(at(1_012)));
    }

    #[test]
    fn thousands_of_rounds_share_a_few_start_times() {
        let mut fixture = Fixture::with_voters(3);
        for round in 1..=100_000 {
            fixture.lease.round_started(round, MonoTime::from_micros(1_000_000 + 10 * round));
        }
        assert!(fixture.lease.starts.len() <= STARTS_PER_TIMEOUT as usize + 1);
        fixture.responded(TWO, 100_000, 100);
        assert!(fixture.lease.is_valid(at(2_096)) && !fixture.lease.is_valid(at(2_099)));
        fixture.responded(THREE, 5, 100);
        assert!(!fixture.lease.is_valid(at(2_099)), "a round from long ago has no start time");
    }

    #[test]
    fn a_grant_blocks_votes_for_all_nodes_but_its_leader() {
        let mut grant = LeaseGrant::recovered(&timing(), Duration::ZERO, false, at(0));
        assert!(!grant.blocks_vote_for(TWO, at(0)));
        grant.grant(THREE, at(50));
        assert!(grant.blocks_vote_for(TWO, at(149)) && !grant.blocks_vote_for(THREE, at(149)));
        assert!(!grant.blocks_vote_for(TWO, at(150)));
    }

    #[test]
    fn a_restarted_voter_honours_its_stored_grant_even_with_leases_disabled() {
        let recorded = Duration::from_millis(300);
        let off = timing().with(|timing| timing.lease = None);
        let grant = LeaseGrant::recovered(&off, recorded, false, at(1_000));
        assert!(grant.blocks_vote_for(TWO, at(1_299)) && !grant.blocks_vote_for(TWO, at(1_300)));
        assert!(!grant.must_persist() && grant.duration(at(1_000)).is_zero());
        assert!(!LeaseGrant::recovered(&timing(), recorded, true, at(1_000)).blocks_vote_for(ME, at(1_000)));
    }

    #[test]
    fn suspending_gives_no_new_grants_and_keeps_the_last_one() {
        let mut grant = LeaseGrant::recovered(&timing(), Duration::ZERO, false, at(0));
        grant.grant(THREE, at(50));
        grant.suspend(at(60));
        grant.grant(THREE, at(149));
        assert!(grant.duration(at(149)).is_zero());
        assert!(grant.blocks_vote_for(TWO, at(149)) && !grant.blocks_vote_for(TWO, at(150)));
        grant.grant(THREE, at(160));
        assert_eq!(grant.duration(at(160)), Duration::from_millis(100));
        assert!(grant.blocks_vote_for(TWO, at(259)) && !grant.blocks_vote_for(TWO, at(260)));
    }

    #[test]
    fn a_grant_is_stored_again_only_if_it_is_longer() {
        let mut grant = LeaseGrant::recovered(&timing(), Duration::from_millis(50), false, at(0));
        assert!(grant.must_persist());
        assert_eq!(grant.persist(WriteId(1)), Duration::from_millis(100));
        assert!(!grant.must_persist());
    }

    proptest! {
            #[test]
            fn a_lease_expires_before_the_grant_for_all_clocks_within_the_drift(
                timeout_micros in 1_000_u64..2_000_000,
                drift_ppm in 0_u32..200_000,
                leader_rate in -1.0_f64..=1.0,
                voter_rate in -1.0_f64..=1.0,
                (leader_offset, voter_offset) in (0.0_f64..1e6, 0.0_f64..1e6),
                delay_micros in 0.0_f64..10_000.0,
                part in 0.0_f64..1.5,
            ) {
                let drift = f64::from(drift_ppm) / 1e6;
                let leader_clock = |truth: f64| (leader_offset + truth * (1.0 + leader_rate * drift)).floor() as u64;
                let voter_clock = |truth: f64| (voter_offset + truth * (1.0 + voter_rate * drift)).floor() as u64;
                let settings = Timing::default().with(|timing| { timing.election_timeout = Duration::from_micros(timeout_micros);
    timing.lease = Some(LeaseTiming::default().with(|lease| lease.clock_drift_ppm = drift_ppm));
    });
                let (voters, none) = (BTreeSet::from([ME, TWO, THREE]), BTreeSet::new());
                let quorums = Quorums::new(&voters, &none);
                let mut lease = Lease::new(&settings, ME, quorums);
                let mut grant = LeaseGrant::recovered(&settings, Duration::ZERO, false, MonoTime::default());
                lease.round_started(1, MonoTime::from_micros(leader_clock(0.0)));
                let heard = MonoTime::from_micros(voter_clock(delay_micros));
                grant.grant(ME, heard);
                lease.record_grant((TWO, 1), grant.duration(heard), ME, quorums);
                let truth = delay_micros.max(part * timeout_micros as f64);
                let holds = lease.is_valid(MonoTime::from_micros(leader_clock(truth)));
                prop_assert!(!holds || grant.blocks_vote_for(THREE, MonoTime::from_micros(voter_clock(truth))));
            }

            /// The worst case: the fastest voter and the slowest leader.
            #[test]
            fn the_lease_is_at_most_a_microsecond_shorter_than_necessary(timeout_micros in 1_000_u64..10_000_000, drift_ppm in 0_u32..200_000) {
                let drift = f64::from(drift_ppm) / 1e6;
                let lease = usable_duration(Duration::from_micros(timeout_micros), drift_ppm).as_micros() as f64;
                let (lease_end, voter) = (lease / (1.0 - drift), (timeout_micros as f64 - 1.0) / (1.0 + drift));
                prop_assert!(lease_end <= voter + 1e-3);
                prop_assert!(voter - lease_end <= 1.0 / (1.0 - drift) + 1e-3, "the lease is more than a microsecond too short");
            }
        }
}

//! Generates the sequence of faults for a cluster from a seed.
//!
//! A step selects its target as the leader or by its position among the members. It cannot use a node id, because the
//! leader and the members depend on the earlier steps.

use std::time::Duration;
use std::{fmt, iter};

use consensus_api::SeededRandom;
use kv_relay::{Change, Share};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// The node is killed with `kill -9`.
    Kill,
    /// The node is killed, and stays down until the others have trimmed their logs.
    LongOutage,
    /// The node is killed, and loses what it has not synced.
    PowerLoss,
    /// All nodes lose power at once.
    PowerLossEverywhere,
    /// The node is paused with `SIGSTOP`.
    Pause,
    /// The node's disk hangs, either on syncs only or on writes too.
    HungDisk,
    /// The links from or to the node are cut, or both.
    CutLinks,
    /// The standard error of all nodes is a full pipe that nobody reads, and the node is killed.
    UnreadOutput,
    /// The node becomes the leader.
    Transfer,
    /// A new node joins, and votes.
    AddMember,
    RemoveMember,
    /// A new node takes the node's place.
    ReplaceMember,
    /// The node is asked to switch the cluster to another engine.
    SwitchEngine,
    /// Each sync of the node's disk takes up to a second longer.
    SlowDisk,
    /// Every write to the node's disk fails. The node stops, and is started again once there is free space.
    FullDisk,
    /// The node's wall clock steps by up to a day in either direction, and then back.
    ClockStep,
    /// The node is killed, and a file of its tables is removed, cut short or changed. Its log stays intact.
    DamagedTable,
}

/// The kind of cluster, and its faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Profile {
    /// The cluster starts with three members, and the members and the engine change.
    Changing,
    /// The cluster has five nodes and keeps its engine. Two nodes are never restarted, so that a leak becomes visible.
    Long,
}

/// The minimum number of voters. Fewer voters cannot tolerate a fault.
const VOTERS_MIN: usize = 3;
/// The maximum number of voters. More voters would need too many processes.
const VOTERS_MAX: usize = 5;

impl Fault {
    const LONG: [Fault; 7] = [
        Fault::Kill,
        Fault::Pause,
        Fault::CutLinks,
        Fault::SlowDisk,
        Fault::FullDisk,
        Fault::ClockStep,
        Fault::DamagedTable,
    ];
    const CHANGING: [Fault; 13] = [
        Fault::Kill,
        Fault::PowerLoss,
        Fault::PowerLossEverywhere,
        Fault::Pause,
        Fault::HungDisk,
        Fault::CutLinks,
        Fault::UnreadOutput,
        Fault::Transfer,
        Fault::AddMember,
        Fault::RemoveMember,
        Fault::ReplaceMember,
        Fault::SwitchEngine,
        Fault::DamagedTable,
    ];
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Fault::Kill => "kill",
            Fault::LongOutage => "long outage",
            Fault::PowerLoss => "power loss",
            Fault::PowerLossEverywhere => "power loss everywhere",
            Fault::Pause => "pause",
            Fault::HungDisk => "hung disk",
            Fault::CutLinks => "cut links",
            Fault::UnreadOutput => "unread output",
            Fault::Transfer => "transfer",
            Fault::AddMember => "add member",
            Fault::RemoveMember => "remove member",
            Fault::ReplaceMember => "replace member",
            Fault::SwitchEngine => "switch engine",
            Fault::SlowDisk => "slow disk",
            Fault::FullDisk => "full disk",
            Fault::ClockStep => "clock step",
            Fault::DamagedTable => "damaged table",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) fault: Fault,
    /// Whether the fault hits the leader.
    pub(crate) at_leader: bool,
    /// A random number that selects the target, modulo the number of candidates, unless the fault hits the leader. It
    /// also decides the details of the fault.
    pub(crate) number: u64,
    /// The fault-free time before this step.
    pub(crate) pause: Duration,
    /// The minimum duration of the fault.
    pub(crate) duration: Duration,
    /// The faults of all links during this step.
    pub(crate) links: Option<Change>,
    /// How much longer every sync of every node takes during this step.
    pub(crate) sync_delay: Option<Duration>,
}

impl Step {
    /// Adapts the step to a cluster with `count` voters: the smallest cluster adds a member instead of removing one,
    /// and the largest cluster removes a member instead of adding one.
    pub(crate) fn for_voters(mut self, count: usize) -> Step {
        match self.fault {
            Fault::RemoveMember if count <= VOTERS_MIN => self.fault = Fault::AddMember,
            Fault::AddMember if count >= VOTERS_MAX => self.fault = Fault::RemoveMember,
            _ => {}
        }
        self
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.fault)?;
        if let Some(Change { delay_us, loss, rate_bytes_per_s, .. }) = &self.links {
            let (delay_ms, loss) = (delay_us.unwrap_or_default() / 1000, loss.unwrap_or_default());
            write!(f, ", links with {delay_ms} ms, {loss} loss")?;
            rate_bytes_per_s.map_or(Ok(()), |rate| write!(f, " and {} kB/s", rate / 1000))?;
        }
        self.sync_delay.map_or(Ok(()), |delay| write!(f, ", syncs {delay:?} longer"))
    }
}

/// Returns the endless sequence of steps for a seed. Every fault occurs once before any fault repeats. In a long run,
/// every second kill is a long outage.
pub(crate) fn steps(seed: u64, profile: Profile) -> impl Iterator<Item = Step> {
    let mut random = SeededRandom::new(seed);
    let (mut left, mut kills) = (Vec::new(), 0);
    iter::repeat_with(move || {
        if left.is_empty() {
            left = match profile {
                Profile::Changing => Fault::CHANGING.to_vec(),
                Profile::Long => Fault::LONG.to_vec(),
            };
        }
        let fault = left.swap_remove(random.below(left.len() as u64) as usize);
        kills += u32::from(fault == Fault::Kill);
        let is_long = profile == Profile::Long && fault == Fault::Kill && kills % 2 == 1;
        draw(if is_long { Fault::LongOutage } else { fault }, &mut random)
    })
}

fn draw(fault: Fault, random: &mut SeededRandom) -> Step {
    let mut millis = |least: u64, most: u64| Duration::from_millis(least + random.below(most - least));
    let (pause, duration, sync_delay) = (millis(500, 2_000), millis(100, 4_000), millis(5, 1_000));
    let links = Change {
        delay_us: Some(random.below(30) * 1000),
        jitter_us: Some(random.below(5) * 1000),
        loss: Some(Share::from_permille(random.below(50) as u16)),
        rate_bytes_per_s: (random.below(2) == 0).then(|| 1_000_000 + random.below(9_000_000)),
        ..Change::default()
    };
    Step {
        fault,
        at_leader: random.below(2) == 0,
        number: random.next_u64(),
        pause,
        duration,
        links: (random.below(3) == 0).then_some(links),
        sync_delay: (random.below(4) == 0).then_some(sync_delay),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_seed_repeats_its_steps_and_another_has_others() {
        let first = |seed| steps(seed, Profile::Changing).take(50).collect::<Vec<_>>();
        assert_eq!(first(7), first(7));
        assert_ne!(first(7), first(8));
    }

    #[test]
    fn every_fault_comes_before_any_comes_again() {
        let count = Fault::CHANGING.len();
        for turn in 0..3 {
            let faults: BTreeSet<Fault> =
                steps(1, Profile::Changing).skip(turn * count).take(count).map(|step| step.fault).collect();
            assert_eq!(faults.len(), count);
        }
    }
}

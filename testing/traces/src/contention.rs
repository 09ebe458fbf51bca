//! Adds faults that make leaders change while slots are open.
//!
//! Under a light load, a new leader rarely inherits a value, and almost never finds a hole or two values in one slot.
//! Rules such as those of phase 1 in Multi-Paxos matter only in these cases.

use std::time::Duration;

use consensus_api::SeededRandom;
use simulator::faults::plan::{Burst, FAULTS, Fault, FaultPlan, PlannedFault, Target};
use simulator::schedule::Knobs;
use simulator::world::Shape;

const LOSS_PERMILLE_MIN: u64 = 100;
const SPIKES_PERMILLE: u64 = 30;
const BURST: Burst = Burst { commands: 3, value_bytes: 1 };
const SHAPES: [Shape; 4] = [Shape::Isolate, Shape::Minority, Shape::NoInbound, Shape::NoOutbound];

/// In each turn the leader gets a few commands, and another node campaigns. In half of the turns the leader's links
/// hold their packets, which then arrive in a later ballot.
pub(crate) fn add(seed: u64, knobs: &mut Knobs, plan: &mut FaultPlan) {
    knobs.links.loss_permille = knobs.links.loss_permille.max(LOSS_PERMILLE_MIN);
    (knobs.links.spikes_permille, knobs.links.in_order) = (SPIKES_PERMILLE, false);
    let mut random = SeededRandom::new(seed);
    let turn = Duration::from_millis(knobs.election_timeout_ms);
    let mut faults = Vec::new();
    for start in (0..).map(|count: u32| turn * count).take_while(|start| *start + 2 * turn < FAULTS) {
        let clog = SHAPES.get(random.below(2 * SHAPES.len() as u64) as usize);
        let clog_time = turn / 2 + Duration::from_millis(random.below(3 * knobs.election_timeout_ms / 2));
        faults.extend(clog.map(|shape| (start, clog_time, Fault::Clog(Target::Leader, *shape))));
        faults.push((start + Duration::from_millis(1), Duration::ZERO, Fault::Burst(Target::Leader, BURST)));
        let rival = Target::Follower(random.below(knobs.nodes));
        faults.push((start + Duration::from_millis(2 + random.below(10)), Duration::ZERO, Fault::Campaign(rival)));
    }
    let first = plan.faults.iter().map(|planned| planned.number + 1).max().unwrap_or(0);
    for (number, (at, duration, fault)) in (first..).zip(faults) {
        plan.faults.push(PlannedFault { number, at, duration, fault, seed: random.next_u64(), required: false });
    }
}

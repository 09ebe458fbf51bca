//! Faults that arrive gradually. Each step doubles the severity, so an engine that adapts to the last step may never
//! notice the whole fault.

use std::time::Duration;

use consensus_api::NodeId;

use super::ActiveFaults;
use crate::faults::plan::{Degradation, Fault, PlannedFault};
use crate::network::Impairment;
use crate::trace::Event;
use crate::world::World;

impl ActiveFaults {
    /// Returns the minimum duration of a sync that gradual faults impose on this node.
    pub(crate) fn degraded_sync(&self, node: NodeId) -> Duration {
        let of_node = self.active.values().filter(|active| active.node == Some(node));
        let syncs = of_node.filter_map(|active| match active.planned.fault {
            Fault::Gradual(_, Degradation::Sync(last)) => Some(last / (1 << active.steps_left)),
            _ => None,
        });
        syncs.max().unwrap_or_default()
    }
}

impl World {
    /// Takes the next step of a gradual fault. Returns false if the fault is not active, or has taken its last step.
    pub fn worsen(&mut self, planned: &PlannedFault) -> bool {
        let active = self.faults.active.get_mut(&planned.number);
        let Some(active) = active.filter(|active| active.steps_left > 0) else { return false };
        active.steps_left -= 1;
        let node = active.node;
        self.impair_links(planned.number);
        self.record(Event::FaultWorsened(node));
        true
    }

    /// Gives the links of a gradual fault the impairment of its current step.
    pub(super) fn impair_links(&mut self, number: u64) {
        let Some(active) = self.faults.active.get(&number) else { return };
        let halvings = active.steps_left;
        let impairment = match active.planned.fault {
            Fault::Gradual(_, Degradation::Delay(_, last)) => Impairment::Delay(last / (1 << halvings)),
            Fault::Gradual(_, Degradation::LossPermille(_, last)) => Impairment::LossPermille(last >> halvings),
            Fault::Gradual(_, Degradation::BytesPerSecond(_, last)) => Impairment::BytesPerSecond(last << halvings),
            _ => return,
        };
        active.links.iter().for_each(|link| self.network.impair(*link, number, impairment));
    }
}

//! The reports by which nodes keep their logs for peers that catch up.
//!
//! The driver sends a report once a second. Here the interval is the offer timeout, which is a second by default and
//! scales with the run's timing. A report is no packet: it arrives at once, unless the link is cut or clogged.

use consensus_api::NodeId;

use crate::world::World;

impl World {
    /// Sends a node's position to the members, if its report is due.
    pub(super) fn report_position(&mut self, id: NodeId) {
        let (now, interval) = (self.now, self.config.snapshots.transfer.offer_timeout);
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let local = node.local(now);
        let Some(process) = node.process.as_mut().filter(|it| now.since(it.snapshots.reported_at) >= interval) else {
            return;
        };
        let (applied, members) = (process.applied_by_tables(), process.core.status().membership);
        let snapshots = &mut process.snapshots;
        snapshots.reported_at = now;
        snapshots.manager.applied(applied);
        let position = snapshots.manager.report(local, snapshots.policy.growth());
        for peer in members.peers_of(id) {
            let is_blocked = self.network.is_cut(id, peer) || self.network.is_clogged(id, peer);
            if is_blocked || !self.is_running(peer) || !self.is_connected(id, peer) {
                continue;
            }
            let Some(node) = self.nodes.get_mut(&peer) else { continue };
            let local = node.local(now);
            let Some(process) = node.process.as_mut() else { continue };
            let applied = process.applied_by_tables();
            process.snapshots.manager.applied(applied);
            process.snapshots.manager.on_position(local, id, position);
        }
    }
}

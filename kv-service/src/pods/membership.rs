//! Keeps the members equal to the set while a pod serves.
//!
//! The leader removes the members beyond the size of the set, so a pod that is down leaves too. A pod that is stopped
//! for that reason votes until it is removed, because the removal may need its vote. A size of zero only stops the
//! cluster. A set of a fixed size removes no member, because its pods disagree while that size is changed.

use std::time::Duration;

use consensus_api::{ClusterId, NodeId, ReplicaStatus};
use kv_client::protocol::MemberReply;
use kv_core::Service;
use tokio::time::{Instant, sleep, timeout};

use super::decision::Record;
use super::kubernetes::ApiError;
use super::names::PodNames;
use super::{POLL_INTERVAL, Pod, Set, Warning};

/// How long a pod that is stopped waits for its removal. Kubernetes kills a pod after 30 seconds by default.
const LEAVE_TIME_MAX: Duration = Duration::from_secs(20);
/// How long a surplus member stays, so that clients have left its pod. It covers the chart's pause before SIGTERM.
const REMOVAL_DELAY: Duration = Duration::from_secs(6);
const RECORD_POLL_INTERVAL: Duration = Duration::from_secs(5);

impl Pod {
    /// Keeps the record of the cluster, and removes members while this node leads. Completes with the reason once the pod
    /// must decide again how it starts.
    pub(crate) async fn until_obsolete(&self, service: &Service) -> &'static str {
        tokio::select! {
            () = self.shrink(service) => unreachable!("the loop has no end"),
            () = self.until_removed(service) => "this node was removed, but its pod belongs to the set",
            () = self.until_replaced(service.settings().identity.cluster_id) => "the set has another cluster",
        }
    }

    async fn until_removed(&self, service: &Service) {
        let (status, mut warning) = (service.status(), Warning::default());
        loop {
            sleep(POLL_INTERVAL).await;
            if is_in_contact(service) {
                continue;
            }
            let Ok(size) = self.size().await else { continue };
            if self.names.ordinal < size && self.is_removed(service, size).await {
                return;
            }
            let members = status.members(&status.replica().engine);
            let last = members.iter().filter_map(|member| self.names.ordinal_of(&member.address)).max();
            if let Some(last) = last.filter(|last| self.names.ordinal < size && *last >= size) {
                let needed = last + 1;
                warning.log(&format!("there is no leader, and pod {last} is a member; scale the set back to {needed}"));
            }
        }
    }

    /// Writes the record again if it was deleted. Completes once it names another cluster.
    async fn until_replaced(&self, cluster: ClusterId) {
        loop {
            match self.record().await {
                // A failed write is repeated in the next round.
                Ok(Record::Absent) => drop(self.replace_record(Record::Absent, cluster).await),
                Ok(record) if record.names_other_than(cluster) => return,
                Ok(_) | Err(_) => {}
            }
            sleep(RECORD_POLL_INTERVAL).await;
        }
    }

    /// Waits for the removal of this node, if its pod is stopped because the set has shrunk, or may have shrunk.
    pub(crate) async fn leave_if_shrunk(&self, service: &Service) {
        let leaving = async {
            loop {
                match self.size().await {
                    Ok(size) if !(1..=self.names.ordinal).contains(&size) => return,
                    Ok(size) if self.is_removed(service, size).await => return,
                    Err(_) if self.names.ordinal == 0 => return,
                    _ => sleep(POLL_INTERVAL / 4).await,
                }
            }
        };
        if timeout(LEAVE_TIME_MAX, leaving).await.is_err() {
            tracing::warn!("this pod stops as a member; the leader removes it once the remaining pods are healthy");
        }
    }

    /// Asks the pods that stay. This node's own log could show a removal that they have not received yet.
    async fn is_removed(&self, service: &Service, size: usize) -> bool {
        let identity = service.settings().identity;
        self.survey(size).await.excludes(identity.cluster_id, identity.node, identity.store)
    }

    /// Never returns.
    async fn shrink(&self, service: &Service) {
        if matches!(self.set, Set::Fixed(_)) {
            return std::future::pending().await;
        }
        let (mut warning, mut surplus_since) = (Warning::default(), None);
        loop {
            match self.surplus_member(service).await {
                Ok(None) => surplus_since = None,
                Ok(Some(_)) if surplus_since.get_or_insert_with(Instant::now).elapsed() < REMOVAL_DELAY => {}
                Ok(Some(id)) => {
                    tracing::info!(node = id, "removing a member, because the set has shrunk");
                    let Err(error) = self.remove(&self.endpoint(self.names.ordinal), id).await else { continue };
                    warning.log(&format!("node {id} is not removed yet: {error}"));
                }
                Err(error) => warning.log(&error.to_string()),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the member to remove next, if this node leads.
    async fn surplus_member(&self, service: &Service) -> Result<Option<u64>, ApiError> {
        let status = service.status();
        if status.leader() != Some(service.settings().identity.node) {
            return Ok(None);
        }
        let size = self.size().await?;
        let is_connected = |member: &MemberReply| status.is_connected(NodeId(member.id));
        Ok(next_removal(&self.names, size, &status.members(&status.replica().engine), is_connected))
    }
}

/// Returns whether this node knows a leader, and counts itself as a member.
fn is_in_contact(service: &Service) -> bool {
    let (status, node) = (service.status(), service.settings().identity.node);
    let ReplicaStatus { engine, .. } = status.replica();
    status.leader().is_some() && status.members(&engine).iter().any(|member| member.id == node.0)
}

/// Returns the next member to remove from a set of this size. Members outside of the set's names stay.
///
/// No removal may cost the quorum. So a majority of the voters that stay must be connected, and members that are down
/// go first: of five voters with pods 0 and 3 down, removing pod 4 would leave two running voters of four.
fn next_removal(
    names: &PodNames,
    size: usize,
    members: &[MemberReply],
    is_connected: impl Fn(&MemberReply) -> bool,
) -> Option<u64> {
    let leaves = |member: &&MemberReply| size > 0 && names.ordinal_of(&member.address).is_some_and(|at| at >= size);
    let staying: Vec<_> = members.iter().filter(|member| member.voter && !leaves(member)).collect();
    let has_majority = 2 * staying.iter().filter(|member| is_connected(member)).count() > staying.len();
    let next = members.iter().filter(leaves).min_by_key(|member| is_connected(member))?;
    has_majority.then_some(next.id)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Returns the next removal among the pods 0 to 4, whose ids are their ordinals, and a member elsewhere.
    fn removal(size: usize, down: &[u64]) -> Option<u64> {
        let member = |id: u64| MemberReply {
            id,
            address: if id < 5 { format!("db-{id}:7") } else { "other-9:7".into() },
            http: None,
            store: String::new(),
            voter: id < 5,
            outgoing: false,
            priority: 0,
            matched_index: None,
            behind: None,
        };
        let members = [0, 1, 2, 3, 4, 9].map(member);
        next_removal(&PodNames::parse("db-0:7").unwrap(), size, &members, |member| !down.contains(&member.id))
    }

    #[test]
    fn only_members_beyond_the_size_are_removed_and_never_at_the_cost_of_the_quorum() {
        assert_eq!([removal(5, &[]), removal(0, &[]), removal(4, &[])], [None, None, Some(4)]);
        assert_eq!([removal(3, &[0, 3]), removal(3, &[0, 4])], [Some(3), Some(4)]);
        assert_eq!(removal(3, &[0, 1]), None);
    }
}

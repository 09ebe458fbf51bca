//! Faults and changes during an open loop.

use std::time::Duration;

use benches::BoxError;
use bytes::Bytes;
use kv_client::protocol::{MembersReply, StatusReply, SwitchRequest};
use kv_client::{HttpClient, WriteOptions};
use serde::{Deserialize, Serialize};
use udp_fault_proxy::Change;

use crate::cluster::Cluster;
use crate::plan::Case;

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Event {
    /// Cuts all links except those between these pairs of nodes. Before that, `outdated` misses a put.
    Partition {
        keep: Vec<[u64; 2]>,
        outdated: Option<u64>,
    },
    /// The leader's syncs hang. Lasts until another node leads.
    HangDisk,
    /// The leader transfers its leadership by itself. Lasts until another node leads.
    Handover,
    /// A learner that has caught up becomes a voter.
    Promote,
    Remove(u64),
    /// Switches to the other engine.
    Switch,
}

impl Event {
    /// Returns when the client's node has seen the change complete.
    pub(crate) async fn perform(&self, case: &Case, cluster: &Cluster) -> Result<(), BoxError> {
        let (processes, leader, client) = (&cluster.processes, cluster.leader, cluster.id(case.client)?);
        let votes = |members: &MembersReply, id| members.members.iter().any(|member| member.id == id && member.voter);
        let has_new_leader = |status: &StatusReply| status.leader_id.is_some_and(|id| id != leader);
        match self {
            Event::Partition { keep, outdated } => {
                if let Some(node) = outdated {
                    miss_put(*node, case, cluster).await?;
                }
                cluster.change_links(&Change::cut(true), |one, other| {
                    !keep.contains(&[one, other]) && !keep.contains(&[other, one])
                })?;
            }
            Event::HangDisk => {
                cluster.disk.as_ref().ok_or("this disk cannot hang")?.hang_syncs()?;
                processes.wait_status(client, has_new_leader).await?;
            }
            Event::Handover => {
                processes.wait_status(client, has_new_leader).await?;
            }
            Event::Promote => {
                processes.promote(case.nodes + 1, client).await?;
                processes.wait_members(client, |members| votes(members, case.nodes + 1)).await?;
            }
            Event::Remove(node) => {
                let id = cluster.id(*node)?;
                processes.remove(id, client).await?;
                processes.wait_members(client, |members| !votes(members, id)).await?;
            }
            Event::Switch => {
                let operator = HttpClient::new([processes.http(leader)])?;
                let engine = operator.engine(TIMEOUT).await?.can_switch_to.ok_or("this engine cannot switch")?;
                operator.switch_engine(&SwitchRequest { engine, ..SwitchRequest::default() }, TIMEOUT).await?;
                processes.wait_status(client, |status| status.era > 0 && status.leader_id.is_some()).await?;
            }
        }
        Ok(())
    }
}

/// Partitions a node from the leader, and waits until all other nodes have a longer log.
async fn miss_put(node: u64, case: &Case, cluster: &Cluster) -> Result<(), BoxError> {
    let (processes, outdated) = (&cluster.processes, cluster.id(node)?);
    cluster.change_links(&Change::cut(true), |one, other| (one, other) == (case.leader.unwrap_or(1), node))?;
    HttpClient::new([processes.http(cluster.leader)])?.put(b"missed", Bytes::new(), WriteOptions::default()).await?;
    let last_index = processes.wait_status(outdated, |_| true).await?.last_index;
    for id in processes.others(outdated) {
        processes.wait_status(id, |status| status.last_index > last_index).await?;
    }
    Ok(())
}

//! Faults and changes during a load, and the backlog that prepares them.

use std::time::{Duration, Instant};

use compare::BoxError;
use futures_util::{StreamExt, TryStreamExt, stream};
use kv_client::protocol::{MemberRequest, MembersReply, StatusReply, SwitchRequest};
use kv_relay::Change;
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::time::{interval, sleep, sleep_until};

use super::cluster::Cluster;
use crate::hosts::Signal;
use crate::plan::{Backlog, Case, Event};

/// With two puts of the backlog in flight, the leader is still sending a value when the event happens.
const BACKLOG_IN_FLIGHT: usize = 2;

pub(super) async fn write_backlog(backlog: Backlog, cluster: &mut Cluster<'_>) -> Result<(), BoxError> {
    let Backlog { puts, value_bytes, absent, partitioned } = backlog;
    let absent = absent.map(|node| cluster.id(node));
    // The load generator has already written its keys, and those entries are no part of the backlog.
    let index_before = cluster.wait_status(cluster.leader, |_| true).await?.commit_index;
    if let Some(id) = absent {
        cluster.signal(id, Signal::Kill).await?;
    }
    if let Some(node) = partitioned {
        cluster.change_links(&Change::cut(true), |one, _| one == node)?;
    }
    let writes = stream::iter(0_usize..).map(|number| cluster.put(format!("backlog-{number}"), value_bytes));
    writes.buffer_unordered(BACKLOG_IN_FLIGHT).take(puts).try_collect::<()>().await?;
    if let Some(id) = absent {
        cluster.start_node(id).await?;
        let status = cluster.wait_status(id, |status| status.leader_id == Some(cluster.leader)).await?;
        if status.commit_index > index_before + puts as u64 / 2 {
            return Err(format!("node {id} has caught up before the event; raise puts").into());
        }
    }
    Ok(())
}

/// Raises the delay step by step if the case's event has a ramp. Runs during the warm-up, and ends with it.
pub(super) async fn ramp_up(cluster: &Cluster<'_>) -> Result<(), BoxError> {
    let case = cluster.setup.case;
    let Some(Event::Delay { nodes, delay_us, ramp: Some(ramp) }) = &case.event else { return Ok(()) };
    let mut due = Instant::now() + Duration::from_millis(case.warmup_ms - ramp.duration_ms(*delay_us));
    for step_us in ramp.delays_us(*delay_us) {
        sleep_until(due.into()).await;
        cluster.delay_only(nodes, step_us)?;
        due += Duration::from_millis(ramp.doubling_ms);
    }
    Ok(())
}

/// Performs an event. If it is a change that the cluster must complete, waits until the client's node has seen it
/// complete, and returns its duration. A slow minority keeps changing until the caller drops the future.
pub(super) async fn perform(event: &Event, cluster: &mut Cluster<'_>) -> Result<Option<Duration>, BoxError> {
    if cluster.setup.case.backlog.is_some_and(|backlog| backlog.partitioned.is_some()) {
        cluster.heal()?;
    }
    match *event {
        Event::Kill(node) => cluster.signal(cluster.id(node), Signal::Kill).await?,
        Event::Restart { node, after_ms } => {
            cluster.signal(cluster.id(node), Signal::Kill).await?;
            sleep(Duration::from_millis(after_ms)).await;
            cluster.start_node(cluster.id(node)).await?;
        }
        Event::Pause { node, for_ms } => {
            cluster.signal(cluster.id(node), Signal::Pause).await?;
            sleep(Duration::from_millis(for_ms)).await;
            cluster.signal(cluster.id(node), Signal::Resume).await?;
        }
        Event::Partition { ref keep, outdated } => {
            if let Some(node) = outdated {
                miss_put(node, cluster).await?;
            }
            let is_kept = |one, other| keep.contains(&[one, other]) || keep.contains(&[other, one]);
            cluster.change_links(&Change::cut(true), |one, other| !is_kept(one, other))?;
        }
        Event::Delay { ref nodes, delay_us, .. } => cluster.delay_only(nodes, delay_us)?,
        Event::SlowMinority { delay_us, every_ms } => rotate_slow_minority(cluster, delay_us, every_ms).await?,
        Event::HangDisk | Event::Handover | Event::Promote | Event::Remove(_) | Event::Switch => {
            let since = Instant::now();
            change(event, cluster).await?;
            return Ok(Some(since.elapsed()));
        }
    }
    Ok(None)
}

async fn rotate_slow_minority(cluster: &Cluster<'_>, delay_us: u64, every_ms: u64) -> Result<(), BoxError> {
    let (case, mut turns) = (cluster.setup.case, interval(Duration::from_millis(every_ms)));
    for turn in 0..usize::MAX {
        turns.tick().await;
        let mut leaders = Vec::new();
        for node in 1..=case.nodes {
            if cluster.leads(cluster.id(node)).await? {
                leaders.push(node);
            }
        }
        cluster.delay_only(&slow_minority(case, leaders, turn), delay_us)?;
    }
    Ok(())
}

/// Returns the largest minority for one turn: the nodes that claim to lead, and then the other nodes in rotation.
///
/// The node that the case names as `client` is never chosen, because no protocol can hide that node's own delay.
fn slow_minority(case: &Case, leaders: Vec<u64>, turn: usize) -> Vec<u64> {
    let others: Vec<u64> =
        (1..=case.nodes).filter(|node| !leaders.contains(node) && case.client != Some(*node)).collect();
    let rotated = others.iter().copied().cycle().skip(turn % others.len().max(1)).take(others.len());
    let leaders = leaders.into_iter().filter(|node| case.client != Some(*node));
    leaders.chain(rotated).take((case.nodes as usize - 1) / 2).collect()
}

async fn change(event: &Event, cluster: &Cluster<'_>) -> Result<(), BoxError> {
    let (leader, client) = (cluster.leader, cluster.client());
    match *event {
        Event::Promote => {
            let id = cluster.setup.case.nodes + 1;
            let request = json!(MemberRequest { id, ..MemberRequest::default() });
            cluster.call::<IgnoredAny>(client, "POST", "/v1/members", Some(request)).await?;
            wait_for_vote(cluster, id, true).await
        }
        Event::Remove(node) => {
            let id = cluster.id(node);
            cluster.call::<IgnoredAny>(client, "DELETE", &format!("/v1/members/{id}"), None).await?;
            wait_for_vote(cluster, id, false).await
        }
        Event::Switch => {
            let engine = if cluster.setup.subject.engine == "raft" { "paxos" } else { "raft" }.to_owned();
            let request = json!(SwitchRequest { engine, ..SwitchRequest::default() });
            cluster.call::<IgnoredAny>(leader, "POST", "/v1/engine", Some(request)).await?;
            cluster.wait_status(client, |status| status.era > 0 && status.leader_id.is_some()).await.map(drop)
        }
        _ => {
            cluster.disk.as_ref().map(|(disk, _)| disk.hang_syncs()).transpose()?;
            let has_new_leader = |status: &StatusReply| status.leader_id.is_some_and(|id| id != leader);
            cluster.wait_status(client, has_new_leader).await.map(drop)
        }
    }
}

/// Waits until the client's node knows whether a node votes, and no change is in progress.
async fn wait_for_vote(cluster: &Cluster<'_>, id: u64, votes: bool) -> Result<(), BoxError> {
    let check = async || {
        let reply: MembersReply = cluster.call(cluster.client(), "GET", "/v1/members", None).await?;
        let is_voter = reply.members.iter().any(|member| member.id == id && member.voter);
        Ok((!reply.changing && is_voter == votes).then_some(()))
    };
    cluster.wait(check).await
}

/// Partitions a node from the leader, and waits until all other nodes have a longer log.
async fn miss_put(node: u64, cluster: &Cluster<'_>) -> Result<(), BoxError> {
    let (leader, outdated) = (cluster.setup.case.leader.unwrap_or(1), cluster.id(node));
    cluster.change_links(&Change::cut(true), |one, other| (one, other) == (leader, node))?;
    cluster.put("missed".to_owned(), 0).await?;
    let last_index = cluster.wait_status(outdated, |_| true).await?.last_index;
    for id in cluster.running().into_iter().filter(|id| *id != outdated) {
        cluster.wait_status(id, |status| status.last_index > last_index).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_minority_follows_the_leader_rotates_and_spares_the_client() {
        let case = Case { nodes: 5, client: Some(2), ..Case::default() };
        assert_eq!([0, 1, 2, 3].map(|turn| slow_minority(&case, vec![1], turn)), [[1, 3], [1, 4], [1, 5], [1, 3]]);
        assert_eq!(slow_minority(&case, vec![4], 0), [4, 1]);
        assert_eq!(slow_minority(&case, vec![2], 3), [5, 1]);
        assert_eq!(slow_minority(&Case { client: None, ..case }, vec![2], 0), [2, 1]);
    }
}

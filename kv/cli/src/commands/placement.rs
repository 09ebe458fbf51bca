//! Describes what the nodes have measured: their round trips, the choice of the leader, and their clocks.

use std::collections::BTreeSet;

use kv_client::protocol::StatusReply;

use super::output::table;

/// Returns a table of the round trips in milliseconds, and a sentence on the leader.
pub(super) fn describe(statuses: &[&StatusReply]) -> String {
    let nodes: BTreeSet<u64> = statuses.iter().flat_map(|status| &status.members).map(|member| member.id).collect();
    // A deposed leader may not have noticed that yet.
    let leaders = statuses.iter().filter(|status| status.placement.leader_reason.is_some());
    let leader = leaders.max_by_key(|status| (status.era, status.ballot.round));
    let millis = |micros: Option<&u64>| micros.map_or("-".to_owned(), |us| format!("{:.1}", *us as f64 / 1000.0));
    let head = nodes.iter().map(|node| format!("\tto {node}")).collect::<String>();
    let mut rows = vec![format!("node{head}\tmean put if it led")];
    for status in statuses {
        let round_trips = nodes.iter().map(|node| millis(status.placement.round_trips_us.get(node)));
        let put = millis(leader.and_then(|leader| leader.placement.put_latencies_us.get(&status.node_id)));
        rows.push(format!("{}\t{}\t{put}", status.node_id, Vec::from_iter(round_trips).join("\t")));
    }
    let reason = leader.and_then(|leader| Some((leader.node_id, leader.placement.leader_reason.as_ref()?)));
    let sentence = reason.map_or("No leader has responded with a reason.".to_owned(), |(node, reason)| {
        format!("Node {node} leads because {reason}.")
    });
    let legend = "Round trips in ms. Followers measure them only while the leader has a voter more than 5 ms away.";
    format!("\n{legend}\n{}\n{sentence}", table(rows).trim_end())
}

/// Returns a warning if the node's local reads have to ask a quorum.
pub(super) fn clock_warning(status: &StatusReply) -> Option<String> {
    let (node, clock) = (status.node_id, status.local_reads.as_ref()?.clock.as_str());
    let remedy = "check that chrony or ntpd keeps its error below half of local-reads-clock-skew-ms";
    (!matches!(clock, "trusted" | "starting"))
        .then(|| format!("node {node}: the clock is {clock}, so local reads ask a quorum; {remedy}"))
}

//! ZooKeeper as a subject: its settings, its state, and the check that it syncs. Its nodes respond to commands of four
//! letters at their client port.

use std::time::{Duration, Instant};

use compare::BoxError;

use super::cluster::Cluster;
use super::load;
use super::metrics::Metrics;
use super::operator::PROBE_TIMEOUT;
use crate::figure::Figure;
use crate::hosts::Request;
use crate::plan::Case;
use crate::results::Point;

/// How long a new cluster runs the loads of its cases before they are measured.
const WARM_UP: Duration = Duration::from_secs(60);

/// All settings that affect the speed have their default values.
const SETTINGS: [&str; 6] = [
    "tickTime=2000",
    // A cluster is paused between its rounds, and must not take that for a failure.
    "initLimit=10000",
    "syncLimit=10000",
    // By default, one address may have only 60 connections.
    "maxClientCnxns=0",
    "admin.enableServer=false",
    "4lw.commands.whitelist=srvr,mntr",
];

impl Cluster<'_> {
    /// Returns the arguments of the program that `scripts/get-zookeeper` creates: the id, and the lines of `zoo.cfg`.
    pub(super) fn zookeeper_flags(&self, id: u64) -> Vec<String> {
        let client = self.nodes[&id].http;
        let mut flags =
            vec![id.to_string(), format!("clientPortAddress={}", client.ip()), format!("clientPort={}", client.port())];
        flags.extend(self.nodes.iter().map(|(id, node)| format!("server.{id}={}:{}", node.peer, node.etcd.port())));
        flags.into_iter().chain(SETTINGS.map(String::from)).collect()
    }

    /// Returns whether a node leads, or `None` if it serves no clients yet.
    pub(super) async fn zookeeper_leads(&self, id: u64) -> Result<Option<bool>, BoxError> {
        let status = self.ask_zookeeper(id, "srvr").await?.unwrap_or_default();
        Ok(status.lines().find_map(|line| line.strip_prefix("Mode: ")).map(|mode| mode != "follower"))
    }

    /// Returns a node's number of syncs, under the name that the engines give it.
    pub(super) async fn zookeeper_metrics(&self, id: u64) -> Result<Option<Metrics>, BoxError> {
        let values = self.ask_zookeeper(id, "mntr").await?;
        Ok(values.map(|text| Metrics::parse(&text.replace("zk_cnt_fsynctime\t", "quorate_log_syncs_total "))))
    }

    async fn ask_zookeeper(&self, id: u64, command: &str) -> Result<Option<String>, BoxError> {
        let (node, text) = (&self.nodes[&id], command.to_owned());
        node.host.request(Request::Exchange { address: node.http, text, timeout: PROBE_TIMEOUT }).await
    }
}

/// Lets Java compile the code that these cases use. Aging alone does not, because it has few connections and no gets.
pub(super) async fn warm_up<'a>(cluster: &mut Cluster<'a>, cases: &'a [Case]) -> Result<(), BoxError> {
    eprintln!("  {}: warming the JVM", cluster.setup.subject.name);
    let end = Instant::now() + WARM_UP;
    for case in cases.iter().cycle().take_while(|_| Instant::now() < end) {
        cluster.setup.case = case;
        load::measure(cluster).await?;
    }
    Ok(())
}

/// Fails unless a majority of the nodes can have synced every put. One sync covers at most the `in_flight` operations.
pub(super) fn check_syncs(point: &Point, nodes: u64, in_flight: u64) -> Result<(), String> {
    let figure = |figure| point.figures.get(&figure).copied().unwrap_or(0.0);
    let syncs = (figure(Figure::SyncsPerOperation) * figure(Figure::Operations)).round() as u64;
    let puts: u64 = point.histograms.get("put").into_iter().flat_map(|counts| counts.values()).sum();
    // The counters are read a little after the window begins, so they may miss a few syncs.
    if 10 * syncs >= 9 * (nodes / 2 + 1) * (puts / in_flight) {
        return Ok(());
    }
    Err(format!("ZooKeeper has synced only {syncs} times for {puts} puts; remove the flag that turns its syncs off"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_fails_unless_a_majority_has_synced_its_puts() {
        let is_accepted = |syncs_per_put: f64, in_flight| {
            let mut point = Point::default();
            point.figures.extend([(Figure::Operations, 1600.0), (Figure::SyncsPerOperation, syncs_per_put)]);
            point.histograms.entry("put".to_owned()).or_default().insert(500, 1600);
            check_syncs(&point, 3, in_flight).is_ok()
        };
        assert!(is_accepted(3.0, 1) && is_accepted(2.0, 1) && is_accepted(0.125, 16));
        assert!(!is_accepted(1.0, 1) && !is_accepted(0.0, 16));
    }
}

//! Observes and operates the nodes of a cluster, through the supervisors of their hosts.
//!
//! Every wait fails at once if a node has exited by itself. The caller limits its time.

use std::time::Duration;

use compare::BoxError;
use futures_util::future::try_join_all;
use kv_client::protocol::{RoleReply, StatusReply};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use super::metrics::Metrics;
use crate::hosts::Request;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The interval between campaigns. The first campaign fails if the connections are not ready.
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(200);
/// The time limit of a probe. A saturated node may take seconds to respond.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

impl Cluster<'_> {
    /// Waits until all nodes follow the leader that the case asks for, and returns its id.
    pub(super) async fn elect(&self) -> Result<u64, BoxError> {
        if !self.setup.subject.is_engine() {
            return self.wait_for_other_system().await;
        }
        let Some(wanted) = self.setup.case.leader else { return self.wait_in_sync().await };
        for id in self.running() {
            self.wait_status(id, |_| true).await?;
        }
        // A campaign avoids the wait for the first election timeout.
        while self.wait_status(wanted, |_| true).await?.leader_id.is_none() {
            // Both can fail at first. The loop sees the outcome.
            let _ = self.campaign(wanted).await;
            let _ = timeout(CAMPAIGN_INTERVAL, self.wait_for_leader()).await;
        }
        self.wait(async || {
            let leader = self.wait_in_sync().await?;
            if leader != wanted {
                // The transfer is refused while the node is behind. The next attempt sees the outcome.
                let _ =
                    self.call::<IgnoredAny>(leader, "POST", &format!("/v1/leader/transfer?to={wanted}"), None).await;
            }
            Ok((leader == wanted).then_some(leader))
        })
        .await
    }

    /// Waits until every node of etcd or ZooKeeper has a leader, and returns its id.
    async fn wait_for_other_system(&self) -> Result<u64, BoxError> {
        for id in self.running() {
            let has_leader = |metrics: Metrics| metrics.get("etcd_server_has_leader") == Some(1.0);
            self.wait(async || match self.setup.subject.is_zookeeper() {
                true => Ok(self.zookeeper_leads(id).await?.map(drop)),
                false => Ok(self.try_metrics(id).await?.is_some_and(has_leader).then_some(())),
            })
            .await?;
        }
        self.wait_for_leader().await
    }

    /// Returns whether a node considers itself the leader.
    pub(super) async fn leads(&self, id: u64) -> Result<bool, BoxError> {
        if self.setup.subject.is_zookeeper() {
            return Ok(self.zookeeper_leads(id).await? == Some(true));
        }
        Ok(match self.setup.subject.is_etcd() {
            true => self.try_metrics(id).await?.is_some_and(|it| it.get("etcd_server_is_leader") == Some(1.0)),
            false => self.status(id).await?.is_some_and(|status| status.role == RoleReply::Leader),
        })
    }

    async fn wait_for_leader(&self) -> Result<u64, BoxError> {
        self.wait(async || {
            for id in self.running() {
                if self.leads(id).await? {
                    return Ok(Some(id));
                }
            }
            Ok(None)
        })
        .await
    }

    /// Waits until all running nodes follow one leader and have applied everything that it had committed. Returns the
    /// leader.
    pub(super) async fn wait_in_sync(&self) -> Result<u64, BoxError> {
        self.wait(async || {
            let leader = self.wait_for_leader().await?;
            let Some(goal) = self.status(leader).await?.map(|status| status.commit_index) else { return Ok(None) };
            let statuses = try_join_all(self.running().into_iter().map(|id| self.status(id))).await?;
            let in_sync = |status: StatusReply| status.leader_id == Some(leader) && status.applied_index >= goal;
            Ok(statuses.into_iter().all(|status| status.is_some_and(in_sync)).then_some(leader))
        })
        .await
    }

    /// Waits until a node's status satisfies `is_reached`, and returns the status.
    pub(super) async fn wait_status(
        &self,
        id: u64,
        is_reached: impl Fn(&StatusReply) -> bool,
    ) -> Result<StatusReply, BoxError> {
        self.wait(async || Ok(self.status(id).await?.filter(&is_reached))).await
    }

    /// Repeats a check until it returns a result.
    pub(super) async fn wait<T>(&self, check: impl AsyncFn() -> Result<Option<T>, BoxError>) -> Result<T, BoxError> {
        loop {
            if let Some(found) = check().await? {
                return Ok(found);
            }
            self.check_running().await?;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes a node start an election at once.
    pub(super) async fn campaign(&self, id: u64) -> Result<(), BoxError> {
        self.call::<IgnoredAny>(id, "POST", "/v1/leader/campaign", None).await.map(drop)
    }

    pub(super) async fn call<R: DeserializeOwned>(
        &self,
        id: u64,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<R, BoxError> {
        let (node, method, path) = (&self.nodes[&id], method.to_owned(), path.to_owned());
        node.host.request(Request::Call { address: node.http, method, path, body }).await
    }

    /// Puts a random value at the node that led when the case began.
    pub(super) async fn put(&self, key: String, value_bytes: usize) -> Result<(), BoxError> {
        let node = &self.nodes[&self.leader];
        node.host.execute(Request::Put { address: node.http, key, value_bytes }).await
    }

    /// Returns the metrics of these nodes, in the same order.
    pub(super) async fn metrics(&self, ids: &[u64]) -> Result<Vec<Metrics>, BoxError> {
        let of = async |id: &u64| {
            self.try_metrics(*id).await?.ok_or_else(|| BoxError::from(format!("node {id} does not serve /metrics")))
        };
        try_join_all(ids.iter().map(of)).await
    }

    async fn try_metrics(&self, id: u64) -> Result<Option<Metrics>, BoxError> {
        if self.setup.subject.is_zookeeper() {
            return self.zookeeper_metrics(id).await;
        }
        Ok(self.probe(id, "/metrics").await?.as_deref().map(Metrics::parse))
    }

    /// Returns a node's status, or `None` if the node does not respond.
    async fn status(&self, id: u64) -> Result<Option<StatusReply>, BoxError> {
        Ok(self.probe(id, "/v1/status").await?.as_deref().map(serde_json::from_str).transpose()?)
    }

    async fn probe(&self, id: u64, path: &str) -> Result<Option<String>, BoxError> {
        let node = &self.nodes[&id];
        node.host.request(Request::Probe { address: node.http, path: path.to_owned(), timeout: PROBE_TIMEOUT }).await
    }
}

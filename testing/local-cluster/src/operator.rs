//! Starts a cluster, and waits until it has a leader or another state.
//!
//! Every wait fails at once if a node has exited by itself, and otherwise after ten minutes.

use std::time::{Duration, Instant};

use kv_client::Client;
use kv_client::protocol::{RoleReply, StatusReply};

use crate::cluster::LocalCluster;
use crate::error::ClusterError;

/// The timeout for any change of the cluster. A new node may need to receive gigabytes.
const WAIT_MAX: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

impl LocalCluster {
    /// Starts every stopped node, and waits until all nodes follow one leader.
    ///
    /// # Errors
    /// Fails if a node cannot be started or exits, or if the wait times out.
    pub async fn bootstrap(mut self) -> Result<LocalCluster, ClusterError> {
        self.start_stopped()?;
        self.wait_in_sync().await?;
        Ok(self)
    }

    /// Connects a native client of all nodes, with up to `window` requests in flight.
    ///
    /// # Errors
    /// Fails if no node can be reached within a minute.
    pub async fn client_with_window(&self, window: usize) -> Result<Client, ClusterError> {
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        Ok(self.client_builder(&ids).window(window).request_timeout(REQUEST_TIMEOUT).connect().await?)
    }

    /// Waits until a node considers itself the leader, and returns its id.
    ///
    /// # Errors
    /// Fails if a node exits or the wait times out.
    pub async fn wait_for_leader(&self) -> Result<u64, ClusterError> {
        self.wait("no node leads", async || {
            for id in self.running() {
                if self.status(id).await.is_some_and(|status| status.role == RoleReply::Leader) {
                    return Ok(Some(id));
                }
            }
            Ok(None)
        })
        .await
    }

    /// Waits until all running nodes follow one leader and have applied everything that it had committed. Returns the
    /// leader.
    ///
    /// # Errors
    /// Fails if a node exits or the wait times out.
    pub async fn wait_in_sync(&self) -> Result<u64, ClusterError> {
        self.wait("the nodes do not get in sync", async || {
            let leader = self.wait_for_leader().await?;
            let Some(goal) = self.status(leader).await.map(|status| status.commit_index) else { return Ok(None) };
            for id in self.running() {
                let in_sync = |status: StatusReply| status.leader_id == Some(leader) && status.applied_index >= goal;
                if !self.status(id).await.is_some_and(in_sync) {
                    return Ok(None);
                }
            }
            Ok(Some(leader))
        })
        .await
    }

    /// Waits until a node's status satisfies `is_reached`, and returns the status.
    ///
    /// # Errors
    /// Fails if a node exits or the wait times out.
    pub async fn wait_status(
        &self,
        id: u64,
        is_reached: impl Fn(&StatusReply) -> bool,
    ) -> Result<StatusReply, ClusterError> {
        self.wait("a node does not catch up", async || Ok(self.status(id).await.filter(&is_reached))).await
    }

    /// Repeats a check until it returns a result.
    async fn wait<T>(
        &self,
        problem: &'static str,
        check: impl AsyncFn() -> Result<Option<T>, ClusterError>,
    ) -> Result<T, ClusterError> {
        let since = Instant::now();
        while since.elapsed() < WAIT_MAX {
            if let Some(id) = self.running().into_iter().find(|id| self.has_exited(*id)) {
                let last_line = self.log_of(id).lines().next_back().unwrap_or("no message").to_owned();
                return Err(ClusterError::Exited { id, last_line });
            }
            if let Some(found) = check().await? {
                return Ok(found);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(ClusterError::TimedOut { problem, directory: self.directory.clone() })
    }
}

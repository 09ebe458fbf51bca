//! Operates a healthy cluster through its HTTP API: waits for a leader, transfers leadership, and changes members.
//!
//! Every wait fails at once if a node has exited by itself, and otherwise after ten minutes.

use std::time::{Duration, Instant};

use hyper::Method;
use kv_client::protocol::{MemberRequest, MembersReply, RoleReply, StatusReply};
use kv_client::{Client, HttpClient};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::cluster::LocalCluster;
use crate::error::ClusterError;

/// The timeout for any change of the cluster. A new node may need to receive gigabytes.
const WAIT_MAX: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of attempts to transfer leadership to a node.
const TRANSFERS_MAX: u32 = 20;
const NO_BODY: Option<&()> = None;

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

    /// Connects a QUIC client of all nodes, with up to `window` requests in flight.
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

    /// Waits until the membership at node `at` satisfies `is_reached`, and no change is in progress.
    ///
    /// # Errors
    /// Fails if a request fails, a node exits or the wait times out.
    pub async fn wait_members(&self, at: u64, is_reached: impl Fn(&MembersReply) -> bool) -> Result<(), ClusterError> {
        self.wait("the members do not change", async || {
            let members: MembersReply = self.request(at, Method::GET, "/v1/members", NO_BODY).await?;
            Ok((!members.changing && is_reached(&members)).then_some(()))
        })
        .await
    }

    /// Tries to transfer leadership to a node, and waits until all nodes follow one leader. Returns that leader.
    ///
    /// # Errors
    /// Fails if a node exits or a wait times out.
    pub async fn make_leader(&self, id: u64) -> Result<u64, ClusterError> {
        for _ in 0..TRANSFERS_MAX {
            let leader = self.wait_in_sync().await?;
            if leader == id {
                break;
            }
            // The transfer is refused while the node is behind, so try again.
            if self.change(leader, Method::POST, &format!("/v1/leader/transfer?to={id}"), NO_BODY).await.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        self.wait_in_sync().await
    }

    /// Makes a node start an election at once.
    ///
    /// # Errors
    /// Fails if the node refuses, for example because it is not connected to a quorum.
    pub async fn campaign(&self, id: u64) -> Result<(), ClusterError> {
        self.change(id, Method::POST, "/v1/leader/campaign", NO_BODY).await
    }

    /// Asks node `at` to make the learner `id` a voter.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn promote(&self, id: u64, at: u64) -> Result<(), ClusterError> {
        self.change(at, Method::POST, "/v1/members", Some(&MemberRequest { id, ..MemberRequest::default() })).await
    }

    /// Asks node `at` to remove the member `id`.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn remove(&self, id: u64, at: u64) -> Result<(), ClusterError> {
        self.change(at, Method::DELETE, &format!("/v1/members/{id}"), NO_BODY).await
    }

    async fn change<B: Serialize>(
        &self,
        at: u64,
        method: Method,
        path: &str,
        body: Option<&B>,
    ) -> Result<(), ClusterError> {
        self.request::<B, IgnoredAny>(at, method, path, body).await.map(drop)
    }

    async fn request<B: Serialize, R: DeserializeOwned>(
        &self,
        at: u64,
        method: Method,
        path: &str,
        body: Option<&B>,
    ) -> Result<R, ClusterError> {
        Ok(HttpClient::new([self.http(at)])?.call(method, path, body, REQUEST_TIMEOUT).await?)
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

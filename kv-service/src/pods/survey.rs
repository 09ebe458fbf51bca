//! Asks the other pods for the members of their cluster, and removes a member through them.

use std::time::Duration;

use consensus_api::{ClusterId, NodeId, StoreId};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::Method;
use kv_client::HttpError;
use kv_client::protocol::MembersReply;

use super::Pod;
use crate::certificates;

const READ_TIMEOUT: Duration = Duration::from_secs(2);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// What the other pods say.
#[derive(Clone, Debug)]
pub(super) enum Survey {
    /// No pod has responded as a member of a cluster.
    Silent,
    /// A pod belongs to a cluster, but no quorum has confirmed these members.
    Unconfirmed { members: MembersReply },
    /// A quorum has confirmed these members to the pod at `endpoint`, and no change was in progress.
    Confirmed { endpoint: String, members: MembersReply },
}

impl Survey {
    /// Returns whether a quorum has confirmed that this store is not a member of `cluster`. A store without a cluster
    /// is judged by any cluster.
    pub(super) fn excludes(&self, cluster: Option<ClusterId>, node: NodeId, store: StoreId) -> bool {
        let Survey::Confirmed { members, .. } = self else { return false };
        cluster.is_none_or(|cluster| cluster.to_string() == members.cluster_id) && !self.lists(node, store)
    }

    /// Returns whether a pod counts this store as a member.
    pub(super) fn lists(&self, node: NodeId, store: StoreId) -> bool {
        let (Survey::Unconfirmed { members } | Survey::Confirmed { members, .. }) = self else { return false };
        members.members.iter().any(|member| member.id == node.0 && member.store == store.to_string())
    }
}

impl Pod {
    /// Asks the other pods of a set of this size, all at once.
    pub(super) async fn survey(&self, size: usize) -> Survey {
        let mut surveys: FuturesUnordered<_> = self.others(size).map(|ordinal| self.ask(ordinal)).collect();
        let mut best = Survey::Silent;
        while let Some(survey) = surveys.next().await {
            match survey {
                Survey::Silent => {}
                Survey::Unconfirmed { .. } => best = survey,
                Survey::Confirmed { .. } => return survey,
            }
        }
        best
    }

    async fn ask(&self, ordinal: usize) -> Survey {
        let endpoint = self.endpoint(ordinal);
        let read = |path| self.call(&endpoint, Method::GET, path, READ_TIMEOUT);
        match tokio::join!(read("/v1/members?consistency=linearizable"), read("/v1/members")) {
            (Ok(members), _) if !members.changing => Survey::Confirmed { endpoint, members },
            (Ok(members), _) | (_, Ok(members)) => Survey::Unconfirmed { members },
            (Err(_), Err(error)) => {
                tracing::debug!(%endpoint, %error, "no members");
                Survey::Silent
            }
        }
    }

    pub(super) async fn remove(&self, endpoint: &str, id: u64) -> Result<(), HttpError> {
        self.call(endpoint, Method::DELETE, &format!("/v1/members/{id}"), CHANGE_TIMEOUT).await.map(drop)
    }

    async fn call(
        &self,
        endpoint: &str,
        method: Method,
        path: &str,
        timeout: Duration,
    ) -> Result<MembersReply, HttpError> {
        certificates::call(&self.certificates, endpoint, method, path, None::<&()>, timeout).await
    }
}

//! Asks the other pods for their volumes or the members of their cluster, and removes a member through them.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{ClusterId, NodeId, StoreId};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::Method;
use kv_client::HttpError;
use kv_client::protocol::MembersReply;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Pod;
use super::names::PodNames;
use crate::certificates;

const READ_TIMEOUT: Duration = Duration::from_secs(2);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// What a pod says about itself. Until its node runs, it serves this as JSON at `/v1/pod`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum PodState {
    /// The pod has not responded.
    Silent,
    /// The pod has no data from which it could start.
    Blank,
    /// The pod was restored or recovered, and has not run since.
    Successor,
    /// The pod has the data of this cluster.
    Holds(ClusterId),
    /// The pod's node runs.
    #[serde(skip)]
    Runs(Members),
}

/// The members of a cluster, as a running pod knows them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Members {
    pub(super) cluster: ClusterId,
    pub(super) version: u64,
    /// Whether a quorum has confirmed these members, and no change was in progress.
    pub(super) is_confirmed: bool,
    /// Each member with its store, and with its ordinal if it is a pod of this set.
    pub(super) nodes: Vec<(NodeId, StoreId, Option<usize>)>,
}

impl Members {
    fn parse(reply: &MembersReply, is_linearizable: bool, names: &PodNames) -> Option<Members> {
        let number = |text: &str| u128::from_str_radix(text, 16).ok();
        let nodes = reply
            .members
            .iter()
            .map(|it| Some((NodeId(it.id), StoreId(number(&it.store)?), names.ordinal_of(&it.address))));
        Some(Members {
            cluster: ClusterId(number(&reply.cluster_id)?),
            version: reply.version,
            is_confirmed: is_linearizable && !reply.changing,
            nodes: nodes.collect::<Option<_>>()?,
        })
    }

    pub(super) fn lists(&self, node: NodeId, store: StoreId) -> bool {
        self.nodes.iter().any(|member| (member.0, member.1) == (node, store))
    }

    /// Returns the member that has the address of a pod.
    pub(super) fn at(&self, ordinal: usize) -> Option<NodeId> {
        self.nodes.iter().find(|member| member.2 == Some(ordinal)).map(|member| member.0)
    }
}

/// The state of each other pod, by its ordinal.
#[derive(Clone, Debug)]
pub(super) struct Survey(pub(super) BTreeMap<usize, PodState>);

impl Survey {
    /// Returns the first pod with such a state.
    pub(super) fn find(&self, is_wanted: impl Fn(&PodState) -> bool) -> Option<usize> {
        self.0.iter().find(|(_, state)| is_wanted(state)).map(|(ordinal, _)| *ordinal)
    }

    pub(super) fn running(&self) -> impl Iterator<Item = (usize, &Members)> {
        self.0.iter().filter_map(|(ordinal, state)| match state {
            PodState::Runs(members) => Some((*ordinal, members)),
            _ => None,
        })
    }

    /// Returns whether any pod is known to have a cluster's data.
    pub(super) fn shows_cluster(&self) -> bool {
        self.find(|state| !matches!(state, PodState::Silent | PodState::Blank)).is_some()
    }

    /// Returns whether a quorum has confirmed that this store is not a member of `cluster`.
    pub(super) fn excludes(&self, cluster: ClusterId, node: NodeId, store: StoreId) -> bool {
        self.running().any(|(_, it)| it.is_confirmed && it.cluster == cluster && !it.lists(node, store))
    }
}

impl Pod {
    /// Sets what this pod tells the other pods until its node runs.
    pub(super) fn announce(&self, state: &PodState) {
        self.state.send_replace(serde_json::to_string(state).ok());
    }

    /// Asks the other pods of a set of this size, all at once, until a quorum has confirmed the members.
    pub(super) async fn survey(&self, size: usize) -> Survey {
        let mut survey = Survey(self.others(size).map(|ordinal| (ordinal, PodState::Silent)).collect());
        let mut asking: FuturesUnordered<_> =
            self.others(size).map(|ordinal| async move { (ordinal, self.ask(ordinal).await) }).collect();
        while !survey.running().any(|(_, members)| members.is_confirmed)
            && let Some((ordinal, state)) = asking.next().await
        {
            survey.0.insert(ordinal, state);
        }
        survey
    }

    pub(super) async fn ask(&self, ordinal: usize) -> PodState {
        let endpoint = self.endpoint(ordinal);
        let read = |path| self.call::<MembersReply>(&endpoint, Method::GET, path, READ_TIMEOUT);
        let running = async {
            let members = match tokio::join!(read("/v1/members?consistency=linearizable"), read("/v1/members")) {
                (Ok(reply), _) => Members::parse(&reply, true, &self.names),
                (_, Ok(reply)) => Members::parse(&reply, false, &self.names),
                (Err(_), Err(error)) => {
                    tracing::debug!(%endpoint, %error, "no members");
                    None
                }
            };
            members.map(PodState::Runs)
        };
        tokio::select! {
            biased;
            Some(state) = running => state,
            Ok(state) = self.call(&endpoint, Method::GET, "/v1/pod", READ_TIMEOUT) => state,
            else => PodState::Silent,
        }
    }

    /// The removal is forced, because the member's pod or volume goes away even if another voter is down.
    pub(super) async fn remove(&self, endpoint: &str, id: u64) -> Result<(), HttpError> {
        self.call::<MembersReply>(endpoint, Method::DELETE, &format!("/v1/members/{id}?force=1"), CHANGE_TIMEOUT)
            .await
            .map(drop)
    }

    async fn call<R: DeserializeOwned>(
        &self,
        endpoint: &str,
        method: Method,
        path: &str,
        timeout: Duration,
    ) -> Result<R, HttpError> {
        certificates::call(&self.certificates, endpoint, method, path, None::<&()>, timeout).await
    }
}

//! Lets a long-running client outlive the nodes that it was given.
//!
//! The client asks for the members once a second, and uses their addresses beside its endpoints. An address counts only once
//! a node of the same cluster has responded there: beyond a tunnel or a NAT, the address that a member advertises may lead
//! nowhere, or to another cluster.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use runtime::time::sleep;

use super::call::Call;
use super::client::{HttpClient, json_of};
use super::connector::Endpoint;
use super::endpoints::Endpoints;
use crate::protocol::{MemberReply, MembersReply};

/// The time between two requests. To replace all members takes longer, and a removed node still names its successors.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit for a request, which covers a handshake across the world.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Any node responds to this request from its own state.
const PATH: &str = "/v1/members?consistency=stale";

/// The confirmed addresses of the members, by their ids.
pub(super) type Learned = BTreeMap<u64, Endpoint>;

impl HttpClient {
    /// Runs `work`, and meanwhile lets this client and its clones learn the addresses of new members. They then keep working
    /// when all of their endpoints have left the cluster. A watch and [`HttpSession::keep`](super::HttpSession::keep) do
    /// this by themselves.
    pub async fn following_members<R>(&self, work: impl Future<Output = R>) -> R {
        tokio::select! {
            biased;
            outcome = work => outcome,
            never = Box::pin(follow(self.endpoints.clone())) => match never {},
        }
    }
}

/// Keeps the endpoints up to date. Of all clones of a client, only one asks at a time.
pub(super) async fn follow(endpoints: Endpoints) -> Infallible {
    let mut learned = endpoints.learned.lock().await;
    loop {
        sleep(POLL_INTERVAL).await;
        let Some((from, reply)) = ask(&endpoints).await else { continue };
        // A node without a leader may be partitioned or removed, and so have missed changes.
        if reply.leader_id.is_some() {
            learned.retain(|id, _| reply.members.iter().any(|member| member.id == *id));
        }
        let named = |member: &MemberReply| Some((member.id, from.member(member.http.as_ref()?)?));
        let new = reply.members.iter().filter_map(named).filter(|(id, endpoint)| learned.get(id) != Some(endpoint));
        let checks = Vec::from_iter(new.map(|member| confirm(&endpoints, member, &reply.cluster_id)));
        learned.extend(join_all(checks).await.into_iter().flatten());
        endpoints.set_learned(&learned);
    }
}

async fn confirm(endpoints: &Endpoints, (id, endpoint): (u64, Endpoint), cluster: &str) -> Option<(u64, Endpoint)> {
    let (_, reply) = ask(&endpoints.only(endpoint.clone())).await?;
    (reply.cluster_id == cluster).then_some((id, endpoint))
}

/// Returns the members, and the endpoint that has named them.
async fn ask(endpoints: &Endpoints) -> Option<(Endpoint, MembersReply)> {
    let response = endpoints.send_once(&Call::idempotent(Method::GET, PATH.to_owned(), TIMEOUT)).await.ok()?;
    Some((endpoints.find(&response.endpoint)?, json_of(&response).ok()?))
}

//! Sends a new node's [`JoinRequest`] to a running cluster over HTTP.
//!
//! ```text
//!   empty directory ─▶ POST /v1/members {id, address, store, engine, learner} to one member after the other
//!                          │ 503 or no response: retry        │ permanent rejection: the process exits with the reason
//!                          ▼
//!       store the founders, whose hash is the cluster id ─▶ the leader sends the log or a snapshot
//! ```
//!
//! Before that, the node asks for the cluster's [`engine`], which it needs to create its store.
//!
//! The node starts with the founders as its members, and learns the current members, itself included, from the log. If
//! it crashes before it has stored the founders, it repeats the request.

use std::time::Duration;

use consensus_api::{ClusterId, EngineName, InitialCluster, Member, NodeId, SnapshotId, StoreId, WriteQuorum};
use hyper::Method;
use kv_client::HttpError;
use kv_client::protocol::{EngineReply, ErrorCode, FounderReply, MemberAddedReply, MemberRequest};
use kv_core::certificates::Certificates;
use quorate::{JoinRequest, JoinTicket};
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::config::Join;
use crate::engine_options;
use crate::error::ServiceError;

/// The timeout of a request to one member, after which the next member is asked.
const ATTEMPT: Duration = Duration::from_secs(5);
/// The pause between two rounds over all members.
const PAUSE: Duration = Duration::from_millis(500);
/// The path of the join request. Its timeout is a little shorter than [`ATTEMPT`], so that the member responds in time.
const PATH: &str = "/v1/members?timeout_ms=4500";

/// Asks the cluster to add this node, without a time limit. `waiting_for` receives the reason for waiting.
///
/// # Errors
/// [`ServiceError::Joining`] if the cluster rejects the node permanently.
pub(crate) async fn join(
    join: &Join,
    certificates: &Certificates,
    request: &JoinRequest,
    waiting_for: &watch::Sender<String>,
) -> Result<JoinTicket, ServiceError> {
    let (endpoint, reply) = ask(join, certificates, &member_request(request), waiting_for).await?;
    let initial = initial_cluster(&reply, request.engine).map_err(|reason| refused(&endpoint, &reason))?;
    tracing::info!(members = reply.members.members.len(), version = reply.members.version, "joined");
    Ok(JoinTicket::new(request, initial))
}

/// Asks the cluster for its engine. Waits and fails like [`join`].
pub(crate) async fn engine(
    join: &Join,
    certificates: &Certificates,
    waiting_for: &watch::Sender<String>,
) -> Result<EngineReply, ServiceError> {
    Ok(call(join, certificates, Method::GET, "/v1/engine", None, waiting_for).await?.1)
}

/// Builds the body of the request. A node joins as a learner, because no quorum depends on a learner.
fn member_request(request: &JoinRequest) -> MemberRequest {
    MemberRequest {
        id: request.node.0,
        address: Some(request.address.clone()),
        store: Some(request.store.to_string()),
        learner: true,
        engine: Some(request.engine.to_string()),
        write_quorum: request.write_quorum.fixed_size(),
        engine_options: request.options.assignments(),
        ..MemberRequest::default()
    }
}

/// Sends the join request. Returns the endpoint of the member that has added this node, and that member's reply.
async fn ask(
    join: &Join,
    certificates: &Certificates,
    request: &MemberRequest,
    waiting_for: &watch::Sender<String>,
) -> Result<(String, MemberAddedReply), ServiceError> {
    call(join, certificates, Method::POST, PATH, Some(request), waiting_for).await
}

/// Sends a request to each member in turn, until a member responds successfully or rejects it permanently.
async fn call<R: DeserializeOwned>(
    join: &Join,
    certificates: &Certificates,
    method: Method,
    path: &str,
    body: Option<&MemberRequest>,
    waiting_for: &watch::Sender<String>,
) -> Result<(String, R), ServiceError> {
    // Keep the last error of each member.
    let mut members: Vec<_> = join.endpoints.iter().map(|endpoint| (endpoint, String::new())).collect();
    loop {
        for (endpoint, said) in &mut members {
            let error =
                match crate::certificates::call(certificates, endpoint, method.clone(), path, body, ATTEMPT).await {
                    Ok(reply) => return Ok(((*endpoint).clone(), reply)),
                    Err(error) => error,
                };
            if matches!(error, HttpError::Api { status: 404, code: ErrorCode::Other, .. }) {
                let reason = format!(
                    "{endpoint} is not the HTTP port of a node (404), and may serve etcd's API; give --join the HTTP \
                     port of a member, by default 8000 + id"
                );
                return Err(ServiceError::Joining { reason });
            }
            if is_final(&error) {
                return Err(refused(endpoint, &error.to_string()));
            }
            let error = error.to_string();
            if *said != error {
                // Quote the text, because it may come from any server.
                tracing::info!(%endpoint, error = ?error.to_string(), "joining, not added yet");
                *said = error;
            }
        }
        let words = members.iter().map(|(endpoint, said)| format!("{endpoint}: {said}"));
        let words = words.collect::<Vec<_>>().join("; ");
        waiting_for.send_replace(format!("this node waits until a member adds it to the cluster ({words})"));
        runtime::time::sleep(PAUSE).await;
    }
}

/// Returns whether a retry would fail in the same way until an operator acts.
fn is_final(error: &HttpError) -> bool {
    match error {
        HttpError::Api { code, status, .. } => match code {
            ErrorCode::BadInput
            | ErrorCode::NotFound
            | ErrorCode::IdInUse
            | ErrorCode::TooLarge
            | ErrorCode::Unsupported => true,
            // This code comes from a later build, or from a server that is not a node.
            ErrorCode::Other => *status < 500,
            _ => false,
        },
        HttpError::InvalidReply { .. } | HttpError::Endpoint { .. } => true,
        _ => false,
    }
}

fn refused(endpoint: &str, reason: &str) -> ServiceError {
    ServiceError::Joining { reason: format!("{endpoint} says: {reason}; then start this node again") }
}

/// Returns the initial cluster that the reply describes. Checks that its hash is the cluster id, because a store can
/// never change its cluster.
fn initial_cluster(reply: &MemberAddedReply, engine: EngineName) -> Result<InitialCluster, String> {
    let number =
        |text: &str| u128::from_str_radix(text, 16).map_err(|_| format!("'{text}' is not an id; run the same build"));
    let founder = |founder: &FounderReply| -> Result<(NodeId, Member), String> {
        let member = Member { address: founder.address.clone(), store: StoreId(number(&founder.store)?), priority: 0 };
        Ok((NodeId(founder.id), member))
    };
    let founders = reply.founders.iter().map(founder).collect::<Result<Vec<_>, _>>()?;
    let restored_from = reply.restored_from.as_deref().map(number).transpose()?.map(SnapshotId);
    let write_quorum = WriteQuorum::from_size(reply.write_quorum);
    let options = engine_options::agreed_among(engine, &reply.engine_options)
        .map_err(|_| format!("it has the engine options {:?}; run the same build", reply.engine_options))?;
    let initial = InitialCluster { write_quorum, options, ..InitialCluster::new(founders, restored_from) };
    let (said, found) = (ClusterId(number(&reply.members.cluster_id)?), initial.cluster_id());
    if said != found || initial.founders.is_empty() {
        return Err(format!(
            "it belongs to cluster {said}, but its founders are those of {found}; run the same build on every node, and name \
             a member of the cluster with --join"
        ));
    }
    Ok(initial)
}

#[cfg(test)]
mod tests;

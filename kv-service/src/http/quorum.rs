//! The sizes of quorums, and why there is no leader, as far as one node can tell: it was removed, or too few voters run.

use consensus_api::WriteQuorum;
use kv_client::protocol::{ErrorCode, missing_quorum, quorums_of};

use super::errors::ApiError;
use super::members::members_of;
use crate::service::Service;

/// Rejects a new node that expects another write quorum than the cluster's.
pub(super) fn check_write_quorum(own: WriteQuorum, expected: Option<u8>) -> Result<(), ApiError> {
    match expected {
        Some(size) if expected != own.fixed_size() => Err(ApiError::bad_input(format!(
            "the write quorum of this cluster is {own}, but the node expects {size}; leave out --write-quorum"
        ))),
        _ => Ok(()),
    }
}

/// Rejects an election that this node cannot win. It would depose a leader that may still have its write quorum.
pub(super) fn check_election_quorum(service: &Service) -> Result<(), ApiError> {
    let engine = service.log.status().engine;
    let quorums = quorums_of(service.initial.write_quorum, engine.membership.voters.len());
    let cause = missing_quorum(&members_of(service, &engine), quorums, |id| id == service.identity.node.0);
    cause.map_or(Ok(()), |cause| Err(ApiError::new(ErrorCode::NoQuorum, cause)))
}

/// If a request was rejected for lack of a leader or a quorum, replaces the reason with the underlying cause, if this
/// node sees it.
pub(crate) fn explain(service: &Service, error: ApiError) -> ApiError {
    if !matches!(error.code, ErrorCode::NoLeader | ErrorCode::NoQuorum) {
        return error;
    }
    let own_id = service.identity.node.0;
    let engine = service.log.status().engine;
    let members = members_of(service, &engine);
    if !members.iter().any(|member| member.id == own_id) {
        let message = format!("node {own_id} was removed from the cluster; send the request to a member");
        return ApiError::new(ErrorCode::NoLeader, message);
    }
    let quorums = quorums_of(service.initial.write_quorum, engine.membership.voters.len());
    match missing_quorum(&members, quorums, |id| id == own_id) {
        Some(cause) => ApiError::new(ErrorCode::NoQuorum, cause),
        None => error,
    }
}

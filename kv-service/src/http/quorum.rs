//! The sizes of quorums, and why there is no leader, as far as one node can tell: it was removed, or too few voters run.

use consensus_api::WriteQuorum;
use kv_client::protocol::{ErrorCode, MemberReply, QuorumReply, QuorumsReply};

use super::errors::ApiError;
use super::members::members_of;
use crate::service::Service;

/// Returns the quorums of this many voters.
pub(super) fn quorums_of(write_quorum: WriteQuorum, voters: usize) -> QuorumsReply {
    let quorum = |size| QuorumReply { size, failures_tolerated: voters.saturating_sub(size) };
    QuorumsReply {
        write: quorum(write_quorum.write_size(voters)),
        election: quorum(write_quorum.election_size(voters)),
    }
}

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

/// Names the voters to start if too few run to elect a leader and to commit. `answers` says which nodes are known to
/// run.
pub(crate) fn missing_quorum(
    members: &[MemberReply],
    quorums: QuorumsReply,
    answers: impl Fn(u64) -> bool,
) -> Option<String> {
    // A node knows the HTTP address of each peer that it is connected to.
    let is_up = |member: &&MemberReply| member.http.is_some() || answers(member.id);
    let (up, down): (Vec<_>, Vec<_>) = members.iter().filter(|member| member.voter).partition(is_up);
    let (all, needed) = (up.len() + down.len(), quorums.write.size.max(quorums.election.size));
    if up.len() >= needed || down.is_empty() {
        return None;
    }
    let verb = if up.len() == 1 { "answers" } else { "answer" };
    let down: Vec<String> = down.iter().map(|member| format!("node {} ({})", member.id, member.address)).collect();
    Some(format!("{} of {all} voters {verb}, {needed} are needed; start {}", up.len(), down.join(" or ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_quorum_names_the_voters_to_start() {
        let quorums = quorums_of(WriteQuorum::Majority, 5);
        let cause = |connected: &[u64]| {
            let member = |id: u64| MemberReply {
                id,
                address: format!("h:{id}"),
                http: connected.contains(&id).then(|| format!("h:100{id}")),
                store: "s".into(),
                voter: true,
                outgoing: false,
                priority: 0,
                matched_index: None,
                behind: None,
            };
            missing_quorum(&(1..=5).map(member).collect::<Vec<_>>(), quorums, |id| id == 1)
        };
        assert_eq!(cause(&[2, 3]), None);
        let expected = "2 of 5 voters answer, 3 are needed; start node 3 (h:3) or node 4 (h:4) or node 5 (h:5)";
        assert_eq!(cause(&[2]).as_deref(), Some(expected));
        assert_eq!(missing_quorum(&[], quorums, |_| true), None);
    }
}

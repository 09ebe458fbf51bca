//! Status, digest and leadership of a node.

use axum::extract::{Request, State};
use consensus_api::{ReplicaStatus, Role};
use kv_api::mvcc;
use kv_api::protocol::{
    BallotReply, CampaignReply, CompactReply, Consistency, DefragmentReply, DigestReply, LocalReadsReply,
    REDIRECT_PARAMETER, RoleReply, StatusReply, TransferReply, quorums_of,
};
use kv_core::Error;
use kv_core::admin::member_id;

use super::access::audit_detail;
use super::context::{ApiResult, SharedContext, read_response, write_response};
use super::query::Query;
use super::redirect;
use super::sender::principal;

/// Serves `GET /v1/status`.
pub(super) async fn status(State(context): SharedContext, request: Request) -> ApiResult {
    Query::parse(request.uri(), &[])?;
    let identity = context.service.settings().identity;
    let ReplicaStatus { engine_name, engine, applied_index, snapshot_index, diagnostics, .. } =
        context.service.status().replica();
    read_response(&StatusReply {
        engine: engine_name.to_string(),
        era: engine.ballot.era().number,
        cluster_version: transport_quic::CLUSTER_VERSION,
        node_id: identity.node.0,
        cluster_id: identity.cluster_id.to_string(),
        role: role(engine.role),
        leader_id: engine.leader.map(|node| node.0),
        ballot: BallotReply { round: engine.ballot.round_in_era(), node: engine.ballot.node.0 },
        commit_index: engine.commit_index.0,
        applied_index: applied_index.0,
        last_index: engine.last_index.0,
        snapshot_index: snapshot_index.0,
        members_version: engine.membership.version,
        members_changing: engine.is_changing,
        certificate_expires_unix_s: Some(context.service.status().certificate_expires_unix_s()),
        members: context.service.status().members(&engine),
        quorums: quorums_of(context.service.settings().initial.write_quorum, engine.membership.voters.len()),
        engine_options: context
            .service
            .settings()
            .engines
            .describe_options(engine_name, &context.service.settings().engine_options),
        placement: diagnostics.as_ref().into(),
        local_reads: diagnostics.local_reads.map(|local| LocalReadsReply { clock: local.clock.name().to_owned() }),
    })
}

/// Serves `GET /v1/digest`.
pub(super) async fn digest(State(context): SharedContext, request: Request) -> ApiResult {
    Query::parse(request.uri(), &[])?;
    let (index, digest) = context.service.admin().digest().await?;
    context.check_still_admin()?;
    let digest = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    read_response(&DigestReply { index: index.0, digest })
}

/// Serves `POST /v1/verify`, which reads all of this node's data.
pub(super) async fn verify(State(context): SharedContext, request: Request) -> ApiResult {
    Query::parse(request.uri(), &[])?;
    let reply = context.service.scrub().verify().await?;
    context.check_still_admin()?;
    read_response(&reply)
}

/// Serves `POST /v1/compact`, which gives up the history before `?revision=N`, or before the current revision.
pub(super) async fn compact(State(context): SharedContext, request: Request) -> ApiResult {
    let revision = Query::parse(request.uri(), &["revision"])?.number("revision")?;
    context.wait_until_consistent(Consistency::Linearizable).await?;
    let revision = revision.unwrap_or_else(|| context.service.read().revision());
    let compact = mvcc::Command::Compact { revision: revision.try_into().unwrap_or(i64::MAX) };
    // An earlier compaction may have done the work. That is no error, so the request can be repeated.
    if revision > 0 {
        match context.service.mvcc_writer().execute(&*principal()?, compact).await {
            Ok(_) | Err(Error::Mvcc(mvcc::Rejection::Compacted { .. })) => {}
            Err(error) => return Err(context.error(error)),
        }
    }
    write_response(&CompactReply { revision: revision.max(context.service.read().compacted().unwrap_or(0)) })
}

/// Serves `POST /v1/defragment`, which frees this node's unused disk space.
pub(super) async fn defragment(State(context): SharedContext, request: Request) -> ApiResult {
    Query::parse(request.uri(), &[])?;
    context.service.admin().defragment().await?;
    let (node_id, tables_bytes) = (context.service.settings().identity.node.0, context.service.status().tables_bytes());
    read_response(&DefragmentReply { node_id, tables_bytes })
}

/// Serves `POST /v1/leader/transfer`, which transfers leadership to `?to=ID` or to the best successor.
pub(super) async fn transfer(State(context): SharedContext, request: Request) -> ApiResult {
    let query = Query::parse(request.uri(), &["to", REDIRECT_PARAMETER])?;
    redirect::unless_leader(&context, &request, &query)?;
    let to = query.number("to")?.map(member_id).transpose()?;
    audit_detail(&to.map_or_else(|| "to any voter".to_owned(), |node| format!("to node {node}")));
    let outcome = context.service.admin().transfer_leadership(to, context.timeout()).await;
    let warning = outcome.map_err(|error| context.error(error))?;
    write_response(&TransferReply { leader_id: context.leader().map(|node| node.0), warning })
}

/// `POST /v1/leader/campaign`: starts an election at this node, if enough voters respond.
pub(super) async fn campaign(State(context): SharedContext, request: Request) -> ApiResult {
    Query::parse(request.uri(), &[])?;
    let outcome = context.service.admin().campaign().await;
    outcome.map_err(|error| context.error(error))?;
    write_response(&CampaignReply { node_id: context.service.settings().identity.node.0 })
}

fn role(role: Role) -> RoleReply {
    match role {
        Role::Leader => RoleReply::Leader,
        Role::Follower => RoleReply::Follower,
        Role::Candidate => RoleReply::Candidate,
        Role::Learner => RoleReply::Learner,
    }
}

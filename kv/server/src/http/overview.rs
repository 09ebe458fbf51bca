//! `GET /v1/overview`: the data of the web page. It is public, so it contains no key, value, session id or user.

use axum::extract::{Request, State};
use consensus_api::{NodeId, Role};
use kv_api::EngineCatalog;
use kv_api::protocol::{LogOverview, MemberLog, MemberOverview, Overview, RangeOverview, RoleReply};
use kv_core::metrics::{Reading, ReportedLog, SummaryRange};

use super::context::{ApiResult, SharedContext, read_response};
use super::query::Query;

pub(super) async fn overview(State(context): SharedContext, request: Request) -> ApiResult {
    Query::parse(request.uri(), &[])?;
    let (service, now) = (&context.service, context.service.metrics().read());
    let (engine, metrics) = (&now.status.engine, service.metrics());
    let engines = &service.settings().engines;
    let ballot_word = now.ballot_word;
    read_response(&Overview {
        node_id: now.status.node.0,
        engine: now.status.engine_name.to_string(),
        leader_id: engine.leader.map(|node| node.0),
        round: engine.ballot.round_in_era(),
        ballot_word,
        ballot: ballot_word.label(engine.ballot),
        keys: now.keys,
        sessions: now.sessions,
        watches: now.watches,
        members: engine
            .membership
            .members
            .keys()
            .map(|id| member(&now, *id, service.status().http_address_of(*id), engines))
            .collect(),
        log: log(&now),
        warnings: warnings(&now),
        history: metrics.recent(),
        uptime_ms: metrics.uptime().as_millis(),
    })
}

/// Returns the reasons why this node rejects or delays writes, other than a missing leader.
fn warnings(now: &Reading) -> Vec<String> {
    let no_space = now.counts.space.check(now.counts.usage).err().map(|error| error.to_string());
    let stalled_s = now.status.stalls.disk.as_secs();
    let stalled = (stalled_s > 0).then(|| format!("a write has waited for this node's disk for {stalled_s} s"));
    no_space.into_iter().chain(stalled).collect()
}

fn member(now: &Reading, id: NodeId, http: Option<String>, engines: &EngineCatalog) -> MemberOverview {
    let (engine, is_this_node) = (&now.status.engine, id == now.status.node);
    let role = match engine.role {
        _ if engine.leader == Some(id) => RoleReply::Leader,
        Role::Candidate if is_this_node => RoleReply::Candidate,
        _ if engine.membership.is_voter(id) => RoleReply::Follower,
        _ => RoleReply::Learner,
    };
    let connected = is_this_node || now.is_connected(id);
    let reported = now.counts.replica.reported_lags.get(&id).copied().filter(|_| connected);
    let lag_entries = if is_this_node { Some(now.unapplied_entries()) } else { now.lag_entries(id).or(reported) };
    let round_trip_us = now.round_trip(id).map(|time| time.as_micros());
    MemberOverview {
        id: id.0,
        http,
        role,
        priority: engine.membership.priority(id),
        connected,
        round_trip_us,
        lag_entries,
        log: now.counts.replica.logs.get(&id).map(|log| member_log(log, engines)),
    }
}

fn member_log(ReportedLog { summary, age }: &ReportedLog, engines: &EngineCatalog) -> MemberLog {
    MemberLog {
        age_ms: age.as_millis(),
        trimmed_index: summary.base_index.0,
        listed_from: summary.listed_from.0,
        commit_index: summary.commit_index.0,
        ranges: summary.ranges.iter().map(|range| range_overview(range, engines)).collect(),
    }
}

/// Entries from before a switch keep the word of the engine that wrote them.
fn range_overview(range: &SummaryRange, engines: &EngineCatalog) -> RangeOverview {
    let ballot_word = engines.ballot_word(range.engine.as_str());
    RangeOverview { first: range.first.0, last: range.last.0, ballot_word, ballot: ballot_word.label(range.ballot) }
}

fn log(now: &Reading) -> LogOverview {
    let (status, holes) = (&now.status, &now.counts.replica.holes);
    LogOverview {
        trimmed_index: status.engine.base_index.0,
        snapshot_index: status.snapshot_index.0,
        applied_index: status.applied_index.0,
        commit_index: status.engine.commit_index.0,
        last_index: status.engine.last_index.0,
        holes: holes.ranges.iter().map(|(first, last)| [first.0, last.0]).collect(),
        missing_entries: holes.entries,
    }
}

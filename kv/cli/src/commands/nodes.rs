//! The commands for nodes: status, log, ping, prepare and transfer.

use std::cmp::Reverse;
use std::time::Duration;

use clap::Args;
use hyper::Method;
use kv_api::EngineCatalog;
use kv_client::HttpError;
use kv_client::protocol::DaysLeft;
use kv_client::protocol::{BallotWord, MemberReply, QuorumReply, RoleReply, StatusReply};
use serde_json::{Value, json};

use super::connection::DEFAULT_ENDPOINTS;
use super::context::CommandContext;
use super::diagnosis::{is_member, wrong_port};
use super::one_cluster;
use super::options;
use super::output::{self, BAD, GOOD, PLAIN, paint, table};
use super::placement;
use super::survey::survey;
use crate::error::CliError;

#[derive(Args, Clone, Debug)]
pub struct NodeArgs {
    /// The node's id; without it, the cluster chooses
    node: Option<u64>,
}

#[derive(Args, Clone, Debug)]
pub struct StatusArgs {
    /// Also show the round trips between the nodes, and why the leader leads
    #[arg(long)]
    round_trips: bool,
}

struct Response<'a> {
    endpoint: &'a str,
    status: Result<StatusReply, HttpError>,
    round_trip: Duration,
    /// The explanation of the error, if the endpoint is not the HTTP port of a node.
    wrong_port: Option<String>,
}

impl Response<'_> {
    fn is_from(&self, node: u64) -> bool {
        self.status.as_ref().is_ok_and(|status| status.node_id == node)
    }

    /// Describes the error of this endpoint alone. The client's own message would speak of all endpoints.
    fn failure(&self, error: &HttpError) -> String {
        match (&self.wrong_port, error) {
            (Some(explanation), _) => explanation.clone(),
            (None, HttpError::Unreachable { tried }) => {
                format!("unreachable: {}", tried.split_once(": ").map_or(tried.as_str(), |(_, reason)| reason))
            }
            (None, HttpError::Timeout { waited_ms }) => {
                format!("no response within {waited_ms} ms; a greater --timeout-ms waits longer")
            }
            (None, other) => other.to_string(),
        }
    }
}

pub(crate) async fn status(
    arguments: StatusArgs,
    context: &CommandContext,
    engines: &EngineCatalog,
) -> Result<(), CliError> {
    let responses = ask_all(context).await?;
    // A partitioned node may have missed a switch.
    let statuses = responses.iter().filter_map(|response| response.status.as_ref().ok());
    let first = statuses.min_by_key(|status| Reverse(status.era)).filter(|_| !context.connection.json);
    if let Some(StatusReply { engine, era, cluster_id, members, .. }) = first {
        output::line(&format!("{engine} cluster {cluster_id} of {} members, era {era}", members.len()))?;
    }
    if let Some(StatusReply { quorums, .. }) = first {
        output::line(&format!("a write {}, an election {}", describe(quorums.write), describe(quorums.election)))?;
    }
    let statuses = responses.iter().filter_map(|response| response.status.as_ref().ok());
    let statuses: Vec<&StatusReply> = statuses.filter(|_| !context.connection.json).collect();
    options::summary(&statuses).iter().try_for_each(|line| output::line(line))?;
    let placement = (arguments.round_trips && !statuses.is_empty()).then(|| placement::describe(&statuses));
    for status in statuses {
        placement::clock_warning(status).iter().try_for_each(|warning| output::line(&paint(BAD, warning)))?;
        if let Some(warning) = days_left(status).and_then(DaysLeft::warning) {
            output::line(&paint(BAD, format!("node {}: {warning}", status.node_id)))?;
        }
    }
    let statuses = responses.iter().filter_map(|response| response.status.as_ref().ok());
    let head = status_head(statuses.map(|status| engines.ballot_word(&status.engine)));
    show(context, &head, responses, |node, _| {
        [
            node.node_id.to_string(),
            if is_member(node) { paint_role(node.role) } else { paint(BAD, "removed") },
            node.leader_id.map_or_else(|| "-".to_owned(), |leader| leader.to_string()),
            engines.ballot_word(&node.engine).label_in(node.era, node.ballot),
            node.commit_index.to_string(),
            node.applied_index.to_string(),
            node.last_index.to_string(),
            node.snapshot_index.to_string(),
            days_left(node).map_or_else(|| "-".to_owned(), |DaysLeft(days)| format!("{days}d")),
        ]
        .join("\t")
    })?;
    placement.map_or(Ok(()), |text| output::line(&text))
}

/// Returns the members that were asked, and did not respond. The other nodes may not have noticed that yet, and still
/// name such a member as their leader.
fn absent_members(responses: &[Response<'_>]) -> Vec<u64> {
    let has_failed = |http: &str| {
        let address = |endpoint: &str| endpoint.rsplit("://").next().map(str::to_owned);
        responses.iter().any(|response| response.status.is_err() && address(response.endpoint) == address(http))
    };
    let mut absent = Vec::new();
    for StatusReply { members, .. } in responses.iter().filter_map(|response| response.status.as_ref().ok()) {
        // An endpoint may be spelled differently from the member's address.
        let was_asked =
            |member: &&MemberReply| responses.len() >= members.len() || member.http.as_deref().is_some_and(has_failed);
        absent.extend(members.iter().filter(was_asked).map(|member| member.id));
    }
    absent.retain(|id| !responses.iter().any(|response| response.is_from(*id)));
    absent
}

/// Returns the head of the status table for nodes that use these words. The words differ during a switch.
fn status_head(words: impl Iterator<Item = BallotWord>) -> String {
    let mut words: Vec<String> = words.map(|word| word.to_string()).collect();
    words.sort();
    words.dedup();
    format!("endpoint\tnode\trole\tleader\t{}\tcommitted\tapplied\tlast\tsnapshot\tcertificate", words.join("/"))
}

fn days_left(status: &StatusReply) -> Option<DaysLeft> {
    status.certificate_expires_unix_s.map(DaysLeft::until)
}

fn describe(QuorumReply { size, failures_tolerated }: QuorumReply) -> String {
    format!("needs {size} of {} voters ({failures_tolerated} may fail)", size + failures_tolerated)
}

pub(crate) async fn log(context: &CommandContext) -> Result<(), CliError> {
    let responses = ask_all(context).await?;
    let newest = responses.iter().filter_map(|response| Some(response.status.as_ref().ok()?.last_index)).max();
    let head = "endpoint\tnode\tsnapshot\tapplied\tcommitted\tlast\topen\tbehind";
    show(
        context,
        head,
        responses,
        |StatusReply { node_id, snapshot_index, applied_index, commit_index, last_index, .. }, _| {
            let behind = newest.unwrap_or_default() - last_index;
            let behind = paint(if behind == 0 { PLAIN } else { BAD }, behind);
            let open = last_index.saturating_sub(*commit_index);
            format!("{node_id}\t{snapshot_index}\t{applied_index}\t{commit_index}\t{last_index}\t{open}\t{behind}")
        },
    )
}

pub(crate) async fn ping(context: &CommandContext) -> Result<(), CliError> {
    show(context, "endpoint\tnode\trole\tround trip", ask_all(context).await?, |node, round_trip| {
        format!("{}\t{}\t{:.2} ms", node.node_id, paint_role(node.role), round_trip.as_secs_f64() * 1e3)
    })
}

/// Makes a node start an election.
pub(crate) async fn prepare(arguments: NodeArgs, context: &CommandContext) -> Result<(), CliError> {
    let client = match arguments.node {
        None => context.client.clone(),
        Some(node) => {
            let responses = ask_all(context).await?;
            let response = responses.iter().find(|response| response.is_from(node)).ok_or_else(|| {
                CliError::Failed(format!(
                    "node {node} is not among the endpoints that respond; start it, or add its HTTP address to \
                     --endpoints"
                ))
            })?;
            context.connection.client_of(&[response.endpoint])?
        }
    };
    let reply: Value = client.call(Method::POST, "/v1/leader/campaign", None::<&()>, context.timeout()).await?;
    context.print(&reply, || "the election has begun; 'status' shows the leader".to_owned())
}

pub(crate) async fn transfer(arguments: NodeArgs, context: &CommandContext) -> Result<(), CliError> {
    let reply = context.client.transfer(arguments.node, context.timeout()).await?;
    if let Some(warning) = &reply.warning {
        eprintln!("kv-service: {warning}");
    }
    context.print(&reply, || match reply.leader_id {
        Some(leader) => format!("node {leader} leads"),
        None => "leadership is transferred; 'status' shows the leader".to_owned(),
    })
}

/// Returns the status of every endpoint. No status names a leader that was asked and did not respond.
async fn ask_all(context: &CommandContext) -> Result<Vec<Response<'_>>, CliError> {
    let endpoints = &context.connection.endpoints;
    let mut clients =
        endpoints.iter().map(|endpoint| context.connection.client_of(&[endpoint])).collect::<Result<Vec<_>, _>>()?;
    let mut responses = survey(&clients, context.timeout()).await;
    // Ask the responding nodes again. Their status is then newer than the wait for the other nodes, and the round trip
    // excludes the connection setup.
    let mut has_responded = responses.iter().map(|(status, _)| status.is_ok());
    clients.retain(|_| has_responded.next() == Some(true));
    let again = survey(&clients, context.timeout()).await;
    responses.iter_mut().filter(|(status, _)| status.is_ok()).zip(again).for_each(|(old, new)| *old = new);
    let response = |(endpoint, (status, round_trip))| Response { endpoint, status, round_trip, wrong_port: None };
    let mut outcomes: Vec<Response<'_>> = endpoints.iter().map(String::as_str).zip(responses).map(response).collect();
    let absent = absent_members(&outcomes);
    for response in &mut outcomes {
        match &mut response.status {
            Ok(status) => status.leader_id = status.leader_id.filter(|leader| !absent.contains(leader)),
            Err(error) => {
                response.wrong_port = wrong_port(error, &[response.endpoint.to_owned()], &context.connection).await
            }
        }
    }
    Ok(outcomes)
}

/// Prints a row for each node, and the endpoints that did not respond. Fails if no endpoint responded, or if the
/// nodes belong to different clusters.
fn show(
    context: &CommandContext,
    head: &str,
    mut responses: Vec<Response<'_>>,
    row: impl Fn(&StatusReply, Duration) -> String,
) -> Result<(), CliError> {
    let found = responses.iter().filter(|response| response.status.is_ok()).count();
    let has_all = |status: &StatusReply| status.members.len() <= found;
    // A cluster of one or two nodes does not use all default endpoints, so hide the unused endpoints.
    if context.connection.endpoints.join(",") == DEFAULT_ENDPOINTS
        && responses.iter().any(|response| response.status.as_ref().is_ok_and(has_all))
    {
        responses.retain(|response| response.status.is_ok());
    }
    let has_response = responses.iter().any(|response| response.status.is_ok());
    if context.connection.json {
        let nodes: Vec<Value> = responses.iter().map(object).collect();
        output::line(&json!({ "nodes": nodes }).to_string())?;
    } else if has_response {
        let (mut rows, mut failed) = (vec![head.to_owned()], String::new());
        for response in &responses {
            let Response { endpoint, status, round_trip, .. } = response;
            match status {
                Ok(status) => rows.push(format!("{endpoint}\t{}", row(status, *round_trip))),
                Err(error) => failed += &format!("{endpoint}  {}\n", paint(BAD, response.failure(error))),
            }
        }
        output::line(&(table(rows) + &failed))?;
    }
    one_cluster::check(
        responses.iter().filter_map(|response| Some((response.endpoint, response.status.as_ref().ok()?))),
    )?;
    match responses.into_iter().find_map(|response| response.status.err()) {
        Some(error) if !has_response => Err(error.into()),
        _ => Ok(()),
    }
}

fn object(response: &Response<'_>) -> Value {
    let endpoint = response.endpoint;
    let round_trip_us = u64::try_from(response.round_trip.as_micros()).unwrap_or(u64::MAX);
    match &response.status {
        Ok(status) => json!({ "endpoint": endpoint, "status": status, "round_trip_us": round_trip_us }),
        Err(error) => json!({ "endpoint": endpoint, "error": response.failure(error) }),
    }
}

pub(crate) fn role_name(role: RoleReply) -> &'static str {
    match role {
        RoleReply::Leader => "leader",
        RoleReply::Follower => "follower",
        RoleReply::Candidate => "candidate",
        RoleReply::Learner => "learner",
    }
}

fn paint_role(role: RoleReply) -> String {
    let style = match role {
        RoleReply::Leader => GOOD,
        RoleReply::Candidate => BAD,
        RoleReply::Follower | RoleReply::Learner => PLAIN,
    };
    paint(style, role_name(role))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_table_uses_the_words_of_the_running_engines() {
        use BallotWord::{Ballot, Term};
        let cases = [([Term; 2], "term"), ([Ballot; 2], "ballot"), ([Term, Ballot], "ballot/term")];
        for (engines, word) in cases {
            assert_eq!(status_head(engines.into_iter()).split('\t').nth(4), Some(word));
        }
    }
}

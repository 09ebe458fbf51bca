//! Diagnoses a failed request whose error does not give the cause: a wrong port, a removed node, or too few voters.
//!
//! ```text
//!   no endpoint can be reached ──▶ probe each with QUIC   ──▶ the endpoint is a node's port for peers
//!   404, but not from a node   ──▶ GET /version at each   ──▶ the endpoint serves etcd's API, or something else
//!   no leader, no response     ──▶ GET /v1/status at each ─┬▶ the node is not a member: it was removed
//!                                                          └▶ fewer voters than a quorum respond
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kv_client::HttpError;
use kv_client::protocol::missing_quorum;
use kv_client::protocol::{ErrorCode, NATIVE_PORT, StatusReply};
use serde_json::Value;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::connection::Connection;
use crate::error::CliError;

/// The timeout of the status request to each node.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
const QUIC_TIMEOUT: Duration = Duration::from_millis(300);

/// Returns an error that names the cause of a failed request, or the original error if no cause is found.
pub(crate) async fn explain(error: HttpError, connection: &Connection) -> CliError {
    let cause = match &error {
        HttpError::Timeout { .. } | HttpError::Unknown { .. } => cause_in_cluster(connection).await,
        HttpError::Api { code: ErrorCode::NoLeader | ErrorCode::NoQuorum | ErrorCode::UnknownOutcome, .. } => {
            cause_in_cluster(connection).await
        }
        _ => wrong_port(&error, &connection.endpoints, connection).await,
    };
    match cause {
        None => error.into(),
        Some(cause) if matches!(error, HttpError::Unknown { .. }) => {
            CliError::Failed(format!("{cause}; the write may still take effect, so read the key before you repeat it"))
        }
        Some(cause) => CliError::Failed(cause),
    }
}

/// Returns a message if `error` arose because one of `endpoints` is not the HTTP port of a node.
pub(crate) async fn wrong_port(error: &HttpError, endpoints: &[String], connection: &Connection) -> Option<String> {
    match error {
        HttpError::Unreachable { .. } => quic_port(endpoints).await,
        HttpError::Api { message, .. } if message == NATIVE_PORT => quic_port(endpoints).await,
        _ if is_from_other_server(error) => other_server(endpoints, connection).await,
        _ => None,
    }
}

/// Returns whether a server did not know the path, and did not report that in a node's error format.
fn is_from_other_server(error: &HttpError) -> bool {
    matches!(error, HttpError::Api { status: 404, code: ErrorCode::Other, .. })
}

async fn other_server(endpoints: &[String], connection: &Connection) -> Option<String> {
    for endpoint in endpoints {
        let client = connection.client_of(&[endpoint]).ok()?;
        if !client.status_once(STATUS_TIMEOUT).await.is_err_and(|error| is_from_other_server(&error)) {
            continue;
        }
        let version: Result<Value, HttpError> = client.call(Method::GET, "/version", None::<&()>, STATUS_TIMEOUT).await;
        let found = match version {
            Ok(version) if version.get("etcdserver").is_some() => "serves etcd's API, which is for etcdctl",
            _ => "is an HTTP server, but not a node",
        };
        return Some(format!("{endpoint} {found}; give --endpoints the HTTP port of a node, by default 8000 + id"));
    }
    None
}

async fn quic_port(endpoints: &[String]) -> Option<String> {
    for endpoint in endpoints {
        let address =
            endpoint.trim().trim_start_matches("http://").trim_start_matches("https://").trim_end_matches('/');
        if timeout(QUIC_TIMEOUT, speaks_quic(address)).await.is_ok_and(|response| response.is_some()) {
            let (host, port) = address.rsplit_once(':')?;
            let http = port.parse::<u16>().ok()?.saturating_add(1000);
            return Some(format!(
                "{address} is the port of a node for peers and the Rust client; use its HTTP port, by default 1000 \
                 higher: --endpoints {host}:{http}"
            ));
        }
    }
    None
}

/// Returns `Some` if a QUIC server listens at `address`. Such a server responds to a packet of an unknown version with
/// the versions that it supports (RFC 9000 §6).
async fn speaks_quic(address: &str) -> Option<()> {
    // The packet has a long header: the version, then two connection ids of 8 bytes, each preceded by its length.
    let mut packet = [0_u8; 1200];
    packet[..6].copy_from_slice(&[0xc0, 0x1a, 0x2a, 0x3a, 0x4a, 8]);
    packet[14] = 8;
    let target = tokio::net::lookup_host(address).await.ok()?.next()?;
    let socket = UdpSocket::bind(if target.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" }).await.ok()?;
    socket.connect(target).await.ok()?;
    socket.send(&packet).await.ok()?;
    socket.recv(&mut packet).await.ok().map(drop)
}

async fn cause_in_cluster(connection: &Connection) -> Option<String> {
    let asked = statuses(connection, &connection.endpoints).await;
    // Also ask the members that these nodes list, because a removed node may not know that it was removed.
    let listed = asked.iter().flat_map(|(_, status)| &status.members).filter_map(|member| member.http.clone());
    let others: BTreeSet<String> = listed.filter(|http| !asked.iter().any(|(endpoint, _)| endpoint == http)).collect();
    let others = statuses(connection, &others.into_iter().collect::<Vec<_>>()).await;
    let all = || asked.iter().chain(&others).map(|(_, status)| status);
    let newest = all().max_by_key(|status| (is_member(status), status.members_version))?;
    let is_listed = |id: u64| newest.members.iter().any(|member| member.id == id);
    match asked.iter().find(|(_, status)| !is_listed(status.node_id)) {
        Some((endpoint, status)) if asked.iter().all(|(_, status)| !is_listed(status.node_id)) => {
            Some(removed(endpoint, status.node_id, newest))
        }
        _ => missing_quorum(&newest.members, newest.quorums, |id| all().any(|status| status.node_id == id)),
    }
}

/// Returns the status of each node that responds, with its endpoint.
async fn statuses(connection: &Connection, endpoints: &[String]) -> Vec<(String, StatusReply)> {
    let status = async |endpoint: &String| {
        let client = connection.client_of(&[endpoint]).ok()?;
        Some((endpoint.clone(), client.status(STATUS_TIMEOUT).await.ok()?))
    };
    join_all(endpoints.iter().map(status)).await.into_iter().flatten().collect()
}

/// Returns whether a node is among the members in its own status.
pub(crate) fn is_member(status: &StatusReply) -> bool {
    status.members.iter().any(|member| member.id == status.node_id)
}

/// Returns the error message for a removed node. `newest` is the status with the latest membership.
fn removed(endpoint: &str, id: u64, newest: &StatusReply) -> String {
    let others: Vec<&str> = newest.members.iter().filter_map(|member| member.http.as_deref()).collect();
    let others = if others.is_empty() { "HOST:PORT of a member".to_owned() } else { others.join(",") };
    format!("node {id} at {endpoint} was removed from the cluster; use --endpoints {others}")
}

#[cfg(test)]
mod tests {
    use kv_client::protocol::{BallotReply, MemberReply, RoleReply};

    use super::*;

    /// Returns the status of node 1, which is one of five voters and knows the HTTP addresses of `connected`.
    fn status(connected: &[u64]) -> StatusReply {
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
        StatusReply {
            engine: "raft".into(),
            era: 0,
            cluster_version: 1,
            node_id: 1,
            cluster_id: "c".into(),
            role: RoleReply::Follower,
            leader_id: None,
            ballot: BallotReply { round: 1, node: 1 },
            commit_index: 1,
            applied_index: 1,
            last_index: 1,
            snapshot_index: 0,
            members_version: 0,
            members_changing: false,
            certificate_expires_unix_s: None,
            members: (1..=5).map(member).collect(),
            quorums: Default::default(),
            engine_options: Vec::new(),
            placement: Default::default(),
            local_reads: None,
        }
    }

    #[test]
    fn a_removed_node_names_the_members_that_it_knows() {
        let mut status = status(&[2]);
        assert!(is_member(&status));
        status.members.remove(0);
        assert!(!is_member(&status));
        let text = removed("h:1001", 1, &status);
        assert!(text.contains("node 1 at h:1001 was removed") && text.ends_with("--endpoints h:1002"), "{text}");
    }
}

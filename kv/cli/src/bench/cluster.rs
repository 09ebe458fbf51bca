//! Finds the leader among the endpoints, and decides where the load goes.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::args::{BenchArgs, TargetApi};
use super::etcd::EtcdClient;
use super::foreign::address_of;
use crate::commands::survey::survey;
use crate::commands::{diagnosis, one_cluster};
use crate::error::CliError;

/// The cluster at the endpoints. Lists have the leader first; with `--pin` they have only the first endpoint's node.
pub(super) struct Cluster {
    /// The name of the engine, unless the protocol does not tell it.
    pub(super) engine: Option<String>,
    /// The leader's endpoint, if it is among them.
    leader: Option<String>,
    endpoints: Vec<String>,
    /// Where the nodes listen for native clients.
    pub(super) native_addresses: Vec<String>,
}

impl Cluster {
    /// Asks every endpoint for its status.
    pub(super) async fn discover(arguments: &BenchArgs) -> Result<Cluster, CliError> {
        let mut endpoints = arguments.connection.endpoints.clone();
        if endpoints.is_empty() {
            return Err(CliError::Usage("there is no endpoint; add --endpoints HOST:PORT".to_owned()));
        }
        if arguments.pin {
            endpoints.truncate(1);
        }
        let mut cluster = Cluster { engine: None, leader: None, endpoints, native_addresses: Vec::new() };
        let leader = match arguments.protocol() {
            TargetApi::Etcd | TargetApi::Foreign => cluster.ask_for_leader(arguments).await?,
            TargetApi::Native | TargetApi::Http => cluster.ask_http_api(arguments).await?,
        };
        if let Some(at) = leader {
            cluster.endpoints.swap(0, at);
            cluster.leader = Some(cluster.endpoints[0].clone());
        }
        Ok(cluster)
    }

    /// Learns the engine and the members, and returns the position of the leader's endpoint.
    async fn ask_http_api(&mut self, arguments: &BenchArgs) -> Result<Option<usize>, CliError> {
        let connection = &arguments.connection;
        let clients = self.endpoints.iter().map(|endpoint| connection.client_of(&[endpoint]));
        let clients = clients.collect::<Result<Vec<_>, _>>()?;
        let mut statuses =
            Vec::from_iter(survey(&clients, connection.timeout).await.into_iter().map(|(status, _)| status));
        let found = self.endpoints.iter().zip(&statuses);
        one_cluster::check(found.filter_map(|(endpoint, status)| Some((endpoint.as_str(), status.as_ref().ok()?))))?;
        let leader = statuses.iter().position(|it| it.as_ref().is_ok_and(|it| it.leader_id == Some(it.node_id)));
        let status = match statuses.swap_remove(leader.or(statuses.iter().position(Result::is_ok)).unwrap_or(0)) {
            Ok(status) => status,
            Err(error) => return Err(diagnosis::explain(error, connection).await),
        };
        let mut members = status.members;
        members.retain(|member| if arguments.pin { member.id == status.node_id } else { member.voter });
        members.sort_by_key(|member| status.leader_id != Some(member.id));
        self.native_addresses = members.into_iter().map(|member| member.address).collect();
        self.engine = Some(status.engine);
        Ok(leader)
    }

    /// Returns the position of the leader's endpoint.
    async fn ask_for_leader(&self, arguments: &BenchArgs) -> Result<Option<usize>, CliError> {
        let settings = arguments.etcd_settings()?;
        let ask = async |endpoint: &String| match arguments.foreign {
            Some(system) => system.is_leader(address_of(endpoint)).await,
            None => {
                let client = EtcdClient::new(vec![endpoint.clone()], settings.clone());
                client.is_leader().await.map_err(|error| error.to_string())
            }
        };
        let mut asked: FuturesUnordered<_> =
            self.endpoints.iter().enumerate().map(async |(at, endpoint)| (at, ask(endpoint).await)).collect();
        let (mut first_error, mut has_response) = (None, false);
        while let Some((at, leads)) = asked.next().await {
            match leads {
                // Do not wait for the other endpoints, one of which may hang.
                Ok(true) => return Ok(Some(at)),
                Ok(false) => has_response = true,
                Err(error) if at == 0 => first_error = Some(error),
                Err(_) => {}
            }
        }
        match first_error {
            Some(error) if !has_response && arguments.foreign.is_some() => Err(CliError::Failed(format!(
                "{} does not respond ({error}); give --endpoints the addresses of the nodes' client ports",
                self.endpoints[0]
            ))),
            Some(error) if !has_response => Err(CliError::Failed(format!(
                "{} does not serve etcd's API ({error}); give --endpoints the addresses of that API, such as 127.0.0.1:2379",
                self.endpoints[0]
            ))),
            _ => Ok(None),
        }
    }

    /// Returns whether any member accepts a connection at its own address. Behind a forwarded port, none does.
    pub(super) async fn reaches_a_member(&self, timeout: Duration) -> bool {
        let attempts: FuturesUnordered<_> =
            self.native_addresses.iter().map(|it| crate::grpc::connect_tcp(it)).collect();
        runtime::time::timeout(timeout, attempts.any(async |connected| connected.is_ok())).await.unwrap_or(false)
    }

    /// Returns the endpoints in the order in which a connection tries them. A connection stays at an endpoint as long
    /// as that endpoint responds.
    pub(super) fn endpoints_of(&self, connection: usize, arguments: &BenchArgs) -> Vec<String> {
        let mut endpoints = self.endpoints.clone();
        endpoints.rotate_left(connection % arguments.targets());
        endpoints
    }

    /// Returns the addresses of a native connection. A client chooses among its addresses at random, so with `--spread` it
    /// gets only one, and learns the others from that node.
    pub(super) fn native_addresses_of(&self, connection: usize, arguments: &BenchArgs) -> Vec<String> {
        let (first, count) = if arguments.spread { (connection, 1) } else { (0, self.native_addresses.len()) };
        self.native_addresses.iter().cycle().skip(first).take(count).cloned().collect()
    }

    /// Returns the target of the load, for the report.
    pub(super) fn describe(&self, arguments: &BenchArgs) -> String {
        match &self.leader {
            _ if arguments.spread && arguments.protocol() == TargetApi::Native => {
                format!("{} voters", arguments.connections().min(self.native_addresses.len()))
            }
            _ if arguments.spread => "all endpoints".to_owned(),
            Some(leader) => format!("the leader, {leader}"),
            None if arguments.pin => format!("a follower, {}", self.endpoints[0]),
            None if arguments.protocol() == TargetApi::Native => "the leader".to_owned(),
            None => "endpoints without the leader".to_owned(),
        }
    }
}

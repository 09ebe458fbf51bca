//! One client interface over both protocols.

use std::borrow::Cow;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use kv_client::protocol::{Consistency, ErrorCode};
use kv_client::{Client, ClientError, Expect, HttpClient, HttpError, KeyRange, ReadOptions, ScanRequest, WriteOptions};
use serde_json::json;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::args::{BenchArgs, Protocol};
use super::worker::KEY_WORKERS;
use crate::commands::diagnosis;
use crate::error::CliError;

/// The cluster at the endpoints. Lists have the leader first.
pub(super) struct Cluster {
    pub(super) engine: String,
    /// The leader's endpoint, if it is among them.
    leader: Option<String>,
    endpoints: Vec<String>,
    /// Where the voters listen for clients over QUIC.
    quic_addresses: Vec<String>,
}

impl Cluster {
    /// Asks every endpoint for its status.
    pub(super) async fn discover(arguments: &BenchArgs) -> Result<Cluster, CliError> {
        let mut endpoints = arguments.connection.endpoints.clone();
        let clients = endpoints
            .iter()
            .map(|endpoint| arguments.connection.client_of(&[endpoint]))
            .collect::<Result<Vec<_>, _>>()?;
        let statuses = join_all(clients.iter().map(|client| client.status(arguments.connection.timeout))).await;
        let answers: Vec<_> =
            statuses.iter().enumerate().filter_map(|(at, status)| Some((at, status.as_ref().ok()?))).collect();
        let leader = answers.iter().find(|(_, status)| status.leader_id == Some(status.node_id));
        let Some((_, status)) = leader.or(answers.first()) else {
            return match statuses.into_iter().find_map(Result::err) {
                Some(error) => Err(diagnosis::explain(error, &arguments.connection).await),
                None => Err(CliError::Usage("there is no endpoint; add --endpoints HOST:PORT".to_owned())),
            };
        };
        let mut voters: Vec<_> = status.members.iter().filter(|member| member.voter).collect();
        voters.sort_by_key(|member| status.leader_id != Some(member.id));
        if let Some((at, _)) = leader {
            endpoints.swap(0, *at);
        }
        Ok(Cluster {
            engine: status.engine.clone(),
            leader: leader.map(|_| endpoints[0].clone()),
            quic_addresses: voters.into_iter().map(|member| member.address.clone()).collect(),
            endpoints,
        })
    }

    /// Returns the target of the load, for the report.
    pub(super) fn describe(&self, arguments: &BenchArgs) -> String {
        match &self.leader {
            _ if arguments.spread => "all endpoints".to_owned(),
            Some(leader) => format!("the leader, {leader}"),
            None if arguments.protocol == Protocol::Http => "endpoints without the leader".to_owned(),
            None => "the leader".to_owned(),
        }
    }
}

/// The connections of a run, shared by all workers.
pub(super) enum Connections {
    /// Each QUIC client carries many operations at a time.
    Quic(Vec<Client>, Consistency),
    /// Each HTTP connection carries one operation at a time. There are as many connections as permits.
    Http { clients: Vec<HttpClient>, permits: Semaphore, read: ReadOptions },
}

impl Connections {
    pub(super) async fn open(arguments: &BenchArgs, cluster: &Cluster) -> Result<Connections, CliError> {
        let (count, consistency, timeout) =
            (arguments.connections(), arguments.consistency(), arguments.connection.timeout);
        if arguments.protocol == Protocol::Http {
            // A client uses its first endpoint as long as that endpoint responds.
            let first = if arguments.spread { cluster.endpoints.len() } else { 1 };
            let client = |first| {
                let mut endpoints = cluster.endpoints.clone();
                endpoints.rotate_left(first);
                arguments.connection.client_of(&endpoints)
            };
            let clients = (0..first).map(client).collect::<Result<_, _>>()?;
            let read = ReadOptions { consistency, timeout };
            return Ok(Connections::Http { clients, permits: Semaphore::new(count), read });
        }
        let mut builder = Client::builder()
            .endpoints(cluster.quic_addresses.iter().cloned())
            .credentials(arguments.connection.credentials.read()?)
            .request_timeout(timeout)
            .window(arguments.in_flight().max(KEY_WORKERS).div_ceil(count));
        if let Some(files) = arguments.connection.tls_files() {
            builder = builder.tls(files);
        }
        let clients = try_join_all((0..count).map(|_| builder.clone().connect())).await.map_err(|error| match error {
            ClientError::Tls(error) if arguments.connection.tls_dir.is_none() => CliError::Failed(format!(
                "{error}; a cluster with its own certificates needs --tls-dir DIR, with ca.pem, client.pem and client.key"
            )),
            error => error.into(),
        })?;
        Ok(Connections::Quic(clients, consistency))
    }

    /// Returns a connection for one operation of this worker; waits while all are in use.
    pub(super) async fn acquire(&self, worker: usize) -> Connection<'_> {
        match self {
            Connections::Quic(clients, consistency) => Connection::Quic(&clients[worker % clients.len()], *consistency),
            Connections::Http { clients, permits, read } => {
                // The semaphore is never closed, so there is always a permit.
                let (client, read) = (&clients[worker % clients.len()], *read);
                Connection::Http { client, read, _permit: permits.acquire().await.ok() }
            }
        }
    }

    /// Allows `more` additional operations in flight over HTTP. Over QUIC the window always allows them.
    pub(super) fn add_permits(&self, more: usize) {
        if let Connections::Http { permits, .. } = self {
            permits.add_permits(more);
        }
    }

    /// Takes back what [`Connections::add_permits`] has allowed. No operation may be in flight.
    pub(super) fn remove_permits(&self, fewer: usize) {
        if let Connections::Http { permits, .. } = self {
            permits.forget_permits(fewer);
        }
    }

    /// Closes the sessions. A session that cannot be closed now expires.
    pub(super) async fn close(&self) {
        if let Connections::Quic(clients, _) = self {
            join_all(clients.iter().cloned().map(Client::close)).await;
        }
    }
}

/// A connection for one operation.
pub(super) enum Connection<'a> {
    Quic(&'a Client, Consistency),
    Http { client: &'a HttpClient, read: ReadOptions, _permit: Option<SemaphorePermit<'a>> },
}

/// A key that was read.
#[derive(Clone, Debug)]
pub(super) struct Found {
    pub(super) value: Bytes,
    pub(super) mod_revision: u64,
}

impl Connection<'_> {
    pub(super) async fn get(&self, key: String) -> Result<Option<Found>, Failure> {
        Ok(match self {
            Connection::Quic(client, consistency) => {
                let item = client.get_as(key, *consistency).await?;
                item.map(|item| Found { value: item.value.0, mod_revision: item.mod_revision })
            }
            Connection::Http { client, read, .. } => {
                let item = client.get(key.as_bytes(), *read).await?;
                item.map(|item| Found { value: item.value, mod_revision: item.mod_revision })
            }
        })
    }

    pub(super) async fn put(&self, key: String, value: Bytes, expect: Expect) -> Result<(), Failure> {
        match self {
            Connection::Quic(client, _) => client.put_if(key, value, expect).await.map(drop)?,
            Connection::Http { client, read, .. } => {
                let options = WriteOptions { expect, ephemeral: false, timeout: read.timeout };
                client.put(key.as_bytes(), value, options).await.map(drop)?;
            }
        }
        Ok(())
    }

    pub(super) async fn delete(&self, key: String) -> Result<(), Failure> {
        match self {
            Connection::Quic(client, _) => client.delete(key).await.map(drop)?,
            Connection::Http { client, read, .. } => {
                let options = WriteOptions { timeout: read.timeout, ..WriteOptions::default() };
                client.delete(key.as_bytes(), options).await.map(drop)?;
            }
        }
        Ok(())
    }

    /// Reads the keys from `start` to before `end`, of which there are no more than `limit`.
    pub(super) async fn scan(&self, start: String, end: String, limit: u64) -> Result<(), Failure> {
        match self {
            Connection::Quic(client, _) => {
                let mut scan = client.scan(KeyRange::between(start, end));
                while let Some(item) = scan.next().await {
                    item?;
                }
            }
            Connection::Http { client, read, .. } => {
                let (start, end) = (Some(start.into()), Some(end.into()));
                let request = ScanRequest { start, end, limit: u32::try_from(limit).ok(), prefix: None };
                client.scan(&request, *read).await.map(drop)?;
            }
        }
        Ok(())
    }
}

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The condition did not hold; nothing was changed.
    Conflict,
    /// The operation did not and will not take effect. The text is the kind under which reports count it.
    Rejected(Cow<'static, str>),
    /// The operation may have taken effect, or may do so later.
    Unknown,
}

impl Failure {
    pub(super) fn kind(self) -> Cow<'static, str> {
        match self {
            Failure::Conflict => "conflict".into(),
            Failure::Rejected(kind) => kind,
            Failure::Unknown => "unknown".into(),
        }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        let kind = match error {
            ClientError::VersionMismatch { .. } => return Failure::Conflict,
            ClientError::Unknown { .. } => return Failure::Unknown,
            ClientError::NotApplied { .. } => "not applied",
            ClientError::NoAnswer { .. } => "no answer in time",
            ClientError::SessionExpired => "session expired",
            ClientError::TooLarge { .. } => "too large",
            ClientError::Denied { .. } => "denied",
            ClientError::BadInput { .. } => "bad input",
            ClientError::NoSpace { .. } => "no_space",
            ClientError::Unsupported { .. } => "unsupported",
            _ => "other",
        };
        Failure::Rejected(kind.into())
    }
}

impl From<HttpError> for Failure {
    fn from(error: HttpError) -> Failure {
        Failure::Rejected(match error {
            HttpError::Api { code: ErrorCode::VersionMismatch, .. } => return Failure::Conflict,
            // A write with an invalid reply has probably taken effect.
            HttpError::Unknown { .. } | HttpError::InvalidReply { .. } => return Failure::Unknown,
            HttpError::Api { status, code, .. } => {
                format!("{status} {}", json!(code).as_str().unwrap_or_default()).into()
            }
            HttpError::Timeout { .. } => "no answer in time".into(),
            HttpError::Unreachable { .. } => "cannot connect".into(),
            _ => "other".into(),
        })
    }
}

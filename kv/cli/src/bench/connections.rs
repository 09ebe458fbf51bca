//! One client interface over all protocols.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use kv_client::protocol::Consistency;
use kv_client::{Client, ClientError, Expect, HttpClient, KeyRange, ReadOptions, ScanRequest, WriteOptions};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::args::{BenchArgs, TargetApi};
use super::cluster::Cluster;
use super::etcd::EtcdClient;
use super::foreign::{ForeignClient, address_of, within};
use super::outcome::{Failure, Found, Stored};
use crate::error::CliError;

/// The number of workers that write, read or remove the keys before and after the load.
pub(super) const KEY_WORKERS: usize = 256;
/// The maximum number of connections that are being opened at a time. A node limits the handshakes of one address.
const OPENING_MAX: usize = 64;
/// The files that the generator needs besides its connections.
const OTHER_FILES: u64 = 32;

/// The clients of a run. Worker `n` uses client `n`, modulo their number.
pub(super) enum Connections {
    /// Each native client has one connection, which carries many operations at a time.
    Native(Vec<Client>, Consistency),
    /// An HTTP client needs a connection for each operation in flight. The permits limit these operations.
    Http {
        clients: Vec<HttpClient>,
        permits: Semaphore,
        read: ReadOptions,
    },
    /// Each gRPC client has one connection, which carries many operations at a time.
    Etcd(Vec<EtcdClient>),
    Foreign {
        clients: Vec<Box<dyn ForeignClient>>,
        read: ReadOptions,
    },
}

impl Connections {
    pub(super) async fn open(arguments: &BenchArgs, cluster: &Cluster) -> Result<Connections, CliError> {
        let count = arguments.connections();
        raise_file_limit(count)?;
        let endpoints = |connection| cluster.endpoints_of(connection, arguments);
        match arguments.protocol() {
            TargetApi::Native => Connections::open_native(arguments, cluster).await,
            TargetApi::Http => {
                // Shared connections are the pool of one client for each target.
                let is_shared = arguments.connections.is_some() && count < arguments.in_flight();
                let (clients, permits) =
                    if is_shared { (arguments.targets(), count) } else { (count, arguments.in_flight()) };
                let clients = (0..clients).map(|number| arguments.connection.client_of(&endpoints(number)));
                let read = ReadOptions { consistency: arguments.consistency(), timeout: arguments.connection.timeout };
                Ok(Connections::Http {
                    clients: clients.collect::<Result<_, _>>()?,
                    permits: Semaphore::new(permits),
                    read,
                })
            }
            TargetApi::Foreign => Connections::open_foreign(arguments, cluster).await,
            TargetApi::Etcd => {
                let settings = arguments.etcd_settings()?;
                let client = |number| EtcdClient::new(endpoints(number), settings.clone());
                Ok(Connections::Etcd((0..count).map(client).collect()))
            }
        }
    }

    async fn open_foreign(arguments: &BenchArgs, cluster: &Cluster) -> Result<Connections, CliError> {
        let Some(system) = arguments.foreign else { unreachable!("no flag selects this protocol") };
        let connect = |number| system.connect(address_of(&cluster.endpoints_of(number, arguments)[0]));
        let clients = stream::iter(0..arguments.connections()).map(connect).buffered(OPENING_MAX).try_collect().await;
        let read = ReadOptions { consistency: arguments.consistency(), timeout: arguments.connection.timeout };
        Ok(Connections::Foreign { clients: clients.map_err(CliError::Failed)?, read })
    }

    async fn open_native(arguments: &BenchArgs, cluster: &Cluster) -> Result<Connections, CliError> {
        let count = arguments.connections();
        let mut builder = Client::builder()
            .credentials(arguments.connection.credentials.read()?)
            .follow_leader(!arguments.pin && !arguments.spread)
            .request_timeout(arguments.connection.timeout)
            .window(arguments.in_flight().div_ceil(count).max(KEY_WORKERS));
        if let Some(files) = arguments.connection.tls_files() {
            builder = builder.tls(files);
        }
        let connect = |number| builder.clone().endpoints(cluster.native_addresses_of(number, arguments)).connect();
        let clients = stream::iter(0..count).map(connect).buffer_unordered(OPENING_MAX);
        let clients = clients.try_collect().await.map_err(|error| match error {
            ClientError::Tls(error) if arguments.connection.tls_dir.is_none() => CliError::Failed(format!(
                "{error}; a cluster with its own certificates needs --tls-dir DIR, with ca.pem, client.pem and client.key"
            )),
            error => error.into(),
        })?;
        Ok(Connections::Native(clients, arguments.consistency()))
    }

    /// Lets each of the first `count` workers delete a key that does not exist. This opens its connection and its
    /// session, so that the load does not pay for them. The first failure ends the preparation without an error,
    /// because the load counts and reports failures.
    pub(super) async fn prepare(&self, count: usize, missing_key: &str) {
        let delete = async |worker| self.acquire(worker).await.delete(missing_key.to_owned()).await;
        let _ = stream::iter(0..count).map(Ok).try_for_each_concurrent(OPENING_MAX, &delete).await;
    }

    /// Returns a connection for one operation of this worker; waits while all are in use.
    pub(super) async fn acquire(&self, worker: usize) -> Connection<'_> {
        match self {
            Connections::Native(clients, consistency) => {
                Connection::Native(&clients[worker % clients.len()], *consistency)
            }
            Connections::Http { clients, permits, read } => {
                // The semaphore is never closed, so there is always a permit.
                let (client, read) = (&clients[worker % clients.len()], *read);
                Connection::Http { client, read, _permit: permits.acquire().await.ok() }
            }
            Connections::Etcd(clients) => Connection::Etcd(&clients[worker % clients.len()]),
            Connections::Foreign { clients, read } => Connection::Foreign {
                client: &*clients[worker % clients.len()],
                may_be_stale: read.consistency == Consistency::Stale,
                timeout: read.timeout,
            },
        }
    }

    /// Allows `more` additional operations in flight over HTTP. The other protocols always allow them.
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
        if let Connections::Native(clients, _) = self {
            join_all(clients.iter().cloned().map(Client::close)).await;
        }
    }
}

/// Raises the soft limit on open files to the hard limit. Fails if that is too low for these connections.
fn raise_file_limit(connections: usize) -> Result<(), CliError> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // If this fails, the soft limit stays, and is checked below.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let needed = connections as u64 + OTHER_FILES;
    match getrlimit(Resource::Nofile).current {
        Some(limit) if limit < needed => Err(CliError::Failed(format!(
            "{connections} connections need {needed} open files, and the limit is {limit}; raise it with 'ulimit -n', or \
             lower --connections"
        ))),
        _ => Ok(()),
    }
}

/// A connection for one operation.
///
/// The futures of HTTP and gRPC are boxed. Otherwise their size would be part of every worker's future, and of every
/// native operation.
pub(super) enum Connection<'a> {
    Native(&'a Client, Consistency),
    Http { client: &'a HttpClient, read: ReadOptions, _permit: Option<SemaphorePermit<'a>> },
    Etcd(&'a EtcdClient),
    Foreign { client: &'a dyn ForeignClient, may_be_stale: bool, timeout: Duration },
}

impl Connection<'_> {
    pub(super) async fn get(&self, key: String) -> Result<Option<Found>, Failure> {
        Ok(match self {
            Connection::Native(client, consistency) => {
                let item = client.get_as(key, *consistency).await?;
                item.map(|item| Found { value: item.value.0, mod_revision: item.mod_revision, version: item.version })
            }
            Connection::Http { client, read, .. } => {
                let item = Box::pin(client.get(key.as_bytes(), *read)).await?;
                item.map(|item| Found { value: item.value, mod_revision: item.mod_revision, version: item.version })
            }
            Connection::Etcd(client) => Box::pin(client.get(key)).await?,
            Connection::Foreign { client, may_be_stale, timeout } => {
                within(*timeout, client.get(key, *may_be_stale)).await?
            }
        })
    }

    pub(super) async fn put(&self, key: String, value: Bytes, expect: Expect) -> Result<Stored, Failure> {
        Ok(match self {
            Connection::Native(client, _) => client.put_if(key, value, expect).await?.into(),
            Connection::Http { client, read, .. } => {
                let options = WriteOptions { expect, ephemeral: false, timeout: read.timeout };
                Box::pin(client.put(key.as_bytes(), value, options)).await?.into()
            }
            Connection::Etcd(client) => Box::pin(client.put(key, value, expect)).await?,
            Connection::Foreign { client, timeout, .. } => within(*timeout, client.put(key, value)).await?,
        })
    }

    pub(super) async fn delete(&self, key: String) -> Result<(), Failure> {
        match self {
            Connection::Native(client, _) => client.delete(key).await.map(drop)?,
            Connection::Http { client, read, .. } => {
                let options = WriteOptions { timeout: read.timeout, ..WriteOptions::default() };
                Box::pin(client.delete(key.as_bytes(), options)).await.map(drop)?;
            }
            Connection::Etcd(client) => Box::pin(client.delete(key)).await?,
            Connection::Foreign { client, timeout, .. } => within(*timeout, client.delete(key)).await?,
        }
        Ok(())
    }

    /// Reads the keys from `start` to before `end`, of which there are no more than `limit`.
    pub(super) async fn scan(&self, start: String, end: String, limit: u64) -> Result<(), Failure> {
        match self {
            Connection::Native(client, _) => {
                let mut scan = client.scan(KeyRange::between(start, end));
                while let Some(item) = scan.next().await {
                    item?;
                }
            }
            Connection::Http { client, read, .. } => {
                let (start, end) = (Some(start.into()), Some(end.into()));
                let request = ScanRequest { start, end, limit: u32::try_from(limit).ok(), prefix: None };
                Box::pin(client.scan(&request, *read)).await.map(drop)?;
            }
            Connection::Etcd(client) => Box::pin(client.scan(start, end, limit)).await?,
            Connection::Foreign { .. } => unreachable!("the flags allow no scans"),
        }
        Ok(())
    }
}

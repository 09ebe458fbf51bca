//! One connection to a node, with the same operations for the native protocol, HTTP and etcd's API. Reads return how much
//! they have found, so that the caller can check it.

use std::path::PathBuf;
use std::time::Duration;

use compare::BoxError;
use etcd_proto::cluster_client::ClusterClient;
use etcd_proto::kv_client::KvClient;
use etcd_proto::lease_client::LeaseClient;
use etcd_proto::maintenance_client::MaintenanceClient;
use etcd_proto::request_op::Request;
use etcd_proto::watch_client::WatchClient;
use etcd_proto::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request,
};
use futures_util::stream::{self, LocalBoxStream, StreamExt, TryStreamExt};
use hyper::Uri;
use kv_client::{
    Data, HttpClient, HttpSession, KeyRange, Operation, ReadOptions, ScanRequest, Txn, WatchPosition, WriteOptions,
    http,
};
use local_cluster::etcd::{Channel, channel, range_request};
use tokio::sync::{mpsc, oneshot};

use super::keys::{Keys, end_of};
use super::{TTL, expect};
use crate::hosts;
use crate::measure::cluster::Cluster;
use crate::plan::ClientApi;

/// The size of a page over etcd's API, which equals that of the other protocols.
const PAGE_ITEMS: i64 = 1000;
/// The time limit that the clients have by default.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) enum Client {
    Native(kv_client::Client),
    Http(HttpClient),
    Etcd(Grpc),
}

/// A connection to etcd's API.
#[derive(Clone)]
pub(super) struct Grpc(Channel, Uri);

impl Grpc {
    pub(super) fn connect(cluster: &Cluster<'_>, id: u64) -> Grpc {
        let (channel, origin) = channel(cluster.nodes[&id].etcd);
        Grpc(channel, origin)
    }

    /// Returns a generated client that uses this connection.
    pub(super) fn service<S>(&self, with_origin: fn(Channel, Uri) -> S) -> S {
        with_origin(self.0.clone(), self.1.clone())
    }

    pub(super) fn kv(&self) -> KvClient<Channel> {
        self.service(KvClient::with_origin).max_decoding_message_size(i32::MAX as usize)
    }

    /// Returns the id of a new lease.
    pub(super) async fn grant(&self) -> Result<i64, BoxError> {
        let request = LeaseGrantRequest { ttl: TTL.as_secs() as i64, id: 0 };
        Ok(self.service(LeaseClient::with_origin).lease_grant(request).await?.into_inner().id)
    }

    /// Starts a watch of each prefix on one stream, and waits until all are created. The revision zero stands for now.
    pub(super) async fn watch(&self, prefixes: &[String], start_revision: i64) -> Result<Watch, BoxError> {
        let create = |prefix: &String| {
            let (key, range_end) = (prefix.clone().into(), end_of(prefix).into());
            let watch = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
            WatchRequest { request: Some(watch_request::Request::CreateRequest(watch)) }
        };
        // The node ends the watches only once both directions of the stream are dropped.
        let (is_open, closed) = oneshot::channel::<()>();
        let requests = stream::iter(Vec::from_iter(prefixes.iter().map(create)));
        let requests = requests.chain(stream::pending().take_until(closed));
        let mut client = self.service(WatchClient::with_origin).max_decoding_message_size(i32::MAX as usize);
        let mut responses = client.watch(requests).await?.into_inner();
        for _ in prefixes {
            let response = responses.message().await?.unwrap_or_default();
            if !response.created || response.canceled {
                return Err(format!("a watch was not created: {}", response.cancel_reason).into());
            }
        }
        let count = move |response: WatchResponse| {
            let _is_open = &is_open;
            response.events.len() as u64
        };
        Ok(Watch(responses.map_ok(count).err_into().boxed_local()))
    }

    /// Opens a stream on which each renewal renews all these leases.
    pub(super) async fn renewals(&self, leases: Vec<i64>) -> Result<Renewals, BoxError> {
        let (requests, mut receiver) = mpsc::unbounded_channel();
        // etcd sends the headers of the stream with its first response.
        requests.send(LeaseKeepAliveRequest { id: leases[0] })?;
        let sent = stream::poll_fn(move |context| receiver.poll_recv(context));
        let mut responses = self.service(LeaseClient::with_origin).lease_keep_alive(sent).await?.into_inner();
        responses.message().await?;
        let ttls_s = responses.map_ok(|response| response.ttl as u64).err_into().boxed_local();
        Ok(Renewals::Leases { leases, requests, ttls_s })
    }
}

impl Client {
    /// Connects to a node with the protocol of the case.
    pub(super) async fn connect(cluster: &Cluster<'_>, id: u64) -> Result<Client, BoxError> {
        let node = &cluster.nodes[&id];
        Ok(match cluster.setup.subject.protocol_in(cluster.setup.case) {
            ClientApi::Native => {
                let builder = kv_client::Client::builder().endpoints([node.peer.to_string()]);
                let directory: PathBuf = node.host.request(hosts::Request::Directory).await?;
                Client::Native(
                    builder.tls(local_cluster::certificates(&directory)).follow_leader(false).connect().await?,
                )
            }
            ClientApi::Http => Client::Http(HttpClient::new([node.http.to_string()])?),
            ClientApi::Etcd => Client::Etcd(Grpc::connect(cluster, id)),
        })
    }

    pub(super) async fn put(&self, key: &str, value: &Data) -> Result<(), BoxError> {
        match self {
            Client::Native(client) => _ = client.put(key.to_owned(), value.clone()).await?,
            Client::Http(client) => _ = client.put(key.as_bytes(), value.0.clone(), WriteOptions::default()).await?,
            Client::Etcd(grpc) => _ = grpc.kv().put(put_request(key.to_owned(), value)).await?,
        }
        Ok(())
    }

    /// Returns the size of the value.
    pub(super) async fn get(&self, key: &str) -> Result<u64, BoxError> {
        let value = match self {
            Client::Native(client) => client.get(key.to_owned()).await?.map(|item| item.value.0),
            Client::Http(client) => client.get(key.as_bytes(), ReadOptions::default()).await?.map(|it| it.value),
            Client::Etcd(grpc) => grpc.kv().range(range_request(key)).await?.into_inner().kvs.pop().map(|it| it.value),
        };
        Ok(value.map_or(0, |value| value.len() as u64))
    }

    /// Puts the value into all keys, or without a value gets them. Returns the number of results.
    pub(super) async fn txn(&self, keys: impl Iterator<Item = String>, value: Option<&Data>) -> Result<u64, BoxError> {
        let operation = |key: String| match value {
            Some(value) => Operation::put(key, value.clone()),
            None => Operation::get(key),
        };
        let request = |key: String| match value {
            Some(value) => Request::RequestPut(put_request(key, value)),
            None => Request::RequestRange(range_request(&key)),
        };
        let results = match self {
            Client::Native(client) => client.txn(keys.map(operation).fold(Txn::new(), Txn::then)).await?.results.len(),
            Client::Http(client) => {
                client.txn(&keys.map(operation).fold(Txn::new(), Txn::then), TIMEOUT).await?.results.len()
            }
            Client::Etcd(grpc) => {
                let success = keys.map(|key| RequestOp { request: Some(request(key)) }).collect();
                grpc.kv().txn(TxnRequest { success, ..TxnRequest::default() }).await?.into_inner().responses.len()
            }
        };
        Ok(results as u64)
    }

    /// Reads the keys page by page, and returns their number.
    pub(super) async fn list(&self, keys: &Keys) -> Result<u64, BoxError> {
        let mut count = 0;
        match self {
            Client::Native(client) => {
                let mut scan = client.scan(KeyRange::prefix(keys.prefix.clone()));
                while scan.next().await.transpose()?.is_some() {
                    count += 1;
                }
            }
            Client::Http(client) => {
                let request = ScanRequest { prefix: Some(keys.prefix.clone().into()), ..ScanRequest::default() };
                let mut scan = client.scan_all(request, ReadOptions::default());
                while scan.next().await?.is_some() {
                    count += 1;
                }
            }
            Client::Etcd(grpc) => {
                let mut next = Some(keys.range().key);
                while let Some(key) = next {
                    let request = RangeRequest { key, limit: PAGE_ITEMS, ..keys.range() };
                    let page = grpc.kv().range(request).await?.into_inner();
                    count += page.kvs.len() as u64;
                    next = page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], b"\0"].concat().into());
                }
            }
        }
        Ok(count)
    }

    /// Returns the number of deleted keys.
    pub(super) async fn delete_prefix(&self, keys: &Keys) -> Result<u64, BoxError> {
        match self {
            Client::Native(_) => unreachable!("the native protocol cannot delete a prefix"),
            Client::Http(client) => {
                let (session, mut deleted, mut more) = (client.open_session(TTL, TIMEOUT).await?, 0, true);
                while more {
                    let page = session.delete_prefix(keys.prefix.as_bytes(), TIMEOUT).await?;
                    (deleted, more) = (deleted + page.deleted, page.more);
                }
                Ok(deleted)
            }
            Client::Etcd(grpc) => {
                let RangeRequest { key, range_end, .. } = keys.range();
                let request = DeleteRangeRequest { key, range_end, prev_kv: false };
                Ok(grpc.kv().delete_range(request).await?.into_inner().deleted as u64)
            }
        }
    }

    pub(super) async fn watch(&self, prefix: &str, from_revision: Option<u64>) -> Result<Watch, BoxError> {
        Ok(Watch(match self {
            Client::Native(client) => {
                // The stream keeps the client alive.
                let state = (client.watch(prefix.to_owned(), from_revision).await?, client.clone());
                let changes = stream::unfold(state, async |mut state| Some((state.0.next().await?, state)));
                changes.map_ok(|_| 1).err_into().boxed_local()
            }
            Client::Http(client) => {
                let (prefix, from) = (prefix.to_owned().into(), from_revision.map(WatchPosition::before));
                let watch = client.watch(http::WatchRequest { prefix, from, timeout: TIMEOUT }).await?;
                let changes = stream::unfold(watch, async |mut watch| Some((watch.next().await, watch)));
                changes.map_ok(|_| 1).err_into().boxed_local()
            }
            Client::Etcd(grpc) => return grpc.watch(&[prefix.to_owned()], from_revision.unwrap_or(0) as i64).await,
        }))
    }

    /// Opens a session, or grants a lease.
    pub(super) async fn grant(&self) -> Result<Granted, BoxError> {
        match self {
            Client::Native(_) => unreachable!("the native client manages its session by itself"),
            Client::Http(client) => Ok(Granted::Session(Box::new(client.open_session(TTL, TIMEOUT).await?))),
            Client::Etcd(grpc) => Ok(Granted::Lease(Box::new(grpc.clone()), grpc.grant().await?)),
        }
    }

    pub(super) async fn status(&self) -> Result<(), BoxError> {
        match self {
            Client::Native(_) => unreachable!("the native protocol has no status"),
            Client::Http(client) => _ = client.status(TIMEOUT).await?,
            Client::Etcd(grpc) => {
                _ = grpc.service(MaintenanceClient::with_origin).status(etcd_proto::StatusRequest::default()).await?;
            }
        }
        Ok(())
    }

    /// Returns the number of members.
    pub(super) async fn members(&self) -> Result<u64, BoxError> {
        let count = match self {
            Client::Native(_) => unreachable!("the native protocol has no list of members"),
            Client::Http(client) => client.members(TIMEOUT).await?.members.len(),
            Client::Etcd(grpc) => {
                let request = etcd_proto::MemberListRequest { linearizable: true };
                grpc.service(ClusterClient::with_origin).member_list(request).await?.into_inner().members.len()
            }
        };
        Ok(count as u64)
    }
}

fn put_request(key: String, value: &Data) -> PutRequest {
    PutRequest { key: key.into(), value: value.0.clone(), ..PutRequest::default() }
}

/// A running watch. Each item is a number of changes.
pub(super) struct Watch(LocalBoxStream<'static, Result<u64, BoxError>>);

impl Watch {
    /// Waits for exactly this many changes.
    pub(super) async fn receive(&mut self, changes: u64) -> Result<(), BoxError> {
        let mut received = 0;
        while received < changes {
            received += self.0.try_next().await?.ok_or("a watch has ended")?;
        }
        expect(received, changes, "events")
    }
}

pub(super) enum Granted {
    Session(Box<HttpSession>),
    Lease(Box<Grpc>, i64),
}

impl Granted {
    pub(super) async fn into_renewals(self) -> Result<Renewals, BoxError> {
        match self {
            Granted::Session(session) => Ok(Renewals::Session(session)),
            Granted::Lease(grpc, lease) => grpc.renewals(vec![lease]).await,
        }
    }
}

/// A session, or a stream of renewals for some leases.
pub(super) enum Renewals {
    Session(Box<HttpSession>),
    Leases {
        leases: Vec<i64>,
        requests: mpsc::UnboundedSender<LeaseKeepAliveRequest>,
        ttls_s: LocalBoxStream<'static, Result<u64, BoxError>>,
    },
}

impl Renewals {
    pub(super) async fn renew(&mut self) -> Result<(), BoxError> {
        match self {
            Renewals::Session(session) => _ = session.keep_alive(TIMEOUT).await?,
            Renewals::Leases { leases, requests, ttls_s } => {
                leases.iter().try_for_each(|id| requests.send(LeaseKeepAliveRequest { id: *id }))?;
                for _ in leases {
                    expect(ttls_s.try_next().await?.unwrap_or(0), TTL.as_secs(), "seconds to live")?;
                }
            }
        }
        Ok(())
    }
}

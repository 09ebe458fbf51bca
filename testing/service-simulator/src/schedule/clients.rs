//! One interface over the clients of all APIs.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::NodeId;
use etcd_proto::{AuthenticateRequest, AuthenticateResponse, PutRequest, PutResponse, RangeRequest, RangeResponse};
use kv_cli::grpc::{Channel, GrpcError, Method};
use kv_client::http::{HttpClient, ReadOptions, WriteOptions};
use kv_client::{Client, ClientError, HttpError};
use linearizability::Outcome;
use runtime::time::timeout;

use super::users;
use crate::{Cluster, Port};

/// How long a client of etcd's API waits for a call, like `etcdctl`.
const ETCD_TIMEOUT: Duration = Duration::from_secs(5);
/// The gRPC status of a busy node, after which a write was not applied.
const RESOURCE_EXHAUSTED: u32 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Api {
    Native,
    Http,
    /// A client that uses only this node.
    Etcd(NodeId),
}

/// The outcome of an operation that has not succeeded, with its error.
pub(super) type Failure = (Outcome, String);

pub(super) enum AnyClient {
    Native(Client),
    Http(Box<HttpClient>),
    Etcd(EtcdClient),
}

fn failure(is_unknown: bool, error: impl ToString) -> Failure {
    (if is_unknown { Outcome::Unknown } else { Outcome::Fail }, error.to_string())
}

impl AnyClient {
    pub(super) fn api(&self) -> Api {
        match self {
            AnyClient::Native(_) => Api::Native,
            AnyClient::Http(_) => Api::Http,
            AnyClient::Etcd(client) => Api::Etcd(client.node),
        }
    }

    pub(super) async fn put(&self, key: String, value: Bytes) -> Result<(), Failure> {
        match self {
            AnyClient::Native(client) => {
                let outcome = client.put(key, value).await;
                outcome.map(drop).map_err(|error| failure(matches!(error, ClientError::Unknown { .. }), error))
            }
            AnyClient::Http(client) => {
                let outcome = client.put(key.as_bytes(), value, WriteOptions::default()).await;
                outcome.map(drop).map_err(|error| failure(matches!(error, HttpError::Unknown { .. }), error))
            }
            AnyClient::Etcd(client) => {
                let request = PutRequest { key: key.into(), value, ..PutRequest::default() };
                let outcome = client.call(async |it| it.unary::<PutResponse>(Method::Put, &request).await).await;
                outcome.map(drop).map_err(|error| {
                    failure(
                        !matches!(error, GrpcError::Connect(_) | GrpcError::Status { code: RESOURCE_EXHAUSTED, .. }),
                        error,
                    )
                })
            }
        }
    }

    pub(super) async fn get(&self, key: String) -> Result<Option<Bytes>, Failure> {
        Ok(match self {
            AnyClient::Native(client) => client.get(key).await.map_err(|it| failure(false, it))?.map(|it| it.value.0),
            AnyClient::Http(client) => {
                let outcome = client.get(key.as_bytes(), ReadOptions::default()).await;
                outcome.map_err(|error| failure(false, error))?.map(|item| item.value)
            }
            AnyClient::Etcd(client) => {
                let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
                let outcome = client.call(async |it| it.unary::<RangeResponse>(Method::Range, &request).await).await;
                outcome.map_err(|error| failure(false, error))?.kvs.pop().map(|item| item.value)
            }
        })
    }
}

/// A gRPC client of one node. It connects again after a call without a response, and needs no DNS.
pub(super) struct EtcdClient {
    cluster: Rc<Cluster>,
    node: NodeId,
    needs_login: bool,
    token: RefCell<Option<String>>,
    channel: RefCell<Option<Rc<Channel>>>,
}

impl EtcdClient {
    pub(super) fn new(cluster: Rc<Cluster>, node: NodeId, needs_login: bool) -> EtcdClient {
        EtcdClient { cluster, node, needs_login, token: RefCell::default(), channel: RefCell::default() }
    }

    pub(super) async fn call<T>(
        &self,
        call: impl AsyncFnOnce(Rc<Channel>) -> Result<T, GrpcError>,
    ) -> Result<T, GrpcError> {
        let outcome = timeout(ETCD_TIMEOUT, async { call(self.channel().await?).await }).await;
        if !matches!(outcome, Ok(Ok(_) | Err(GrpcError::Status { .. }))) {
            self.channel.take();
        }
        outcome.unwrap_or(Err(GrpcError::Timeout))
    }

    async fn channel(&self) -> Result<Rc<Channel>, GrpcError> {
        if let Some(channel) = self.channel.borrow().clone() {
            return Ok(channel);
        }
        let ip = self.cluster.tcp.host(&self.cluster.host_name(self.node)).ip;
        let mut channel = Channel::connect(&Port::Etcd.at(ip), 0).await?;
        if self.needs_login && self.token.borrow().is_none() {
            let request = AuthenticateRequest { name: users::name(0), password: users::PASSWORD.to_owned() };
            self.token
                .replace(Some(channel.unary::<AuthenticateResponse>(Method::Authenticate, &request).await?.token));
        }
        self.token.borrow().iter().try_for_each(|token| channel.set_token(token))?;
        Ok(self.channel.borrow_mut().insert(Rc::new(channel)).clone())
    }
}

//! The client trait over etcd's gRPC API. Like etcd's own clients, it never repeats a write, moves to the next node if its
//! node does not serve, and resumes a watch after the revision of the last event.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use etcd_proto::kv_client::KvClient;
use etcd_proto::lease_client::LeaseClient;
use etcd_proto::watch_client::WatchClient;
use etcd_proto::{EventType, LeaseGrantRequest, WatchCreateRequest, WatchRequest, WatchResponse, watch_request};
use futures_util::stream;
use hyper::Uri;
use parking_lot::Mutex;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Response, Status, Streaming};

use super::access::{Access, SESSION_TTL};
use super::{ApiClient, ApiWatch, Event, Write, text};
use crate::etcd::{Channel, channel, compare_and_swap, delete_request, put_request, range_request};
use crate::failure::{Failure, FailureKind};

/// The pause before a watch tries the next node.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A client of etcd's API. Clones share the connection.
#[derive(Clone)]
pub(super) struct GrpcClient {
    connection: Arc<Mutex<Connection>>,
    token: Option<AsciiMetadataValue>,
    timeout: Duration,
}

struct Connection {
    /// The channel leads to the first of these nodes.
    nodes: Vec<SocketAddr>,
    channel: (Channel, Uri),
}

impl GrpcClient {
    pub(super) fn new(access: &Access) -> Result<GrpcClient, Failure> {
        let nodes: Vec<SocketAddr> = access.nodes.iter().filter_map(|node| node.etcd).collect();
        let Some(&first) = nodes.first() else {
            return Err(Failure::new(FailureKind::NotApplied, "no node serves etcd's API; call enable_etcd first"));
        };
        let token = access.token.as_ref().map(|token| format!("Bearer {token}").parse::<AsciiMetadataValue>());
        let token = token.transpose().map_err(|error| Failure::new(FailureKind::Denied, error))?;
        let connection = Arc::new(Mutex::new(Connection { nodes, channel: channel(first) }));
        Ok(GrpcClient { connection, token, timeout: access.timeout })
    }

    /// Returns a generated client on the current channel, for example `stub(KvClient::with_origin)`.
    fn stub<C>(&self, with_origin: fn(Channel, Uri) -> C) -> C {
        let (channel, origin) = self.connection.lock().channel.clone();
        with_origin(channel, origin)
    }

    fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("authorization", token.clone());
        }
        request
    }

    /// Waits for the response to a call, and moves to the next node if this node did not serve it.
    async fn finish<R>(&self, call: impl Future<Output = Result<Response<R>, Status>>) -> Result<R, Failure> {
        let failure = match tokio::time::timeout(self.timeout, call).await {
            Ok(Ok(response)) => return Ok(response.into_inner()),
            Ok(Err(status)) => Failure::from(status),
            Err(_) => Failure::new(FailureKind::Unknown, format!("no response within {:?}", self.timeout)),
        };
        if may_pass_elsewhere(&failure) {
            self.move_to_next_node();
        }
        Err(failure)
    }

    /// Opens a new channel even if there is only one node: a call that begins just as its connection breaks may never end.
    fn move_to_next_node(&self) {
        let mut connection = self.connection.lock();
        connection.nodes.rotate_left(1);
        connection.channel = channel(connection.nodes[0]);
    }
}

fn may_pass_elsewhere(failure: &Failure) -> bool {
    matches!(failure.kind, FailureKind::NotApplied | FailureKind::Unknown)
}

#[async_trait]
impl ApiClient for GrpcClient {
    async fn get(&self, key: &str) -> Result<Option<String>, Failure> {
        let mut kv = self.stub(KvClient::with_origin);
        let range = self.finish(kv.range(self.request(range_request(key)))).await?;
        Ok(range.kvs.first().map(|item| text(&item.value)))
    }

    async fn write(&self, key: &str, write: &Write) -> Result<(), Failure> {
        let mut kv = self.stub(KvClient::with_origin);
        match write {
            Write::Put(value) => self.finish(kv.put(self.request(put_request(key, value)))).await.map(drop),
            Write::Append(_) => Err(Failure::new(FailureKind::NotApplied, "etcd's API has no append; use a put")),
            Write::Delete => self.finish(kv.delete_range(self.request(delete_request(key)))).await.map(drop),
            Write::Cas { from, to } => {
                let request = self.request(compare_and_swap(key, from.clone(), to));
                Failure::unless_swapped(self.finish(kv.txn(request)).await?.succeeded)
            }
        }
    }

    async fn open_session(&self) -> Result<(), Failure> {
        let mut leases = self.stub(LeaseClient::with_origin);
        let request = self.request(LeaseGrantRequest { ttl: SESSION_TTL.as_secs().cast_signed(), id: 0 });
        self.finish(leases.lease_grant(request)).await.map(drop)
    }

    async fn watch(&self, prefix: &str, from_revision: u64) -> Result<Box<dyn ApiWatch>, Failure> {
        let create = WatchCreateRequest { start_revision: from_revision.cast_signed(), ..watch_of_prefix(prefix) };
        let responses = open_watch(self, &create).await?;
        Ok(Box::new(GrpcWatch { client: self.clone(), create, responses, unread: VecDeque::new() }))
    }

    fn can_append(&self) -> bool {
        false
    }
}

fn watch_of_prefix(prefix: &str) -> WatchCreateRequest {
    let (key, range_end) = match prefix.as_bytes() {
        // A single zero byte as the end means all keys from the start on.
        [] => (vec![0], vec![0]),
        // Text never contains the byte 0xff.
        key @ [start @ .., last] => (key.to_vec(), [start, &[last + 1]].concat()),
    };
    WatchCreateRequest { key: key.into(), range_end: range_end.into(), ..WatchCreateRequest::default() }
}

/// Tries one node after the other until a node opens the stream, or the timeout has passed.
async fn open_watch(client: &GrpcClient, create: &WatchCreateRequest) -> Result<Streaming<WatchResponse>, Failure> {
    let since = Instant::now();
    loop {
        let request = WatchRequest { request: Some(watch_request::Request::CreateRequest(create.clone())) };
        let mut watches = client.stub(WatchClient::with_origin);
        match client.finish(watches.watch(client.request(stream::iter([request])))).await {
            Err(failure) if may_pass_elsewhere(&failure) && since.elapsed() < client.timeout => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

struct GrpcWatch {
    client: GrpcClient,
    /// The request that continues after the events that were received so far.
    create: WatchCreateRequest,
    responses: Streaming<WatchResponse>,
    unread: VecDeque<Event>,
}

impl GrpcWatch {
    /// A response contains whole revisions, because the watch does not ask for fragments.
    fn receive(&mut self, response: WatchResponse) -> Result<(), Failure> {
        if response.canceled {
            return Err(Failure::of_etcd_message(&format!("the watch was canceled: {}", response.cancel_reason)));
        }
        for event in response.events {
            let is_put = event.r#type() == EventType::Put;
            let item = event.kv.unwrap_or_default();
            self.create.start_revision = item.mod_revision + 1;
            let (revision, value) = (item.mod_revision.cast_unsigned(), is_put.then(|| text(&item.value)));
            self.unread.push_back(Event { revision, key: text(&item.key), value });
        }
        Ok(())
    }
}

#[async_trait]
impl ApiWatch for GrpcWatch {
    async fn next(&mut self) -> Result<Event, Failure> {
        loop {
            if let Some(event) = self.unread.pop_front() {
                return Ok(event);
            }
            match self.responses.message().await.map_err(Failure::from) {
                Ok(Some(response)) => self.receive(response)?,
                Err(failure) if !may_pass_elsewhere(&failure) => return Err(failure),
                Ok(None) | Err(_) => {
                    self.client.move_to_next_node();
                    tokio::time::sleep(RETRY_PAUSE).await;
                    self.responses = open_watch(&self.client, &self.create).await?;
                }
            }
        }
    }
}

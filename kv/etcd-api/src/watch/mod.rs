//! The Watch service: many watches on one stream, each a cursor in the feed of [`kv_core::watch`].
//!
//! - **A header's revision never runs ahead of the events sent so far**, because clients resume after that revision.
//! - **A watch that has caught up gets one revision per response**, as in etcd, because some clients read only the first
//!   event of a response. Older events, and those of a watch that has fallen behind, come in pages, which cost less.
//! - **A compaction only cancels new watches that start before it.** Existing watches continue as long as the node
//!   still has their events.

mod arrivals;
mod fragments;
pub(crate) mod limits;
mod stream;
#[cfg(test)]
mod tests;
mod watcher;

use std::sync::Arc;

use etcd_proto::watch_server::Watch;
use etcd_proto::{WatchRequest, WatchResponse};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use crate::Store;
use crate::backend::split;
use limits::Limits;
use stream::WatchStream;

type Requests = BoxStream<'static, Result<WatchRequest, Status>>;
type Responses = BoxStream<'static, Result<WatchResponse, Status>>;

pub(crate) struct WatchService {
    store: Arc<Store>,
    limits: Arc<Limits>,
}

impl WatchService {
    pub(crate) fn new(store: Arc<Store>) -> WatchService {
        WatchService { store, limits: Arc::default() }
    }

    fn open(&self, request: Request<Requests>) -> Responses {
        let requires_leader = request.metadata().get("hasleader").is_some_and(|value| value == "true");
        let (client, requests) = split(request);
        WatchStream::new(self.store.clone(), client, self.limits.clone(), requires_leader).spawn(requests)
    }
}

impl Watch for WatchService {
    type WatchStream = Responses;

    async fn watch(&self, request: Request<Streaming<WatchRequest>>) -> Result<Response<Responses>, Status> {
        Ok(Response::new(self.open(request.map(StreamExt::boxed))))
    }
}

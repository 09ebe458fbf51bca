//! The Watch service.
//!
//! ```text
//!   Store ─ new events, read once ─▶ Feed ─ wakes the watches of their keys ─▶ WatchStream ─▶ client
//!     └──── older events, for a watch that lags ───────────────────────────────────┘
//! ```
//!
//! - **Events are not queued for watches.** A watch is a position. It reads one page when its turn comes and the client
//!   has taken the earlier responses.
//! - **A header never has a revision whose events are still to come**, because clients resume after it.
//! - **A compaction only affects watches that start before it.** Others read on while the node has their events.

mod feed;
mod limits;
mod page;
mod range_index;
mod recent;
mod stream;
#[cfg(test)]
mod tests;
mod watcher;

use std::sync::{Arc, Mutex, PoisonError, Weak};

use async_trait::async_trait;
use etcd_proto::watch_server::Watch;
use etcd_proto::{WatchRequest, WatchResponse};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use crate::Store;
use crate::backend::split;
use feed::Feed;
use limits::Limits;
use stream::WatchStream;

type Requests = BoxStream<'static, Result<WatchRequest, Status>>;
type Responses = BoxStream<'static, Result<WatchResponse, Status>>;

pub(crate) struct WatchService {
    store: Arc<dyn Store>,
    limits: Arc<Limits>,
    /// The streams own the feed, so a node without streams reads no events.
    feed: Mutex<Weak<Feed>>,
}

impl WatchService {
    pub(crate) fn new(store: Arc<dyn Store>) -> WatchService {
        WatchService { store, limits: Arc::default(), feed: Mutex::default() }
    }

    fn feed(&self) -> Arc<Feed> {
        let mut current = self.feed.lock().unwrap_or_else(PoisonError::into_inner);
        let feed = current.upgrade().filter(|feed| !feed.has_failed());
        let feed = feed.unwrap_or_else(|| Feed::start(self.store.clone()));
        *current = Arc::downgrade(&feed);
        feed
    }

    fn open(&self, request: Request<Requests>) -> Responses {
        let requires_leader = request.metadata().get("hasleader").is_some_and(|value| value == "true");
        let (client, requests) = split(request);
        WatchStream::new(self.store.clone(), client, self.limits.clone(), self.feed().subscribe(), requires_leader)
            .spawn(requests)
    }
}

#[async_trait]
impl Watch for WatchService {
    type WatchStream = Responses;

    async fn watch(&self, request: Request<Streaming<WatchRequest>>) -> Result<Response<Responses>, Status> {
        Ok(Response::new(self.open(request.map(StreamExt::boxed))))
    }
}

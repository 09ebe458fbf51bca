//! The body of a gRPC response. It ends early if the node stops, loses its leader or runs out of buffer memory, or if
//! the client is no user.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::HeaderMap;
use http_body::Frame;
use kv_core::metrics::OpenStream;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;

use super::memory::Memory;
use super::methods::Kind;
use crate::{Client, Error, Store};

const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A stream that requires a leader ends after this many consecutive checks without a leader, so that it survives an
/// election.
const LEADER_CHECKS: u32 = 3;

pub(super) struct ResponseBody {
    /// The inner body. Each of its frames contains whole messages.
    pub(super) body: Body,
    pub(super) kind: Kind,
    pub(super) _counted: Option<OpenStream>,
    pub(super) memory: Memory,
    pub(super) sender: Arc<Client>,
    pub(super) end: Option<BoxFuture<'static, Error>>,
}

impl ResponseBody {
    fn fail(&mut self, error: Error) -> Result<Frame<Bytes>, Status> {
        self.body = Body::empty();
        let mut trailers = HeaderMap::new();
        Status::from(error).add_header(&mut trailers)?;
        Ok(Frame::trailers(trailers))
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let next = match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => Poll::Ready(match frame.into_data() {
                Ok(data) => self.memory.hold(data, self.kind, &self.sender).map(Frame::data),
                Err(trailers) => Ok(trailers),
            }),
            Poll::Pending => self.end.as_mut().map_or(Poll::Pending, |end| end.as_mut().poll(cx).map(Err)),
            ended => return ended,
        };
        next.map(|next| Some(next.or_else(|error| self.fail(error))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

/// Completes when the server stops, or soon after the sender is found to be no user. If `store` is given, also
/// completes when that node has lost its leader.
pub(super) fn end_of_stream(
    mut is_stopping: watch::Receiver<bool>,
    sender: Arc<Client>,
    store: Option<Arc<Store>>,
) -> BoxFuture<'static, Error> {
    let leader_lost = async move {
        let Some(store) = store else { return std::future::pending().await };
        let mut missed = 0;
        while missed < LEADER_CHECKS {
            runtime::time::sleep(LEADER_CHECK_INTERVAL).await;
            missed = if store.leader().await.is_ok() { 0 } else { missed + 1 };
        }
    };
    Box::pin(async move {
        tokio::select! {
            biased;
            _ = is_stopping.wait_for(|is_stopping| *is_stopping) => Error::Stopping,
            () = leader_lost => Error::NoLeader,
            // After this code, clients resume their streams, and log in again if necessary.
            denial = sender.wait_for_revocation() => {
                Error::Unavailable(format!("the stream has ended ({denial}); resume it with valid credentials"))
            }
        }
    })
}

//! Groups the requests of a watch stream that have arrived together, so that they share a read barrier and a write.
//!
//! **All requests of a group have arrived before its first request is handled.** A barrier that one of them starts therefore
//! covers every write that was acknowledged before any of them was sent.

use std::task::Poll;

use etcd_proto::WatchRequest;
use futures_util::{Stream, StreamExt, stream};
use prost::Message;
use tonic::Status;

use super::Requests;
use crate::server::STREAMED_BYTES_MAX;

pub(super) struct Arrival {
    pub(super) request: Result<WatchRequest, Status>,
    pub(super) ends_group: bool,
}

/// Returns the requests in their order, and waits for none to fill a group. The result never ends, because watches outlive the
/// client's side of their stream.
///
/// A group ends once it has the size of the largest request, which bounds the memory. That is about a hundred short requests.
pub(super) fn arrivals(requests: Requests) -> impl Stream<Item = Arrival> + Unpin {
    let mut requests = requests.fuse();
    let groups = stream::poll_fn(move |context| {
        let (mut group, mut bytes) = (Vec::new(), 0);
        while bytes < STREAMED_BYTES_MAX
            && let Poll::Ready(Some(request)) = requests.poll_next_unpin(context)
        {
            bytes += size_of::<Arrival>() + request.as_ref().map_or(0, Message::encoded_len);
            group.push(Arrival { request, ends_group: false });
        }
        let Some(last) = group.last_mut() else { return Poll::Pending };
        last.ends_group = true;
        Poll::Ready(Some(group))
    });
    groups.flat_map(stream::iter)
}

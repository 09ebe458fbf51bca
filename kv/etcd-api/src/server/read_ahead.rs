//! Takes the requests of a stream from the connection before the service is ready for them.
//!
//! h2 closes a connection on which about 2,000 small frames are unread, and hyper has no option for that limit. A
//! client that creates many watches or renews many leases at once sends far more within its flow control window. So the
//! requests wait here instead, where they count towards the node's memory limit.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use kv_core::fairness::Account;
use kv_core::memory::{MemoryPool, Reservation};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::Status;
use tonic::body::Body;

use crate::Client;

/// The maximum memory for the waiting requests of one stream. It holds 32,768 requests of 128 bytes. Larger requests
/// fill the stream's flow control window before they reach h2's limit.
pub const QUEUE_BYTES_MAX: u32 = 8 << 20;
/// The memory that a waiting part takes besides its bytes.
const PART_OVERHEAD_BYTES: usize = 128;

/// The payload of a frame or the error that ends the body, and its share of the limits of the node and the stream.
type Part = (Result<Bytes, Status>, Option<Reservation>, OwnedSemaphorePermit);

/// Returns a body with the same data. A task reads `body` until it ends or the returned body is dropped. Only one part
/// waits at a time if `pool` is full or the sender has no valid credentials.
pub(super) fn read_ahead(body: Body, pool: MemoryPool, sender: Arc<Client>) -> Body {
    let (queue, mut receiver) = mpsc::unbounded_channel::<Part>();
    // The task must take all frames that h2 has buffered in one turn. The connection pauses to give it that turn.
    runtime::spawn(tokio::task::coop::unconstrained(async move {
        tokio::select! {
            biased;
            () = queue.closed() => {}
            () = fill(&queue, body, &pool, &sender) => {}
        }
    }));
    let parts = stream::poll_fn(move |context| receiver.poll_recv(context));
    Body::new(StreamBody::new(parts.map(|part: Part| part.0.map(Frame::data))))
}

async fn fill(queue: &mpsc::UnboundedSender<Part>, mut body: Body, pool: &MemoryPool, sender: &Client) {
    let capacity = Arc::new(Semaphore::new(QUEUE_BYTES_MAX as usize));
    while let Some(frame) = body.frame().await {
        // Copy the data, so that it does not keep the connection's buffer.
        let data = frame.map(|frame| Bytes::copy_from_slice(&frame.into_data().unwrap_or_default()));
        let (bytes, has_failed) = (PART_OVERHEAD_BYTES + data.as_ref().map_or(0, Bytes::len), data.is_err());
        let reservation = match sender.account() {
            Account::Anonymous => None,
            account => pool.for_account(account).try_reserve(bytes).ok(),
        };
        // A part without a reservation takes the whole capacity, so it waits until the queue is empty.
        let permits = u32::try_from(bytes).ok().filter(|_| reservation.is_some()).unwrap_or(QUEUE_BYTES_MAX);
        let Ok(permit) = capacity.clone().acquire_many_owned(permits.min(QUEUE_BYTES_MAX)).await else { return };
        if queue.send((data, reservation, permit)).is_err() || has_failed {
            return;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::test_node::TestNode;

    const PART_BYTES: usize = PART_OVERHEAD_BYTES + 1;

    #[tokio::test(start_paused = true)]
    async fn waiting_requests_take_memory_and_all_arrive_in_order_without_it() {
        for (is_denied, reserved_bytes) in [(false, 10 * PART_BYTES), (true, 0)] {
            let (node, pool) = (TestNode::new(), MemoryPool::new(10 * PART_BYTES, "full"));
            node.set_denied(is_denied);
            let frames = (0..100_u8).map(|byte| Ok::<_, Status>(Frame::data(Bytes::from(vec![byte]))));
            let body = read_ahead(Body::new(StreamBody::new(stream::iter(frames))), pool.clone(), node.client.clone());
            runtime::time::sleep(Duration::from_millis(1)).await;
            assert_eq!(pool.reserved_bytes(), reserved_bytes);
            assert_eq!(body.collect().await.unwrap().to_bytes(), (0..100).collect::<Vec<u8>>());
            assert_eq!(pool.reserved_bytes(), 0);
        }
    }
}

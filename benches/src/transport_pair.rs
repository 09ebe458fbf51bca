//! Two connected transports in this process.

use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{Lane, NodeId, Transport};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use transport_quic::QuicTransport;

use crate::BoxError;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
/// The maximum payload bytes in flight. This is less than any lane queues for a peer, so no payload is dropped.
const IN_FLIGHT_BYTES_MAX: u64 = 2 << 20;

/// Sends payloads from the first transport to the second.
pub struct OneWay {
    sender: QuicTransport,
    sent_bytes: u64,
    received_bytes: watch::Receiver<u64>,
    receiver: JoinHandle<()>,
}

impl OneWay {
    /// Passes each received payload to `on_receive`.
    pub fn new(
        (one, two): (QuicTransport, QuicTransport),
        mut on_receive: impl FnMut(Bytes) + Send + 'static,
    ) -> OneWay {
        let (count, received_bytes) = watch::channel(0);
        let receiver = tokio::spawn(async move {
            let mut batch = Vec::new();
            while two.receive(&mut batch).await {
                for incoming in batch.drain(..) {
                    let bytes = incoming.payload.len() as u64;
                    on_receive(incoming.payload);
                    count.send_modify(|total| *total += bytes);
                }
            }
        });
        OneWay { sender: one, sent_bytes: 0, received_bytes, receiver }
    }

    /// Sends a payload. Waits while too many are in flight.
    pub async fn send(&mut self, lane: Lane, payload: Bytes) -> Result<(), BoxError> {
        self.sent_bytes += payload.len() as u64;
        self.wait_received(self.sent_bytes.saturating_sub(IN_FLIGHT_BYTES_MAX)).await?;
        self.sender.send(TWO, lane, payload);
        Ok(())
    }

    /// Waits until all payloads have arrived.
    pub async fn flush(&mut self) -> Result<(), BoxError> {
        self.wait_received(self.sent_bytes).await
    }

    async fn wait_received(&mut self, bytes: u64) -> Result<(), BoxError> {
        self.received_bytes.wait_for(|received| *received >= bytes).await?;
        Ok(())
    }
}

impl Drop for OneWay {
    fn drop(&mut self) {
        self.receiver.abort();
    }
}

/// Sends payloads to the second transport and back.
pub struct Echo {
    near: QuicTransport,
    echoing: JoinHandle<()>,
}

impl Echo {
    pub fn new((near, far): (QuicTransport, QuicTransport)) -> Echo {
        let far = Arc::new(far);
        let echoing = tokio::spawn(async move {
            let mut batch = Vec::new();
            while far.receive(&mut batch).await {
                batch.drain(..).for_each(|incoming| far.send(ONE, incoming.lane, incoming.payload));
            }
        });
        Echo { near, echoing }
    }

    pub async fn round_trip(&self, lane: Lane, payload: &Bytes) -> Result<(), BoxError> {
        let mut back = Vec::new();
        self.near.send(TWO, lane, payload.clone());
        if self.near.receive(&mut back).await { Ok(()) } else { Err("the transport is closed".into()) }
    }
}

impl Drop for Echo {
    fn drop(&mut self) {
        self.echoing.abort();
    }
}

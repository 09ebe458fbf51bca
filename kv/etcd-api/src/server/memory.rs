//! Counts requests and responses towards the node's memory pools. Tiny messages are bounded only by the limit on
//! concurrent calls.

use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::poll_immediate;
use http_body_util::BodyExt;
use kv_core::memory::{MemoryPool, Reservation};
use tonic::body::Body;

use super::methods::Kind;
use crate::{Client, Error, Need};

/// A request, or a part of a response, needs no reservation up to this size.
const FREE_BYTES: usize = 1 << 10;
/// Messages up to this size have a pool of their own, so that large messages cannot displace them.
const SMALL_BYTES: usize = 16 << 10;
/// The time limit for receiving a body that has a single message.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct Memory {
    pub(super) requests: MemoryPool,
    pub(super) responses: MemoryPool,
    pub(super) small_messages: MemoryPool,
}

impl Memory {
    pub(super) fn new(node: &kv_core::memory::Memory) -> Memory {
        Memory {
            requests: node.requests.clone(),
            responses: node.responses.clone(),
            small_messages: node.small_messages.clone(),
        }
    }

    /// Reserves memory for a message from `pool`. A small message takes it from there only if its own pool is full.
    fn reserve(&self, pool: &MemoryPool, bytes: usize, sender: &Client) -> Option<Reservation> {
        let account = sender.account();
        let from = |pool: &MemoryPool| pool.for_account(account).try_reserve(bytes).ok();
        if bytes <= SMALL_BYTES { from(&self.small_messages).or_else(|| from(pool)) } else { from(pool) }
    }

    /// Reads a request's whole body. Keep the reservation until the request has its response. Only authenticated
    /// clients may send a large body.
    pub(super) async fn read(
        &self,
        mut body: Body,
        bytes_max: usize,
        sender: &Client,
    ) -> Result<(Bytes, Reservation), Error> {
        let mut reading = pin!(async {
            let outcome = self.collect(&mut body, bytes_max, sender).await;
            // Drain the body after an error. A client that cannot finish sending would report a broken connection
            // instead of the error.
            while outcome.is_err() && matches!(body.frame().await, Some(Ok(_))) {}
            outcome
        });
        // Most bodies arrive with their head, and need no timer.
        if let Some(outcome) = poll_immediate(reading.as_mut()).await {
            return outcome;
        }
        let late = |_| Error::Invalid("the request did not arrive in time; send it again".into());
        runtime::time::timeout(BODY_TIMEOUT, reading).await.map_err(late)?
    }

    async fn collect(&self, body: &mut Body, bytes_max: usize, sender: &Client) -> Result<(Bytes, Reservation), Error> {
        let (mut bytes, mut reservation) = (BytesMut::new(), Reservation::default());
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|_| Error::Invalid("the request is incomplete; send it again".into()))?;
            let Ok(data) = frame.into_data() else { continue };
            let total_bytes = bytes.len() + data.len();
            if total_bytes > bytes_max {
                return Err(Error::RequestTooLarge);
            }
            if bytes.len() <= SMALL_BYTES && total_bytes > SMALL_BYTES {
                sender.authorize(Need::User).await?;
            }
            if total_bytes > FREE_BYTES {
                // Reserve anew, because the pool depends on the size.
                drop(reservation);
                reservation = self.reserve(&self.requests, total_bytes, sender).ok_or(Error::Busy)?;
            }
            bytes.extend_from_slice(&data);
        }
        Ok((bytes.freeze(), reservation))
    }

    /// Reserves memory for a part of a response, until the connection has sent and dropped it.
    pub(super) fn hold(&self, bytes: Bytes, kind: Kind, sender: &Client) -> Result<Bytes, Error> {
        const BUFFERS_FULL: &str = "the node's response buffers are full";
        if bytes.len() <= FREE_BYTES {
            return Ok(bytes);
        }
        match (self.reserve(&self.responses, bytes.len(), sender), kind) {
            (Some(reservation), _) => Ok(reservation.attach(bytes)),
            (None, Kind::Read) => Err(Error::Busy),
            (None, Kind::Write) => Err(Error::Unknown(BUFFERS_FULL.into())),
            // After this code, clients resume their watches.
            (None, Kind::ServerStream | Kind::Bidirectional) => {
                Err(Error::Unavailable(format!("{BUFFERS_FULL}; retry")))
            }
        }
    }
}

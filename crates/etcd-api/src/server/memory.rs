//! Limits the total memory of large requests and responses. The limit on calls bounds the memory of small messages.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::body::Body;

use super::methods::Kind;
use crate::{Client, Error, Need};

const BYTES_MAX: usize = 256 << 20;
/// A request, or a part of a response, needs no reservation up to this size.
const FREE_BYTES: usize = 16 << 10;
/// The time limit for a body with one message.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// A memory reservation, which is released on drop.
type Room = Option<OwnedSemaphorePermit>;

/// One permit per byte.
#[derive(Clone)]
pub(super) struct Memory(Arc<Semaphore>);

impl Default for Memory {
    fn default() -> Memory {
        Memory::new(BYTES_MAX)
    }
}

impl Memory {
    pub(super) fn new(bytes_max: usize) -> Memory {
        Memory(Arc::new(Semaphore::new(bytes_max)))
    }

    /// Reads a request's whole body. Keep the reservation until the request has its response. Only users can reserve
    /// memory, or an anonymous client could take all of it.
    pub(super) async fn read(
        &self,
        mut body: Body,
        bytes_max: usize,
        sender: &dyn Client,
    ) -> Result<(Bytes, Room), Error> {
        let reading = async {
            let outcome = self.collect(&mut body, bytes_max, sender).await;
            // A client that cannot send the rest would report a broken connection instead of the error.
            while outcome.is_err() && matches!(body.frame().await, Some(Ok(_))) {}
            outcome
        };
        let late = |_| Error::Invalid("the request did not arrive in time; send it again".into());
        tokio::time::timeout(BODY_TIMEOUT, reading).await.map_err(late)?
    }

    async fn collect(&self, body: &mut Body, bytes_max: usize, sender: &dyn Client) -> Result<(Bytes, Room), Error> {
        let (mut bytes, mut room): (_, Room) = (BytesMut::new(), None);
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|_| Error::Invalid("the request is incomplete; send it again".into()))?;
            let Ok(data) = frame.into_data() else { continue };
            if bytes.len() + data.len() > bytes_max {
                return Err(Error::RequestTooLarge);
            }
            if bytes.len() + data.len() > FREE_BYTES {
                if room.is_none() {
                    sender.authorize(Need::User).await?;
                }
                let more = self.reserve(data.len()).ok_or(Error::Busy)?;
                match &mut room {
                    Some(room) => room.merge(more),
                    None => room = Some(more),
                }
            }
            bytes.extend_from_slice(&data);
        }
        Ok((bytes.freeze(), room))
    }

    /// Reserves memory for a part of a response, until the connection has sent and dropped it.
    pub(super) fn hold(&self, bytes: Bytes, kind: Kind) -> Result<Bytes, Error> {
        const NO_ROOM: &str = "the node has too many large answers in memory";
        if bytes.len() <= FREE_BYTES {
            return Ok(bytes);
        }
        match (self.reserve(bytes.len()), kind) {
            (Some(room), _) => Ok(Bytes::from_owner(Held { bytes, _room: room })),
            (None, Kind::Read) => Err(Error::Busy),
            (None, Kind::Write) => Err(Error::Unknown(NO_ROOM.into())),
            // After this code, clients resume their watches.
            (None, Kind::ServerStream | Kind::Bidirectional) => Err(Error::Unavailable(format!("{NO_ROOM}; retry"))),
        }
    }

    fn reserve(&self, bytes: usize) -> Room {
        self.0.clone().try_acquire_many_owned(bytes.try_into().ok()?).ok()
    }
}

struct Held {
    bytes: Bytes,
    _room: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

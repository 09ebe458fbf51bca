//! Watches over HTTP, as server-sent events (HTML standard §9.2.6):
//!
//! ```text
//!   event: put                ┐
//!   id: 7@3f2a9c01            │ one event, ended by an empty line
//!   data: {"revision":7,…}    ┘
//!   : keep-alive                a comment
//! ```
//!
//! An `id` is the position after its event. To resume, the client sends the last `id` as `Last-Event-ID`.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use http_body_util::BodyDataStream;
use hyper::Method;
use hyper::body::Incoming;
use kv_api::Change;
use kv_api::protocol::{KEEP_ALIVE_HEADER, KEEP_ALIVE_INTERVAL};
use runtime::random;
use runtime::task::AbortOnDrop;
use tokio_util::codec::{FramedRead, LinesCodec, LinesCodecError};
use tokio_util::io::StreamReader;

use super::call::Call;
use super::client::{HttpClient, push_parameter};
use super::discovery;
use super::endpoints::{ROUND_BACKOFF, root_cause};
use crate::WatchPosition;
use crate::error::HttpError;
use crate::protocol::{LAST_EVENT_ID_HEADER, PREFIX_PARAMETER, WatchEvent};

/// A node that sends nothing for this long is considered lost. It sends its progress every few seconds.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(20);

/// The same time for a node that sends comments.
const KEEP_ALIVE_TIMEOUT: Duration = KEEP_ALIVE_INTERVAL.saturating_mul(4);
const LINE_BYTES_MAX: usize = 32 << 20;

/// The parameters of [`HttpClient::watch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchRequest {
    /// The prefix of the keys; empty for all keys.
    pub prefix: Bytes,
    /// The position to start from. With `None`, the watch starts now.
    pub from: Option<WatchPosition>,
    /// The time limit for connecting to a node, at the start and after an interruption.
    pub timeout: Duration,
}

/// A running watch. It reconnects to any node, also to a member that has joined later, and resumes where it was.
#[derive(Debug)]
pub struct Watch {
    client: HttpClient,
    prefix: Bytes,
    timeout: Duration,
    /// `None` until a node has said where the watch starts.
    position: Option<WatchPosition>,
    stream: Option<Events>,
    /// The number of streams that have ended since the last change. It determines the delay before a reconnect.
    interruptions: u32,
    _discovery: AbortOnDrop<Infallible>,
}

impl HttpClient {
    /// Starts a watch. Without `from` it delivers every write after this call returns.
    ///
    /// # Errors
    /// [`HttpError::Compacted`] if the node no longer has the changes after `from`. An error with the code
    /// [`OtherCluster`](crate::protocol::ErrorCode::OtherCluster) if the position belongs to another cluster.
    pub async fn watch(&self, request: WatchRequest) -> Result<Watch, HttpError> {
        let WatchRequest { prefix, from, timeout } = request;
        let (client, _discovery) =
            (self.clone(), runtime::spawn(discovery::follow(self.endpoints.clone())).abort_on_drop());
        let mut watch = Watch { client, prefix, timeout, position: from, stream: None, interruptions: 0, _discovery };
        if from.is_some() {
            watch.stream = Some(watch.connect().await?);
            return Ok(watch);
        }
        // The first event carries the start position.
        let start = async {
            while watch.position.is_none() {
                watch.event().await?;
            }
            Ok(())
        };
        let waited_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        runtime::time::timeout(timeout, start).await.unwrap_or(Err(HttpError::Timeout { waited_ms }))?;
        Ok(watch)
    }
}

impl Watch {
    /// Waits for the next change. This method is cancel-safe. After an error other than [`HttpError::Compacted`] it may
    /// be called again, and the watch resumes.
    ///
    /// # Errors
    /// [`HttpError::Compacted`] if the watch fell too far behind; other errors if no node could be reached in time.
    pub async fn next(&mut self) -> Result<Change, HttpError> {
        loop {
            if let Some(WatchEvent::Change(change)) = self.event().await? {
                return Ok(change);
            }
        }
    }

    /// Returns the position from which another watch can resume, or `None` if no node has reported a position yet.
    pub fn position(&self) -> Option<WatchPosition> {
        self.position
    }

    /// Returns the next event, or `None` if the stream ended. Reconnects first if there is no stream.
    async fn event(&mut self) -> Result<Option<WatchEvent>, HttpError> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                if let Some(rounds) = self.interruptions.checked_sub(1) {
                    runtime::time::sleep(ROUND_BACKOFF.delay(rounds, random())).await;
                }
                let stream = self.connect().await?;
                self.stream.insert(stream)
            }
        };
        // Do not await after this read: the caller must receive each change whose position is recorded, even if it
        // cancels.
        let endpoint = stream.endpoint.clone();
        let next = tokio::select! {
            biased;
            next = stream.next() => next,
            () = self.client.endpoints.wait_until_stream_is_silent(&endpoint) => Ok(None),
        };
        let (event, id) = match next {
            Ok(Some((event, id))) => (event, id),
            ended => {
                (self.stream, self.interruptions) = (None, self.interruptions + 1);
                return ended.map(|_| None);
            }
        };
        match &event {
            WatchEvent::Change(_) => self.interruptions = 0,
            WatchEvent::Progress { .. } => {}
            WatchEvent::Ended { message, .. } => {
                tracing::debug!(reason = message, "watch interrupted");
                self.client.endpoints.leave(&endpoint);
                (self.stream, self.interruptions) = (None, self.interruptions + 1);
            }
            WatchEvent::Compacted { first_revision } => {
                self.stream = None;
                return Err(HttpError::Compacted { first_revision: *first_revision });
            }
        }
        self.position = id.or(self.position);
        Ok(Some(event))
    }

    async fn connect(&self) -> Result<Events, HttpError> {
        let mut path_and_query = "/v1/watch".to_owned();
        if !self.prefix.is_empty() {
            push_parameter(&mut path_and_query, PREFIX_PARAMETER, &self.prefix);
        }
        let mut call = Call::idempotent(Method::GET, path_and_query, self.timeout);
        call.headers.push(("accept", "text/event-stream".into()));
        call.headers.push((KEEP_ALIVE_HEADER, "true".into()));
        if let Some(position) = self.position {
            call.headers.push((LAST_EVENT_ID_HEADER, position.to_string()));
        }
        let (endpoint, body) = self.client.endpoints.open_hedged(&call).await?;
        let body = BodyDataStream::new(body).map_err(to_io as fn(hyper::Error) -> io::Error);
        let lines = FramedRead::new(StreamReader::new(body), LinesCodec::new_with_max_length(LINE_BYTES_MAX));
        Ok(Events {
            endpoint,
            lines,
            silence_timeout: SILENCE_TIMEOUT,
            name: String::new(),
            data: String::new(),
            id: String::new(),
        })
    }
}

fn to_io(error: hyper::Error) -> io::Error {
    io::Error::other(root_cause(&error))
}

type Body = futures_util::stream::MapErr<BodyDataStream<Incoming>, fn(hyper::Error) -> io::Error>;

/// The event stream of one node, with the fields of the event being read.
#[derive(Debug)]
struct Events {
    endpoint: String,
    lines: FramedRead<StreamReader<Body, Bytes>, LinesCodec>,
    silence_timeout: Duration,
    name: String,
    data: String,
    id: String,
}

impl Events {
    /// Returns the next known event with its id, or `None` at the end of the stream.
    async fn next(&mut self) -> Result<Option<(WatchEvent, Option<WatchPosition>)>, HttpError> {
        loop {
            let invalid = |reason: String| HttpError::InvalidReply { endpoint: self.endpoint.clone(), reason };
            let buffered_bytes = self.lines.read_buffer().len();
            let line = match runtime::time::timeout(self.silence_timeout, self.lines.next()).await {
                Ok(Some(Ok(line))) => line,
                Ok(Some(Err(error @ LinesCodecError::MaxLineLengthExceeded))) => {
                    return Err(invalid(error.to_string()));
                }
                // A long line is crossing a slow link.
                Err(_) if self.lines.read_buffer().len() > buffered_bytes => continue,
                _ => return Ok(None),
            };
            let (field, value) = line.split_once(':').unwrap_or((&line, ""));
            let value = value.strip_prefix(' ').unwrap_or(value);
            match field {
                "event" => value.clone_into(&mut self.name),
                "data" => value.clone_into(&mut self.data),
                "id" => value.clone_into(&mut self.id),
                "" if line.is_empty() => {
                    let (name, data) = (std::mem::take(&mut self.name), std::mem::take(&mut self.data));
                    // Parse the id only now: at the end of a lost stream it may be incomplete.
                    let id = std::mem::take(&mut self.id);
                    let id = (!id.is_empty()).then(|| id.parse::<WatchPosition>()).transpose();
                    let id = id.map_err(|error| invalid(error.to_string()))?;
                    if let Some(event) = WatchEvent::parse(&name, &data).map_err(|error| invalid(error.to_string()))? {
                        return Ok(Some((event, id)));
                    }
                }
                "" if line == ":" => self.silence_timeout = KEEP_ALIVE_TIMEOUT,
                // Ignore other comments and `retry`.
                _ => {}
            }
        }
    }
}

//! The task of a link. It leaves a node that is [silent](crate::silence), that [knows no leader](LeaderLoss), or that ends a watch because it
//! cannot serve. The connection for requests is no evidence here: behind a load balancer it may lead to another node.

use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use consensus_api::{ClusterId, NodeId};
use kv_api::wire::shared_watches::{WatchCommand, WatchMessage};
use kv_api::wire::{FrameError, FrameReader, Purpose, WatchEvent, WatchRequest, append_frame};
use parking_lot::Mutex;
use runtime::time::{Instant, sleep, sleep_until};
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::sync::{mpsc, watch};

use crate::client::dial::{DialError, Dialed, Dialer, Stream, describe};
use crate::client::driver::DriverStatus;
use crate::client::leader_loss::{LeaderLoss, QUICK_RETURNS_MAX};
use crate::client::request_tracker::RETRY_BACKOFF;
use crate::client::route::Route;
use crate::client::stream_end::StreamEnd;
use crate::silence::Probe;

/// A connection that has received nothing for this long gets a probe.
const QUIET_MAX: Duration = Duration::from_millis(200);
/// The stall that a node may have. It doubles with each silent node in a row, up to eight times its value: resuming thousands
/// of watches is work, and may itself stall a node.
const STALL_TOLERATED: Duration = Duration::from_millis(300);
/// After a connection has lasted for this long, the earlier failures do not count any more.
const STABLE_TIME: Duration = Duration::from_secs(5);

/// An event with the size of its frame, or the end of the connection.
pub(super) type ReceivedEvent = Result<(WatchEvent, usize), StreamEnd>;
/// Deliveries are boxed, because each channel allocates room for 32 of them.
type Subscriber = mpsc::UnboundedSender<Box<ReceivedEvent>>;

pub(super) enum Outgoing {
    Start(u64, WatchRequest, Subscriber),
    Command(WatchCommand),
}

/// Dials the known nodes in turn.
pub(super) struct Nodes {
    pub(super) dialer: Arc<Dialer>,
    pub(super) status: watch::Receiver<DriverStatus>,
    pub(super) cluster: ClusterId,
    pub(super) next: AtomicU64,
    /// The node that was reached last, and how often in a row the link has returned to it.
    pub(super) last: Mutex<(NodeId, u32)>,
}

impl Nodes {
    async fn dial(&self) -> Result<Dialed, DialError> {
        let mut addresses = self.status.borrow().addresses.to_vec();
        addresses.sort();
        let first = self.next.load(Ordering::Relaxed) % addresses.len().max(1) as u64;
        addresses.rotate_left(first as usize);
        let returns = self.last.lock().1.saturating_sub(QUICK_RETURNS_MAX);
        let route = Route::new(addresses.clone(), self.status.borrow().balancer.clone(), returns, runtime::random());
        let (reached, outcome) = route.dial(&self.dialer, Some(self.cluster), Purpose::Watch).await;
        let skipped = addresses.iter().position(|address| *address == reached).unwrap_or(0);
        self.next.fetch_add(skipped as u64 + 1, Ordering::Relaxed);
        outcome.inspect(|(_, welcome)| {
            let (node, returns) = &mut *self.last.lock();
            *returns =
                if std::mem::replace(node, welcome.node) == welcome.node { returns.saturating_add(1) } else { 0 };
        })
    }

    async fn dial_at(&self, due: Option<Instant>) -> Option<Dialed> {
        let Some(due) = due else { return pending().await };
        sleep_until(due).await;
        self.dial().await.ok()
    }
}

/// Keeps a connection until the task is cancelled.
pub(super) async fn run(nodes: Nodes, mut outgoing: mpsc::UnboundedReceiver<Outgoing>) {
    let (mut failures, mut dialed) = (0_u32, nodes.dial().await);
    loop {
        let (since, mut subscribers) = (Instant::now(), BTreeMap::new());
        let outcome = match dialed {
            Ok(dialed) => Connection::new(dialed, &mut subscribers).serve(&nodes, &mut outgoing, failures).await,
            Err(error) => Err(error.into()),
        };
        let moved = StreamEnd::Interrupted("the node knows no leader".to_owned());
        end_all(subscribers, &mut outgoing, outcome.as_ref().err().unwrap_or(&moved));
        failures = if since.elapsed() >= STABLE_TIME { 0 } else { failures.saturating_add(1) };
        dialed = match outcome {
            Ok(better) => Ok(better),
            Err(_) => {
                sleep(RETRY_BACKOFF.delay(failures, runtime::random())).await;
                nodes.dial().await
            }
        };
    }
}

/// Ends the running subscriptions, and those that wait for a connection.
fn end_all(
    mut subscribers: BTreeMap<u64, Subscriber>,
    outgoing: &mut mpsc::UnboundedReceiver<Outgoing>,
    end: &StreamEnd,
) {
    while let Ok(waiting) = outgoing.try_recv() {
        if let Outgoing::Start(id, _, subscriber) = waiting {
            subscribers.insert(id, subscriber);
        }
    }
    // A watch may have been dropped.
    subscribers.into_values().for_each(|subscriber| drop(subscriber.send(Box::new(Err(end.clone())))));
}

impl From<FrameError> for StreamEnd {
    fn from(error: FrameError) -> StreamEnd {
        StreamEnd::Interrupted(error.to_string())
    }
}

struct Connection<'a> {
    stream: Stream,
    round_trip: Duration,
    subscribers: &'a mut BTreeMap<u64, Subscriber>,
    leader_loss: LeaderLoss,
    frames: FrameReader,
    /// The watch to which the next frame belongs.
    next_event_of: Option<u64>,
    unwritten: Vec<u8>,
    read_at: Instant,
    probe: Option<Probe>,
}

impl<'a> Connection<'a> {
    fn new((connected, welcome): Dialed, subscribers: &'a mut BTreeMap<u64, Subscriber>) -> Connection<'a> {
        Connection {
            stream: connected.stream,
            round_trip: connected.round_trip,
            subscribers,
            leader_loss: LeaderLoss::new(&welcome, Instant::now()),
            frames: FrameReader::new(),
            next_event_of: None,
            unwritten: Vec::new(),
            read_at: Instant::now(),
            probe: None,
        }
    }

    /// Runs until the connection fails, or returns the connection to a better node.
    async fn serve(
        mut self,
        nodes: &Nodes,
        outgoing: &mut mpsc::UnboundedReceiver<Outgoing>,
        failures: u32,
    ) -> Result<Dialed, StreamEnd> {
        let (mut check, since) = (Box::pin(sleep(QUIET_MAX)), Instant::now());
        let (mut search_due, mut search) = (None, Box::pin(nodes.dial_at(None)));
        loop {
            if search_due != self.leader_loss.search_due() {
                search_due = self.leader_loss.search_due();
                search.set(nodes.dial_at(search_due));
            }
            tokio::select! {
                biased;
                Some(message) = outgoing.recv() => self.send(message)?,
                found = &mut search => {
                    let is_better = self.leader_loss.on_search(found.as_ref().map(|it| &it.1), Instant::now());
                    if let Some(better) = found.filter(|_| is_better) {
                        return Ok(better);
                    }
                }
                read = poll_fn(|context| self.poll_socket(context)) => {
                    read.map_err(|error| StreamEnd::Interrupted(describe(&error)))?;
                    self.on_read()?;
                }
                () = &mut check => {
                    let due = self.check_liveness(if since.elapsed() < STABLE_TIME { failures } else { 0 })?;
                    check.set(sleep_until(due));
                }
            }
        }
    }

    fn send(&mut self, message: Outgoing) -> Result<(), FrameError> {
        let command = match message {
            Outgoing::Start(id, request, subscriber) => {
                self.subscribers.insert(id, subscriber);
                WatchCommand::Start { id, request }
            }
            // The watch may belong to an earlier connection.
            Outgoing::Command(WatchCommand::Cancel(id)) if self.subscribers.remove(&id).is_none() => return Ok(()),
            Outgoing::Command(command) => command,
        };
        append_frame(&command, &mut self.unwritten)
    }

    /// Probes a quiet node, and returns the time of the next check.
    fn check_liveness(&mut self, failures: u32) -> Result<Instant, StreamEnd> {
        let now = Instant::now();
        match &mut self.probe {
            Some(probe) => probe.on_missed(STALL_TOLERATED * (1 << failures.min(3)), now),
            None if now < self.read_at + QUIET_MAX => {}
            None => {
                append_frame(&WatchCommand::Probe, &mut self.unwritten)?;
                self.probe = Some(Probe::sent(self.round_trip, now));
            }
        }
        if self.probe.as_ref().is_some_and(Probe::is_silent) {
            return Err(StreamEnd::Interrupted("the node is silent".to_owned()));
        }
        Ok(self.probe.as_ref().map_or(self.read_at + QUIET_MAX, Probe::check_due))
    }

    /// Writes as much as the socket takes, and completes when bytes were read.
    fn poll_socket(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten.is_empty()
            && let Poll::Ready(written @ 1..) = Pin::new(&mut self.stream).poll_write(context, &self.unwritten)?
        {
            self.unwritten.drain(..written);
        }
        // The task is woken if the flush has to wait.
        let _ = Pin::new(&mut self.stream).poll_flush(context)?;
        let bytes = ready!(pin!(self.stream.read_buf(self.frames.space())).poll(context))?;
        Poll::Ready(if bytes > 0 { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) })
    }

    fn on_read(&mut self) -> Result<(), StreamEnd> {
        (self.read_at, self.probe) = (Instant::now(), None);
        loop {
            let bytes = self.frames.next_frame_bytes();
            if let Some(id) = self.next_event_of {
                let Some(event) = self.frames.next_message()? else { return Ok(()) };
                self.next_event_of = None;
                self.deliver(id, event, bytes)?;
                continue;
            }
            match self.frames.next_message()? {
                Some(WatchMessage::Event(id)) => self.next_event_of = Some(id),
                Some(WatchMessage::Leader(leader)) => self.leader_loss.on_leader(&leader, Instant::now()),
                Some(WatchMessage::Alive) => {}
                None => return Ok(()),
            }
        }
    }

    fn deliver(&self, id: u64, event: WatchEvent, bytes: usize) -> Result<(), StreamEnd> {
        match (event, self.subscribers.get(&id)) {
            (WatchEvent::Failed(failure), _) if failure.code.is_node_failure() => return Err(failure.into()),
            // The watch may have been dropped.
            (event, Some(subscriber)) => drop(subscriber.send(Box::new(Ok((event, bytes))))),
            (_, None) => {}
        }
        Ok(())
    }
}

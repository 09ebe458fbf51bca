//! Clients: each runs one operation at a time and records it in the history. Clients may share a session, in which they
//! number their writes.
//!
//! ```text
//!            ┌──────────── think ◀────────────┐
//!            ▼                                │ done · rejected too often · given up
//!   draw an operation ──▶ send to a node ──▶ wait for a response
//!                           ▲                 │
//!                           └─────────────────┘ rejected, or (in a session) no response: retry at another node
//! ```
//!
//! - A rejected request had no effect. The client may retry it, and all attempts are one operation of the history.
//! - After a timeout a request may or may not take effect. In a session the client retries it under the same number,
//!   still as one operation. Without a session, or when the client gives up, the outcome is `unknown`, and another
//!   attempt is another operation.

mod exactly_once;
pub mod expiry_probe;
mod keep_alive;
mod log_order;
mod mvcc_commands;
mod operation;
pub mod operator;
mod propose;
mod receive;
mod send;
mod service_client;
mod session;
mod watcher;
mod workload;

use std::collections::BTreeMap;
use std::time::Duration;

use consensus_api::{MonoTime, NodeId, ReadMode, Rejection, RequestId, SeededRandom};
use exactly_once::DuplicateDetector;
use keep_alive::KeepAlive;
use kv_machine::{AUTH_CHANGED_REPLY, Item, KeyRange, Reply, SessionId};
use linearizability::Operation;
use log_order::Attempts;
use operation::ClientOp;
use service_client::ServiceClient;
use session::Session;
use watcher::Watcher;
pub use workload::{SessionWorkload, Workload};

use crate::checks::Violation;
use crate::world::{Response, World};

#[derive(Debug)]
struct Client {
    node: NodeId,
    wakes_at: MonoTime,
    op: Option<PendingOperation>,
    request: Option<RequestId>,
    /// The session that `request` opens, if any.
    opens: Option<SessionId>,
    /// The last value that the client read for each key.
    seen: BTreeMap<String, Option<Item>>,
    /// Whether the client stays with this node until it gets a response.
    pinned: bool,
    session: Option<usize>,
    reads: ReadMode,
}

impl Client {
    fn new(node: NodeId, wakes_at: MonoTime) -> Client {
        Client {
            node,
            wakes_at,
            op: None,
            request: None,
            opens: None,
            seen: BTreeMap::new(),
            pinned: false,
            session: None,
            reads: ReadMode::Index,
        }
    }
}

#[derive(Clone, Debug)]
struct PendingOperation {
    op: ClientOp,
    history_index: usize,
    /// The request's session and its number in that session, once assigned.
    request_number: Option<(SessionId, u64)>,
    tries: u32,
    retries: u32,
    /// Whether an earlier attempt may have taken effect.
    may_have_executed: bool,
}

#[derive(Debug)]
pub struct Clients {
    workload: Workload,
    nodes: u64,
    random: SeededRandom,
    clients: Vec<Client>,
    sessions: Vec<Session>,
    keep_alive: Option<KeepAlive>,
    service_client: Option<ServiceClient>,
    watchers: Vec<Watcher>,
    /// The client that waits for each request.
    requests: BTreeMap<RequestId, usize>,
    history: Vec<Operation>,
    /// The requests for each operation of the history.
    attempts: Vec<Attempts>,
    duplicates: DuplicateDetector,
    /// The number of operations that may begin, in total.
    operations_max: usize,
    written: u64,
}

impl Clients {
    pub fn new(workload: Workload, nodes: u64, seed: u64) -> Clients {
        let mut random = SeededRandom::new(seed);
        let random_ref = &mut random;
        let windows = workload.sessions.as_ref().map(|sessions| sessions.window.max(1));
        let client = |number: u64| {
            let node = NodeId(1 + random_ref.below(nodes));
            let wakes_at = MonoTime::default() + Duration::from_micros(random_ref.below(50_000));
            let reads = workload.reads.iter().cycle().nth(number as usize).copied().unwrap_or_default();
            let session = windows.map(|window| (number / window) as usize);
            Client { session, reads, ..Client::new(node, wakes_at) }
        };
        let clients = (0..workload.clients).map(client).collect();
        let sessions = windows.map_or(0, |window| workload.clients.div_ceil(window));
        let sessions = (0..sessions).map(|_| Session::draw(&mut random)).collect();
        let ranges = [KeyRange::default(), KeyRange::prefix("k0")];
        let watchers = ranges.into_iter().zip(seed..).map(|(range, seed)| Watcher::new(range, seed)).collect();
        Clients {
            keep_alive: None,
            service_client: None,
            watchers,
            workload,
            nodes,
            random,
            clients,
            sessions,
            requests: BTreeMap::new(),
            history: Vec::new(),
            attempts: Vec::new(),
            duplicates: DuplicateDetector::default(),
            operations_max: 0,
            written: 0,
        }
    }

    /// Adds a client that keeps its session alive, if the others have sessions.
    pub fn keep_session_alive(&mut self) {
        self.keep_alive = self.workload.sessions.as_ref().map(|_| KeepAlive::default());
    }

    /// Adds a client that sends multi-version commands, uses etcd leases and changes the users.
    pub fn add_service_client(&mut self) {
        self.service_client = Some(ServiceClient::new(self.random.next_u64()));
    }

    /// Makes all clients sleep until their sessions have expired: for one and a half times a session's lifetime.
    pub fn sleep_until_sessions_expire(&mut self, now: MonoTime) {
        let Some(workload) = &self.workload.sessions else { return };
        for session in &mut self.sessions {
            session.sleeps_until = now + workload.ttl * 3 / 2;
        }
    }

    pub fn wakes_at(&self) -> MonoTime {
        let clients = self.clients.iter().map(|client| client.wakes_at);
        let watchers = self.watchers.iter().map(|watcher| watcher.wakes_at);
        let keep_alive = self.keep_alive.iter().map(|client| client.wakes_at);
        let service_client = self.service_client.iter().map(|client| client.wakes_at);
        clients.chain(watchers).chain(keep_alive).chain(service_client).min().unwrap_or(MonoTime::NEVER)
    }

    pub fn history(&self) -> &[Operation] {
        &self.history
    }

    /// Lets this many more operations begin. Without a limit, runs with fast links would have most operations before
    /// the faults.
    pub fn allow_operations(&mut self, operations: usize, now: MonoTime) {
        self.operations_max = self.history.len() + operations;
        for client in self.clients.iter_mut().filter(|client| client.wakes_at == MonoTime::NEVER) {
            client.wakes_at = now;
        }
    }

    /// Stops all clients. Open operations stay unknown.
    pub fn stop(&mut self) {
        self.operations_max = 0;
        self.requests.clear();
        (self.keep_alive, self.service_client) = (None, None);
        for client in &mut self.clients {
            client.wakes_at = MonoTime::NEVER;
            (client.op, client.request, client.opens) = (None, None, None);
        }
    }

    /// Stops all clients, and adds one for each node and key that reads the key there.
    pub fn read_all_keys(&mut self, nodes: &[NodeId], now: MonoTime) {
        self.stop();
        for node in nodes {
            for key in 0..self.workload.keys {
                let op = Some(self.record_operation(self.clients.len(), ClientOp::get(key), now));
                self.clients.push(Client { op, pinned: true, ..Client::new(*node, now) });
            }
        }
    }

    pub fn are_done(&self) -> bool {
        self.clients.iter().all(|client| client.op.is_none())
    }

    pub fn wake(&mut self, world: &mut World) -> Result<(), ClientError> {
        for at in 0..self.clients.len() {
            let now = world.now();
            if self.clients[at].wakes_at > now {
                continue;
            }
            if let Some(until) = self.sleeps_until(at).filter(|until| *until > now) {
                self.clients[at].wakes_at = until;
            } else if let Some(request) = self.clients[at].request.take() {
                self.requests.remove(&request);
                self.timed_out(at, now);
            } else {
                self.send_next(at, world)?;
            }
        }
        for watcher in &mut self.watchers {
            watcher.wake(world)?;
        }
        self.service_client.as_mut().map_or(Ok(()), |client| client.wake(world))?;
        self.keep_alive.as_mut().map_or(Ok(()), |client| client.wake(world))
    }

    pub fn receive_responses(&mut self, world: &mut World) -> Result<(), ClientError> {
        for response in world.take_responses() {
            let now = world.now();
            if let Some(client) = &mut self.keep_alive
                && client.receive(&response, now)?
            {
                continue;
            }
            // Ignore responses that arrive after a timeout or for a sleeping client.
            let Some(at) = self.requests.remove(&response.id()) else { continue };
            if self.sleeps_until(at).is_some_and(|until| until > now) {
                continue;
            }
            self.clients[at].request = None;
            match response {
                // The users have changed, so the entry had no effect. The client retries at the same node.
                Response::Done { reply, .. } if reply == AUTH_CHANGED_REPLY => self.rejected(at, &Rejection::Busy, now),
                Response::Done { reply, .. } => self.replied(at, &Reply::decode(&reply)?, now)?,
                Response::Read { found, .. } => self.read(at, found, now)?,
                Response::Rejected { reason, .. } => self.rejected(at, &reason, now),
            }
        }
        Ok(())
    }

    fn sleeps_until(&self, at: usize) -> Option<MonoTime> {
        self.clients[at].session.map(|session| self.sessions[session].sleeps_until)
    }
}

fn nanoseconds(time: MonoTime) -> u64 {
    u64::try_from(time.since(MonoTime::default()).as_nanos()).unwrap_or(u64::MAX)
}

/// An error in the system under test that a client detected.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error(transparent)]
    Violation(#[from] Violation),
    /// The reply does not fit the request.
    #[error("replies: the reply to {op} is {reply}")]
    WrongReply { op: String, reply: String },
    /// A request of a session was executed more than once.
    #[error("sessions: write {mark} was executed more than once: {value:?}")]
    ExecutedTwice { mark: u64, value: String },
    #[error(
        "sessions: {session} has expired, although its client renewed it every {interval:?} and its time to live is {ttl:?}"
    )]
    ExpiredTooEarly { session: SessionId, ttl: Duration, interval: Duration },
    #[error("a client cannot encode a request or decode a reply: {0}")]
    Wire(#[from] consensus_api::codec::CodecError),
}

//! The links between the nodes, with their bandwidth, delay, loss and cuts.
//!
//! ```text
//!   send ──▶ a queue for each lane ──the urgent lanes first, at the link's rate──▶ connection ──▶ the peer's inbox
//! ```
//!
//! If the nodes' network cards have a rate, the links of a sender take turns at its card.

pub(crate) mod connection;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use consensus_api::{Incoming, Lane, Membership, MonoTime, NodeId, SeededRandom, Transport};
use kv_api::protocol::MembersReply;
use kv_core::Peers;
use parking_lot::Mutex;
use replica::clock;
use runtime::simulation::{schedule, spend};
use runtime::time::Instant;
use tokio::sync::mpsc;

use self::connection::Connection;
pub use self::connection::Path;
use crate::Costs;

/// A link sends this many bytes of a message before a more urgent message may overtake it, or a millisecond's worth.
const SLICE_BYTES_MIN: u64 = 1400;
/// The maximum size of the messages that wait for one link. Further messages are dropped.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// A sender and a receiver.
type Direction = (NodeId, NodeId);

/// What a node has sent and received in all its runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    pub sent_messages: u64,
    pub sent_bytes: u64,
    pub received_bytes: u64,
}

/// The network between the nodes. Clones share it.
#[derive(Clone)]
pub struct PeerNetwork(Arc<Mutex<State>>);

struct State {
    links: BTreeMap<Direction, Link>,
    /// The inbox and the HTTP address of each running node.
    running: BTreeMap<NodeId, (mpsc::UnboundedSender<Incoming>, String)>,
    /// Where each node gets its crash hints.
    hints: BTreeMap<NodeId, mpsc::UnboundedSender<NodeId>>,
    /// The nodes whose host is down too, and so reports no closed port.
    dead_hosts: BTreeSet<NodeId>,
    traffic: BTreeMap<NodeId, Traffic>,
    cards: Cards,
    random: SeededRandom,
}

/// The network cards of all nodes. They limit only what a node sends.
#[derive(Default)]
struct Cards {
    bytes_per_second: Option<u64>,
    free_at: BTreeMap<NodeId, Instant>,
}

impl Cards {
    /// Queues bytes at a node's card, and returns the time until they have left it.
    fn send(&mut self, node: NodeId, bytes: u64) -> Duration {
        let (Some(rate), now) = (self.bytes_per_second, Instant::now()) else { return Duration::ZERO };
        let free_at = self.free_at.entry(node).or_insert(now);
        *free_at = now.max(*free_at) + transmission_time(bytes, rate);
        *free_at - now
    }
}

fn transmission_time(bytes: u64, bytes_per_second: u64) -> Duration {
    Duration::from_nanos(bytes * 1_000_000_000 / bytes_per_second)
}

#[derive(Default)]
struct Link {
    connection: Connection,
    queues: [VecDeque<Message>; Lane::ALL.len()],
    queued_bytes: usize,
    is_sending: bool,
    /// The lane that has sent the last slice.
    last_lane: usize,
    /// The messages that wait for the end of a cut.
    held: Vec<Message>,
}

impl Link {
    fn next_lane(&self) -> Option<usize> {
        let in_turn = (1..=Lane::ALL.len()).map(|step| (self.last_lane + step) % Lane::ALL.len());
        in_turn.filter(|lane| !self.queues[*lane].is_empty()).min_by_key(|lane| -Lane::ALL[*lane].priority())
    }
}

struct Message {
    incoming: Incoming,
    unsent_bytes: u64,
    replication_streams: usize,
    /// A message never reaches a later run of its receiver.
    inbox: mpsc::UnboundedSender<Incoming>,
}

impl PeerNetwork {
    pub(crate) fn new() -> PeerNetwork {
        let (links, running, hints, dead_hosts, traffic) = Default::default();
        PeerNetwork(Arc::new(Mutex::new(State {
            links,
            running,
            hints,
            dead_hosts,
            traffic,
            cards: Cards::default(),
            random: SeededRandom::new(runtime::random()),
        })))
    }

    /// Sets the properties of the link from one node to another.
    pub fn set_path(&self, from: NodeId, to: NodeId, path: Path) {
        let State { links, random, .. } = &mut *self.0.lock();
        let link = links.entry((from, to)).or_default();
        match link.connection.set_path(path, clock::now(), random) {
            Some(true) => {
                link.held.drain(..).for_each(|it| self.deliver_at(link.connection.resumes_at, (from, to), it))
            }
            Some(false) => (link.held, link.queues, link.queued_bytes) = Default::default(),
            None => {}
        }
    }

    /// Limits the bytes per second that each node sends to all its peers together. The rate must be above zero.
    pub fn limit_senders(&self, bytes_per_second: Option<u64>) {
        self.0.lock().cards.bytes_per_second = bytes_per_second;
    }

    pub(crate) fn traffic(&self, node: NodeId) -> Traffic {
        self.0.lock().traffic.get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn connect(
        &self,
        node: NodeId,
        http: String,
        costs: Arc<Mutex<Costs>>,
        replication_streams: usize,
    ) -> PeerTransport {
        let (sender, inbox) = mpsc::unbounded_channel();
        let ((hint_sender, hints), mut state) = (mpsc::unbounded_channel(), self.0.lock());
        state.running.insert(node, (sender, http));
        state.hints.insert(node, hint_sender);
        state.dead_hosts.remove(&node);
        PeerTransport {
            node,
            network: self.clone(),
            inbox: inbox.into(),
            hints: hints.into(),
            members: Mutex::default(),
            costs,
            replication_streams,
        }
    }

    /// Tells the node `to` that `peer` has crashed, whether that is true or not.
    pub fn hint_crash(&self, to: NodeId, peer: NodeId) {
        // The node may have been killed.
        let _ = self.0.lock().hints.get(&to).map(|hints| hints.send(peer));
    }

    pub(crate) fn mark_host_dead(&self, node: NodeId) {
        self.0.lock().dead_hosts.insert(node);
    }

    /// Ends a node's connections, with the messages that wait for them.
    pub(crate) fn disconnect(&self, node: NodeId) {
        let mut state = self.0.lock();
        state.running.remove(&node);
        for (_, link) in state.links.iter_mut().filter(|((from, to), _)| *from == node || *to == node) {
            (link.held, link.queues, link.queued_bytes) = Default::default();
        }
    }

    /// Sends the waiting messages of a link, or their next slice if the link has a rate.
    fn transmit(&self, direction: Direction, link: &mut Link, cards: &mut Cards, random: &mut SeededRandom) {
        while !link.is_sending
            && let Some(lane) = link.next_lane()
        {
            link.last_lane = lane;
            let queue = &mut link.queues[lane];
            let rate = link.connection.path.bytes_per_second.into_iter().chain(cards.bytes_per_second).min();
            let unsent_bytes = queue[0].unsent_bytes;
            let slice = rate.map_or(unsent_bytes, |rate| unsent_bytes.min(SLICE_BYTES_MIN.max(rate / 1000)));
            let took =
                rate.map_or(Duration::ZERO, |rate| transmission_time(slice, rate).max(cards.send(direction.0, slice)));
            queue[0].unsent_bytes -= slice;
            if slice == unsent_bytes
                && let Some(message) = queue.pop_front()
            {
                let (stream, bytes) =
                    ((message.incoming.lane, message.replication_streams), message.incoming.payload.len());
                link.queued_bytes -= bytes;
                self.deliver_at(link.connection.send(stream, bytes, clock::now() + took, random), direction, message);
            }
            link.is_sending = rate.is_some();
            if link.is_sending {
                let network = self.clone();
                schedule(Instant::now() + took, move || network.on_slice_sent(direction));
            }
        }
    }

    fn on_slice_sent(&self, direction: Direction) {
        let State { links, cards, random, .. } = &mut *self.0.lock();
        let link = links.entry(direction).or_default();
        link.is_sending = false;
        self.transmit(direction, link, cards, random);
    }

    fn deliver_at(&self, due: MonoTime, direction: Direction, message: Message) {
        // The engine's clock counts only whole microseconds, and equal times must keep their order.
        let (boot, network) = (Instant::now() - runtime::time::since_boot(), self.clone());
        schedule(boot + Duration::from_micros(due.micros), move || network.deliver(direction, message));
    }

    fn deliver(&self, direction: Direction, message: Message) {
        let State { links, traffic, .. } = &mut *self.0.lock();
        let link = links.entry(direction).or_default();
        if link.connection.is_cut() {
            link.held.push(message);
        } else if link.connection.resumes_at > clock::now() {
            self.deliver_at(link.connection.resumes_at, direction, message);
        } else {
            traffic.entry(direction.1).or_default().received_bytes += message.incoming.payload.len() as u64;
            // The receiver may have been killed.
            let _ = message.inbox.send(message.incoming);
        }
    }
}

/// The transport of one run of a node.
pub(crate) struct PeerTransport {
    node: NodeId,
    network: PeerNetwork,
    inbox: tokio::sync::Mutex<mpsc::UnboundedReceiver<Incoming>>,
    hints: tokio::sync::Mutex<mpsc::UnboundedReceiver<NodeId>>,
    members: Mutex<BTreeSet<NodeId>>,
    costs: Arc<Mutex<Costs>>,
    replication_streams: usize,
}

#[async_trait]
impl Transport for PeerTransport {
    fn send(&self, to: NodeId, lane: Lane, payload: Bytes) {
        let State { links, running, dead_hosts, traffic, cards, random, .. } = &mut *self.network.0.lock();
        let (link, bytes) = (links.entry((self.node, to)).or_default(), payload.len());
        let is_open = link.connection.is_connected(clock::now()) && link.queued_bytes < QUEUE_BYTES_MAX;
        if is_open && !link.connection.is_cut() && !running.contains_key(&to) && !dead_hosts.contains(&to) {
            let (network, node, round_trip) = (self.network.clone(), self.node, 2 * link.connection.path.delay_us);
            schedule(Instant::now() + Duration::from_micros(round_trip), move || network.hint_crash(node, to));
        }
        let Some((inbox, _)) = running.get(&to).filter(|_| is_open && self.members.lock().contains(&to)) else {
            return;
        };
        spend(self.costs.lock().message(bytes));
        let sent = traffic.entry(self.node).or_default();
        sent.sent_messages += 1;
        sent.sent_bytes += bytes as u64;
        link.queued_bytes += bytes;
        link.queues[lane as usize].push_back(Message {
            incoming: Incoming { from: self.node, lane, payload },
            unsent_bytes: bytes as u64,
            replication_streams: self.replication_streams,
            inbox: inbox.clone(),
        });
        self.network.transmit((self.node, to), link, cards, random);
    }

    async fn receive(&self, batch: &mut Vec<Incoming>) -> bool {
        let count = self.inbox.lock().await.recv_many(batch, usize::MAX).await;
        spend(batch.iter().rev().take(count).map(|message| self.costs.lock().message(message.payload.len())).sum());
        count > 0
    }

    async fn next_crash_hint(&self) -> NodeId {
        match self.hints.lock().await.recv().await {
            Some(peer) => peer,
            None => std::future::pending().await,
        }
    }

    fn set_membership(&self, membership: &Membership) {
        *self.members.lock() = membership.members.keys().copied().collect();
    }

    async fn close(&self) {
        self.network.disconnect(self.node);
    }
}

/// What QUIC's handshakes would tell about users and removals is not modelled.
#[async_trait]
impl Peers for PeerTransport {
    fn is_connected(&self, node: NodeId) -> bool {
        let state = self.network.0.lock();
        let works =
            |direction| state.links.get(&direction).is_none_or(|it: &Link| it.connection.is_connected(clock::now()));
        state.running.contains_key(&node) && works((self.node, node)) && works((node, self.node))
    }

    fn users_version(&self) -> u32 {
        0
    }

    fn http_address_of(&self, node: NodeId) -> Option<String> {
        self.is_connected(node).then(|| self.network.0.lock().running[&node].1.clone())
    }

    fn is_removed(&self) -> bool {
        false
    }

    async fn members_at(&self, node: NodeId, timeout: Duration) -> Option<MembersReply> {
        kv_client::http::HttpClient::new([self.http_address_of(node)?]).ok()?.members(timeout).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::{Member, StoreId};
    use runtime::simulation::{elapsed, run};

    use super::*;

    #[test]
    fn a_rate_delays_later_messages_and_an_urgent_lane_overtakes_them() {
        run(1, async {
            let network = PeerNetwork::new();
            let [one, two] = [1, 2].map(|id| network.connect(NodeId(id), String::new(), Arc::default(), 1));
            let member = Member { address: String::new(), store: StoreId(2), priority: 0 };
            one.set_membership(&Membership::of_voters([(NodeId(2), member)]));
            network.set_path(
                NodeId(1),
                NodeId(2),
                Path { delay_us: 5000, bytes_per_second: Some(1000), ..Path::default() },
            );
            for lane in [Lane::Bulk, Lane::Bulk, Lane::Control] {
                one.send(NodeId(2), lane, vec![0; 100].into());
            }
            for expected in [(Lane::Bulk, 105), (Lane::Control, 205), (Lane::Bulk, 305)] {
                let mut batch = Vec::new();
                two.receive(&mut batch).await;
                assert_eq!((batch[0].lane, elapsed().as_millis()), expected);
            }
        });
    }
}

//! Conformance tests for a [`Transport`]. They need no particular async runtime: the [`Testbed`] provides `sleep`.
//!
//! Time only limits how long a test waits. A transport may lose messages until its peers are connected, so tests send
//! probes first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use consensus_api::{Incoming, Lane, Membership, NodeId, Transport};

/// The maximum time to wait for an event.
const TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for a probe before sending another.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// The payload of probes, which tests ignore otherwise.
const PROBE: &[u8] = b"probe";
/// The maximum total size of the messages that a transport may queue for one peer and lane.
const HELD_BYTES_MAX: usize = 64 << 20;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);

/// A network for the transports under test.
#[async_trait]
pub trait Testbed: Send + Sync {
    /// The transport under test.
    type Transport: Transport;

    /// Starts a node's transport, without peers at first. A node that was closed starts again with the same address and
    /// identity.
    async fn start(&self, node: NodeId) -> Self::Transport;

    /// Returns the membership of these nodes, which must all have been started.
    fn membership(&self, nodes: &[NodeId]) -> Membership;

    /// Waits for `duration` on the testbed's runtime.
    async fn sleep(&self, duration: Duration);
}

/// Checks that 1,000 messages on each lane arrive in the order in which they were sent.
pub async fn messages_arrive_in_order_on_each_lane<B: Testbed>(bed: &B) {
    let (mut one, mut two) = pair(bed).await;
    meet(bed, &mut one, &mut two).await;
    for number in 0..1000 {
        for lane in Lane::ALL {
            one.send(TWO, lane, numbered(number));
        }
    }
    let mut next: BTreeMap<Lane, u64> = BTreeMap::new();
    for _ in 0..1000 * Lane::ALL.len() {
        let message = two.next(bed).await;
        let expected = next.entry(message.lane).or_default();
        assert_eq!(message.payload, numbered(*expected), "out of order on lane {:?}", message.lane);
        *expected += 1;
    }
    assert_eq!(next.values().copied().collect::<Vec<_>>(), [1000; Lane::ALL.len()]);
}

/// Checks that 1,000 messages on each lane arrive exactly once. It is for transports that may reorder the messages of a
/// lane.
pub async fn messages_arrive_complete_on_each_lane<B: Testbed>(bed: &B) {
    let (mut one, mut two) = pair(bed).await;
    meet(bed, &mut one, &mut two).await;
    for number in 0..1000 {
        for lane in Lane::ALL {
            one.send(TWO, lane, numbered(number));
        }
    }
    let mut arrived: BTreeMap<Lane, BTreeSet<u64>> = BTreeMap::new();
    for _ in 0..1000 * Lane::ALL.len() {
        let message = two.next(bed).await;
        let number = number_of(&message.payload);
        assert!(
            arrived.entry(message.lane).or_default().insert(number),
            "{number} arrived twice on lane {:?}",
            message.lane
        );
    }
    assert_eq!(arrived.values().map(BTreeSet::len).collect::<Vec<_>>(), [1000; Lane::ALL.len()]);
}

/// Checks that payloads from zero bytes to 1 MiB arrive unchanged.
pub async fn payloads_of_any_size_arrive_whole<B: Testbed>(bed: &B) {
    let (mut one, mut two) = pair(bed).await;
    meet(bed, &mut one, &mut two).await;
    let sizes = [0, 1, 1200, 65_536, 1 << 20, 0];
    let payload = |size: usize| Bytes::from((0..size).map(|i| (i % 251) as u8).collect::<Vec<u8>>());
    for size in sizes {
        one.send(TWO, Lane::Replication, payload(size));
    }
    for size in sizes {
        let message = two.next(bed).await;
        assert_eq!((message.lane, message.payload.len()), (Lane::Replication, size));
        assert!(message.payload == payload(size), "{size} bytes were changed on their way");
    }
}

/// Checks that each message carries the id of its sender when two nodes send to a third node.
pub async fn each_message_names_its_sender<B: Testbed>(bed: &B) {
    let mut nodes = cluster(bed, &[ONE, TWO, THREE]).await;
    let mut three = nodes.pop().expect("three nodes");
    for node in &mut nodes {
        meet(bed, node, &mut three).await;
    }
    for number in 0..100 {
        for node in &nodes {
            node.send(THREE, Lane::Control, numbered(1000 * node.id.0 + number));
        }
    }
    for _ in 0..200 {
        let message = three.next(bed).await;
        assert_eq!(number_of(&message.payload) / 1000, message.from.0, "the wrong sender is named");
    }
}

/// Checks that a message to a node outside the membership is dropped and does not affect later messages.
pub async fn a_message_to_an_unknown_node_is_dropped<B: Testbed>(bed: &B) {
    let (mut one, mut two) = pair(bed).await;
    meet(bed, &mut one, &mut two).await;
    one.send(NodeId(99), Lane::Control, numbered(1));
    one.send(TWO, Lane::Control, numbered(2));
    let message = two.next(bed).await;
    assert_eq!((message.from, number_of(&message.payload)), (ONE, 2));
}

/// Checks that a transport holds at most 64 MiB of the messages on one lane to a peer that has closed its transport.
pub async fn the_queue_for_a_dead_peer_is_bounded<B: Testbed>(bed: &B) {
    let (mut one, mut two) = pair(bed).await;
    meet(bed, &mut one, &mut two).await;
    two.transport.close().await;
    let flood = Flood::default();
    flood.pour(&one, Lane::Replication);
    let held = flood.held_bytes();
    assert!(held <= HELD_BYTES_MAX, "{held} bytes are queued for a dead peer");
}

/// Checks that a transport holds at most 64 MiB of the messages on one lane to a peer that does not receive them.
pub async fn the_queue_for_a_slow_peer_is_bounded<B: Testbed>(bed: &B) {
    let (mut one, mut two) = pair(bed).await;
    meet(bed, &mut one, &mut two).await;
    let flood = Flood::default();
    flood.pour(&one, Lane::Replication);
    let held = flood.held_bytes();
    assert!(held <= HELD_BYTES_MAX, "{held} bytes are queued for a slow peer");
    assert_eq!(two.next(bed).await.from, ONE, "the first messages must arrive");
}

/// Checks that a control message overtakes the messages on a full bulk lane.
pub async fn a_full_lane_does_not_block_another<B: Testbed>(bed: &B) {
    let (mut one, mut two) = pair(bed).await;
    meet(bed, &mut one, &mut two).await;
    fill(bed, &one, Lane::Bulk).await;
    one.send(TWO, Lane::Control, numbered(7));
    // The lane must stay full until the control message is on its way. On a busy machine, receiving could empty it first.
    fill(bed, &one, Lane::Bulk).await;
    while two.next(bed).await.lane != Lane::Control {}
    let last = within(bed, "a bulk message after the control message", two.next(bed)).await;
    assert_eq!(last.lane, Lane::Bulk);
}

/// Checks that a transport reconnects to a peer that has restarted.
pub async fn a_peer_that_restarts_is_reached_again<B: Testbed>(bed: &B) {
    let (mut one, mut two) = pair(bed).await;
    meet(bed, &mut one, &mut two).await;
    two.transport.close().await;
    drop(two);
    let mut two = Endpoint::start(bed, TWO).await;
    two.transport.set_membership(&bed.membership(&[ONE, TWO]));
    meet(bed, &mut one, &mut two).await;
    one.send(TWO, Lane::Requests, numbered(1));
    assert_eq!(number_of(&two.next(bed).await.payload), 1);
}

/// Checks that closing a transport makes a pending `receive` and every later `receive` return false.
pub async fn closing_ends_receive<B: Testbed>(bed: &B) {
    let (mut one, mut two) = pair(bed).await;
    meet(bed, &mut one, &mut two).await;
    // This message arrives after all probes.
    two.send(ONE, Lane::Control, numbered(0));
    assert_eq!(number_of(&one.next(bed).await.payload), 0);
    let mut batch = Vec::new();
    let ended = {
        let mut receive = pin!(one.transport.receive(&mut batch));
        let mut close = pin!(one.transport.close());
        // Polls once, so that `receive` waits before the transport is closed.
        let already = poll_fn(|context| Poll::Ready(receive.as_mut().poll(context))).await;
        assert!(already.is_pending(), "receive returned without a message");
        within(bed, "close", &mut close).await;
        within(bed, "receive after close", receive).await
    };
    assert!(!ended, "receive must return false after close");
    assert!(!within(bed, "a second receive", one.transport.receive(&mut batch)).await);
    one.send(TWO, Lane::Control, numbered(1));
    assert!(batch.is_empty());
}

/// Checks that a node that is added to the membership can exchange messages with the existing members.
pub async fn a_new_member_is_reached<B: Testbed>(bed: &B) {
    let (mut one, mut two) = pair(bed).await;
    meet(bed, &mut one, &mut two).await;
    let mut three = Endpoint::start(bed, THREE).await;
    let all = bed.membership(&[ONE, TWO, THREE]);
    for node in [&one, &two, &three] {
        node.transport.set_membership(&all);
    }
    meet(bed, &mut one, &mut three).await;
    meet(bed, &mut two, &mut three).await;
    one.send(TWO, Lane::Control, numbered(1));
    one.send(THREE, Lane::Control, numbered(2));
    assert_eq!(number_of(&two.next(bed).await.payload), 1);
    assert_eq!(number_of(&three.next(bed).await.payload), 2);
}

/// Checks that messages to a removed member are dropped, and are not delivered even if the member is added again.
pub async fn a_former_member_is_not_reached<B: Testbed>(bed: &B) {
    let mut nodes = cluster(bed, &[ONE, TWO, THREE]).await;
    let (mut three, mut two, mut one) = (nodes.pop().expect("3"), nodes.pop().expect("2"), nodes.pop().expect("1"));
    meet(bed, &mut one, &mut three).await;
    meet(bed, &mut one, &mut two).await;

    one.transport.set_membership(&bed.membership(&[ONE, TWO]));
    one.send(THREE, Lane::Control, numbered(1));
    one.send(TWO, Lane::Control, numbered(2));
    assert_eq!(number_of(&two.next(bed).await.payload), 2, "the remaining members must still be reached");

    one.transport.set_membership(&bed.membership(&[ONE, TWO, THREE]));
    meet(bed, &mut one, &mut three).await;
    one.send(THREE, Lane::Control, numbered(3));
    assert_eq!(number_of(&three.next(bed).await.payload), 3, "messages to a removed member must be dropped");
}

/// A node under test, with its received messages.
struct Endpoint<T> {
    id: NodeId,
    transport: T,
    arrived: VecDeque<Incoming>,
}

impl<T: Transport> Endpoint<T> {
    async fn start<B: Testbed<Transport = T>>(bed: &B, id: NodeId) -> Endpoint<T> {
        Endpoint { id, transport: bed.start(id).await, arrived: VecDeque::new() }
    }

    fn send(&self, to: NodeId, lane: Lane, payload: Bytes) {
        self.transport.send(to, lane, payload);
    }

    /// Returns the next message that is not a probe.
    async fn next<B: Testbed<Transport = T>>(&mut self, bed: &B) -> Incoming {
        let found = within(bed, "a message", async {
            loop {
                match self.arrived.pop_front() {
                    Some(message) if message.payload == PROBE => continue,
                    Some(message) => return message,
                    None => self.receive().await,
                }
            }
        });
        found.await
    }

    async fn receive(&mut self) {
        let mut batch = Vec::new();
        assert!(self.transport.receive(&mut batch).await, "node {} is closed", self.id);
        assert!(!batch.is_empty(), "receive returned without a message");
        self.arrived.extend(batch);
    }
}

/// Starts these nodes as members of one cluster.
async fn cluster<B: Testbed>(bed: &B, ids: &[NodeId]) -> Vec<Endpoint<B::Transport>> {
    let mut nodes = Vec::new();
    for id in ids {
        nodes.push(Endpoint::start(bed, *id).await);
    }
    let membership = bed.membership(ids);
    for node in &nodes {
        node.transport.set_membership(&membership);
    }
    nodes
}

async fn pair<B: Testbed>(bed: &B) -> (Endpoint<B::Transport>, Endpoint<B::Transport>) {
    let mut nodes = cluster(bed, &[ONE, TWO]).await;
    let two = nodes.pop().expect("two nodes");
    (nodes.pop().expect("two nodes"), two)
}

/// Waits until both nodes can reach each other.
async fn meet<B: Testbed>(bed: &B, a: &mut Endpoint<B::Transport>, b: &mut Endpoint<B::Transport>) {
    reach(bed, a, b).await;
    reach(bed, b, a).await;
}

/// Sends probes until one arrives.
async fn reach<B: Testbed>(bed: &B, from: &Endpoint<B::Transport>, to: &mut Endpoint<B::Transport>) {
    within(bed, "the first probe", async {
        loop {
            from.send(to.id, Lane::Control, Bytes::from_static(PROBE));
            unless_later(bed, PROBE_INTERVAL, to.receive()).await;
            let probes = to.arrived.iter().filter(|message| message.payload == PROBE && message.from == from.id);
            if probes.count() > 0 {
                to.arrived.retain(|message| message.payload != PROBE);
                return;
            }
        }
    })
    .await;
}

/// Fills a lane to node two, which does not receive, until the sender's queue stops draining.
async fn fill<B: Testbed>(bed: &B, from: &Endpoint<B::Transport>, lane: Lane) {
    let flood = Flood::default();
    let filled = within(bed, "a full lane", async {
        let mut still = 0;
        while still < 3 {
            flood.pour(from, lane);
            let before = flood.held_bytes();
            bed.sleep(PROBE_INTERVAL).await;
            still = if flood.held_bytes() == before { still + 1 } else { 0 };
        }
    });
    filled.await;
}

/// Sends many large messages that share one buffer, and counts the messages that the transport still holds.
struct Flood {
    content: Arc<[u8]>,
    alive: Arc<AtomicUsize>,
}

impl Default for Flood {
    fn default() -> Flood {
        Flood { content: vec![0; 256 << 10].into(), alive: Arc::default() }
    }
}

impl Flood {
    /// Sends 256 MiB to node two.
    fn pour<T: Transport>(&self, from: &Endpoint<T>, lane: Lane) {
        for _ in 0..1024 {
            self.alive.fetch_add(1, Ordering::Relaxed);
            let counted = Counted { content: Arc::clone(&self.content), alive: Arc::clone(&self.alive) };
            from.send(TWO, lane, Bytes::from_owner(counted));
        }
    }

    fn held_bytes(&self) -> usize {
        self.alive.load(Ordering::Relaxed) * self.content.len()
    }
}

/// A payload that is counted until it is dropped.
struct Counted {
    content: Arc<[u8]>,
    alive: Arc<AtomicUsize>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.alive.fetch_sub(1, Ordering::Relaxed);
    }
}

fn numbered(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_le_bytes())
}

fn number_of(payload: &Bytes) -> u64 {
    u64::from_le_bytes(payload.as_ref().try_into().expect("a numbered payload"))
}

async fn within<B: Testbed, F: Future>(bed: &B, what: &str, future: F) -> F::Output {
    unless_later(bed, TIMEOUT, future).await.unwrap_or_else(|| panic!("{what} did not come within {TIMEOUT:?}"))
}

/// Returns the future's result, or `None` if it takes longer than `limit`.
async fn unless_later<B: Testbed, F: Future>(bed: &B, limit: Duration, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    let mut limit = pin!(bed.sleep(limit));
    poll_fn(|context| {
        if let Poll::Ready(output) = future.as_mut().poll(context) {
            return Poll::Ready(Some(output));
        }
        limit.as_mut().poll(context).map(|()| None)
    })
    .await
}

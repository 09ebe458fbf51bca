//! Forwards the packets of a link with its faults.
//!
//! ```text
//!   forward ──▶ link: decides ──▶ due now ─────────────────────────▶ socket
//!                       └───────▶ later ──▶ delay queue ──▶ deliver ──▶ socket
//! ```
//!
//! A packet without delay is sent by the receiving task: a relay without faults costs one receive and one send per
//! packet.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::time::Instant;
use runtime::time::PreciseTimer;
use tokio::net::UdpSocket;
use tokio::sync::Notify;

use crate::delay_queue::DelayQueue;
use crate::error::RelayError;
use crate::faults::{Change, Faults};
use crate::link::{DropCause, Link, PacketAction};
use crate::names::LinkName;
use crate::report::LinkReport;

/// The number of packets that are taken from the queue under one lock.
const BATCH: usize = 64;

/// The socket and the address to send a packet to.
#[derive(Clone, Debug)]
pub(crate) struct Destination {
    pub(crate) socket: Arc<UdpSocket>,
    /// The target address, or `None` if the socket is connected.
    pub(crate) to: Option<SocketAddr>,
}

impl Destination {
    /// Sends a packet. A packet that cannot be sent is lost, as in any network.
    async fn send(&self, packet: &[u8]) {
        let sent = match self.to {
            Some(to) => self.socket.send_to(packet, to).await,
            None => self.socket.send(packet).await,
        };
        if let Err(error) = sent {
            tracing::debug!(%error, to = ?self.to, "packet not sent");
        }
    }
}

type Packet = (Box<[u8]>, Destination);

#[derive(Debug)]
struct State {
    link: Link,
    queue: DelayQueue<Packet>,
}

/// A link with its packets in transit.
#[derive(Debug)]
pub(crate) struct Forwarder {
    name: LinkName,
    started: Instant,
    state: Mutex<State>,
    /// The limited network card of the sender, which its packets pass before any of its links.
    pub(crate) card: OnceLock<Arc<Mutex<Link>>>,
    /// Signals that a newly queued packet is due before the packet that `deliver` is waiting for.
    queued_earlier: Notify,
}

impl Forwarder {
    pub(crate) fn new(name: LinkName, seed: u64, started: Instant) -> Forwarder {
        let state = State { link: Link::new(name, seed), queue: DelayQueue::default() };
        Forwarder { name, started, state: Mutex::new(state), card: OnceLock::new(), queued_earlier: Notify::new() }
    }

    /// Forwards a packet to `destination`.
    pub(crate) async fn forward(&self, packet: &[u8], destination: &Destination) {
        for _ in 0..self.enqueue(packet, destination) {
            destination.send(packet).await;
        }
    }

    /// Decides what happens to a packet and its duplicate, and queues the delayed copies. Returns the number of copies
    /// to send now.
    fn enqueue(&self, packet: &[u8], destination: &Destination) -> usize {
        let mut state = self.state.lock();
        let State { link, queue } = &mut *state;
        // Read the clock under the lock, so that the link's time is monotonic.
        let now = self.started.elapsed();
        let Some(sent_at) = self.pass_card(now, packet.len()) else { return 0 };
        let PacketAction::Delivered { at, copy_at } = link.offer(sent_at, packet.len()) else { return 0 };
        let waited_for = queue.next_at();
        let mut due_now = 0;
        for at in [Some(at), copy_at].into_iter().flatten() {
            if at <= now {
                due_now += usize::from(link.deliver());
            } else if queue.has_capacity(packet.len()) {
                queue.push(at, packet.len(), (packet.into(), destination.clone()));
            } else {
                link.drop(DropCause::QueueFull);
            }
        }
        if queue.next_at() != waited_for {
            self.queued_earlier.notify_one();
        }
        due_now
    }

    /// Returns when a packet has left the sender's network card, or `None` if the card's queue is full.
    fn pass_card(&self, now: Duration, len: usize) -> Option<Duration> {
        self.card.get().map_or(Some(now), |card| card.lock().pass_at_rate(now, len))
    }

    /// Sends queued packets when they are due, forever.
    pub(crate) async fn deliver(self: Arc<Self>) {
        let mut batch = Vec::with_capacity(BATCH);
        let timer = PreciseTimer::in_runtime();
        loop {
            let next_at = self.take_due(&mut batch);
            let idle = batch.is_empty();
            for (packet, destination) in batch.drain(..) {
                destination.send(&packet).await;
            }
            if !idle {
                continue;
            }
            match next_at {
                Some(at) => tokio::select! {
                    () = timer.wait_until(self.started + at) => {}
                    () = self.queued_earlier.notified() => {}
                },
                None => self.queued_earlier.notified().await,
            }
        }
    }

    /// Moves up to [`BATCH`] due packets into `batch`. Returns when the next queued packet is due.
    fn take_due(&self, batch: &mut Vec<Packet>) -> Option<Duration> {
        let mut state = self.state.lock();
        let State { link, queue } = &mut *state;
        let now = self.started.elapsed();
        while batch.len() < BATCH
            && let Some(packet) = queue.pop_due(now)
        {
            if link.deliver() {
                batch.push(packet);
            }
        }
        queue.next_at()
    }

    pub(crate) fn change(&self, change: &Change) -> Result<(), RelayError> {
        let mut state = self.state.lock();
        let faults = state.link.faults().with(change)?;
        tracing::info!(link = %self.name, %faults, "faults changed");
        state.link.set_faults(faults);
        Ok(())
    }

    pub(crate) fn clear(&self) {
        tracing::info!(link = %self.name, "faults removed");
        self.state.lock().link.set_faults(Faults::default());
    }

    pub(crate) fn report(&self) -> LinkReport {
        let state = self.state.lock();
        LinkReport {
            link: self.name,
            faults: state.link.faults().clone(),
            counters: *state.link.counters(),
            waiting_packets: state.queue.packets() as u64,
            waiting_bytes: state.queue.bytes() as u64,
        }
    }
}

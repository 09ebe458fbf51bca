//! Batching, flow control and retransmission for the messages to one peer.
//!
//! ```text
//!   queued ──the window has room──▶ in flight ──acknowledged──▶ done
//!     ▲  └──obsolete──▶ dropped         │ missing from the report
//!     └─────────────────────────────────┘
//! ```
//!
//! As in `engine_core::inflights`, the sender asks before it retransmits, so a slow link gets no copies. A message is *obsolete*
//! once the log is committed beyond every command that its sender knew. The peer then needs the decisions, not the message.

use std::collections::{BTreeMap, VecDeque};

use consensus_api::{Limits, LogIndex, MonoTime, codec};
use serde::Serialize;

use crate::message::Frame;

/// The maximum number of messages that wait for one link, for the disk or for a later step. Further messages are lost.
pub(crate) const QUEUED_MAX: usize = 1 << 18;
/// A slot takes several messages, so packets, pages and windows have at least this size, whatever the limits say.
const BATCH_BYTES_MIN: usize = 4096;
/// The maximum number of messages in a packet, and of packets in flight. The codec limits the items of a frame.
const COUNT_MAX: usize = 4096;

/// Returns the size at which a packet or a page of entries is full.
pub(crate) fn batch_bytes_max(limits: &Limits) -> usize {
    limits.message_bytes_max.max(BATCH_BYTES_MIN)
}

pub(crate) fn size_bytes(message: &impl Serialize) -> usize {
    codec::encoded_bytes(message).unwrap_or_else(|error| panic!("cannot encode a message: {error}"))
}

#[derive(Debug)]
struct Queued<T> {
    item: T,
    bytes: usize,
    last_slot: LogIndex,
    since: MonoTime,
}

#[derive(Debug)]
pub(crate) struct Link<T> {
    queue: VecDeque<Queued<T>>,
    in_flight: BTreeMap<u64, Vec<Queued<T>>>,
    in_flight_bytes: usize,
    next_number: u64,
    // The next number at the previous heartbeat, and at the last query about a full window.
    overdue_below: u64,
    asked_below: u64,
    // The peer's packets that are not acknowledged yet.
    received: Vec<u64>,
    last_received: Option<u64>,
}

impl<T: Clone + Serialize> Link<T> {
    /// Creates a link. The first number should be random, so that acknowledgements for an earlier process match nothing.
    pub(crate) fn new(next_number: u64) -> Link<T> {
        let (queue, in_flight, received) = Default::default();
        Link {
            queue,
            in_flight,
            in_flight_bytes: 0,
            next_number,
            overdue_below: 0,
            asked_below: 0,
            received,
            last_received: None,
        }
    }

    /// Queues a message. `last_slot` is the slot of the last command that this node knows.
    pub(crate) fn push(&mut self, item: T, last_slot: LogIndex, now: MonoTime) {
        let bytes = size_bytes(&item);
        if self.queue.len() < QUEUED_MAX {
            self.queue.push_back(Queued { item, bytes, last_slot, since: now });
        }
    }

    /// Returns the next frame to send, if the window has room or the peer must be asked to make room.
    pub(crate) fn next_frame(&mut self, limits: &Limits) -> Option<Frame<T>> {
        let mut bytes = self.queue.front()?.bytes;
        if self.in_flight_bytes >= limits.inflight_bytes_max.max(BATCH_BYTES_MIN) || self.in_flight.len() >= COUNT_MAX {
            let is_new = std::mem::replace(&mut self.asked_below, self.next_number) != self.next_number;
            return is_new.then_some(Frame::Query { below: 0 });
        }
        let mut count = 1;
        while let Some(next) =
            self.queue.get(count).filter(|it| bytes + it.bytes <= batch_bytes_max(limits) && count < COUNT_MAX)
        {
            (bytes, count) = (bytes + next.bytes, count + 1);
        }
        let (number, packet) = (self.next_number, Vec::from_iter(self.queue.drain(..count)));
        let items = packet.iter().map(|it| it.item.clone()).collect();
        self.in_flight.insert(number, packet);
        self.in_flight_bytes += bytes;
        self.next_number += 1;
        Some(Frame::Packet { number, items, received: std::mem::take(&mut self.received) })
    }

    /// Handles a frame from the peer. Returns its messages, and the frame that responds to it.
    pub(crate) fn receive(&mut self, frame: Frame<T>) -> (Vec<T>, Option<Frame<T>>) {
        match frame {
            Frame::Packet { number, items, received } => {
                received.into_iter().for_each(|number| drop(self.remove(number)));
                self.received.extend((self.received.len() < COUNT_MAX).then_some(number));
                self.last_received = Some(number);
                (items, None)
            }
            Frame::Query { below } => {
                (Vec::new(), Some(Frame::Report { below, received: std::mem::take(&mut self.received) }))
            }
            Frame::Report { below, received } => {
                received.into_iter().for_each(|number| drop(self.remove(number)));
                while let Some((&lost, _)) = self.in_flight.range(..below).next_back() {
                    self.remove(lost).into_iter().rev().for_each(|queued| self.queue.push_front(queued));
                }
                (Vec::new(), None)
            }
        }
    }

    fn remove(&mut self, number: u64) -> Vec<Queued<T>> {
        let packet = self.in_flight.remove(&number).unwrap_or_default();
        self.in_flight_bytes -= packet.iter().map(|it| it.bytes).sum::<usize>();
        packet
    }

    /// Returns a query if a packet has been in flight since the previous call. Call this once per heartbeat interval.
    pub(crate) fn query_overdue(&mut self) -> Option<Frame<T>> {
        let below = std::mem::replace(&mut self.overdue_below, self.next_number);
        self.in_flight.range(..below).next().map(|_| Frame::Query { below })
    }

    /// Drops the queued messages that this commit index makes obsolete.
    pub(crate) fn drop_obsolete(&mut self, commit: LogIndex) {
        self.queue.retain(|queued| queued.last_slot >= commit);
    }

    /// Returns the number of the last unacknowledged packet.
    pub(crate) fn last_in_flight(&self) -> Option<u64> {
        self.in_flight.keys().next_back().copied()
    }

    /// Returns the number of the peer's packet that has arrived last.
    pub(crate) fn last_received(&self) -> Option<u64> {
        self.last_received
    }

    /// Returns whether a message from before this time is still unacknowledged.
    pub(crate) fn is_busy_since(&self, time: MonoTime) -> bool {
        let in_flight = self.in_flight.values().next().and_then(|packet| packet.first());
        in_flight.into_iter().chain(self.queue.front()).any(|queued| queued.since < time)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn only_a_lost_packet_is_sent_again_and_only_after_a_report() {
        let (mut sender, mut receiver, limits) = (Link::new(7), Link::new(90), Limits::default());
        for item in [1_u8, 2] {
            sender.push(item, LogIndex(1), MonoTime::default());
            let packet = sender.next_frame(&limits).unwrap();
            if item == 2 {
                assert_eq!(receiver.receive(packet).0, [2]);
            }
        }
        assert_eq!(sender.query_overdue(), None);
        let report = receiver.receive(sender.query_overdue().unwrap()).1.unwrap();
        assert_eq!(sender.next_frame(&limits), None);
        sender.receive(report);
        assert_eq!(receiver.receive(sender.next_frame(&limits).unwrap()).0, [1]);
    }

    #[test]
    fn a_full_window_holds_messages_until_they_are_obsolete() {
        let (mut link, limits) = (Link::new(1), Limits::default().with(|limits| limits.inflight_bytes_max = 1));
        link.push("x".repeat(BATCH_BYTES_MIN), LogIndex(1), MonoTime::default());
        link.next_frame(&limits).unwrap();
        [1, 2].into_iter().for_each(|slot| link.push(slot.to_string(), LogIndex(slot), MonoTime::default()));
        assert_eq!([link.next_frame(&limits), link.next_frame(&limits)], [Some(Frame::Query { below: 0 }), None]);
        link.drop_obsolete(LogIndex(2));
        link.receive(Frame::Report { below: 0, received: vec![1] });
        assert!(matches!(link.next_frame(&limits), Some(Frame::Packet { items, .. }) if items == ["2"]));
    }
}

//! The packets in transit on a link, ordered by due time. The queue is bounded, and uses no clock or socket.

use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) const BYTES_MAX: usize = 16 << 20;
/// The maximum number of packets in transit on one link. It bounds the per-packet overhead, which [`BYTES_MAX`]
/// ignores.
pub(crate) const PACKETS_MAX: usize = 32_768;

/// A queue ordered by due time. Packets with the same due time keep their order.
#[derive(Debug)]
pub(crate) struct DelayQueue<P> {
    /// The packets and their lengths, ordered by due time and sequence number.
    packets: BTreeMap<(Duration, u64), (usize, P)>,
    bytes: usize,
    pushed: u64,
}

impl<P> Default for DelayQueue<P> {
    fn default() -> Self {
        DelayQueue { packets: BTreeMap::new(), bytes: 0, pushed: 0 }
    }
}

impl<P> DelayQueue<P> {
    pub(crate) fn has_capacity(&self, len: usize) -> bool {
        self.packets.len() < PACKETS_MAX && self.bytes + len <= BYTES_MAX
    }

    /// Adds a packet of `len` bytes that is due at `at`. The queue must have capacity for it.
    pub(crate) fn push(&mut self, at: Duration, len: usize, packet: P) {
        assert!(self.has_capacity(len), "the queue is full");
        self.bytes += len;
        self.packets.insert((at, self.pushed), (len, packet));
        self.pushed += 1;
    }

    pub(crate) fn next_at(&self) -> Option<Duration> {
        self.packets.keys().next().map(|(at, _)| *at)
    }

    /// Removes the next packet, if it is due.
    pub(crate) fn pop_due(&mut self, now: Duration) -> Option<P> {
        let next = self.packets.first_entry().filter(|next| next.key().0 <= now)?;
        let (len, packet) = next.remove();
        self.bytes -= len;
        Some(packet)
    }

    pub(crate) fn packets(&self) -> usize {
        self.packets.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn packets_leave_when_due_and_in_order() {
        let mut queue = DelayQueue::default();
        for (at, load) in [(3, 'c'), (1, 'a'), (3, 'd'), (2, 'b')] {
            queue.push(MS * at, 10, load);
        }
        assert_eq!((queue.packets(), queue.bytes(), queue.next_at()), (4, 40, Some(MS)));
        assert_eq!(queue.pop_due(Duration::ZERO), None);
        assert_eq!((queue.pop_due(MS * 2), queue.pop_due(MS * 2), queue.pop_due(MS * 2)), (Some('a'), Some('b'), None));
        assert_eq!((queue.pop_due(MS * 9), queue.pop_due(MS * 9)), (Some('c'), Some('d')));
        assert_eq!((queue.packets(), queue.bytes(), queue.next_at()), (0, 0, None));
    }

    #[test]
    fn bytes_and_packets_are_limited() {
        let mut queue = DelayQueue::default();
        queue.push(MS, BYTES_MAX - 10, ());
        assert!(queue.has_capacity(10) && !queue.has_capacity(11));
        let mut queue = DelayQueue::default();
        for _ in 0..PACKETS_MAX {
            queue.push(MS, 0, ());
        }
        assert!(!queue.has_capacity(0));
    }
}

//! Flow control and loss detection for the entries that are in flight to a peer.
//!
//! A missing response does not prove a loss: the entries may still be crossing a slow link, or waiting for the peer's
//! disk. Retransmitted entries would queue behind the originals, which hurts slow peers most. So the leader first asks
//! the peer what has arrived:
//!
//! ```text
//!   leader ──7──8──9── 4 heartbeat intervals ──▶ what has arrived up to 9? ── 4 intervals ──▶ …
//!   peer                                         at once: 8 is missing; or, once its disk has them: all have
//! ```
//!
//! The query follows the entries on the same lane, so any entry that is missing when it arrives is lost. Only those
//! entries are sent again. With several streams per lane the query may overtake entries, which are then sent twice.
//!
//! On a slow link several queries are in transit, and their replies all report the same loss. So entries that were sent
//! again can count as lost only after the peer has responded to the entries that were ahead of them on the link.

use std::collections::VecDeque;
use std::time::Duration;

use consensus_api::{Limits, LogIndex, MonoTime};

/// The wait before each query, in heartbeat intervals. It does not grow: a query is as small as a heartbeat, and with a
/// back-off a few lost queries would stop a bare quorum for seconds.
const ASK_INTERVALS: u32 = 4;

/// A timer for querying a peer whose response is late.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct AskTimer {
    since: MonoTime,
}

impl AskTimer {
    /// Starts the timer. Call this when a message is sent, or when the peer makes progress.
    pub fn new(now: MonoTime) -> AskTimer {
        AskTimer { since: now }
    }

    /// Returns when the next query is due.
    pub fn deadline(&self, heartbeat_interval: Duration) -> MonoTime {
        self.since + heartbeat_interval * ASK_INTERVALS
    }

    /// Returns whether a query is due, and if so starts the next wait.
    pub fn take_due(&mut self, now: MonoTime, heartbeat_interval: Duration) -> bool {
        let is_due = now >= self.deadline(heartbeat_interval);
        if is_due {
            self.since = now;
        }
        is_due
    }
}

/// The messages in flight to one peer, in the order in which they were sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct InFlight {
    messages: VecDeque<SentMessage>,
    bytes: usize,
    // Restarts when the oldest message is acknowledged.
    ask_timer: AskTimer,
    asked_at: MonoTime,
    // The highest index that was sent, and the highest index that a response has referred to.
    sent_through: LogIndex,
    responded_through: LogIndex,
    // No message is queued behind a higher index.
    queued_behind_max: LogIndex,
}

/// A message with the entries `first..=last`. It is empty if `last` is the index before `first`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct SentMessage {
    first: LogIndex,
    last: LogIndex,
    bytes: usize,
    sent_at: MonoTime,
    // For a retransmission, the highest index that was sent before it, until a response refers to that index.
    queued_behind: Option<LogIndex>,
}

impl SentMessage {
    /// Removes these entries from either end. Returns whether any remain. A gap in the middle is ignored; the peer will
    /// acknowledge the whole range when asked.
    fn remove(&mut self, first: LogIndex, last: LogIndex) -> bool {
        if first <= self.first && last >= self.last {
            return false;
        }
        if first <= self.first {
            self.first = self.first.max(last.next());
        } else if last >= self.last {
            self.last = self.last.min(first.previous());
        }
        true
    }
}

impl InFlight {
    /// Returns whether another message may be sent: both the message count and the bytes are below their limits.
    pub fn has_capacity(&self, limits: &Limits) -> bool {
        self.messages.len() < limits.inflight_messages_max && self.bytes < limits.inflight_bytes_max
    }

    /// Returns whether no message is in flight.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns the first index of the oldest message.
    pub fn first(&self) -> Option<LogIndex> {
        self.messages.front().map(|message| message.first)
    }

    /// Adds a message with the entries `first..=last`.
    pub fn sent(&mut self, first: LogIndex, last: LogIndex, bytes: usize, now: MonoTime) {
        if self.messages.is_empty() {
            self.ask_timer = AskTimer::new(now);
        }
        let queued_behind = Some(self.sent_through).filter(|index| *index > last.max(self.responded_through));
        self.messages.push_back(SentMessage { first, last, bytes, sent_at: now, queued_behind });
        self.sent_through = self.sent_through.max(last);
        self.queued_behind_max = queued_behind.unwrap_or(self.queued_behind_max);
        self.bytes += bytes;
    }

    /// Records that a response refers to this index, so that the entries up to it have left the link.
    pub fn responded(&mut self, index: LogIndex) {
        let is_any_queued = self.responded_through < self.queued_behind_max;
        self.responded_through = self.responded_through.max(index);
        if !is_any_queued {
            return;
        }
        for message in &mut self.messages {
            if message.queued_behind.take_if(|ahead| *ahead <= index).is_some() {
                // The replies to the earlier queries may still follow.
                message.sent_at = message.sent_at.max(self.asked_at);
            }
        }
    }

    /// Records that the peer has acknowledged the entries `first..=last`. If that covers a later message but not the
    /// oldest, the oldest message is probably lost, and a query becomes due.
    pub fn acknowledged(&mut self, first: LogIndex, last: LogIndex, now: MonoTime) {
        self.responded(last);
        let (Some(oldest), count) = (self.messages.front().copied(), self.messages.len()) else { return };
        self.remove(|message| message.remove(first, last));
        if self.messages.front() != Some(&oldest) {
            self.ask_timer = AskTimer::new(now);
        } else if self.messages.len() < count {
            self.ask_soon();
        }
    }

    /// Returns whether to ask the peer now what has arrived. If so, the query counts as sent.
    pub fn should_ask(&mut self, now: MonoTime, heartbeat_interval: Duration) -> bool {
        let should_ask = !self.messages.is_empty() && self.ask_timer.take_due(now, heartbeat_interval);
        if should_ask {
            self.asked_at = now;
        }
        should_ask
    }

    /// Returns whether the oldest message was sent after the last query, so that no reply to a query concerns it.
    pub fn is_newer_than_queries(&self) -> bool {
        self.messages.front().is_some_and(|message| message.sent_at >= self.asked_at)
    }

    /// Makes a query due with the next heartbeat. Call this when a silent peer responds again, since its connection may
    /// have lost every message in flight.
    pub fn ask_soon(&mut self) {
        self.ask_timer = AskTimer::default();
    }

    /// Handles the peer's report that it lacks the entries `first..=last`. Removes and returns the lost ranges. Entries
    /// that were sent after the query do not count as lost.
    pub fn take_lost(&mut self, first: LogIndex, last: LogIndex) -> Vec<(LogIndex, LogIndex)> {
        self.responded(last);
        let (asked_at, mut lost) = (self.asked_at, Vec::<(LogIndex, LogIndex)>::new());
        self.remove(|message| {
            let (from, to) = (message.first.max(first), message.last.min(last));
            if message.sent_at >= asked_at || message.queued_behind.is_some() || from > to {
                return true;
            }
            match lost.last_mut() {
                Some((_, end)) if end.next() == from => *end = to,
                _ => lost.push((from, to)),
            }
            message.remove(from, to)
        });
        lost
    }

    fn remove(&mut self, mut stays: impl FnMut(&mut SentMessage) -> bool) {
        let bytes = &mut self.bytes;
        self.messages.retain_mut(|message| {
            let stays = stays(message);
            *bytes -= if stays { 0 } else { message.bytes };
            stays
        });
    }

    /// Removes all messages. Call this before sending everything to the peer again.
    pub fn clear(&mut self) {
        self.messages.clear();
        self.bytes = 0;
        [self.sent_through, self.responded_through, self.queued_behind_max] = [LogIndex::ZERO; 3];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_micros(10);

    fn at(micros: u64) -> MonoTime {
        MonoTime::from_micros(micros)
    }

    /// Messages with these entries, sent one microsecond after the other.
    fn in_flight(messages: &[(u64, u64)]) -> InFlight {
        let mut in_flight = InFlight::default();
        for ((first, last), micros) in messages.iter().zip(1..) {
            in_flight.sent(LogIndex(*first), LogIndex(*last), 10, at(micros));
        }
        in_flight
    }

    #[test]
    fn messages_and_bytes_are_bounded() {
        let limits = Limits::default().with(|limits| {
            limits.inflight_messages_max = 3;
            limits.inflight_bytes_max = 100;
        });
        let mut flight = in_flight(&[(1, 1), (2, 2)]);
        assert!(flight.has_capacity(&limits));
        flight.sent(LogIndex(3), LogIndex(3), 10, at(3));
        assert!(!flight.has_capacity(&limits), "three messages");
        flight.acknowledged(LogIndex::ZERO, LogIndex(2), at(4));
        assert!(flight.has_capacity(&limits));
        flight.sent(LogIndex(4), LogIndex(4), 95, at(5));
        assert!(!flight.has_capacity(&limits), "105 bytes");
        flight.acknowledged(LogIndex(4), LogIndex(4), at(6));
        assert!(flight.has_capacity(&limits) && !flight.is_empty());
    }

    #[test]
    fn a_late_peer_is_asked_at_a_steady_rate() {
        let mut flight = in_flight(&[(1, 1)]);
        let asked: Vec<u64> = (1..=200).filter(|micros| flight.should_ask(at(*micros), INTERVAL)).collect();
        assert_eq!(asked, [41, 81, 121, 161]);
        assert!(!InFlight::default().should_ask(at(1_000), INTERVAL), "nothing is in flight");
    }

    #[test]
    fn a_question_is_due_at_once_if_a_later_message_is_acknowledged_before_the_oldest() {
        let mut flight = in_flight(&[(1, 1)]);
        flight.sent(LogIndex(2), LogIndex(2), 10, at(100));
        assert!(flight.should_ask(at(100), INTERVAL) && !flight.should_ask(at(101), INTERVAL));
        flight.acknowledged(LogIndex(2), LogIndex(2), at(102));
        assert!(flight.should_ask(at(102), INTERVAL));
        let mut flight = in_flight(&[(1, 1), (2, 2)]);
        flight.acknowledged(LogIndex(1), LogIndex(1), at(40));
        assert!(!flight.should_ask(at(79), INTERVAL) && flight.should_ask(at(80), INTERVAL), "the peer makes progress");
    }

    #[test]
    fn only_what_was_sent_before_the_question_counts_as_lost_and_only_once() {
        let mut flight = in_flight(&[(1, 5), (6, 10), (11, 15)]);
        assert!(flight.should_ask(at(50), INTERVAL));
        flight.sent(LogIndex(16), LogIndex(20), 10, at(51));
        assert_eq!(flight.take_lost(LogIndex(3), LogIndex(12)), [(LogIndex(3), LogIndex(12))]);
        assert_eq!(flight.take_lost(LogIndex(3), LogIndex(20)), [(LogIndex(13), LogIndex(15))]);
        assert_eq!(flight.first(), Some(LogIndex(1)));
        flight.acknowledged(LogIndex(1), LogIndex(2), at(60));
        assert_eq!((flight.first(), flight.bytes), (Some(LogIndex(16)), 10));
    }

    #[test]
    fn replies_to_earlier_queries_do_not_repeat_a_retransmission() {
        let (mut flight, first) = (in_flight(&[(1, 1), (2, 2), (3, 3)]), LogIndex(1));
        assert!(flight.should_ask(at(50), INTERVAL));
        assert_eq!(flight.take_lost(first, first), [(first, first)]);
        flight.sent(first, first, 10, at(51));
        assert!(flight.should_ask(at(100), INTERVAL));
        assert_eq!(flight.take_lost(first, first), [], "entry 3 is still ahead of the retransmission");
        flight.acknowledged(LogIndex(2), LogIndex(3), at(101));
        assert_eq!(flight.take_lost(first, first), [], "an earlier query may have followed entry 3");
        assert!(flight.should_ask(at(150), INTERVAL));
        assert_eq!(flight.take_lost(first, first), [(first, first)]);
    }

    #[test]
    fn the_response_to_a_part_of_a_message_does_not_acknowledge_the_rest() {
        let mut flight = in_flight(&[(1, 10)]);
        flight.acknowledged(LogIndex(6), LogIndex(10), at(2));
        flight.acknowledged(LogIndex(2), LogIndex(3), at(2));
        assert!(!flight.is_empty());
        flight.acknowledged(LogIndex(1), LogIndex(5), at(2));
        assert!(flight.is_empty());
    }
}

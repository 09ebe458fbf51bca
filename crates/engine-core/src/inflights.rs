//! The messages with entries that are in flight to a peer: how many there may be, and when to ask what has arrived.
//!
//! An answer that does not come proves no loss: the entries may be on their way over a slow link, or wait for the peer's
//! disk. Sent again, they would queue behind themselves, and the more so the slower the peer is. So a leader asks:
//!
//! ```text
//!   leader ──7──8──9── 4 heartbeat intervals ──▶ what has arrived up to 9? ── 8 intervals ──▶ …
//!   peer                                         at once: 8 is missing; or, once its disk has them: all have
//! ```
//!
//! The question follows the entries on the same lane, so whatever is missing then is lost. That and nothing else is sent
//! again. With several streams per lane the question may overtake entries, which are then sent twice.

use std::collections::VecDeque;
use std::time::Duration;

use consensus_api::{Limits, LogIndex, MonoTime};

/// The time before the first question, in heartbeat intervals. It doubles with each question, up to sixteen intervals.
const ASK_INTERVALS: u32 = 4;
const DOUBLINGS_MAX: u32 = 2;

/// When to ask a peer that does not answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct AskTimer {
    since: MonoTime,
    asked: u32,
}

impl AskTimer {
    /// Starts when a message is sent, or when a peer makes progress.
    pub fn new(now: MonoTime) -> AskTimer {
        AskTimer { since: now, asked: 0 }
    }

    /// Starts the present wait again, at this time.
    pub fn restart(&mut self, at: MonoTime) {
        self.since = at;
    }

    /// When the next question is due.
    pub fn deadline(&self, heartbeat_interval: Duration) -> MonoTime {
        self.since + heartbeat_interval * (ASK_INTERVALS << self.asked)
    }

    pub fn is_due(&self, now: MonoTime, heartbeat_interval: Duration) -> bool {
        now >= self.deadline(heartbeat_interval)
    }

    /// Whether to ask now. If so, the next wait begins.
    pub fn take_due(&mut self, now: MonoTime, heartbeat_interval: Duration) -> bool {
        let is_due = self.is_due(now, heartbeat_interval);
        if is_due {
            *self = AskTimer { since: now, asked: (self.asked + 1).min(DOUBLINGS_MAX) };
        }
        is_due
    }
}

/// The messages in flight to one peer, in the order in which they were sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct InFlight {
    messages: VecDeque<SentMessage>,
    bytes: usize,
    // Starts again when the oldest message is acknowledged.
    ask_timer: AskTimer,
    asked_at: MonoTime,
}

/// A message with the entries `first..=last`; with none if `last` is the index before `first`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct SentMessage {
    first: LogIndex,
    last: LogIndex,
    bytes: usize,
    sent_at: MonoTime,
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
    pub fn has_room(&self, limits: &Limits) -> bool {
        self.messages.len() < limits.inflight_messages_max && self.bytes < limits.inflight_bytes_max
    }

    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// The first entry of the oldest message.
    pub fn first(&self) -> Option<LogIndex> {
        self.messages.front().map(|message| message.first)
    }

    /// Adds a message with the entries `first..=last`.
    pub fn sent(&mut self, first: LogIndex, last: LogIndex, bytes: usize, now: MonoTime) {
        if self.messages.is_empty() {
            self.ask_timer = AskTimer::new(now);
        }
        self.messages.push_back(SentMessage { first, last, bytes, sent_at: now });
        self.bytes += bytes;
    }

    /// The peer has acknowledged these entries. If it has a later message and not the oldest one, that is probably lost.
    pub fn acknowledged(&mut self, first: LogIndex, last: LogIndex, now: MonoTime) {
        let (Some(oldest), count) = (self.messages.front().copied(), self.messages.len()) else { return };
        self.remove(|message| message.remove(first, last));
        if self.messages.front() != Some(&oldest) {
            self.ask_timer = AskTimer::new(now);
        } else if self.messages.len() < count {
            self.ask_soon();
        }
    }

    /// Whether to ask the peer now what has arrived.
    pub fn should_ask(&mut self, now: MonoTime, heartbeat_interval: Duration) -> bool {
        let should_ask = !self.messages.is_empty() && self.ask_timer.take_due(now, heartbeat_interval);
        if should_ask {
            self.asked_at = now;
        }
        should_ask
    }

    /// Asks with the next heartbeat. Call this if the peer answers again after a silence, in which its connection may have
    /// lost everything.
    pub fn ask_soon(&mut self) {
        self.ask_timer = AskTimer::default();
    }

    /// The peer has answered that it lacks these entries. Removes and returns those that are lost, and not those that
    /// were sent after the question.
    pub fn take_lost(&mut self, first: LogIndex, last: LogIndex) -> Vec<(LogIndex, LogIndex)> {
        let (asked_at, mut lost) = (self.asked_at, Vec::<(LogIndex, LogIndex)>::new());
        self.remove(|message| {
            let (from, to) = (message.first.max(first), message.last.min(last));
            if message.sent_at >= asked_at || from > to {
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

    /// Removes all messages: the peer is sent everything again.
    pub fn clear(&mut self) {
        self.messages.clear();
        self.bytes = 0;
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
        let limits = Limits { inflight_messages_max: 3, inflight_bytes_max: 100, ..Limits::default() };
        let mut flight = in_flight(&[(1, 1), (2, 2)]);
        assert!(flight.has_room(&limits));
        flight.sent(LogIndex(3), LogIndex(3), 10, at(3));
        assert!(!flight.has_room(&limits), "three messages");
        flight.acknowledged(LogIndex::ZERO, LogIndex(2), at(4));
        assert!(flight.has_room(&limits));
        flight.sent(LogIndex(4), LogIndex(4), 95, at(5));
        assert!(!flight.has_room(&limits), "105 bytes");
        flight.acknowledged(LogIndex(4), LogIndex(4), at(6));
        assert!(flight.has_room(&limits) && !flight.is_empty());
    }

    #[test]
    fn the_time_between_questions_doubles_up_to_a_bound() {
        let mut flight = in_flight(&[(1, 1)]);
        let asked: Vec<u64> = (1..=700).filter(|micros| flight.should_ask(at(*micros), INTERVAL)).collect();
        assert_eq!(asked, [41, 121, 281, 441, 601]);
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
    fn the_answer_to_a_part_of_a_message_does_not_acknowledge_the_rest() {
        let mut flight = in_flight(&[(1, 10)]);
        flight.acknowledged(LogIndex(6), LogIndex(10), at(2));
        flight.acknowledged(LogIndex(2), LogIndex(3), at(2));
        assert!(!flight.is_empty());
        flight.acknowledged(LogIndex(1), LogIndex(5), at(2));
        assert!(flight.is_empty());
    }
}

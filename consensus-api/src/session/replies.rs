//! The unacknowledged replies of one session, in the order of their request numbers.
//!
//! Nearly every request appends its reply, and an acknowledgement removes the oldest replies. A sorted queue does both
//! without a search or an allocation. A reply that arrives out of order moves at most half of the others, so the owner
//! must bound their number.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

/// The queue never shrinks below this many replies, so that a busy session does not reallocate it for each batch.
const CAPACITY_MIN: usize = 64;

/// What a session knows about a request number.
#[derive(Debug, PartialEq, Eq)]
pub enum RequestState<'a, R> {
    /// The request was not executed. Execute it, and [insert](ReplyWindow::insert) its reply.
    New,
    /// The request was executed with this reply. Do not execute it again.
    Executed(&'a R),
    /// The client has acknowledged the number. The request may have been executed, and must not be executed now.
    Acknowledged,
}

/// A map from request numbers to replies.
#[derive(Debug)]
pub struct ReplyWindow<R> {
    queue: VecDeque<(u64, R)>,
}

impl<R> Default for ReplyWindow<R> {
    fn default() -> Self {
        ReplyWindow { queue: VecDeque::new() }
    }
}

impl<R> ReplyWindow<R> {
    /// Returns the number of replies.
    pub fn count(&self) -> usize {
        self.queue.len()
    }

    /// Returns the position of the number, or else the position at which it belongs.
    fn position(&self, number: u64) -> Result<usize, usize> {
        if self.last_number().is_none_or(|last| last < number) {
            return Err(self.queue.len());
        }
        self.queue.binary_search_by_key(&number, |(stored, _)| *stored)
    }

    /// Returns the highest number that has a reply.
    pub fn last_number(&self) -> Option<u64> {
        self.queue.back().map(|(number, _)| *number)
    }

    /// Returns the reply to a number.
    pub fn get(&self, number: u64) -> Option<&R> {
        self.queue.get(self.position(number).ok()?).map(|(_, reply)| reply)
    }

    /// Decides whether to execute a request of a session that has acknowledged all numbers below `acked_below`.
    pub fn state_of(&self, number: u64, acked_below: u64) -> RequestState<'_, R> {
        if number < acked_below {
            return RequestState::Acknowledged;
        }
        self.get(number).map_or(RequestState::New, RequestState::Executed)
    }

    /// Iterates over the replies to these numbers, in order.
    pub fn range(&self, numbers: RangeInclusive<u64>) -> impl Iterator<Item = (u64, &R)> {
        let first = self.queue.partition_point(|(number, _)| number < numbers.start());
        let in_range = self.queue.range(first..).take_while(move |(number, _)| number <= numbers.end());
        in_range.map(|(number, reply)| (*number, reply))
    }

    /// Iterates over all replies, in order.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (u64, &mut R)> {
        self.queue.iter_mut().map(|(number, reply)| (*number, reply))
    }

    /// Adds a reply. Returns false, and changes nothing, if the number already has a reply.
    pub fn insert(&mut self, number: u64, reply: R) -> bool {
        let Err(at) = self.position(number) else { return false };
        if self.queue.capacity() == 0 {
            // Many sessions never have a second reply.
            self.queue.reserve_exact(1);
        }
        self.queue.insert(at, (number, reply));
        true
    }

    /// Removes the replies to all numbers below `end`, and passes each reply to `on_removed`, in order.
    pub fn remove_below(&mut self, end: u64, mut on_removed: impl FnMut(u64, &R)) {
        while let Some((number, reply)) = self.queue.front()
            && *number < end
        {
            on_removed(*number, reply);
            self.queue.pop_front();
        }
        // A reply may occupy about two slots.
        let len = self.queue.len();
        if self.queue.capacity() > CAPACITY_MIN.max(2 * len) {
            self.queue.shrink_to(CAPACITY_MIN.max(len + len / 2));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_ordered_by_number_whatever_their_order_of_arrival() {
        let mut replies = ReplyWindow::default();
        for number in [5, 9, 2, u64::MAX, 7] {
            assert!(replies.insert(number, number));
        }
        assert!(!replies.insert(7, 0) && !replies.insert(u64::MAX, 0));
        assert_eq!(replies.iter_mut().map(|(number, _)| number).collect::<Vec<_>>(), [2, 5, 7, 9, u64::MAX]);
        assert_eq!(replies.range(5..=7).collect::<Vec<_>>(), [(5, &5), (7, &7)]);
        let mut removed = Vec::new();
        replies.remove_below(7, |number, _| removed.push(number));
        assert_eq!((removed, replies.count()), (vec![2, 5], 3));
        let states = [6, 7, 8].map(|number| replies.state_of(number, 7));
        assert_eq!(states, [RequestState::Acknowledged, RequestState::Executed(&7), RequestState::New]);
    }

    #[test]
    fn acknowledged_replies_release_their_memory() {
        let mut replies = ReplyWindow::default();
        for number in 1..=4096 {
            replies.insert(number, number);
        }
        replies.remove_below(4090, |_, _| ());
        assert!(replies.queue.capacity() < 2 * CAPACITY_MIN);
    }
}

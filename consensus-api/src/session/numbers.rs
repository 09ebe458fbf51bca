//! The request numbers of a session, and which of them are still outstanding.
//!
//! ```text
//!   numbers    1 2 3 4 5 6 7 8 9
//!   finished   ✓ ✓ ✓ · ✓ · ✓ · next      acked_below = 4, the lowest outstanding number
//! ```
//!
//! A number also counts as finished once its caller has given up. The cluster may then discard the reply, and it
//! rejects a copy that arrives late.

use std::collections::BTreeSet;

/// The client's side of a session.
#[derive(Debug)]
pub struct SessionNumbers {
    next: u64,
    outstanding: BTreeSet<u64>,
}

impl SessionNumbers {
    /// Creates the numbers of a session whose next request is `next`.
    pub fn starting_at(next: u64) -> SessionNumbers {
        SessionNumbers { next, outstanding: BTreeSet::new() }
    }

    /// Returns the number that the next request gets.
    pub fn next_number(&self) -> u64 {
        self.next
    }

    /// Returns whether no request is outstanding.
    pub fn is_idle(&self) -> bool {
        self.outstanding.is_empty()
    }

    /// Returns the number of a new request, which is outstanding from now on.
    pub fn allocate(&mut self) -> u64 {
        let number = self.next;
        self.next += 1;
        self.outstanding.insert(number);
        number
    }

    /// Records that the reply to `number` is no longer needed.
    pub fn responded(&mut self, number: u64) {
        self.outstanding.remove(&number);
    }

    /// Returns the lowest number whose reply may still be needed.
    pub fn acked_below(&self) -> u64 {
        self.outstanding.first().copied().unwrap_or(self.next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acked_below_is_the_lowest_outstanding_number() {
        let mut numbers = SessionNumbers::starting_at(900);
        assert_eq!([numbers.allocate(), numbers.allocate(), numbers.allocate()], [900, 901, 902]);
        for (responded, acked_below) in [(901, 900), (900, 902), (902, 903)] {
            numbers.responded(responded);
            assert_eq!(numbers.acked_below(), acked_below);
        }
    }
}

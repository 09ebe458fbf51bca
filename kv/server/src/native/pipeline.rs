//! Divides a large group of a connection's requests into parts, so that the client and the nodes work at the same time.
//!
//! A client with a fixed number of concurrent requests sends new requests when it receives responses. If every stage
//! took all waiting requests at once, they would travel as one group, and only one stage would work at a time. So the
//! connection handles one part, and lets the network and the engine run before it handles the next part. Parts that
//! have left at different times also return at different times.
//!
//! Smaller parts overlap better, but each part costs packets and thread wake-ups on every node.

/// Up to this number of gets are not divided. Each part returns as new gets, which need a round of heartbeats.
pub(super) const UNDIVIDED_GETS_MAX: usize = 96;
/// Up to this number of writes are not divided. Each part may become an entry, which needs a sync on every node.
pub(super) const UNDIVIDED_WRITES_MAX: usize = 128;
/// A part may always hold the connection's outstanding requests divided by this number, because more parts would add
/// cost but no overlap.
const PARTS: usize = 4;

/// Returns how many of the `waiting` requests form the next part, on a connection with `outstanding` requests. The
/// parts have equal sizes, because a small remainder would cost as much as a full part.
pub(super) fn part_requests(waiting: usize, outstanding: usize, undivided_max: usize) -> usize {
    let part_max = undivided_max.max(outstanding.div_ceil(PARTS));
    waiting.div_ceil(waiting.div_ceil(part_max).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_group_is_divided_and_its_parts_are_equal() {
        let parts = [0, 1, 100, 101, 200, 256].map(|waiting| part_requests(waiting, waiting, 100));
        assert_eq!(parts, [0, 1, 100, 51, 100, 86]);
    }

    #[test]
    fn parts_grow_with_the_outstanding_requests() {
        assert_eq!(part_requests(1000 * PARTS, 1000 * PARTS, 100), 1000);
        assert_eq!(part_requests(1000, 1000 * PARTS, 100), 1000);
    }
}

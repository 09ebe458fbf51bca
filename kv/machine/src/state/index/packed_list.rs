//! A short list of keys and values, sorted by key and packed into one allocation.
//!
//! ```text
//!   records   key │ value │ length of the value      one for each entry, without gaps
//!   slots     head of the key │ end of the record    eight bytes for each entry, after the last record
//! ```
//!
//! The *head* of a key is the four bytes after the prefix that all keys of the list share. A search reads the prefix
//! and the slots, and then only the records with the head of its key. With many keys, each record is a cache miss.

use std::cmp::Ordering;
use std::ops::{Deref, Range};

/// The maximum length of a value.
const VALUE_BYTES_MAX: usize = 71;
const SLOT_BYTES: usize = 8;
const SLOTS_PER_CACHE_LINE: usize = 64 / SLOT_BYTES;
/// The size of an entry beyond its key and its value.
pub(in crate::state) const ENTRY_OVERHEAD_BYTES: usize = SLOT_BYTES + 1;

/// A key and its value.
pub(in crate::state) type Entry<'a> = (&'a [u8], &'a [u8]);
type Slot = [u8; SLOT_BYTES];

/// A value outside a list. It needs no allocation.
#[derive(Clone, Copy, Debug)]
pub(in crate::state) struct PackedValue {
    length: u8,
    bytes: [u8; VALUE_BYTES_MAX],
}

impl PackedValue {
    #[inline]
    pub(in crate::state) fn new(bytes: &[u8]) -> PackedValue {
        let mut value = PackedValue { length: 0, bytes: [0; VALUE_BYTES_MAX] };
        value.append(bytes);
        value
    }

    /// Appends bytes. The value must stay within [`VALUE_BYTES_MAX`].
    #[inline]
    pub(in crate::state) fn append(&mut self, bytes: &[u8]) {
        self.bytes[usize::from(self.length)..][..bytes.len()].copy_from_slice(bytes);
        // The cast is exact: the bytes fit.
        self.length += bytes.len() as u8;
    }
}

impl Deref for PackedValue {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }
}

/// The list. Its values have at most [`VALUE_BYTES_MAX`] each, and its records less than 4 GiB together.
#[derive(Debug, Default)]
pub(in crate::state) struct PackedList {
    bytes: Vec<u8>,
    len: usize,
    /// The length of a prefix that all keys share.
    prefix_bytes: usize,
}

impl PackedList {
    pub(in crate::state) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(in crate::state) fn get(&self, at: usize) -> Entry<'_> {
        let record = &self.bytes[self.start(at)..self.start(at + 1)];
        let last = record.len() - 1;
        record[..last].split_at(last - usize::from(record[last]))
    }

    pub(in crate::state) fn key(&self, at: usize) -> &[u8] {
        self.get(at).0
    }

    pub(in crate::state) fn iter(&self) -> impl Iterator<Item = Entry<'_>> {
        (0..self.len).map(move |at| self.get(at))
    }

    /// Copies the entries at these positions to a new list.
    pub(in crate::state) fn copy(&self, positions: Range<usize>) -> PackedList {
        positions.map(|at| self.get(at)).collect()
    }

    /// Returns the position of the key, or as the error, the position at which the key would be inserted.
    pub(in crate::state) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        if self.len == 0 {
            return Err(0);
        }
        let prefix = &self.bytes[..self.prefix_bytes];
        if !key.starts_with(prefix) {
            return Err(if key < prefix { 0 } else { self.len });
        }
        let (head, slots) = (head_of(key, self.prefix_bytes), self.slots());
        let mut low = self.count_heads_below(head);
        let mut high = low + slots[low..].iter().take_while(|slot| head_in(slot) == head).count();
        while low < high {
            let middle = low + (high - low) / 2;
            match Ord::cmp(self.key(middle), key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Returns a byte in each cache line that a search reads first: the prefix and the slots.
    #[inline]
    pub(in crate::state) fn searched_bytes(&self) -> impl Iterator<Item = &u8> {
        let slots = self.slots().chunks(SLOTS_PER_CACHE_LINE).map(|group| &group[0][0]);
        self.bytes.first().into_iter().chain(slots).chain(self.bytes.last())
    }

    /// Returns the first and the last byte of the first record with the head of this key, if any.
    #[inline]
    pub(in crate::state) fn record_bytes(&self, key: &[u8]) -> Option<[&u8; 2]> {
        let at = self.count_heads_below(head_of(key, self.prefix_bytes));
        (at < self.len).then(|| [&self.bytes[self.start(at)], &self.bytes[self.start(at + 1) - 1]])
    }

    #[inline]
    fn count_heads_below(&self, head: u32) -> usize {
        // The CPU fetches the cache lines of a linear search in parallel, and those of a binary search one by one. So
        // a linear search finds the group, and another finds the slot in it.
        let slots = self.slots();
        let groups = slots.as_chunks::<SLOTS_PER_CACHE_LINE>().0;
        let start = SLOTS_PER_CACHE_LINE * groups.iter().filter(|[.., last]| head_in(last) < head).count();
        start + slots[start..].iter().take(SLOTS_PER_CACHE_LINE).filter(|slot| head_in(slot) < head).count()
    }

    /// Inserts an entry or replaces its value, and returns the previous value. A value of the same length moves no
    /// other entry.
    pub(in crate::state) fn put(&mut self, key: &[u8], value: &[u8]) -> Option<PackedValue> {
        match self.search(key) {
            Ok(at) => {
                let previous = PackedValue::new(self.get(at).1);
                self.write_record(at, key, value);
                Some(previous)
            }
            Err(at) => {
                self.insert(at, key, value);
                None
            }
        }
    }

    fn insert(&mut self, at: usize, key: &[u8], value: &[u8]) {
        let slot = new_slot(head_of(key, self.prefix_bytes), self.start(at));
        let offset = self.slots_start() + at * SLOT_BYTES;
        self.resize_part(offset..offset, SLOT_BYTES);
        self.len += 1;
        self.slots_mut()[at] = slot;
        self.write_record(at, key, value);
        // A key between two others shares their prefix.
        if at == 0 || at == self.len - 1 {
            let prefix_bytes = self.longest_prefix_bytes();
            if prefix_bytes != self.prefix_bytes {
                self.write_heads(prefix_bytes);
            }
        }
    }

    /// Removes the entry at a position, and returns its value.
    pub(in crate::state) fn remove(&mut self, at: usize) -> PackedValue {
        let value = PackedValue::new(self.get(at).1);
        self.resize_record(at, 0);
        let offset = self.slots_start() + at * SLOT_BYTES;
        self.resize_part(offset..offset + SLOT_BYTES, 0);
        self.len -= 1;
        value
    }

    #[inline]
    fn slots_start(&self) -> usize {
        self.bytes.len() - self.len * SLOT_BYTES
    }

    #[inline]
    fn slots(&self) -> &[Slot] {
        self.bytes[self.slots_start()..].as_chunks::<SLOT_BYTES>().0
    }

    #[inline]
    fn slots_mut(&mut self) -> &mut [Slot] {
        let start = self.slots_start();
        self.bytes[start..].as_chunks_mut::<SLOT_BYTES>().0
    }

    /// Returns the offset of a record. For the position after the last record, returns the end of that record.
    #[inline]
    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| end_in(&self.slots()[before]))
    }

    fn longest_prefix_bytes(&self) -> usize {
        self.len.checked_sub(1).map_or(0, |last| shared_bytes(self.key(0), self.key(last)))
    }

    fn write_heads(&mut self, prefix_bytes: usize) {
        self.prefix_bytes = prefix_bytes;
        for at in 0..self.len {
            let slot = new_slot(head_of(self.key(at), prefix_bytes), self.start(at + 1));
            self.slots_mut()[at] = slot;
        }
    }

    fn write_record(&mut self, at: usize, key: &[u8], value: &[u8]) {
        let (start, last) = (self.start(at), key.len() + value.len());
        self.resize_record(at, last + 1);
        let record = &mut self.bytes[start..];
        record[..key.len()].copy_from_slice(key);
        record[key.len()..last].copy_from_slice(value);
        // The cast is exact: at most VALUE_BYTES_MAX.
        record[last] = value.len() as u8;
    }

    fn resize_record(&mut self, at: usize, new_bytes: usize) {
        let record = self.start(at)..self.start(at + 1);
        let old_bytes = record.len();
        if old_bytes != new_bytes {
            self.resize_part(record, new_bytes);
            for slot in &mut self.slots_mut()[at..] {
                *slot = new_slot(head_in(slot), end_in(slot) - old_bytes + new_bytes);
            }
        }
    }

    /// Changes the length of a part of the allocation, and moves the bytes after that part.
    fn resize_part(&mut self, part: Range<usize>, new_bytes: usize) {
        let before = self.bytes.len();
        let after = before - part.len() + new_bytes;
        if after > self.bytes.capacity() {
            self.bytes.reserve_exact(capacity_for(after) - before);
        }
        self.bytes.resize(before.max(after), 0);
        self.bytes.copy_within(part.end..before, part.start + new_bytes);
        self.bytes.truncate(after);
        // The margin keeps a key that comes and goes from causing an allocation each time.
        if self.bytes.capacity() > capacity_for(after + after / 8) {
            self.bytes.shrink_to(capacity_for(after));
        }
    }
}

impl<'a> FromIterator<Entry<'a>> for PackedList {
    fn from_iter<I: IntoIterator<Item = Entry<'a>>>(entries: I) -> PackedList {
        let mut builder = ListBuilder::default();
        for (key, value) in entries {
            builder.push(key, value);
        }
        builder.finish()
    }
}

/// Builds lists from entries in ascending order.
#[derive(Debug, Default)]
pub(in crate::state) struct ListBuilder {
    records: Vec<u8>,
    slots: Vec<Slot>,
}

impl ListBuilder {
    pub(in crate::state) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(in crate::state) fn push(&mut self, key: &[u8], value: &[u8]) {
        self.records.extend_from_slice(key);
        self.records.extend_from_slice(value);
        // The cast is exact: at most VALUE_BYTES_MAX.
        self.records.push(value.len() as u8);
        self.slots.push(new_slot(0, self.records.len()));
    }

    /// Returns the list, and leaves the builder empty for the next list.
    pub(in crate::state) fn finish(&mut self) -> PackedList {
        let len = self.slots.len();
        let mut bytes = Vec::with_capacity(capacity_for(self.records.len() + len * SLOT_BYTES));
        bytes.append(&mut self.records);
        bytes.extend_from_slice(self.slots.as_flattened());
        self.slots.clear();
        let mut list = PackedList { bytes, len, prefix_bytes: 0 };
        let prefix_bytes = list.longest_prefix_bytes();
        list.write_heads(prefix_bytes);
        list
    }
}

/// Returns the length of the longest prefix that two keys share.
pub(in crate::state) fn shared_bytes(one: &[u8], other: &[u8]) -> usize {
    const CHUNK_BYTES: usize = 16;
    let chunks = one.as_chunks::<CHUNK_BYTES>().0.iter().zip(other.as_chunks::<CHUNK_BYTES>().0);
    let start = CHUNK_BYTES * chunks.take_while(|(left, right)| left == right).count();
    start + one[start..].iter().zip(&other[start..]).take_while(|(left, right)| left == right).count()
}

/// Rounds a size up to a size class of jemalloc, which has four classes for each doubling.
fn capacity_for(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

/// Returns the head of a key. A short key is padded with zeros, so a lower key never has a higher head.
#[inline]
fn head_of(key: &[u8], prefix_bytes: usize) -> u32 {
    let byte = |at: usize| key.get(prefix_bytes + at).copied().unwrap_or(0);
    u32::from_be_bytes([byte(0), byte(1), byte(2), byte(3)])
}

#[inline]
fn new_slot(head: u32, end: usize) -> Slot {
    ((u64::from(head) << 32) | end as u64).to_le_bytes()
}

#[inline]
fn head_in(slot: &Slot) -> u32 {
    (u64::from_le_bytes(*slot) >> 32) as u32
}

#[inline]
fn end_in(slot: &Slot) -> usize {
    u64::from_le_bytes(*slot) as u32 as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_capacity_follows_the_size_in_small_steps() {
        let mut list = PackedList::default();
        for number in 0..64_u64 {
            list.put(&(number * 37 % 64).to_be_bytes(), &[0; 32]);
            assert_eq!(list.bytes.len(), list.len() * (8 + 32 + ENTRY_OVERHEAD_BYTES));
            assert!(list.bytes.capacity() <= list.bytes.len() * 5 / 4 + 16);
        }
        while list.len() > 0 {
            list.remove(0);
            assert!(list.bytes.capacity() <= list.bytes.len() * 3 / 2 + 16);
        }
    }

    #[test]
    fn a_search_finds_each_key_and_each_gap_in_a_list_of_any_length() {
        let mut list = PackedList::default();
        for len in 1..=64_u8 {
            list.put(&[2 * len - 1], &[]);
            for at in 0..len {
                let (gap, key) = (list.search(&[2 * at]), list.search(&[2 * at + 1]));
                assert_eq!((gap, key), (Err(at.into()), Ok(at.into())));
            }
            assert_eq!(list.search(&[2 * len]), Err(len.into()));
        }
    }

    #[test]
    fn keys_with_a_long_shared_prefix_have_distinct_heads() {
        let mut list = PackedList::default();
        for number in [5_u8, 9, 1, 7] {
            list.put(&[vec![b'x'; 100], vec![number]].concat(), &[]);
        }
        assert!(list.slots().iter().map(head_in).eq([1_u32, 5, 7, 9].map(|number| number << 24)));
    }
}

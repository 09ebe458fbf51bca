//! Stores each distinct value once, under a number. States of the model are small tuples of numbers, and results can be
//! looked up by them.
//!
//! The numbers depend on thread timing, but equal values always have equal numbers.

use std::hash::Hash;
use std::sync::{Arc, PoisonError, RwLock};

use ahash::HashMap;

#[derive(Debug)]
pub(crate) struct Interner<T> {
    numbered: RwLock<Numbered<T>>,
}

#[derive(Debug)]
struct Numbered<T> {
    numbers: HashMap<Arc<T>, u32>,
    values: Vec<Arc<T>>,
}

impl<T: Hash + Eq> Interner<T> {
    pub(crate) fn new() -> Interner<T> {
        Interner { numbered: RwLock::new(Numbered { numbers: HashMap::default(), values: Vec::new() }) }
    }

    pub(crate) fn number(&self, value: impl Into<Arc<T>>) -> u32 {
        let value = value.into();
        // No change is half done while the lock is held, so the maps are valid after a panic.
        if let Some(number) = self.numbered.read().unwrap_or_else(PoisonError::into_inner).numbers.get(&value) {
            return *number;
        }
        let mut numbered = self.numbered.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(number) = numbered.numbers.get(&value) {
            return *number;
        }
        let number = u32::try_from(numbered.values.len()).unwrap_or(u32::MAX);
        assert!(number < u32::MAX, "the interner is full");
        numbered.values.push(value.clone());
        numbered.numbers.insert(value, number);
        number
    }

    pub(crate) fn value(&self, number: u32) -> Arc<T> {
        self.numbered.read().unwrap_or_else(PoisonError::into_inner).values[number as usize].clone()
    }

    pub(crate) fn len(&self) -> usize {
        self.numbered.read().unwrap_or_else(PoisonError::into_inner).values.len()
    }
}

/// A cache of results.
#[derive(Debug)]
pub(crate) struct Memo<K, V> {
    shards: Vec<RwLock<HashMap<K, V>>>,
}

const SHARDS: usize = 64;

impl<K: Hash + Eq, V: Clone> Memo<K, V> {
    pub(crate) fn new() -> Memo<K, V> {
        Memo { shards: (0..SHARDS).map(|_| RwLock::default()).collect() }
    }

    /// Returns the cached result of `work` for this key; `spread` selects the shard.
    pub(crate) fn get_or_compute(&self, spread: usize, key: K, work: impl FnOnce() -> V) -> V {
        let shard = &self.shards[spread % SHARDS];
        if let Some(known) = shard.read().unwrap_or_else(PoisonError::into_inner).get(&key) {
            return known.clone();
        }
        let value = work();
        shard.write().unwrap_or_else(PoisonError::into_inner).insert(key, value.clone());
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_values_get_the_same_number() {
        let interner = Interner::new();
        let (one, other) = (interner.number("one"), interner.number("other"));
        assert_ne!(one, other);
        assert_eq!(interner.number("one"), one);
        assert_eq!((*interner.value(other), interner.len()), ("other", 2));
    }

    #[test]
    fn a_cached_result_is_not_computed_again() {
        let memo = Memo::new();
        assert_eq!(memo.get_or_compute(7, "key", || 1), 1);
        assert_eq!(memo.get_or_compute(7, "key", || unreachable!("known")), 1);
    }
}

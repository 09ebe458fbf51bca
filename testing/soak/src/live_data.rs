//! A model of the data that a node must keep, and the limits on its resources that the documents derive from that data.
//!
//! The model knows only the keys of the [bulk client](crate::clients::bulk). The keys of the other clients are small,
//! and their changes only push the modelled changes out of the history sooner.

use std::collections::{BTreeMap, VecDeque};

const MIB: u64 = 1 << 20;
/// The values of `--memory-mb`, `--history-mb` and `--snapshot-bytes` in a long run.
pub(crate) const MEMORY_BYTES: u64 = 256 * MIB;
pub(crate) const HISTORY_BYTES: u64 = 64 * MIB;
pub(crate) const SNAPSHOT_BYTES: u64 = 32 * MIB;
/// The size that a change has in the history, besides its key and its value.
const CHANGE_BYTES: u64 = 64;

/// What a node uses, or may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amounts {
    /// The peak resident memory.
    pub(crate) memory_bytes: u64,
    /// The size of all files of the data directory. Hard links count once.
    pub(crate) directory_bytes: u64,
    pub(crate) files: u64,
    pub(crate) descriptors: u64,
    pub(crate) backup_bytes: u64,
}

impl Amounts {
    /// Returns each amount with its name. Sizes are in MiB.
    pub(crate) fn named(self) -> [(&'static str, u64); 5] {
        [
            ("MiB resident", self.memory_bytes.div_ceil(MIB)),
            ("MiB on disk", self.directory_bytes.div_ceil(MIB)),
            ("files", self.files),
            ("descriptors", self.descriptors),
            ("MiB of backup", self.backup_bytes.div_ceil(MIB)),
        ]
    }

    pub(crate) fn max(self, other: Amounts) -> Amounts {
        Amounts {
            memory_bytes: self.memory_bytes.max(other.memory_bytes),
            directory_bytes: self.directory_bytes.max(other.directory_bytes),
            files: self.files.max(other.files),
            descriptors: self.descriptors.max(other.descriptors),
            backup_bytes: self.backup_bytes.max(other.backup_bytes),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Item {
    bytes: u64,
    index_bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct LiveData {
    items: BTreeMap<String, Item>,
    live_bytes: u64,
    index_bytes: u64,
    /// The size of each change of the history, and of the item that it has replaced.
    history: VecDeque<(u64, u64)>,
    history_bytes: u64,
    replaced_bytes: u64,
    /// The highest values so far. Snapshots and the peak memory outlast the data.
    kept_bytes_max: u64,
    index_bytes_max: u64,
}

impl LiveData {
    /// Records a put. Call it before the put is sent.
    pub(crate) fn put(&mut self, key: &str, value_bytes: usize, is_leased: bool) {
        let key_bytes = key.len() as u64;
        let index_bytes = 40 + key_bytes * 5 / 4 + if is_leased { 100 + key_bytes * 5 / 4 } else { 0 };
        let item = Item { bytes: CHANGE_BYTES + key_bytes + value_bytes as u64, index_bytes };
        (self.live_bytes, self.index_bytes) = (self.live_bytes + item.bytes, self.index_bytes + index_bytes);
        let replaced = self.items.insert(key.to_owned(), item);
        self.add_change(item.bytes, replaced);
    }

    /// Records the deletion of all keys with a prefix. Call it once the deletion is acknowledged.
    pub(crate) fn delete(&mut self, prefix: &str) {
        let later = self.items.range(prefix.to_owned()..).map(|(key, _)| key);
        for key in later.take_while(|key| key.starts_with(prefix)).cloned().collect::<Vec<_>>() {
            let replaced = self.items.remove(&key);
            self.add_change(CHANGE_BYTES + key.len() as u64, replaced);
        }
    }

    fn add_change(&mut self, bytes: u64, replaced: Option<Item>) {
        let replaced = replaced.unwrap_or(Item { bytes: 0, index_bytes: 0 });
        (self.live_bytes, self.index_bytes) =
            (self.live_bytes - replaced.bytes, self.index_bytes - replaced.index_bytes);
        self.history.push_back((bytes, replaced.bytes));
        (self.history_bytes, self.replaced_bytes) = (self.history_bytes + bytes, self.replaced_bytes + replaced.bytes);
        while self.history_bytes > HISTORY_BYTES
            && let Some((bytes, replaced)) = self.history.pop_front()
        {
            (self.history_bytes, self.replaced_bytes) = (self.history_bytes - bytes, self.replaced_bytes - replaced);
        }
        // Each stored item is either live or replaced by a change of the history.
        let kept_bytes = self.live_bytes + self.replaced_bytes.max(self.history_bytes);
        self.kept_bytes_max = self.kept_bytes_max.max(kept_bytes);
        self.index_bytes_max = self.index_bytes_max.max(self.index_bytes);
    }

    pub(crate) fn keys(&self) -> usize {
        self.items.len()
    }

    /// Returns the limits that hold at any time; see "Checked limits" in `docs/storage.md`.
    pub(crate) fn limits(&self) -> Amounts {
        let kept_bytes = self.kept_bytes_max;
        // The tables, two snapshots and an incoming snapshot may each have files of their own.
        let files = 300 + 4 * kept_bytes / MIB;
        Amounts {
            memory_bytes: MEMORY_BYTES + self.index_bytes_max,
            directory_bytes: 4 * kept_bytes + 6 * SNAPSHOT_BYTES + 224 * MIB,
            files,
            // The rest is for the connections of the clients.
            descriptors: 350 + kept_bytes / MIB / 2,
            backup_bytes: 9 * kept_bytes / 4 + 224 * MIB,
        }
    }

    /// Returns the limits for an idle node whose history is compacted.
    pub(crate) fn limits_when_idle(&self) -> Amounts {
        let backup_bytes = 2 * self.live_bytes + 16 * MIB;
        let (directory_bytes, files) = (2 * backup_bytes + 2 * SNAPSHOT_BYTES, 200 + self.live_bytes / MIB);
        Amounts { directory_bytes, files, backup_bytes, ..self.limits() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_follow_the_live_data_and_the_history_and_not_the_amount_that_was_written() {
        let mut data = LiveData::default();
        let mut write_rounds = |rounds: usize| {
            for key in (0..rounds).flat_map(|_| 0..100) {
                data.put(&format!("a/{key}"), 1 << 20, false);
            }
            data.limits()
        };
        let early = write_rounds(2);
        assert_eq!((write_rounds(20), early.backup_bytes / MIB), (early, (100 + 63) * 9 / 4 + 224));
        data.put("b", 1 << 20, true);
        data.delete("a/");
        assert_eq!((data.keys(), data.limits_when_idle().backup_bytes / MIB), (1, 2 + 16));
    }
}

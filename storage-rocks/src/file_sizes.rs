//! The sizes of a database's files, and the background compaction that they allow in a given amount of free space.

use std::fs;
use std::path::Path;

/// RocksDB limits the input of one compaction to about 25 files, which have 64 MiB here.
pub(crate) const COMPACTION_BYTES_MAX: u64 = 2 << 30;
/// The share of the oldest blob files that a background compaction rewrites: RocksDB's default.
const AGE_CUTOFF: f64 = 0.25;

/// The sizes of one database's data files.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FileSizes {
    sorted_bytes: u64,
    value_bytes: u64,
    pub(crate) largest_value_file_bytes: u64,
}

impl FileSizes {
    /// Measures the files in `directory`. Files that cannot be read count as deleted.
    pub(crate) fn of(directory: &Path) -> FileSizes {
        let mut sizes = FileSizes::default();
        for file in fs::read_dir(directory).into_iter().flatten().flatten() {
            let bytes = file.metadata().map_or(0, |file| file.len());
            match file.path().extension().and_then(|extension| extension.to_str()) {
                Some("sst") => sizes.sorted_bytes += bytes,
                Some("blob") => {
                    sizes.value_bytes += bytes;
                    sizes.largest_value_file_bytes = sizes.largest_value_file_bytes.max(bytes);
                }
                _ => {}
            }
        }
        sizes
    }

    pub(crate) fn bytes(self) -> u64 {
        self.sorted_bytes + self.value_bytes
    }

    /// Returns the maximum number of bytes that one compaction writes if it does not rewrite blob files.
    pub(crate) fn compaction_bytes(self) -> u64 {
        self.sorted_bytes.min(COMPACTION_BYTES_MAX)
    }

    /// Returns the background compaction that fits into `free_bytes` of free space.
    pub(crate) fn background_within(self, free_bytes: u64) -> Background {
        match free_bytes.checked_sub(self.compaction_bytes()) {
            None => Background::Nothing,
            Some(left) if left < self.value_bytes => Background::SortedFiles,
            Some(_) => Background::AllFiles,
        }
    }
}

/// The files that RocksDB compacts automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Background {
    Nothing,
    SortedFiles,
    AllFiles,
}

impl Background {
    pub(crate) fn age_cutoff(self) -> f64 {
        if self == Background::AllFiles { AGE_CUTOFF } else { 0.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_work_stops_before_it_could_fill_the_disk() {
        let sizes = FileSizes { sorted_bytes: 10, value_bytes: 100, largest_value_file_bytes: 1 };
        let allowed = [9, 109, 110].map(|free_bytes| sizes.background_within(free_bytes));
        assert_eq!(allowed, [Background::Nothing, Background::SortedFiles, Background::AllFiles]);
    }
}

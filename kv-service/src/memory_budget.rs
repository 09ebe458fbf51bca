//! How a node divides its memory.
//!
//! ```text
//!   --memory-mb        1/2  the store: write buffers, blocks that were read
//!                      1/8  entries of the log, for followers that are slightly behind
//!                      1/4  recent changes of the keys, for reads and watches
//!                      1/8  the rest: requests, connections
//!   --index-memory-mb       the index of all keys
//! ```

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    bytes: usize,
    index_bytes_max: usize,
}

impl MemoryBudget {
    /// Creates a budget from two sizes in MiB, each at most a tebibyte.
    pub fn from_mb(mb: u64, index_mb: u64) -> MemoryBudget {
        MemoryBudget { bytes: (mb as usize) << 20, index_bytes_max: (index_mb as usize) << 20 }
    }

    pub fn store_bytes(self) -> usize {
        self.bytes / 2
    }

    pub fn entry_cache_bytes(self) -> usize {
        self.bytes / 8
    }

    pub fn recent_changes_bytes(self) -> usize {
        self.bytes / 4
    }

    pub fn index_bytes_max(self) -> usize {
        self.index_bytes_max
    }
}

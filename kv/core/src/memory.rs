//! Divides `--memory-mb` into shares. `docs/reference/limits.md` lists them.
//!
//! The caches enforce their own shares. The shares for requests, responses and watches each have a [`MemoryPool`],
//! which all front ends use. The key index is not part of the total, because it grows with the data and has its own
//! limit.

mod pool;

pub use pool::{MemoryPool, Reservation};

/// A part of the node's memory that is set aside for one purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// The write buffers and the block cache of the store.
    Store,
    /// The newest entries of the log, for followers that are slightly behind.
    EntryCache,
    /// The newest changes of the keys, for reads and watches.
    RecentChanges,
    /// The values that gets have read from the tables.
    ValueCache,
    /// The metadata of the changes that the history keeps.
    History,
    /// Large requests, from their arrival until their response.
    Requests,
    /// Multi-version writes that wait for the log. They have their own share, because even small writes reserve memory
    /// here.
    Writes,
    /// Lease renewals. They have their own share, so that leases do not expire behind a backlog of writes.
    Renewals,
    /// The values of gets, from their read from the tables until their response. They have their own share, so that
    /// gets do not wait for slow clients.
    Reads,
    /// The results of scans, transactions and pieces of ranges, which are reserved in advance at their maximum size.
    Results,
    /// Large responses that wait for their clients.
    Responses,
    /// Large events that wait for the clients of watches.
    Watches,
    /// Small requests and responses of etcd's API. They have their own share, so that large messages cannot displace
    /// them.
    SmallMessages,
    /// Large frames of native clients while they arrive.
    Frames,
    /// Everything that is limited by a count: connections, tiny messages, the queues to peers, and the program itself.
    Other,
}

/// For each share: its name in the metrics, and its MiB of the smallest limit, of 1 GiB, and of each further GiB. The
/// program itself takes most of the smallest limit. The caches get most of the further memory, because only they
/// benefit from any amount.
const SHARES: [(Share, &str, [usize; 3]); 15] = [
    (Share::Store, "store", [8, 32, 128]),
    (Share::EntryCache, "entry_cache", [2, 8, 64]),
    (Share::RecentChanges, "recent_changes", [4, 8, 128]),
    (Share::ValueCache, "value_cache", [2, 56, 256]),
    (Share::History, "history", [8, 16, 32]),
    (Share::Requests, "requests", [16, 112, 64]),
    (Share::Writes, "writes", [8, 64, 32]),
    (Share::Renewals, "renewals", [4, 32, 0]),
    (Share::Reads, "reads", [4, 32, 16]),
    (Share::Results, "results", [24, 224, 80]),
    (Share::Responses, "responses", [16, 144, 64]),
    (Share::Watches, "watches", [12, 112, 64]),
    (Share::SmallMessages, "small_messages", [16, 24, 8]),
    (Share::Frames, "frames", [16, 32, 16]),
    (Share::Other, "other", [116, 128, 72]),
];

impl Share {
    /// Returns every share with its name in the metrics.
    pub fn all() -> impl Iterator<Item = (Share, &'static str)> {
        SHARES.into_iter().map(|(share, name, _)| (share, name))
    }
}

/// The memory limits of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    mb: usize,
    index_mb: u64,
}

impl MemoryBudget {
    /// The default of `--memory-mb`, in MiB.
    pub const MB_DEFAULT: u64 = 1024;
    /// The minimum of `--memory-mb`, in MiB.
    pub const MB_MIN: u64 = 256;
    /// The default of `--index-memory-mb`, in MiB.
    pub const INDEX_MB_DEFAULT: u64 = 4096;

    /// Creates a budget from `--memory-mb` and `--index-memory-mb`. Both values are in MiB, and must not exceed 1 TiB.
    pub fn from_mb(mb: u64, index_mb: u64) -> MemoryBudget {
        MemoryBudget { mb: mb as usize, index_mb }
    }

    /// Returns `--memory-mb` in bytes.
    pub fn total_bytes(self) -> u64 {
        (self.mb as u64) << 20
    }

    /// Returns the size of a share in bytes.
    pub fn bytes(self, share: Share) -> usize {
        const MB_MIN: usize = MemoryBudget::MB_MIN as usize;
        let (_, _, [smallest, of_gib, further]) = SHARES[share as usize];
        let up_to_gib_kb = ((of_gib - smallest) << 10) * (self.mb.clamp(MB_MIN, 1024) - MB_MIN) / (1024 - MB_MIN);
        ((smallest << 10) + up_to_gib_kb + further * self.mb.saturating_sub(1024)) << 10
    }

    /// Returns the size of the key index, in bytes, beyond which new keys are rejected.
    pub fn index_bytes_max(self) -> u64 {
        self.index_mb << 20
    }
}

impl Default for MemoryBudget {
    fn default() -> MemoryBudget {
        MemoryBudget::from_mb(MemoryBudget::MB_DEFAULT, MemoryBudget::INDEX_MB_DEFAULT)
    }
}

/// The memory pools of a node. Each pool's capacity is the [`Share`] of the same name.
#[derive(Clone, Debug)]
pub struct Memory {
    budget: MemoryBudget,
    /// The pool for large requests.
    pub requests: MemoryPool,
    /// The pool for the results of scans and transactions.
    pub results: MemoryPool,
    /// The pool for large responses that wait for their clients.
    pub responses: MemoryPool,
    /// The pool for small requests and responses of etcd's API.
    pub small_messages: MemoryPool,
    /// The pool for the large frames of native clients while they arrive.
    pub frames: MemoryPool,
    pub(crate) writes: MemoryPool,
    pub(crate) renewals: MemoryPool,
    pub(crate) reads: MemoryPool,
    pub(crate) watches: MemoryPool,
}

/// The size of a share, for the metrics.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShareUsage {
    pub(crate) name: &'static str,
    pub(crate) limit_bytes: usize,
    /// The bytes that are currently reserved, or `None` if the share has no pool.
    pub(crate) reserved_bytes: Option<usize>,
}

impl Memory {
    /// Creates empty pools. They allocate nothing.
    pub fn new(budget: MemoryBudget) -> Memory {
        let pool = |share, exhausted| MemoryPool::new(budget.bytes(share), exhausted);
        Memory {
            budget,
            requests: pool(
                Share::Requests,
                "the node's request buffers are full; retry in a second, or send smaller requests",
            ),
            reads: pool(Share::Reads, "too many large values wait for the disk; retry in a second"),
            results: pool(Share::Results, "the node's result buffers are full; retry in a second"),
            responses: pool(Share::Responses, "the node's response buffers are full; retry in a second"),
            small_messages: pool(Share::SmallMessages, "the node's message buffers are full; retry in a second"),
            frames: pool(Share::Frames, "the node's frame buffers are full; retry in a second, or at another node"),
            writes: pool(Share::Writes, "too many writes are waiting; retry in a second"),
            renewals: pool(Share::Renewals, "too many lease renewals are waiting; retry in a second"),
            watches: pool(
                Share::Watches,
                "the watches of this node wait for too many slow clients; watch at another node",
            ),
        }
    }

    pub(crate) fn usage(&self) -> [ShareUsage; SHARES.len()] {
        SHARES.map(|(share, name, ..)| {
            let pool = match share {
                Share::Requests => Some(&self.requests),
                Share::Writes => Some(&self.writes),
                Share::Renewals => Some(&self.renewals),
                Share::Reads => Some(&self.reads),
                Share::Results => Some(&self.results),
                Share::Responses => Some(&self.responses),
                Share::Watches => Some(&self.watches),
                Share::SmallMessages => Some(&self.small_messages),
                Share::Frames => Some(&self.frames),
                Share::Store
                | Share::EntryCache
                | Share::RecentChanges
                | Share::ValueCache
                | Share::History
                | Share::Other => None,
            };
            ShareUsage {
                name,
                limit_bytes: self.budget.bytes(share),
                reserved_bytes: pool.map(MemoryPool::reserved_bytes),
            }
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_add_up_to_the_limit() {
        assert!(SHARES.iter().enumerate().all(|(row, (share, ..))| *share as usize == row));
        for mb in [MemoryBudget::MB_MIN, 1000, 1024, 1025, 1 << 20] {
            let usage = Memory::new(MemoryBudget::from_mb(mb, 1)).usage();
            // Each share is rounded down to a KiB.
            let unused_bytes = ((mb as usize) << 20) - usage.iter().map(|share| share.limit_bytes).sum::<usize>();
            assert!(unused_bytes < SHARES.len() << 10, "{unused_bytes} bytes of {mb} MiB belong to no share");
        }
    }
}

//! The stores that a node can run on, and the byte interface for a state machine that manages their tables itself.

pub use consensus_api::{StateMachine, Store, StoreId, StoreOwner};
pub use memory::MemoryStore;
pub use replica::scrub::{Scrub, ScrubPass};
#[cfg(feature = "rocksdb")]
pub use storage_rocks::{RocksStore, StorageError, StoreOptions};

pub use crate::machine::{TABLES, read_applied};
pub use crate::node::{InMemory, OpenStore, SupervisedStore};

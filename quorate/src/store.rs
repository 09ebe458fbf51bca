//! The stores that [`Builder::bind`](crate::Builder::bind) takes, and the state machines that run on their tables.

pub use consensus_api::{StateMachine, Store, StoreError, StoreId, StoreOwner};
#[cfg(feature = "memory")]
pub use memory::MemoryStore;
#[cfg(feature = "rocksdb")]
pub use storage_rocks::{RocksStore, StorageError, StoreOptions};

pub use crate::machine::{Adapter, Reader, TABLES, read_applied};
#[cfg(feature = "quic")]
pub use crate::node::StartHistory;

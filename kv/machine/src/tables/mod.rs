//! The stored format: the tables, their keys and their records. This module knows nothing of the state in memory.

pub(crate) mod block;
pub(crate) mod digest;
pub(crate) mod import;
pub(crate) mod leb128;
pub(crate) mod marks;
pub(crate) mod read;
pub(crate) mod record;
pub mod schema;

//! Applies committed entries. This is the only module that changes the replicated state.
//!
//! [`machine`] implements the trait that the driver calls, and decides when to write to the tables. [`executor`]
//! defines what each command does. [`fast_path`] recognizes entries that the driver may apply on its own thread.
//! [`lookahead`] finds the replies to renewals that wait behind other entries.

mod executor;
mod fast_path;
pub(crate) mod lookahead;
pub(crate) mod machine;

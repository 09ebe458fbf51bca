//! What this engine adds to the paper. The other modules can be read without these.

mod direct_acks;
pub(crate) mod helping;
pub(crate) mod large_commands;
pub(crate) mod quorum_reads;

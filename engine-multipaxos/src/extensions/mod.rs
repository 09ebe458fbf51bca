//! What this engine adds to Multi-Paxos. The other modules can be read without these.

mod direct_acks;
pub(crate) mod quorum_reads;

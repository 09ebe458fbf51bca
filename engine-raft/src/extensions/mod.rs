//! What this engine adds to the paper and the thesis. The other modules can be read without these.

pub(crate) mod catch_up;
mod direct_acks;
pub(crate) mod early_appends;
mod learner_campaign;
pub(crate) mod quorum_reads;
mod unknown_voter;

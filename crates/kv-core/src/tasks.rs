//! The work that a node does for its cluster without a request. Each task runs until it is dropped.

pub(crate) mod lease_expiry;
pub(crate) mod membership_monitor;
pub(crate) mod publish;

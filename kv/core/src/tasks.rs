//! The background tasks that a node runs for its cluster. Each task runs until its future is dropped.

pub(crate) mod expiry;
pub(crate) mod membership_monitor;
pub(crate) mod publish;

//! This node's peers: which nodes it accepts, its connections to them, and the tasks that dial them and write to them.
//!
//! The [`context`] holds the [`table`] of peers, and the table starts a task for each [`peer`]. That task uses the
//! context in turn, to [`dial`] the peer, to register the connection in the table, and to write the [`lanes`].

pub(crate) mod address_probe;
pub(crate) mod context;
mod dial;
mod lanes;
mod peer;
pub(crate) mod policy;
pub(crate) mod table;

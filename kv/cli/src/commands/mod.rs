//! The commands of the command line and of the prompt.

pub mod cert;
pub mod client;
pub mod connection;
pub mod context;
pub mod credentials;
pub(crate) mod diagnosis;
pub mod display;
mod engine;
pub mod flags;
mod keys;
pub mod lock;
pub(crate) mod members;
pub(crate) mod nodes;
pub(crate) mod one_cluster;
mod options;
pub mod output;
mod placement;
pub mod session;
pub(crate) mod survey;
mod txn;
pub mod users;
mod watch;
pub(crate) mod words;

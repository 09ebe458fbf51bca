//! Lets another program run the load against a system whose client this crate does not link.

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::outcome::{Failure, Found, Stored};

/// A system for [`run_against`](super::run_against). An endpoint is `HOST:PORT`, and an error is a text for the user.
pub trait ForeignSystem: Debug + Sync {
    /// Returns the name of the system's protocol, for the report.
    fn protocol(&self) -> &'static str;

    /// Returns whether the node at this endpoint leads.
    fn is_leader(&self, endpoint: String) -> LocalBoxFuture<'static, Result<bool, String>>;

    /// Opens one connection to the node at this endpoint.
    fn connect(&self, endpoint: String) -> LocalBoxFuture<'static, Result<Box<dyn ForeignClient>, String>>;
}

/// One connection, which carries many operations at a time. The generator limits the time of each operation.
pub trait ForeignClient {
    /// Reads a key. Unless `may_be_stale` is set, this is the freshest read that the system has.
    fn get(&self, key: String, may_be_stale: bool) -> LocalBoxFuture<'_, Result<Option<Found>, Failure>>;

    /// Writes a key, whether it exists or not.
    fn put(&self, key: String, value: Bytes) -> LocalBoxFuture<'_, Result<Stored, Failure>>;

    /// Deletes a key, whether it exists or not.
    fn delete(&self, key: String) -> LocalBoxFuture<'_, Result<(), Failure>>;
}

/// Returns an endpoint without its scheme.
pub(super) fn address_of(endpoint: &str) -> String {
    endpoint.rsplit("://").next().unwrap_or(endpoint).to_owned()
}

/// Runs an operation, whose outcome is unknown after the timeout.
pub(super) async fn within<T>(
    timeout: Duration,
    operation: LocalBoxFuture<'_, Result<T, Failure>>,
) -> Result<T, Failure> {
    // Boxed, so that the timer does not enlarge the operations of the other protocols.
    Box::pin(runtime::time::timeout(timeout, operation)).await.unwrap_or(Err(Failure::Unknown))
}

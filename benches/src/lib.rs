//! Shared parts of the benches: whole replicas, their load, and a pair of transports.

#![allow(missing_docs, reason = "only the benches and the programs of this package use it")]

pub mod puts;
pub mod replicas;
pub mod transport_pair;

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Guards a measurement against a development build.
///
/// # Errors
/// If this is a development build.
pub fn require_release_build() -> Result<(), BoxError> {
    if kv_service::is_development_build() {
        return Err("a development build gives misleading figures; build with --release".into());
    }
    Ok(())
}

//! [`Registry`]: a crate lists its protocols once, for all tools.

use std::hash::Hash;

use consensus_api::Protocol;

/// A tool that runs the protocols of other crates: the conformance suite, the simulator, the service, the benches or the
/// playground.
///
/// A crate names its protocols in one function, `fn register<R: Registry>(registry: R) -> R`, which each tool's program
/// calls. The crate then depends on none of the tools.
pub trait Registry: Sized {
    /// Adds a protocol. No other protocol of the tool may have its name.
    #[must_use]
    fn add<P: Protocol<Message: Clone + Eq + Hash + Sync>>(self) -> Self;
}

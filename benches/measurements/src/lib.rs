//! What the programs `compare` and `measure` share: the load of a machine, medians, and figures with their units.

pub mod machine;
pub mod stats;
pub mod units;

/// An error whose text is shown to the user.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

//! The parts that the programs `compare` and `measure` share: the load of a machine, medians, and figures with their
//! units. The modules that `main.rs` declares belong to the program `compare` alone.
//!
//! This library must not use `power-loss`, which would then replace `write` and `fsync` in `measure`.

pub mod machine;
pub mod stats;
pub mod units;

/// An error whose text is shown to the user.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

//! The faults of a run: which faults exist, which of them a profile draws, and how many nodes may be lost.
//!
//! This module only describes faults. The [`World`](crate::World) injects and repairs them.

pub mod atlas;
pub mod plan;
mod profile;
mod residual;

pub use profile::Profile;
pub use residual::ResidualFault;

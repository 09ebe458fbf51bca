//! Reads what users give to a program: text files, certificates, paths and sizes.
//!
//! Input is understood as its author meant it, or refused with the cause. It is never taken for something else. The keys and
//! values that users store are bytes, and do not pass through this crate.

#![warn(missing_docs)]

pub mod path;
pub mod pem;
pub mod size;
pub mod text;

//! Implements two front ends of the key-value service: HTTP and the native protocol. Each front end decodes a request, calls
//! [`kv_core::Service`], and encodes the result.
//!
//! The functions that serve a port take boxed futures, so that the servers are compiled in this crate and not in each
//! program.

#![warn(missing_docs)]

pub mod http;
pub mod native;

//! Implements the native front ends of the key-value service: HTTP and QUIC. Each front end decodes a request, calls
//! [`kv_core::Service`], and encodes the result.

#![warn(missing_docs)]

pub mod http;
pub mod quic;

//! The native front ends of the key-value service. Each decodes a request, calls [`kv_core::Service`], and encodes the result.

pub mod http;
pub mod quic;

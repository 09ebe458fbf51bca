//! Both clients against scripted nodes that answer, reject, disconnect or hang.
#![allow(clippy::unwrap_used, clippy::expect_used, unreachable_pub)]

mod http;
mod native;
mod tls_files;

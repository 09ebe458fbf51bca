//! Each test generates a file, and fails if the committed file differs. `make reference` writes the files.

#![allow(clippy::unwrap_used)]

mod etcd_proto;
mod flags;
mod http;
mod limits;
mod metrics;
mod openapi;

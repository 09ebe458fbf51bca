//! Tests of `quorate` with real directories and sockets.
//!
//! No test here may start a process: until its `exec`, the child would hold the directory locks of all other tests.

#![allow(clippy::unwrap_used, clippy::expect_used)]

/// Runs each function as one test for each engine.
macro_rules! with_each_engine {
    ($($test:ident),* $(,)?) => {$(
        mod $test {
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn raft() {
                crate::common::within_limit(super::$test(quorate::RAFT)).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn paxos() {
                crate::common::within_limit(super::$test(quorate::MULTI_PAXOS)).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn quepaxa() {
                crate::common::within_limit(super::$test(quorate::QUEPAXA)).await;
            }
        }
    )*};
}

mod backups;
mod cluster;
#[path = "../common/mod.rs"]
mod common;
mod directories;
mod divergence;
mod fencing;
mod members;
#[path = "../../src/bin/sqlite/notes.rs"]
mod notes;
mod released_data;
mod repair;
mod settings;

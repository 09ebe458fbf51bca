//! Reads the library's data directory that each release has recorded in `testing/releases`. The tests of `kv-service`
//! read the logs of the other engines.

use std::fs;
use std::path::{Path, PathBuf};

use quorate::RAFT;

use crate::cluster::{Cluster, add, words};
use crate::common::within_limit;
use crate::directories::copy_directory;

fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testing/releases")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_directory_serves_its_state_and_new_commands() {
    let paths = fs::read_dir(releases()).unwrap().map(|entry| entry.unwrap().path());
    let folders: Vec<PathBuf> = paths.filter(|path| path.is_dir()).collect();
    assert!(!folders.is_empty());
    for folder in folders {
        let cluster = Cluster::new(RAFT, 1);
        copy_directory(&folder.join("library"), &cluster.directory(1));
        within_limit(async {
            let node = cluster.start(1).await.unwrap();
            add(&node, "c").await;
            assert_eq!(words(&node).await, "a b c");
            node.shutdown().await.unwrap();
        })
        .await;
    }
}

mod manual {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "writes into the repository: make record-release"]
    async fn record_this_release() {
        let cluster = Cluster::new(RAFT, 1);
        let node = cluster.start(1).await.unwrap();
        add(&node, "a").await;
        add(&node, "b").await;
        node.shutdown().await.unwrap();
        let folder = releases().join(env!("CARGO_PKG_VERSION"));
        fs::create_dir_all(&folder).unwrap();
        copy_directory(&cluster.directory(1), &folder.join("library"));
    }
}

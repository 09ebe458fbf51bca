//! Reads the library's data directories and backups that each release has recorded in `testing/releases`. The tests of
//! `kv-service` read the logs of the other engines.

use std::fs;
use std::path::{Path, PathBuf};

use quorate::{Machine, Node, OnDisk, OwnDatabase, RAFT};

use crate::backups::{WordsOnDisk, listed, start};
use crate::cluster::{Cluster, Words, add, retry, words};
use crate::common::within_limit;
use crate::directories::copy_directory;
use crate::notes::{Command, Notes};

/// It has only the folder `library`.
const FIRST_RELEASE: &str = "0.1.0";

fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testing/releases")
}

fn release_folders() -> impl Iterator<Item = PathBuf> {
    fs::read_dir(releases()).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_directory_serves_its_state_and_new_commands() {
    assert!(release_folders().any(|folder| folder.ends_with(FIRST_RELEASE)));
    for folder in release_folders() {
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

/// A kind of state machine that keeps words.
struct Kind<M: Machine> {
    name: &'static str,
    machine: fn() -> M,
    command: fn(String) -> M::Input,
    text: fn(&M::State) -> String,
}

const IN_MEMORY: Kind<Words> = Kind { name: "in-memory", machine: Words::default, command: |it| it, text: Words::text };
const ON_DISK: Kind<OnDisk<WordsOnDisk>> =
    Kind { name: "on-disk", machine: || OnDisk(WordsOnDisk), command: |it| it, text: listed };
const OWN_DATABASE: Kind<OwnDatabase<Notes>> = Kind {
    name: "own-database",
    machine: || OwnDatabase::new(Notes::open),
    command: Command::Add,
    text: |notes| notes.query("SELECT group_concat(text, ' ') FROM notes").unwrap(),
};

impl<M: Machine> Kind<M> {
    async fn add(&self, node: &Node<M>, key: &str, word: &str) {
        retry(async || node.propose_with_key(key, (self.command)(word.into())).await).await;
    }

    /// Starts the node, repeats a recorded idempotency key with another word, adds a word, and returns all words.
    async fn resume(&self, cluster: &Cluster) -> String {
        let node = start(cluster, 1, (self.machine)()).await;
        self.add(&node, "first", "repeated").await;
        self.add(&node, "third", "c").await;
        let text = retry(async || node.read(self.text).await).await;
        node.shutdown().await.unwrap();
        text
    }

    async fn read(&self, release: &Path) {
        let recorded = release.join(format!("library-{}", self.name));
        // Without its tables, a node reads its snapshot, and applies the entries after it again.
        for has_tables in [true, false] {
            let cluster = Cluster::new(RAFT, 1);
            copy_directory(&recorded, &cluster.directory(1));
            if !has_tables {
                fs::write(cluster.directory(1).join("tables/CURRENT"), "damaged").unwrap();
            }
            assert_eq!(self.resume(&cluster).await, "a b c", "{}", recorded.display());
        }
        let cluster = Cluster::new(RAFT, 1);
        cluster.builder(1).restore(recorded.with_extension("backup"), cluster.directory(1)).await.unwrap();
        assert_eq!(self.resume(&cluster).await, "a c", "the backup of {}", recorded.display());
    }

    async fn record(&self, release: &Path) {
        let (cluster, recorded) = (Cluster::new(RAFT, 1), release.join(format!("library-{}", self.name)));
        let node = start(&cluster, 1, (self.machine)()).await;
        self.add(&node, "first", "a").await;
        node.backup(recorded.with_extension("backup")).await.unwrap();
        self.add(&node, "second", "b").await;
        node.shutdown().await.unwrap();
        copy_directory(&cluster.directory(1), &recorded);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_state_machine_resumes_from_a_released_directory_and_backup() {
    let folders = Vec::from_iter(release_folders().filter(|folder| !folder.ends_with(FIRST_RELEASE)));
    assert!(!folders.is_empty());
    for folder in folders {
        tokio::join!(
            within_limit(IN_MEMORY.read(&folder)),
            within_limit(ON_DISK.read(&folder)),
            within_limit(OWN_DATABASE.read(&folder))
        );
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
        IN_MEMORY.record(&folder).await;
        ON_DISK.record(&folder).await;
        OWN_DATABASE.record(&folder).await;
    }
}

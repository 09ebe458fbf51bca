//! Reads the data directories and backups that each release has recorded in `testing/releases`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::backup::restore;
use crate::cli::run;
use crate::engine_options::LOCAL_READS;
use crate::etcd::migration::{all_keys, assert_has_lease, fill};
use crate::harness::{Cluster, wait_for};

const ENGINES: [&str; 3] = ["raft", "paxos", "quepaxa"];
/// A value of this length is stored outside the tables' blocks.
const LONG_VALUE_BYTES: usize = 5000;
/// The cluster's options for local reads are part of a directory. Version 0.1.0 has no such file.
const WITH_LOCAL_READS: &str = "local-reads.tar.gz";

fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/releases")
}

fn recorded_files(name: &str) -> Vec<PathBuf> {
    let folders = fs::read_dir(releases()).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir());
    let files: Vec<PathBuf> = folders.map(|folder| folder.join(name)).collect();
    assert!(!files.is_empty());
    files
}

/// Writes what [`assert_has_backed_up_data`] expects.
async fn write_before_backup(cluster: &Cluster) {
    fill(cluster.etcd(1)).await;
    cluster.etcd(1).put("long", &"l".repeat(LONG_VALUE_BYTES)).await.unwrap();
    for line in ["put gone soon", "del gone", "user add ada", "user grant ada read,write key/"] {
        cluster.output_of(line);
    }
}

async fn assert_has_backed_up_data(cluster: &Cluster) {
    let keys = all_keys(cluster.etcd(1)).await;
    let of_key = |key: &str| {
        let found = keys.iter().find(|it| it.key == key.as_bytes());
        found.map(|it| (it.value.len(), it.version, it.mod_revision - it.create_revision))
    };
    assert_eq!(keys.iter().filter(|it| it.key.starts_with(b"key/")).count(), 10);
    let expected = [Some((1, 1, 0)), Some((901, 2, 4)), Some((LONG_VALUE_BYTES, 1, 0)), None];
    assert_eq!(["key/0", "key/3", "long", "gone"].map(of_key), expected);
    let users = cluster.output_of("user list");
    assert!(["ada", "read", "write", "key/"].iter().all(|word| users.contains(word)), "{users}");
}

async fn start_single_node(cluster: &mut Cluster) {
    cluster.enable_etcd();
    cluster.run_all();
    cluster.leader().await;
    cluster.wait_for_etcd().await;
}

fn extract(archive: &Path, cluster: &Cluster) {
    fs::create_dir_all(cluster.data_dir(1)).unwrap();
    run(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(cluster.data_dir(1))).ok();
}

/// A node would delete a snapshot that it cannot read, and then use an older snapshot or its log.
fn assert_reads_every_snapshot(cluster: &Cluster) {
    let folders = fs::read_dir(cluster.data_dir(1).join("snapshots")).unwrap();
    let stored = folders.filter(|folder| folder.as_ref().unwrap().path().join("manifest").exists()).count();
    assert!(stored > 0);
    assert_eq!(cluster.inspect(1)["snapshots"].as_array().unwrap().len(), stored);
}

async fn a_released_directory_serves_its_data_and_new_writes(engine: &'static str) {
    for archive in recorded_files(&format!("{engine}.tar.gz")) {
        // Without its tables, a node reads its snapshot, and applies the entries after it again.
        for has_tables in [true, false] {
            let mut cluster = Cluster::new(engine, 1, &[]);
            extract(&archive, &cluster);
            assert_reads_every_snapshot(&cluster);
            assert_eq!(cluster.inspect(1)["identity"]["engine"], engine);
            if !has_tables {
                fs::write(cluster.data_dir(1).join("tables/CURRENT"), "damaged").unwrap();
            }
            start_single_node(&mut cluster).await;
            assert_has_backed_up_data(&cluster).await;
            // A restore revokes all leases, so only a directory keeps them.
            assert_has_lease(cluster.etcd(1)).await;
            cluster.output_of("append late !");
            assert_eq!(cluster.output_of("get late"), "after-the-backup!");
        }
    }
}

async fn a_released_backup_is_restored(engine: &'static str) {
    for backup in recorded_files(&format!("{engine}.backup")) {
        let mut cluster = Cluster::new(engine, 1, &[]);
        let copy = cluster.directory.path().join("backup");
        fs::copy(backup, &copy).unwrap();
        restore(&copy, &cluster.data_dir(1), engine, 1).ok();
        start_single_node(&mut cluster).await;
        assert_has_backed_up_data(&cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_directory_keeps_its_options_for_local_reads() {
    let mut archives = recorded_files(WITH_LOCAL_READS);
    archives.retain(|archive| !archive.starts_with(releases().join("0.1.0")));
    assert!(!archives.is_empty());
    for archive in archives {
        let mut cluster = Cluster::new("raft", 1, &LOCAL_READS);
        extract(&archive, &cluster);
        start_single_node(&mut cluster).await;
        assert_eq!(cluster.output_of("get key"), "value");
    }
}

tests!(each_engine: [a_released_directory_serves_its_data_and_new_writes, a_released_backup_is_restored]);

mod manual {
    use super::*;

    async fn stop_and_pack(cluster: &mut Cluster, archive: &Path) {
        // A node refuses a copy of a directory that was not closed.
        cluster.signal(1, "TERM");
        cluster.wait_for_exit(1).await;
        let mut tar = Command::new("tar");
        tar.args(["--exclude=LOG*", "--owner=0", "--group=0", "--numeric-owner", "-czf"]);
        run(tar.arg(archive).arg("-C").arg(cluster.data_dir(1)).arg(".")).ok();
    }

    /// Such a snapshot has other checksums than the snapshot of a backup.
    async fn write_until_the_node_takes_a_snapshot(cluster: &Cluster) {
        let before = cluster.wait_until_up(1).await.snapshot_index;
        wait_for("the node takes a snapshot", async || {
            cluster.output_of("put filler x");
            (cluster.wait_until_up(1).await.snapshot_index > before).then_some(())
        })
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "writes into the repository: make record-release"]
    async fn record_this_release() {
        let folder = releases().join(env!("CARGO_PKG_VERSION"));
        fs::create_dir_all(&folder).unwrap();
        for engine in ENGINES {
            let mut cluster = Cluster::start_with_etcd(engine, 1, &["--snapshot-entries", "100"]).await;
            write_before_backup(&cluster).await;
            run(cluster.kv(&["snapshot", "save"]).arg(folder.join(format!("{engine}.backup")))).ok();
            write_until_the_node_takes_a_snapshot(&cluster).await;
            for line in ["put late after", "append late -the-backup"] {
                cluster.output_of(line);
            }
            stop_and_pack(&mut cluster, &folder.join(format!("{engine}.tar.gz"))).await;
        }
        let mut cluster = Cluster::start_with("raft", 1, &LOCAL_READS).await;
        cluster.output_of("put key value");
        stop_and_pack(&mut cluster, &folder.join(WITH_LOCAL_READS)).await;
    }
}

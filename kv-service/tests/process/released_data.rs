//! Reads the data directories and backups that each release has recorded in `testing/releases`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::backup::restore;
use crate::cli::run;
use crate::etcd::migration::{all_keys, assert_has_lease, fill};
use crate::harness::Cluster;

const ENGINES: [&str; 3] = ["raft", "paxos", "quepaxa"];
/// A value of this length is stored outside the tables' blocks.
const LONG_VALUE_BYTES: usize = 5000;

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

async fn a_released_directory_serves_its_data_and_new_writes(engine: &'static str) {
    for archive in recorded_files(&format!("{engine}.tar.gz")) {
        // Without its tables, a node reads its snapshot, and applies the entries after it again.
        for has_tables in [true, false] {
            let mut cluster = Cluster::new(engine, 1, &[]);
            fs::create_dir_all(cluster.data_dir(1)).unwrap();
            run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(cluster.data_dir(1))).ok();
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

tests!(each_engine: [a_released_directory_serves_its_data_and_new_writes, a_released_backup_is_restored]);

mod manual {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "writes into the repository: make record-release"]
    async fn record_this_release() {
        let folder = releases().join(env!("CARGO_PKG_VERSION"));
        fs::create_dir_all(&folder).unwrap();
        for engine in ENGINES {
            let mut cluster = Cluster::start_with_etcd(engine, 1, &[]).await;
            write_before_backup(&cluster).await;
            run(cluster.kv(&["snapshot", "save"]).arg(folder.join(format!("{engine}.backup")))).ok();
            for line in ["put late after", "append late -the-backup"] {
                cluster.output_of(line);
            }
            // A node refuses a copy of a directory that was not closed.
            cluster.signal(1, "TERM");
            cluster.wait_for_exit(1).await;
            let mut tar = Command::new("tar");
            tar.args(["--exclude=LOG*", "--owner=0", "--group=0", "--numeric-owner", "-czf"]);
            run(tar.arg(folder.join(format!("{engine}.tar.gz"))).arg("-C").arg(cluster.data_dir(1)).arg(".")).ok();
        }
    }
}

//! Backups of a cluster, and new clusters that are restored from them with any engine.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use consensus_api::restore::NUMBERS_SKIPPED;
use kv_client::HttpClient;
use kv_client::protocol::{Consistency, ErrorCode};
use serde_json::Value;
use tempfile::TempDir;

use crate::cli::{Ended, Running, program, run};
use crate::harness::{Cluster, QUICK_ELECTIONS, TIMEOUT, free_port};
use crate::observe::file_names;

fn save(cluster: &Cluster, id: u64, file: &Path, flags: &[&str]) -> Ended {
    run(cluster.kv_at(&[id], &["snapshot", "save", "--json"]).arg(file).args(flags))
}

fn status(file: &Path) -> Ended {
    run(program(file.parent().unwrap()).args(["snapshot", "status", "--json"]).arg(file))
}

pub fn restore(file: &Path, data_dir: &Path, engine: &str, id: u64) -> Ended {
    let mut command = program(file.parent().unwrap());
    command.args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(data_dir);
    run(command.args(["--engine", engine, "--id", &id.to_string()]))
}

/// Starts a new cluster from the file.
pub async fn start_restored(file: &Path, engine: &'static str, count: u64) -> Cluster {
    let mut cluster = Cluster::new(engine, count, &[]);
    for id in 1..=count {
        let output = restore(file, &cluster.data_dir(id), engine, id).ok();
        assert!(output.contains("--peer") && output.contains(engine), "{output}");
    }
    cluster.start_all().await;
    cluster
}

async fn check_keys(cluster: &Cluster, expected: &[(String, String)]) {
    for id in cluster.running() {
        for (key, value) in expected {
            assert_eq!(cluster.http_client(&[id]).get(key).await.unwrap().as_ref(), Some(value), "{key} at node {id}");
        }
    }
}

async fn a_backup_is_restored_with_the_other_engine_and_back(first: &'static str) {
    let second = if first == "raft" { "paxos" } else { "raft" };
    let directory = TempDir::new().unwrap();
    let (first_backup, second_backup) = (directory.path().join("first"), directory.path().join("second"));
    let old = Cluster::start(first, 3).await;
    let mut expected = Vec::new();
    for number in 0..20 {
        let (key, value) = (format!("key {number}"), format!("value {number}"));
        old.http_client(&[1 + number % 3]).put(&key, &value).await.unwrap();
        expected.push((key, value));
    }
    let rewritten = old.http_client(&[1]).put("key 0", "value 0").await.unwrap();
    let (saved, found) = (save(&old, 2, &first_backup, &[]).json(), status(&first_backup).json());
    assert_eq!((&found["keys"], found["members"].as_array().unwrap().len()), (&Value::from(20), 3));
    for field in ["snapshot_index", "id", "bytes"] {
        assert_eq!(found[field], saved[field]);
    }
    assert_eq!(found["digest"], old.assert_same_tables().await);
    drop(old);

    let middle = start_restored(&first_backup, second, 3).await;
    check_keys(&middle, &expected).await;
    let again = middle.http_client(&[2]).put("key 0", "value 0").await.unwrap();
    assert_eq!(again.version, rewritten.version + 1);
    assert!(again.revision > rewritten.revision + NUMBERS_SKIPPED);
    middle.http_client(&[3]).put("new", "one").await.unwrap();
    expected.push(("new".into(), "one".into()));
    middle.assert_same_tables().await;
    assert!(save(&middle, 1, &second_backup, &[]).json()["snapshot_index"].as_u64() > saved["snapshot_index"].as_u64());
    drop(middle);

    let mut last = start_restored(&second_backup, first, 3).await;
    check_keys(&last, &expected).await;
    last.http_client(&[1]).put("new", "two").await.unwrap();
    last.kill_all();
    last.start_all().await;
    assert_eq!(last.http_client(&[2]).get("new").await.unwrap().as_deref(), Some("two"));
}

async fn clusters_from_one_backup_share_neither_their_id_nor_a_revision(engine: &'static str) {
    let directory = TempDir::new().unwrap();
    let (backup, old) = (directory.path().join("backup"), Cluster::start(engine, 1).await);
    let mut revision = old.http_client(&[1]).put("k", "saved").await.unwrap().revision;
    let mut ids = vec![old.wait_until_up(1).await.cluster_id];
    save(&old, 1, &backup, &[]).ok();
    drop(old);
    for count in [3, 1, 3] {
        let restored = start_restored(&backup, engine, count).await;
        restored.http_client(&[1]).put_until_ok("other", "v").await;
        let next = restored.http_client(&[count]).put("k", "new").await.unwrap().revision;
        let id = restored.wait_until_up(1).await.cluster_id;
        assert!(next > revision + 1000 && !ids.contains(&id), "revision {next} follows {revision}; {id}");
        restored.assert_same_tables().await;
        revision = next;
        ids.push(id);
    }
}

async fn a_deleted_value_leaves_the_backups_after_compact_and_defragment(engine: &'static str) {
    let cluster = Cluster::start(engine, 1).await;
    let secret: String = (0..60_000).map(|_| format!("{:016x}", rand::random::<u64>())).collect();
    let revision = cluster.http_client(&[1]).put("k", &secret).await.unwrap().revision;
    cluster.output_of("del k");
    let backup_bytes =
        |name: &str| save(&cluster, 1, &cluster.directory.path().join(name), &[]).json()["bytes"].as_u64();
    let before = backup_bytes("before").unwrap();
    run(&mut cluster.kv(&["compact", "1000"])).fails(1, &["has not reached this revision"]);
    for line in ["compact", "compact", "compact 1"] {
        assert!(cluster.output_of(line).contains(&format!("before revision {} ", revision + 1)), "{line}");
    }
    cluster.output_of("defragment");
    assert!(backup_bytes("after").unwrap() < before / 10);
}

tests!(
    each_engine: [
        a_deleted_value_leaves_the_backups_after_compact_and_defragment,
        a_backup_is_restored_with_the_other_engine_and_back,
        clusters_from_one_backup_share_neither_their_id_nor_a_revision,
    ],
);

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_not_overwritten_and_a_damaged_one_is_rejected() {
    let directory = TempDir::new().unwrap();
    let (backup, target) = (directory.path().join("backup"), directory.path().join("node"));
    let cluster = Cluster::start("raft", 1).await;
    a_download_has_the_requested_snapshot(&cluster).await;
    save(&cluster, 1, &backup, &[]).ok();
    let whole = fs::read(&backup).unwrap();
    save(&cluster, 1, &backup, &[]).fails(1, &["choose another name"]);
    assert!(fs::read(&backup).unwrap() == whole, "the backup was changed");
    restore(&backup, &cluster.data_dir(1), "raft", 1).fails(1, &["exists and is not empty"]);
    drop(cluster);
    let alone = start_restored(&backup, "paxos", 1).await;
    assert_eq!(alone.http_client(&[1]).get("k").await.unwrap().as_deref(), Some("v"));

    let mut flipped = whole.clone();
    flipped[whole.len() * 3 / 4] ^= 1;
    for (contents, why) in [
        (&flipped[..], "does not match"),
        (&whole[..whole.len() - 1], "ends within"),
        (b"something else altogether", "does not begin with the magic bytes"),
    ] {
        fs::write(&backup, contents).unwrap();
        status(&backup).fails(1, &[why, "backup"]);
        restore(&backup, &target, "paxos", 1).fails(1, &[why]);
        assert_eq!(file_names(directory.path()), ["backup"]);
    }
    status(&directory.path().join("missing")).fails(1, &["missing"]);
    let unused = format!("127.0.0.1:{}", free_port());
    let mut command = program(directory.path());
    command.args(["snapshot", "save", "--endpoints", &unused]).arg(directory.path().join("nothing"));
    run(&mut command).fails(1, &["no endpoint could be reached"]);
    assert_eq!(file_names(directory.path()), ["backup"], "a failed command left files");
}

async fn a_download_has_the_requested_snapshot(cluster: &Cluster) {
    let client = HttpClient::new([cluster.http(1)]).unwrap();
    let missing = client.download_snapshot("7", TIMEOUT).await.unwrap_err();
    assert_eq!(missing.code(), Some(ErrorCode::NotFound), "{missing}");
    cluster.http_client(&[1]).put("k", "v").await.unwrap();
    let taken = client.take_snapshot(Consistency::Linearizable, TIMEOUT).await.unwrap();
    let mut download = client.download_snapshot(&taken.id, TIMEOUT).await.unwrap();
    let mut received = Vec::new();
    while let Some(piece) = download.next().await.unwrap() {
        received.extend_from_slice(&piece);
    }
    let found = storage_rocks::check_export(&received[..]).unwrap();
    assert_eq!((found.position.index.0, found.bytes()), (taken.snapshot_index, taken.bytes));
    let misspelt = client.download_snapshot("newest", TIMEOUT).await.unwrap_err();
    assert_eq!(misspelt.code(), Some(ErrorCode::BadInput), "{misspelt}");
}

/// Every file and directory at or below `path` that other users can access.
fn accessible_to_others(path: &Path) -> Vec<PathBuf> {
    let found = fs::metadata(path).unwrap();
    let below = if found.is_dir() { file_names(path) } else { Vec::new() };
    let mut accessible: Vec<PathBuf> = below.iter().flat_map(|name| accessible_to_others(&path.join(name))).collect();
    accessible.extend((found.permissions().mode() & 0o077 != 0).then(|| path.to_owned()));
    accessible
}

#[tokio::test(flavor = "multi_thread")]
async fn only_their_owner_can_read_data_and_backups() {
    let directory = TempDir::new().unwrap();
    let (backup, restored) = (directory.path().join("backup"), directory.path().join("restored"));
    let mut cluster = Cluster::start("raft", 1).await;
    save(&cluster, 1, &backup, &[]).ok();
    restore(&backup, &restored, "raft", 1).ok();
    cluster.kill(1);
    for path in [&backup, &restored, &cluster.data_dir(1)] {
        assert_eq!(accessible_to_others(path), [""; 0].map(PathBuf::from));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_restored_from_different_snapshots_form_no_cluster() {
    let directory = TempDir::new().unwrap();
    let (earlier, later) = (directory.path().join("earlier"), directory.path().join("later"));
    let source = Cluster::start("raft", 1).await;
    for (value, file) in [("1", &earlier), ("2", &later)] {
        source.http_client(&[1]).put("k", value).await.unwrap();
        save(&source, 1, file, &[]).ok();
    }
    drop(source);

    let mut cluster = Cluster::new("paxos", 3, &[]);
    for (id, backup) in [(1, &later), (2, &later), (3, &earlier)] {
        restore(backup, &cluster.data_dir(id), "paxos", id).ok();
    }
    cluster.run_all();
    for id in 1..=3 {
        cluster.logged(id, "from the same snapshot").await;
    }
    assert!((1..=3).all(|id| !cluster.log_of(id).contains("cluster bootstrapped")));

    // No node belongs to a cluster yet, so it is enough to restore that node again.
    cluster.kill(3);
    fs::remove_dir_all(cluster.data_dir(3)).unwrap();
    restore(&later, &cluster.data_dir(3), "paxos", 3).ok();
    cluster.start_all().await;
    assert_eq!(cluster.http_client(&[3]).get("k").await.unwrap().as_deref(), Some("2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_quorum_can_save_a_stale_backup() {
    let directory = TempDir::new().unwrap();
    let backup = directory.path().join("backup");
    let flags = [&QUICK_ELECTIONS[..], &["--request-timeout-ms", "500"]].concat();
    let mut cluster = Cluster::start_with("paxos", 3, &flags).await;
    cluster.http_client(&[1]).put("k", "v").await.unwrap();
    cluster.assert_same_tables().await;
    cluster.kill(2);
    cluster.kill(3);
    save(&cluster, 1, &backup, &[]).fails(1, &[]);
    assert!(file_names(directory.path()).is_empty(), "a failed command left files");
    save(&cluster, 1, &backup, &["--stale"]).ok();
    assert_eq!(status(&backup).json()["keys"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_keeps_the_newest_backups() {
    let cluster = Cluster::start("raft", 1).await;
    cluster.http_client(&[1]).put("k", "v").await.unwrap();
    let directory = cluster.directory.path().join("backups");
    for wrong in [&["--keep", "2"][..], &["--every", "5"], &["--every", "1h", "--keep", "0"]] {
        save(&cluster, 1, &directory, wrong).fails(2, &[]);
    }
    let mut command = cluster.kv(&["snapshot", "save", "--every", "100ms", "--keep", "2"]);
    let mut schedule = Running::start(command.arg(&directory));
    let lines = [(); 3].map(|()| schedule.line());
    let second = run(&mut command);
    assert_eq!(schedule.interrupt(), Some(0));
    second.fails(1, &["another process"]);
    assert!(lines[2].contains("backup-000003-"), "{lines:?}");
    let names = file_names(&directory);
    assert!(names.len() == 2 && !names[0].starts_with("backup-000001-"), "{names:?}");
    assert!(names.iter().all(|name| status(&directory.join(name)).json()["keys"] == 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_keeps_and_reports_the_backups_of_an_earlier_cluster() {
    let root = TempDir::new().unwrap();
    let (directory, log) = (root.path().join("backups"), root.path().join("log"));
    let good = directory.join("backup-000001-20260301T120000Z.snap");
    fs::create_dir(&directory).unwrap();
    let earlier = Cluster::start("raft", 1).await;
    earlier.http_client(&[1]).put("k", "v").await.unwrap();
    save(&earlier, 1, &good, &[]).ok();
    let earlier_id = earlier.wait_until_up(1).await.cluster_id;
    drop(earlier);

    let empty = Cluster::start("raft", 1).await;
    let mut command = empty.kv(&["snapshot", "save", "--every", "100ms", "--keep", "1"]);
    let mut schedule = Running::start(command.arg(&directory).stderr(fs::File::create(&log).unwrap()));
    let lines = [(); 3].map(|()| schedule.line());
    assert_eq!(schedule.interrupt(), Some(0));
    assert!(lines[2].contains("backup-000004-"), "{lines:?}");
    assert_eq!(file_names(&directory).len(), 2, "each cluster has one backup");
    let found = status(&good).json();
    assert_eq!((&found["keys"], &found["cluster_id"]), (&Value::from(1), &Value::from(earlier_id)));
    let reported = fs::read_to_string(&log).unwrap();
    assert!(reported.contains("backup-000001-") && reported.contains("until you remove them"), "{reported}");
}

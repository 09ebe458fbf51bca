//! Snapshots on full or damaged disks, and nodes that crash during a transfer. A node never installs a part of a snapshot,
//! and logs the reason of a failure.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use kv_client::HttpError;
use power_loss::UnsyncedData;

use crate::harness::{QUICK_ELECTIONS, wait_for};
use crate::observe::{Mark, data_files, file_names, log_field};
use crate::power_cluster::PowerCluster;
use crate::snapshot_test::{SnapshotTest, Step, flip_bit};
use crate::writers::{Writers, check};

async fn a_full_disk_fails_only_the_snapshot(engine: &'static str) {
    let mut test = SnapshotTest::start(engine).await;
    a_full_disk_fails_a_snapshot(&mut test).await;
    a_follower_with_a_full_disk_rejects_a_snapshot(&mut test).await;
    test.finish().await;
}

async fn a_full_disk_fails_a_snapshot(test: &mut SnapshotTest) {
    test.write_and_take_snapshots().await;
    let id = test.others()[0];
    let client = test.cluster.http_client(&[id]);
    let (before, mark) = (file_names(&test.snapshot_dir(id)), test.cluster.mark(id));
    test.cluster.disks[&id].fill_beneath(&test.snapshot_dir(id)).unwrap();
    for attempt in 0..3 {
        client.put("k", &format!("while the disk is full, {attempt}")).await.unwrap();
        let error = client.snapshot().await.unwrap_err();
        assert!(matches!(error, HttpError::Api { .. }), "{error:?}");
        assert!(error.to_string().contains("No space left on device"), "{error}");
    }
    let logged = test.cluster.line(&[mark], "snapshot not taken").await;
    assert!(logged.contains("No space left on device"), "{logged}");
    let index = test.cluster.wait_until_up(id).await.snapshot_index;
    assert_eq!(file_names(&test.snapshot_dir(id)), before, "only the old snapshots are there");
    test.cluster.disks[&id].free_capacity().unwrap();
    assert!(client.snapshot().await.unwrap() > index);
}

async fn a_follower_with_a_full_disk_rejects_a_snapshot(test: &mut SnapshotTest) {
    test.leave_follower_behind().await;
    let follower = test.follower;
    let incoming = test.snapshot_dir(follower).join("incoming");
    test.cluster.disks[&follower].fill_beneath(&incoming).unwrap();
    let old = test.cluster.inspect(follower);
    let mark = test.start_follower();
    // The second rejection shows that the leader retries.
    for _ in 0..2 {
        let from = test.marks_of_others();
        let line = test.cluster.line(&from, "snapshot rejected").await;
        assert!(line.contains("No space left on device"), "{line}");
    }
    assert!(file_names(&incoming).is_empty(), "the rejected files are removed");
    let status = test.cluster.wait_until_up(follower).await;
    assert!(status.applied_index <= old["commit_index"].as_u64().unwrap() + 1, "the state has changed: {status:?}");
    assert!(!test.cluster.lines_since(mark).iter().any(|line| line.contains("snapshot installed")));
    assert!(!test.cluster.has_exited(follower));
    test.cluster.disks[&follower].free_capacity().unwrap();
    test.follower_catches_up().await;
}

async fn a_damaged_snapshot_is_never_installed(engine: &'static str) {
    let mut test = SnapshotTest::start(engine).await;
    the_sender_detects_damage_on_its_disk(&mut test).await;
    the_receiver_detects_damage_in_transit(&mut test).await;
    for round in 0.. {
        assert!(round < ROUNDS_MAX, "no transfer is continued after a restart");
        if a_restarted_receiver_detects_damage_to_received_files(&mut test).await {
            break;
        }
    }
    test.finish().await;
}

/// Replaces a hard link by a copy, so that damage to the snapshot leaves the tables alone.
fn replace_link_by_copy(path: &Path) {
    let copy = path.with_extension("copy");
    fs::copy(path, &copy).unwrap();
    fs::rename(copy, path).unwrap();
}

fn names_data_file(line: &str) -> bool {
    line.contains(".sst") || line.contains(".blob")
}

/// Waits for a line with these words, and asserts that it names the damaged file.
async fn damage_is_logged(test: &SnapshotTest, marks: &[Mark], words: &str) {
    let line = test.cluster.line(marks, words).await;
    assert!(names_data_file(&line) && line.contains("does not match its checksum"), "{line}");
}

/// All files of a snapshot are damaged before they are sent. The node takes and sends another one.
async fn the_sender_detects_damage_on_its_disk(test: &mut SnapshotTest) {
    test.leave_follower_behind().await;
    let files: Vec<PathBuf> = test.others().iter().flat_map(|id| data_files(&test.snapshot_dir(*id))).collect();
    files.iter().for_each(|path| replace_link_by_copy(path));
    let marks = test.marks_of_others();
    test.start_follower();
    test.wait_for_step(Step::new("sending a snapshot", 0.0), &marks).await.expect("a snapshot is sent");
    files.iter().filter(|path| path.exists()).for_each(|path| flip_bit(path, 100));
    damage_is_logged(test, &marks, "a snapshot was damaged on the disk").await;
    test.follower_catches_up().await;
}

/// The large file of a snapshot that is sent last.
struct LastLargeFile {
    path: PathBuf,
    /// The bytes that are sent before it.
    start: u64,
    /// The bytes of the whole snapshot.
    total: u64,
}

impl LastLargeFile {
    /// So large that most of it is still to be sent after its first part.
    const BYTES_MIN: u64 = 900 << 10;

    fn of(snapshot: &Path) -> LastLargeFile {
        let (mut total, mut last) = (0, None);
        // The manifest is sent separately.
        for name in file_names(snapshot).into_iter().filter(|name| name != "manifest") {
            let path = snapshot.join(name);
            let bytes = fs::metadata(&path).unwrap().len();
            if bytes >= LastLargeFile::BYTES_MIN {
                last = Some((path, total));
            }
            total += bytes;
        }
        let (path, start) = last.expect("a snapshot has large files");
        LastLargeFile { path, start, total }
    }

    /// Whether this line says that a part of the file was sent. By then the sender has checked the file.
    fn is_begun_by(&self, line: &str) -> bool {
        line.contains("snapshot part sent")
            && log_field(line, "of") == Some(self.total)
            && log_field(line, "through") > Some(self.start)
    }
}

/// The end of a file is damaged after the sender has checked the file, and before the end is sent. The node takes and sends
/// another snapshot.
async fn the_receiver_detects_damage_in_transit(test: &mut SnapshotTest) {
    test.leave_follower_behind().await;
    let others = test.others();
    let snapshots = others.iter().flat_map(|id| data_files(&test.snapshot_dir(*id)));
    let snapshots: BTreeSet<PathBuf> = snapshots.map(|path| path.parent().unwrap().to_owned()).collect();
    let files: Vec<LastLargeFile> = snapshots.iter().map(|snapshot| LastLargeFile::of(snapshot)).collect();
    files.iter().for_each(|file| replace_link_by_copy(&file.path));
    let marks = test.marks_of_others();
    let mark = test.start_follower();
    let is_begun = |line: &str| files.iter().any(|file| file.is_begun_by(line));
    let (_, line) = test.cluster.find_line(&marks, is_begun, async || false).await.unwrap();
    files.iter().filter(|file| file.is_begun_by(&line)).for_each(|file| flip_bit(&file.path, 100));
    damage_is_logged(test, &[mark], "snapshot not installed").await;
    damage_is_logged(test, &marks, "snapshot rejected").await;
    test.follower_catches_up().await;
}

/// The receiver crashes with most of the snapshot on its disk, and the files are damaged before it restarts.
/// Returns false if another node has taken over the transfer, whose snapshot has none of these files.
async fn a_restarted_receiver_detects_damage_to_received_files(test: &mut SnapshotTest) -> bool {
    test.leave_follower_behind().await;
    let senders = test.marks_of_others();
    let mark = test.start_follower();
    test.wait_for_step(Step::new("snapshot part received", 0.7), &[mark]).await.expect("most of it arrives");
    let follower = test.follower;
    test.cluster.kill(follower);
    let mut received = data_files(&test.snapshot_dir(follower).join("incoming"));
    // The kill may have come right after the last file was created.
    received.retain(|path| fs::metadata(path).unwrap().len() > 100);
    assert!(received.len() > 1, "{received:?}");
    received.iter().for_each(|path| flip_bit(path, 100));
    let mark = test.start_follower();
    test.follower_catches_up().await;
    let has_logged = |mark: Mark, words| test.cluster.lines_since(mark).iter().any(|line| line.contains::<&str>(words));
    assert!(has_logged(mark, "replica::applier: snapshot installed"));
    let has_one_sender = senders.iter().filter(|mark| has_logged(**mark, "snapshot part sent")).count() == 1;
    let is_continued = has_one_sender || has_logged(mark, "does not match its checksum");
    if is_continued {
        damage_is_logged(test, &[mark], "does not match its checksum").await;
    }
    is_continued
}

const RECEIVING: [Step; 6] = [
    Step::new("receiving a snapshot", 0.0),
    Step::new("snapshot part received", 0.0),
    Step::new("snapshot part received", 0.5),
    Step::new("installing a snapshot", 0.0),
    Step::new("snapshot installed", 0.0),
    Step::new("log trimmed", 0.0),
];
/// A transfer may end before the test sees one of its steps. Then another transfer follows.
const ROUNDS_MAX: u64 = 6;

/// The receiver crashes at each of its steps, and the sender in the middle.
async fn a_follower_catches_up_although_sender_and_receiver_crash(engine: &'static str) {
    let mut test = SnapshotTest::start(engine).await;
    let mut steps = RECEIVING.to_vec();
    for round in 0.. {
        assert!(round < ROUNDS_MAX, "not seen: {steps:?}");
        test.leave_follower_behind().await;
        let mut mark = test.start_follower();
        for step in std::mem::take(&mut steps) {
            match test.wait_for_step(step, &[mark]).await {
                Some(receiver) => {
                    println!("{engine}, round {round}: the receiver crashes at {step:?}");
                    test.crash(receiver);
                    mark = test.start_follower();
                }
                None => steps.push(step),
            }
        }
        test.follower_catches_up().await;
        if steps.is_empty() {
            break;
        }
        // Crash at the last steps first: after a crash at an earlier step the transfer may be too short for them.
        steps.reverse();
    }
    test.leave_follower_behind().await;
    let marks = test.marks_of_others();
    test.start_follower();
    let sender = test.wait_for_step(Step::new("snapshot part sent", 0.3), &marks).await.expect("the transfer is seen");
    test.crash(sender);
    test.cluster.run(sender);
    test.follower_catches_up().await;
    test.finish().await;
}

tests!(raft: [a_full_disk_fails_only_the_snapshot]);

/// A node receives nothing before this sync. `power_loss.rs` tests crashes at the earlier ones.
const SYNCS_OF_A_START: u64 = 16;

/// A single node takes a snapshot every few entries, so most of its syncs belong to snapshots.
#[tokio::test(flavor = "multi_thread")]
async fn a_power_failure_while_taking_a_snapshot_loses_no_write() {
    const STARTS: u64 = 15;
    let flags = [&QUICK_ELECTIONS[..], &["--snapshot-entries", "20", "--log-tail-entries", "5"]].concat();
    let mut cluster = PowerCluster::start("paxos", 1, &flags).await;
    let writers = Writers::start(&cluster);
    writers.progress(200).await;
    let mut taken = 0;
    for start in 0..2 * STARTS {
        // On a busy machine, more of the counted syncs belong to the log, so the snapshots need more starts.
        if start >= STARTS && taken > STARTS {
            break;
        }
        if !cluster.running().is_empty() {
            cluster.kill(1);
        }
        cluster.lose_power(1, if start % 2 == 0 { UnsyncedData::Lost } else { UnsyncedData::Torn(start) });
        // The first start ends during its first snapshot, the last one after several.
        cluster.disks[&1].kill_at_sync(60 + 17 * start).unwrap();
        let mark = cluster.mark(1);
        cluster.run(1);
        cluster.wait_for_exit(1).await;
        taken += cluster.lines_since(mark).iter().filter(|line| line.contains("snapshot taken")).count() as u64;
    }
    cluster.lose_power(1, UnsyncedData::Lost);
    cluster.start_all().await;
    writers.progress(30).await;
    check(&cluster, &writers.finish().await).await;
    println!("{taken} snapshots");
    assert!(taken > STARTS, "only {taken} snapshots were taken: no power failure was during one");
}

mod long {
    use super::*;

    long_tests!(
        each_engine: [a_damaged_snapshot_is_never_installed, a_follower_catches_up_although_sender_and_receiver_crash],
    );

    /// Each start loses power one sync later than the previous one, until the snapshot is installed.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "make test-long runs it"]
    async fn a_follower_catches_up_after_power_failures_at_every_sync_of_a_transfer() {
        let mut test = SnapshotTest::start("raft").await;
        test.leave_follower_behind().await;
        test.stop_writers().await;
        let follower = test.follower;
        let pointer = test.cluster.data_dir(follower).join("live");
        let mut starts = 0;
        for sync in SYNCS_OF_A_START.. {
            test.cluster.disks[&follower].kill_at_sync(sync).unwrap();
            let mark = test.start_follower();
            let installed = Step::new("replica::applier: snapshot installed", 0.0);
            let has_exited = wait_for("the node exits or installs the snapshot", async || {
                if test.cluster.has_exited(follower) {
                    return Some(true);
                }
                test.cluster.lines_since(mark).iter().any(|line| installed.matches(line)).then_some(false)
            })
            .await;
            starts += 1;
            test.crash(follower);
            if !has_exited || pointer.exists() {
                break;
            }
        }
        println!("the snapshot was installed at start {starts}");
        assert!(starts > 5, "{starts} starts are too few for a transfer and an installation");
        test.start_follower();
        test.follower_catches_up().await;
        test.finish().await;
    }
}

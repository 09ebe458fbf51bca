//! A cluster with a lagging follower that needs a snapshot, for tests that disturb the transfer.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use consensus_api::SeededRandom;
use power_loss::UnsyncedData;

use crate::harness::{Cluster, POLL, wait_for};
use crate::observe::{Mark, log_field};
use crate::power_cluster::PowerCluster;
use crate::quota::gauge;
use crate::writers::{Journal, Writers, check};

const ELECTION_TIMEOUT_MS: u64 = 300;
const VALUES: u64 = 48;
const VALUE_BYTES: usize = 64 << 10;

impl Cluster {
    /// Makes a node with `--log-tail-entries 0` trim all that it has applied. One snapshot may not suffice, because the log is
    /// kept for a peer that was catching up at its last report.
    pub async fn trim_log(&self, id: u64) {
        let client = self.http_client(&[id]);
        let index = wait_for("a snapshot", async || client.snapshot().await.ok()).await;
        wait_for("a trim", async || {
            client.snapshot().await.ok()?;
            (gauge(self, id, "quorate_trimmed_index") >= index).then_some(())
        })
        .await;
    }
}

/// Three nodes that take half a second to send a snapshot of at least 3 MiB, and log every step.
pub struct SnapshotTest {
    pub cluster: PowerCluster,
    /// The lagging follower.
    pub follower: u64,
    writers: Option<Writers>,
    journals: Vec<Journal>,
    rounds: u64,
    crashes: u64,
}

/// A step of a transfer, as the log shows it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Step {
    message: &'static str,
    /// The least transferred share of the snapshot, from 0 to 1. Applies to messages that report their progress.
    progress: f64,
}

impl Step {
    pub const fn new(message: &'static str, progress: f64) -> Step {
        Step { message, progress }
    }

    pub fn matches(self, line: &str) -> bool {
        let progress = || Some(log_field(line, "through")? as f64 / log_field(line, "of")? as f64);
        line.contains(self.message) && progress().unwrap_or(1.0) >= self.progress
    }
}

impl SnapshotTest {
    pub async fn start(engine: &'static str) -> SnapshotTest {
        let timeout = ELECTION_TIMEOUT_MS.to_string();
        let quick = ["--election-timeout-ms", &timeout, "--snapshot-entries", "3000", "--log-tail-entries", "10"];
        let slow = ["--snapshot-bytes-per-second", "6000000", "--log-level", "info,replica=trace"];
        let cluster = PowerCluster::start(engine, 3, &[&quick[..], &slow].concat()).await;
        let follower = cluster.others(cluster.leader().await)[0];
        let writers = Some(Writers::start_with_pause(&cluster, Journal::new_all(), 4 * POLL));
        SnapshotTest { cluster, follower, writers, journals: Vec::new(), rounds: 0, crashes: 0 }
    }

    /// The nodes except the lagging follower.
    pub fn others(&self) -> Vec<u64> {
        self.cluster.nodes.keys().copied().filter(|id| *id != self.follower).collect()
    }

    pub fn marks_of_others(&self) -> Vec<Mark> {
        self.others().into_iter().map(|id| self.cluster.mark(id)).collect()
    }

    pub fn snapshot_dir(&self, id: u64) -> PathBuf {
        self.cluster.data_dir(id).join("snapshots")
    }

    /// Stops the follower until the others have trimmed the entries that it needs, and have some MiB of new data.
    pub async fn leave_follower_behind(&mut self) {
        // A leader keeps the log for a peer that it has replicated to recently. A restart ends that.
        self.cluster.kill_all();
        for id in self.others() {
            self.cluster.run(id);
        }
        self.cluster.ensure_leader().await;
        // For one election timeout a new leader takes every peer to be active. If it trimmed its log in that time, it
        // would offer a snapshot to the stopped follower, and the test would miss the start of the transfer.
        tokio::time::sleep(2 * Duration::from_millis(ELECTION_TIMEOUT_MS)).await;
        self.write_and_take_snapshots().await;
    }

    /// Overwrites all values, and takes snapshots at the other nodes.
    pub async fn write_and_take_snapshots(&mut self) {
        self.rounds += 1;
        let others = self.others();
        let client = self.cluster.http_client(&others);
        // Three parts with a snapshot after each, so that there are several large files.
        for part in 0..3 {
            for value in (0..VALUES).filter(|value| value % 3 == part) {
                client.put_until_ok(&format!("large-{value}"), &random_text(self.rounds * VALUES + value)).await;
            }
            for id in &others {
                self.cluster.http_client(&[*id]).snapshot().await.unwrap();
            }
        }
    }

    /// Returns the end of the follower's log before the start.
    pub fn start_follower(&mut self) -> Mark {
        let mark = self.cluster.mark(self.follower);
        self.cluster.run(self.follower);
        mark
    }

    /// `kill -9`. In two of three cases the node loses its unsynced data as well.
    pub fn crash(&mut self, id: u64) {
        self.cluster.kill(id);
        self.crashes += 1;
        match self.crashes % 3 {
            0 => {}
            1 => drop(self.cluster.lose_power(id, UnsyncedData::Lost)),
            _ => drop(self.cluster.lose_power(id, UnsyncedData::Torn(self.crashes))),
        }
    }

    /// Waits until one of these logs shows the step, and returns the node; `None` if the follower catches up first.
    pub async fn wait_for_step(&self, step: Step, marks: &[Mark]) -> Option<u64> {
        let goal = self.snapshot_index().await;
        let is_caught_up =
            async || self.cluster.status(self.follower).await.is_some_and(|status| status.applied_index >= goal);
        self.cluster.find_line(marks, |line| step.matches(line), is_caught_up).await.map(|(id, _)| id)
    }

    /// Waits until the follower has applied everything that the others' snapshots cover.
    pub async fn follower_catches_up(&self) {
        let goal = self.snapshot_index().await;
        self.cluster.wait_for_status(self.follower, "the follower catches up", |it| it.applied_index >= goal).await;
    }

    /// The highest snapshot index of the other nodes.
    async fn snapshot_index(&self) -> u64 {
        let mut highest = 0;
        for id in self.others() {
            highest = highest.max(self.cluster.wait_until_up(id).await.snapshot_index);
        }
        highest
    }

    pub async fn stop_writers(&mut self) {
        if let Some(writers) = self.writers.take() {
            writers.progress(30).await;
            self.journals = writers.finish().await;
        }
    }

    /// Asserts that no acknowledged write was lost, and that all nodes have the same tables.
    pub async fn finish(mut self) {
        self.stop_writers().await;
        check(&self.cluster, &self.journals).await;
    }
}

/// Flips a bit in place, `from_end` bytes before the end of the file.
pub fn flip_bit(path: &Path, from_end: u64) {
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let offset = file.metadata().unwrap().len() - from_end;
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 0x10], offset).unwrap();
}

/// Text that cannot be compressed much.
fn random_text(seed: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let mut random = SeededRandom::new(seed);
    (0..VALUE_BYTES).map(|_| char::from(LETTERS[random.below(64) as usize])).collect()
}

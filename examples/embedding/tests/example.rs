//! Runs each example as three processes, and compares the counter with its listing in the documentation.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod common;

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use crate::common::{unique_address, within_limit};

#[test]
fn the_document_lists_the_whole_example_in_at_most_40_lines() {
    let (source, document) = (include_str!("../src/main.rs"), include_str!("../../../docs/tutorials/embed.md"));
    assert!(document.contains(&format!("```rust\n{source}```\n")), "copy src/main.rs into the tutorial");
    assert!(source.lines().count() <= 40);
    assert!(include_str!("../src/bin/accounts.rs").lines().count() < 150);
}

struct Process {
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
}

struct Processes {
    /// Whether the processes run the example `accounts`. Its sum is one account's balance.
    is_on_disk: bool,
    transfers: u64,
    engine: &'static str,
    addresses: [String; 3],
    running: [Option<Process>; 3],
    /// The possible sums: every acknowledged command counts, and a failed command may count.
    sum: RangeInclusive<i64>,
    root: TempDir,
}

impl Processes {
    fn new(engine: &'static str, is_on_disk: bool) -> Processes {
        let (addresses, root) = (std::array::from_fn(|_| unique_address()), tempfile::tempdir().unwrap());
        Processes { is_on_disk, transfers: 0, engine, addresses, running: Default::default(), sum: 0..=0, root }
    }

    fn directory(&self, id: usize) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    fn start(&mut self, id: usize) {
        let program = if self.is_on_disk { env!("CARGO_BIN_EXE_accounts") } else { env!("CARGO_BIN_EXE_embedding") };
        self.start_program(id, program.as_ref());
    }

    fn start_program(&mut self, id: usize, program: &Path) {
        let mut command = Command::new(program);
        command.args([self.engine, &id.to_string()]).arg(self.directory(id)).args(&self.addresses);
        command.env("XDG_STATE_HOME", self.root.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap()).lines();
        self.running[id - 1] = Some(Process { child, output });
    }

    /// Sends SIGKILL, and waits for the exit.
    async fn kill(&mut self, id: usize) {
        self.running[id - 1].take().unwrap().child.kill().await.unwrap();
    }

    /// Sends a line, and returns the sum in the response, or `None` after an error.
    async fn request(&mut self, id: usize, line: &str) -> Option<i64> {
        self.transfers += 1;
        let line = match (self.is_on_disk, line) {
            (false, _) => line.to_owned(),
            (true, "") => "balance alice".to_owned(),
            (true, _) => format!("transfer {} bank alice {line}", self.transfers),
        };
        let Process { child, output } = self.running[id - 1].as_mut().unwrap();
        child.stdin.as_mut().unwrap().write_all(format!("{line}\n").as_bytes()).await.unwrap();
        let response = output.next_line().await.unwrap().expect("the process runs");
        assert!(!response.contains("has stopped"), "{response}");
        (!response.starts_with("error: ")).then(|| response.trim_start_matches("bank has -").parse().unwrap())
    }

    /// Checks a sum. Later sums must not be smaller.
    fn observe(&mut self, sum: i64) {
        assert!(self.sum.contains(&sum), "{sum} is not in {:?}", self.sum);
        self.sum = sum..=*self.sum.end();
    }

    /// Adds one, and repeats that until it is acknowledged.
    async fn increment(&mut self, id: usize) {
        loop {
            self.sum = *self.sum.start()..=self.sum.end() + 1;
            if let Some(sum) = self.request(id, "1").await {
                self.sum = self.sum.start() + 1..=*self.sum.end();
                return self.observe(sum);
            }
        }
    }

    async fn check_sum(&mut self, id: usize) {
        loop {
            if let Some(sum) = self.request(id, "").await {
                return self.observe(sum);
            }
        }
    }

    fn snapshots(&self, id: usize) -> usize {
        count_names(&self.directory(id).join("snapshots"), |name| u128::from_str_radix(name, 16).is_ok())
    }

    /// An installed snapshot becomes a new, numbered directory of tables; see docs/storage.md.
    fn has_installed_a_snapshot(&self, id: usize) -> bool {
        count_names(&self.directory(id), |name| name.starts_with("tables-")) > 0
    }
}

fn count_names(directory: &Path, matches: impl Fn(&str) -> bool) -> usize {
    let items = std::fs::read_dir(directory).into_iter().flatten();
    items.filter(|item| matches(item.as_ref().unwrap().file_name().to_str().unwrap())).count()
}

async fn kill_and_restart_nodes(engine: &'static str, is_on_disk: bool) {
    let mut nodes = Processes::new(engine, is_on_disk);
    (1..=3).for_each(|id| nodes.start(id));
    for id in 1..=3 {
        nodes.increment(id).await;
    }

    // A node trims its log behind the first snapshot before it takes the second one.
    nodes.kill(3).await;
    while nodes.snapshots(1) < 2 || nodes.snapshots(2) < 2 {
        nodes.increment(1).await;
    }
    nodes.increment(2).await;
    assert!(!nodes.has_installed_a_snapshot(3));
    nodes.start(3);
    nodes.check_sum(3).await;
    assert!(nodes.has_installed_a_snapshot(3));

    // One of the three is the leader.
    for id in 1..=3 {
        nodes.kill(id).await;
        nodes.increment(id % 3 + 1).await;
        nodes.start(id);
        nodes.check_sum(id).await;
    }

    for id in 1..=3 {
        nodes.kill(id).await;
    }
    (1..=3).for_each(|id| nodes.start(id));
    for id in 1..=3 {
        nodes.check_sum(id).await;
    }

    // `wait` closes the input, and the node then shuts down.
    for process in nodes.running.iter_mut().flatten() {
        assert!(process.child.wait().await.unwrap().success());
    }
}

#[tokio::test]
async fn with_raft_the_sum_survives_kills_a_snapshot_and_a_restart_of_all_nodes() {
    for is_on_disk in [false, true] {
        within_limit(kill_and_restart_nodes("raft", is_on_disk)).await;
    }
}

#[tokio::test]
async fn with_paxos_the_sum_survives_kills_a_snapshot_and_a_restart_of_all_nodes() {
    for is_on_disk in [false, true] {
        within_limit(kill_and_restart_nodes("paxos", is_on_disk)).await;
    }
}

#[tokio::test]
async fn with_quepaxa_the_sum_survives_kills_a_snapshot_and_a_restart_of_all_nodes() {
    for is_on_disk in [false, true] {
        within_limit(kill_and_restart_nodes("quepaxa", is_on_disk)).await;
    }
}

/// The example `accounts` moves from the library of the previous release to this library. Its records stay on disk, so
/// this library must read and change what the previous library has written.
mod manual {
    use super::*;

    async fn increment_everywhere(nodes: &mut Processes) {
        for id in (1..=3).cycle().take(120) {
            nodes.increment(id).await;
        }
    }

    async fn upgrade_accounts(engine: &'static str) {
        let previous =
            std::env::var_os("PREVIOUS_ACCOUNTS").expect("set PREVIOUS_ACCOUNTS, or run 'make test-upgrade'");
        let mut nodes = Processes::new(engine, true);
        (1..=3).for_each(|id| nodes.start_program(id, previous.as_ref()));
        increment_everywhere(&mut nodes).await;
        for id in 1..=3 {
            nodes.kill(id).await;
        }
        (1..=3).for_each(|id| nodes.start(id));
        increment_everywhere(&mut nodes).await;
        for id in 1..=3 {
            nodes.check_sum(id).await;
        }
        // A node that has diverged ends with an error.
        for process in nodes.running.iter_mut().flatten() {
            assert!(process.child.wait().await.unwrap().success());
        }
    }

    #[tokio::test]
    #[ignore = "needs the previous build: make test-upgrade"]
    async fn upgrade_keeps_the_records_with_every_engine() {
        for engine in ["raft", "paxos", "quepaxa"] {
            within_limit(upgrade_accounts(engine)).await;
        }
    }
}

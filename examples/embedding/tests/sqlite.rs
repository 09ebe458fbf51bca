//! The example `sqlite` keeps every acknowledged row exactly once, as processes and in the test kit.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod common;
#[path = "../src/bin/sqlite/notes.rs"]
mod notes;

use std::collections::BTreeMap;
use std::process::Stdio;

use common::{unique_address, within_limit};
use notes::Notes;
use quorate::OwnDatabase;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

struct Processes {
    engine: &'static str,
    addresses: [String; 3],
    running: BTreeMap<u64, (Child, Lines<BufReader<ChildStdout>>)>,
    rows: u64,
    root: TempDir,
}

impl Processes {
    fn new(engine: &'static str, rows: u64) -> Processes {
        let (addresses, root) = (std::array::from_fn(|_| unique_address()), tempfile::tempdir().unwrap());
        Processes { engine, addresses, running: BTreeMap::new(), rows, root }
    }

    fn command(&self, id: u64, mode: &str, arguments: &[String]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_sqlite"));
        command.args([self.engine, &id.to_string(), &id.to_string(), mode]).args(arguments).current_dir(&self.root);
        command.env("XDG_STATE_HOME", self.root.path()).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        command
    }

    fn run(&mut self, id: u64, mode: &str, arguments: &[String]) {
        let mut child = self.command(id, mode, arguments).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap()).lines();
        self.running.insert(id, (child, output));
    }

    fn start(&mut self, id: u64) {
        self.run(id, "start", &self.addresses.clone());
    }

    async fn kill(&mut self, id: u64) {
        self.running.remove(&id).unwrap().0.kill().await.unwrap();
    }

    async fn send(&mut self, id: u64, line: &str) {
        let input = self.running.get_mut(&id).unwrap().0.stdin.as_mut().unwrap();
        input.write_all(format!("{line}\n").as_bytes()).await.unwrap();
    }

    async fn receive(&mut self, id: u64) -> String {
        self.running.get_mut(&id).unwrap().1.next_line().await.unwrap().expect("the process runs")
    }

    /// Repeats a request that has failed, as it may during an election.
    async fn request(&mut self, id: u64, line: &str) -> String {
        for _ in 0..8 {
            self.send(id, line).await;
            match self.receive(id).await {
                error if error.starts_with("error: ") => println!("node {id}: {error}"),
                response => return response,
            }
        }
        panic!("node {id} does not execute: {line}");
    }

    async fn add(&mut self, id: u64, count: u64) {
        for row in self.rows + 1..=self.rows + count {
            assert_eq!(self.request(id, &format!("add key-{row} {row}")).await, row.to_string());
        }
        self.rows += count;
    }

    async fn check(&mut self) {
        for id in Vec::from_iter(self.running.keys().copied()) {
            assert_eq!(self.request(id, "add key-1 again").await, "1");
            let counts = self.request(id, "select count(*) || ' ' || sum(text = id) from notes").await;
            assert_eq!(counts, format!("{0} {0}", self.rows));
        }
    }
}

async fn live_through_everything([first, second, third]: [&'static str; 3]) {
    let mut nodes = Processes::new(first, 0);
    (1..=3).for_each(|id| nodes.start(id));
    nodes.add(3, 5).await;
    nodes.kill(3).await;
    nodes.add(1, 250).await;
    nodes.start(3);
    nodes.check().await;

    nodes.send(1, "add key-256 256").await;
    for id in 1..=3 {
        nodes.kill(id).await;
    }
    (1..=3).for_each(|id| nodes.start(id));
    nodes.add(2, 5).await;

    nodes.run(4, "join", &[unique_address()]);
    let request = nodes.receive(4).await;
    let ticket = nodes.request(1, &request).await;
    nodes.send(4, &ticket).await;
    // The snapshot for the new node must not contain the commands that arrive while it is written.
    nodes.add(2, 300).await;
    for line in ["promote 4", "upgrade", "upgrade", &format!("switch {second}"), "backup file"] {
        nodes.add(4, 1).await;
        assert_eq!(nodes.request(3, line).await, "ok");
    }
    nodes.check().await;
    nodes.running.clear();

    let mut restored = Processes::new(third, nodes.rows);
    for id in 1..=3 {
        let file = nodes.root.path().join("file").display().to_string();
        assert!(restored.command(id, "restore", &[file]).status().await.unwrap().success());
        restored.start(id);
    }
    restored.add(1, 150).await;
    restored.check().await;
    std::fs::create_dir(restored.root.path().join("2/database/notes.copy")).unwrap();
    restored.add(2, 1).await;
    for (line, error) in [("backup file", "cannot copy the database"), ("backup 2/database/notes.db", "data directory")]
    {
        restored.send(2, line).await;
        assert!(restored.receive(2).await.contains(error));
    }
    assert_eq!(restored.request(2, "select max(size) from notes").await, "3");

    // The shutdown removes the copy in the tables, from which the node would otherwise restore its database.
    assert!(restored.running.remove(&3).unwrap().0.wait().await.unwrap().success());
    std::fs::remove_dir_all(restored.root.path().join("3/database")).unwrap();
    let errors = restored.command(3, "start", &restored.addresses).output().await.unwrap().stderr;
    assert!(String::from_utf8(errors).unwrap().contains("database was lost"));
}

#[tokio::test]
async fn with_raft_the_rows_survive_kills_a_new_member_an_upgrade_a_switch_and_a_restore() {
    within_limit(live_through_everything(["raft", "paxos", "quepaxa"])).await;
}

#[tokio::test]
async fn with_paxos_the_rows_survive_kills_a_new_member_an_upgrade_a_switch_and_a_restore() {
    within_limit(live_through_everything(["paxos", "quepaxa", "raft"])).await;
}

#[tokio::test]
async fn with_quepaxa_the_rows_survive_kills_a_new_member_an_upgrade_a_switch_and_a_restore() {
    within_limit(live_through_everything(["quepaxa", "raft", "paxos"])).await;
}

#[test]
fn the_simulation_runs_a_database_through_crashes_and_snapshots() {
    let command = |random: u64| notes::Command::Add("x".repeat(random as usize % 100));
    let coverage = quorate::testing::simulate(OwnDatabase::new(Notes::open), 0..6, command).unwrap();
    assert!(coverage.installed_snapshots > 0 && coverage.crashes > 0 && coverage.repeats > 0, "{coverage:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_snapshot_nor_a_restart_copies_the_database() {
    use quorate::ReplicatedLog;

    // A copy would fail, because a folder has the name of its file.
    let notes = OwnDatabase::new(|folder| {
        ["notes.copy", "notes.received"].iter().try_for_each(|name| std::fs::create_dir_all(folder.join(name)))?;
        Notes::open(folder)
    });
    let mut cluster = quorate::testing::Cluster::start(quorate::RAFT, 1, notes).await.unwrap();
    for row in 1..=3 {
        assert_eq!(cluster.node(1).propose(notes::Command::Add("a".into())).await, Ok(row));
        cluster.node(1).replica().snapshot().await.unwrap();
        cluster.stop(1).await.unwrap();
        cluster.restart(1).await.unwrap();
    }
}

/// A peer gets its snapshot in the same way as a backup.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_has_the_database_although_a_snapshot_without_it_has_the_same_index() {
    use quorate::{Builder, NodeId, RAFT, ReplicatedLog, Security};

    let root = tempfile::tempdir().unwrap();
    let [old, file, new] = ["old", "file", "new"].map(|name| root.path().join(name));
    let builder = || Builder::new(NodeId(1), RAFT, Security::Insecure).peers([(NodeId(1), unique_address())]);
    let node = builder().start(&old, OwnDatabase::new(Notes::open)).await.unwrap();
    node.propose(notes::Command::Add("a".into())).await.unwrap();
    node.replica().snapshot().await.unwrap();
    node.backup(&file).await.unwrap();
    node.shutdown().await.unwrap();

    builder().restore(&file, &new).await.unwrap();
    let node = builder().start(&new, OwnDatabase::new(Notes::open)).await.unwrap();
    assert_eq!(node.read(|notes| notes.query("select text from notes")).await.unwrap().unwrap(), "a");
    node.shutdown().await.unwrap();
}

#[test]
fn nothing_is_written_after_a_command_has_rolled_the_transaction_back() {
    use quorate::{Context, Database, DatabaseStateMachine};

    let folder = tempfile::tempdir().unwrap();
    let schema = "CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT UNIQUE ON CONFLICT ROLLBACK)";
    rusqlite::Connection::open(folder.path().join("notes.db")).unwrap().execute_batch(schema).unwrap();
    let mut notes = Notes::open(folder.path()).unwrap();
    notes.commit(&[]).unwrap();
    let context = Context::new(Default::default(), Default::default(), 1);
    let accepted = ["a", "a", "b"].map(|text| notes.apply(notes::Command::Add(text.into()), context).is_ok());
    assert_eq!(accepted, [true, false, false]);
    assert!(notes.commit(&[(b"applied", Some(b"3"))]).is_err());
    assert!(notes.metadata().unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founders_that_begin_with_different_rows_do_not_start() {
    use quorate::{Builder, Context, DatabaseStateMachine, NodeId, RAFT, StartError};

    let network = quorate::transport::MemoryNetwork::default();
    let start = |id, text: &'static str| {
        let notes = OwnDatabase::new(move |folder| {
            let (mut notes, context) = (Notes::open(folder)?, Context::new(Default::default(), Default::default(), 1));
            notes.apply(notes::Command::Add(text.into()), context).map(|_| notes)
        });
        let builder = Builder::new(NodeId(id), RAFT, std::sync::Arc::new(network.connect(NodeId(id))));
        builder.peers([(NodeId(1), "one:1"), (NodeId(2), "two:1")]).start(quorate::store::InMemory, notes)
    };
    let refused = tokio::try_join!(start(1, "a"), start(2, "b"));
    assert!(matches!(refused, Err(StartError::OtherInitialState { .. })));
}

//! Clients of the previous build and of this build, which run after an [upgrade](super::upgrade).
//!
//! The previous build's HTTP client runs in its command line, and its native client in its load generator.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Stdio};
use std::time::Duration;

use linearizability::{Outcome, read_history};
use local_cluster::{Access, Api, ApiWatch, Event, Write, program_at};
use tokio::task::JoinHandle;

use crate::harness::{Cluster, TIMEOUT, wait_for};
use crate::history_clients::{HistoryClients, check_history, count};

const NODES: [u64; 3] = [1, 2, 3];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The prefix of an eighth of the workload's keys.
const WATCHED: &str = "0-";
const LAST_KEY: &str = "0-last";

/// Clients of both builds that share their keys and one history, and watches of both builds.
pub struct MixedClients {
    pub history: HistoryClients,
    watches: Vec<JoinHandle<Vec<Event>>>,
}

impl MixedClients {
    /// Starts a client of each API of this build, and two command lines of the previous build.
    pub async fn start(cluster: &Cluster, previous: &Path) -> MixedClients {
        let this = Access::new(cluster, &NODES, REQUEST_TIMEOUT);
        let previous = this.with_program(previous);
        let mut clients = Vec::new();
        let kinds = Api::ALL.map(|api| (&this, api)).into_iter().chain([(&previous, Api::CommandLine); 2]);
        for (number, (access, api)) in (0..).zip(kinds) {
            clients.push(access.rotated(number).connect(api).await.unwrap().into());
        }
        let mut watches = Vec::new();
        for (access, api) in [(&this, Api::Native), (&this, Api::Http), (&previous, Api::CommandLine)] {
            let client = access.connect(api).await.unwrap();
            watches.push(tokio::spawn(async move { collect(client.watch(WATCHED, 1).await.unwrap()).await }));
        }
        MixedClients { history: HistoryClients::of(clients), watches }
    }

    /// Asserts that the history is linearizable, and that all watches have reported the same changes.
    pub async fn check(self, cluster: &Cluster) {
        let history = self.history.finish(cluster, &NODES).await;
        check_history(&format!("upgrade-{}", cluster.engine), &history);
        assert!(3 * count(&history, Outcome::Ok) > 2 * history.len(), "too many operations fail");

        let client = Access::new(cluster, &NODES, TIMEOUT).connect(Api::Native).await.unwrap();
        client.write(LAST_KEY, &Write::Put("last".into())).await.unwrap();
        let mut reports = Vec::new();
        for watch in self.watches {
            reports.push(tokio::time::timeout(TIMEOUT, watch).await.expect("a watch reports the last key").unwrap());
        }
        assert!(reports[0].len() > 10 && reports[0].is_sorted_by(|one, next| one.revision < next.revision));
        reports.iter().for_each(|report| assert_eq!(report, &reports[0]));
    }
}

async fn collect(mut watch: Box<dyn ApiWatch>) -> Vec<Event> {
    let mut events: Vec<Event> = Vec::new();
    while events.last().is_none_or(|event| event.key != LAST_KEY) {
        events.push(watch.next().await.unwrap());
    }
    events
}

/// A few seconds of reads and conditional writes by the native client of a program.
pub struct NativeLoad {
    child: Child,
    progress: BufReader<ChildStderr>,
    history: PathBuf,
}

impl NativeLoad {
    /// Returns once the load runs.
    pub fn start(cluster: &Cluster, program: &Path) -> NativeLoad {
        let history = cluster.directory.path().join("native-history");
        let mut command = program_at(program, cluster.directory.path());
        // With more operations in flight, most conditional writes after a pause would fail because of each other.
        command.args("bench --clients 4 --rate 100 --in-flight-max 4 --warmup 0 --duration 6".split(' '));
        command.args("--workload f --keys 64 --history-keys 64".split(' '));
        command.args(["--check", "--progress", "--endpoints", &NODES.map(|id| cluster.http(id)).join(",")]);
        command.arg("--history").arg(&history).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let (mut progress, mut line) = (BufReader::new(child.stderr.take().unwrap()), String::new());
        tokio::task::block_in_place(|| progress.read_line(&mut line)).unwrap();
        assert!(line.contains("ops/s"), "{line}");
        NativeLoad { child, progress, history }
    }

    /// Waits for the end of the load, and asserts that its history is linearizable.
    pub async fn check(mut self) {
        let status = wait_for("the load ends", async || self.child.try_wait().unwrap()).await;
        let mut output = String::new();
        self.progress.read_to_string(&mut output).unwrap();
        assert!(status.success(), "{output}");
        let history = read_history(BufReader::new(File::open(&self.history).unwrap())).unwrap();
        check_history("upgrade-native", &history);
        assert!(3 * count(&history, Outcome::Ok) > 2 * history.len(), "too many operations fail: {output}");
    }
}

impl Drop for NativeLoad {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

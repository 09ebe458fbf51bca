//! A job queue on three processes. Through kills, an overload, an engine switch, and an upgrade forwards and back, every
//! acknowledged job is finished exactly once. The upgrade follows `docs/embedding.md`.

#![allow(clippy::unwrap_used, clippy::expect_used)]

#[path = "../common/mod.rs"]
mod common;
mod manual {
    mod upgrade;
}

use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::common::{unique_address, within_limit};

const BUILDS: [&str; 2] = [env!("CARGO_BIN_EXE_jobs-1"), env!("CARGO_BIN_EXE_jobs-2")];
const PAUSE: Duration = Duration::from_millis(20);

type Response = Result<Value, String>;
type Request = (String, String, oneshot::Sender<Response>);

struct Queue {
    engine: Mutex<&'static str>,
    addresses: [String; 3],
    root: tempfile::TempDir,
    running: Mutex<HashMap<u64, (Child, mpsc::UnboundedSender<Request>)>>,
    next_key: AtomicU64,
    acknowledged: Mutex<BTreeSet<String>>,
}

impl Queue {
    fn new(engine: &'static str) -> Queue {
        Queue {
            engine: Mutex::new(engine),
            addresses: std::array::from_fn(|_| unique_address()),
            root: tempfile::tempdir().unwrap(),
            running: Mutex::default(),
            next_key: AtomicU64::new(0),
            acknowledged: Mutex::default(),
        }
    }

    fn start(&self, id: u64, version: usize) {
        self.start_program(id, BUILDS[version - 1].as_ref());
    }

    fn start_program(&self, id: u64, program: &Path) {
        let mut command = Command::new(program);
        let directory = self.root.path().join(id.to_string());
        command.args([*self.engine.lock().unwrap(), &id.to_string()]).arg(directory).args(&self.addresses);
        command.env("XDG_STATE_HOME", self.root.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let (mut input, mut output) =
            (child.stdin.take().unwrap(), BufReader::new(child.stdout.take().unwrap()).lines());
        let (sender, mut requests) = mpsc::unbounded_channel::<Request>();
        let waiting = Arc::new(Mutex::new(Some(HashMap::new())));
        let senders = waiting.clone();
        tokio::spawn(async move {
            while let Some((key, request, response)) = requests.recv().await {
                senders.lock().unwrap().as_mut().map(|senders| senders.insert(key.clone(), response));
                // The process may have been killed.
                let _ = input.write_all(format!("{key} {request}\n").as_bytes()).await;
            }
        });
        tokio::spawn(async move {
            while let Ok(Some(line)) = output.next_line().await {
                let (key, response) = line.split_once(' ').unwrap();
                let sender = waiting.lock().unwrap().as_mut().unwrap().remove(key).unwrap();
                let _ = sender.send(serde_json::from_str(response).unwrap());
            }
            waiting.lock().unwrap().take();
        });
        self.running.lock().unwrap().insert(id, (child, sender));
    }

    /// Closes the process's input, unless it is expected to exit by itself.
    async fn wait_for_exit(&self, id: u64, keeps_input: bool) -> Output {
        let (child, input) = self.running.lock().unwrap().remove(&id).unwrap();
        let _input = keeps_input.then_some(input);
        child.wait_with_output().await.unwrap()
    }

    async fn kill(&self, id: u64) {
        let (mut child, _input) = self.running.lock().unwrap().remove(&id).unwrap();
        assert_eq!(child.try_wait().unwrap(), None);
        child.kill().await.unwrap();
    }

    async fn shut_down(&self, id: u64) {
        let output = self.wait_for_exit(id, false).await;
        assert!(output.status.success(), "{output:?}");
    }

    /// Shuts a node down, starts another build, and waits until it serves a read.
    async fn replace(&self, id: u64, version: usize) {
        self.shut_down(id).await;
        self.start(id, version);
        self.ask(id, "state").await;
    }

    fn new_key(&self) -> String {
        self.next_key.fetch_add(1, Ordering::SeqCst).to_string()
    }

    async fn send(&self, id: u64, key: &str, request: &str) -> Response {
        let (sender, response) = oneshot::channel();
        let input = self.running.lock().unwrap().get(&id).map(|(_, input)| input.clone());
        input.ok_or("down")?.send((key.into(), request.into(), sender)).map_err(|_| "down")?;
        response.await.map_err(|_| "down")?
    }

    /// Repeats a request at one node until it succeeds.
    async fn ask(&self, id: u64, request: &str) -> Value {
        let key = self.new_key();
        loop {
            match self.send(id, &key, request).await {
                Ok(value) => return value,
                Err(error) => assert_ne!(error, "down", "{:?}", self.wait_for_exit(id, false).await),
            }
            sleep(PAUSE).await;
        }
    }

    async fn leader(&self) -> u64 {
        self.ask(1, "state").await;
        self.ask(1, "status").await["leader"].as_u64().unwrap_or(1)
    }

    /// Adds jobs until `is_done`. Repeats each job at the next node until it is acknowledged, and once more after that.
    async fn add_jobs(&self, is_done: &AtomicBool) {
        let mut ids = (1..=3).cycle();
        while !is_done.load(Ordering::SeqCst) {
            let (key, mut replies) = (self.new_key(), Vec::new());
            while replies.len() < 2 {
                replies.extend(self.send(ids.next().unwrap(), &key, &add(&key, 0)).await);
                sleep(PAUSE).await;
            }
            assert_eq!(replies[0], replies[1]);
            self.acknowledged.lock().unwrap().insert(key);
        }
    }

    /// Offers three times the capacity for four seconds. Each job is acknowledged or rejected.
    async fn overload(self: &Arc<Self>) {
        let (mut jobs, mut pace) = (JoinSet::new(), tokio::time::interval(Duration::from_micros(3333)));
        for id in (1..=3).cycle().take(1200) {
            pace.tick().await;
            let (queue, key) = (self.clone(), self.new_key());
            jobs.spawn(async move { queue.send(id, &key, &add(&key, 10)).await.map(|_| key) });
        }
        let outcomes = jobs.join_all().await;
        let errors =
            BTreeSet::from_iter(outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).map(String::as_str));
        assert_eq!(errors, ["not applied: too many requests in flight; retry in a second"].into());
        self.acknowledged.lock().unwrap().extend(outcomes.into_iter().flatten());
    }

    async fn upgrade_forwards_and_back(&self) {
        self.replace(1, 2).await;
        self.replace(2, 2).await;
        let error = self.send(1, &self.new_key(), "\"Archive\"").await.unwrap_err();
        assert!(error.contains("needs version 2"), "{error}");
        self.replace(3, 2).await;
        while self.ask(1, "status").await["version"] != 2 {
            sleep(PAUSE).await;
        }
        // No new command was proposed, so the first build still reads every directory.
        for version in [1, 2] {
            for id in 1..=3 {
                self.replace(id, version).await;
            }
        }
        self.ask(1, "\"Archive\"").await;

        self.kill(3).await;
        self.ask(2, "\"Archive\"").await;
        self.start(3, 1);
        let halted = self.wait_for_exit(3, true).await;
        assert!(String::from_utf8_lossy(&halted.stderr).contains("needs version 2 of the state machine"), "{halted:?}");
        self.start(3, 2);
    }

    async fn check_jobs(&self, id: u64) {
        let mut state = self.ask(id, "state").await;
        while state["waiting"] != json!({}) {
            sleep(PAUSE).await;
            state = self.ask(id, "state").await;
        }
        // The first build has no archive.
        let archived = state["archived"].as_array().into_iter().flatten().map(|job| &job[1]);
        let mut jobs: Vec<_> =
            archived.chain(state["finished"].as_array().unwrap()).map(|job| job.as_str().unwrap()).collect();
        jobs.sort_unstable();
        assert_eq!(jobs, Vec::from_iter(self.acknowledged.lock().unwrap().iter()));
    }
}

fn add(name: &str, apply_ms: u64) -> String {
    json!({ "Add": { "name": name, "apply_ms": apply_ms } }).to_string()
}

async fn every_job_is_finished_once(first: &'static str, second: &'static str) {
    let queue = Arc::new(Queue::new(first));
    (1..=3).for_each(|id| queue.start(id, 1));
    let is_done = AtomicBool::new(false);
    let faults = async {
        for _ in 0..3 {
            let leader = queue.leader().await;
            queue.kill(leader).await;
            queue.ask(leader % 3 + 1, "state").await;
            queue.start(leader, 1);
            queue.ask(leader, "state").await;
        }
        queue.overload().await;
        queue.ask(2, &format!("switch {second}")).await;
        for id in 1..=3 {
            queue.ask(id, "state").await;
            assert_eq!(queue.ask(id, "status").await["engine"], second);
        }
        *queue.engine.lock().unwrap() = second;
        queue.upgrade_forwards_and_back().await;
        is_done.store(true, Ordering::SeqCst);
    };
    tokio::join!(faults, queue.add_jobs(&is_done), queue.add_jobs(&is_done), queue.add_jobs(&is_done));
    for id in 1..=3 {
        queue.check_jobs(id).await;
    }
}

#[tokio::test]
async fn a_job_queue_survives_on_raft_and_then_paxos() {
    within_limit(every_job_is_finished_once("raft", "paxos")).await;
}

#[tokio::test]
async fn a_job_queue_survives_on_paxos_and_then_quepaxa() {
    within_limit(every_job_is_finished_once("paxos", "quepaxa")).await;
}

#[tokio::test]
async fn a_job_queue_survives_on_quepaxa_and_then_raft() {
    within_limit(every_job_is_finished_once("quepaxa", "raft")).await;
}

//! Clients that run a [`Workload`] in the background while a test injects faults, and the check of their history.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use consensus_api::SeededRandom;
use linearizability::{CheckResult, Limits, Model, Operation, Outcome, check_with_retry, write_history};
use local_cluster::{Access, Api, ApiClient, Worker, Workload};
use tokio::task::JoinHandle;

use crate::harness::{Cluster, TIMEOUT, wait_for};

/// The timeout is longer than an election, so that most operations succeed and some time out.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest random pause between two operations of a client.
const PAUSE_MS_MAX: u64 = 8;

pub struct HistoryClients {
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<()>>,
}

/// The state that the clients share with their test.
pub struct Shared {
    pub workload: Workload,
    stop: AtomicBool,
}

impl HistoryClients {
    /// Starts `count` native clients of these nodes.
    pub async fn start(cluster: &Cluster, count: u64, nodes: &[u64]) -> HistoryClients {
        HistoryClients::start_with(cluster, Api::Native, count, nodes).await
    }

    /// Starts `count` clients of this API. Each client tries the nodes in another order.
    pub async fn start_with(cluster: &Cluster, api: Api, count: u64, nodes: &[u64]) -> HistoryClients {
        let access = Access::new(cluster, nodes, REQUEST_TIMEOUT);
        let mut clients: Vec<Arc<dyn ApiClient>> = Vec::new();
        for number in 0..count {
            clients.push(access.rotated(number).connect(api).await.unwrap().into());
        }
        HistoryClients::of(clients)
    }

    /// Starts the workload on each of these clients.
    pub fn of(clients: Vec<Arc<dyn ApiClient>>) -> HistoryClients {
        let run = |number, shared| run_client(number, clients[number as usize].clone(), shared);
        HistoryClients::spawn(clients.len() as u64, run)
    }

    /// Starts `count` clients with their own choice of operations. `run` gets the number of each client.
    pub fn spawn<F: Future<Output = ()> + Send + 'static>(
        count: u64,
        run: impl Fn(u64, Arc<Shared>) -> F,
    ) -> HistoryClients {
        let shared = Arc::new(Shared { workload: Workload::new("", Instant::now()), stop: AtomicBool::new(false) });
        let tasks = (0..count).map(|number| tokio::spawn(run(number, shared.clone()))).collect();
        HistoryClients { shared, tasks }
    }

    /// Waits until this many more operations have ended.
    pub async fn progress(&self, more: usize) {
        let recorder = &self.shared.workload.recorder;
        let goal = recorder.count() + more;
        wait_for("operations end", async || (recorder.count() >= goal).then_some(())).await;
    }

    /// Waits until every client has called another operation that succeeds.
    pub async fn all_succeed(&self) {
        let recorder = &self.shared.workload.recorder;
        let now = recorder.now();
        let all = || recorder.clients_with_success(now).len() == self.tasks.len();
        wait_for("every client succeeds", async || all().then_some(())).await;
    }

    /// Stops the clients, reads every key once more through these nodes, and returns the history.
    pub async fn finish(self, cluster: &Cluster, nodes: &[u64]) -> Vec<Operation> {
        let reader = Access::new(cluster, nodes, TIMEOUT).connect(Api::Native).await.unwrap();
        self.shared.stop.store(true, Ordering::SeqCst);
        let (recorder, number) = (&self.shared.workload.recorder, self.tasks.len() as u64);
        for task in self.tasks {
            task.await.unwrap();
        }
        for key in recorder.keys() {
            recorder.read(&*reader, number, key, recorder.now()).await.unwrap();
        }
        recorder.take()
    }
}

impl Shared {
    /// Pauses, and returns a key and a unique value for the next operation. Returns `None` once the clients must stop.
    pub async fn next_input(&self, random: &mut SeededRandom) -> Option<(String, String)> {
        let pause = Duration::from_millis(random.below(PAUSE_MS_MAX));
        self.continues_after(pause).await.then(|| self.workload.next_input(random))
    }

    async fn continues_after(&self, pause: Duration) -> bool {
        tokio::time::sleep(pause).await;
        !self.stop.load(Ordering::SeqCst)
    }
}

async fn run_client(number: u64, client: Arc<dyn ApiClient>, shared: Arc<Shared>) {
    let mut worker = Worker::new(number);
    while shared.continues_after(worker.next_pause(PAUSE_MS_MAX)).await {
        worker.step(&shared.workload, &*client).await;
    }
}

/// Chooses one of these nodes for a fault. The leader has a higher probability than the others.
pub async fn choose_victim(cluster: &Cluster, nodes: &[u64], random: &mut SeededRandom) -> u64 {
    let chosen = nodes[random.below(nodes.len() as u64) as usize];
    let leader = cluster.status(chosen).await.and_then(|status| status.leader_id);
    leader.filter(|leader| nodes.contains(leader) && random.below(2) == 0).unwrap_or(chosen)
}

pub fn count(history: &[Operation], outcome: Outcome) -> usize {
    history.iter().filter(|operation| operation.outcome == outcome).count()
}

/// Asserts that the history is linearizable; writes it to a file if it is not.
pub fn check_history(name: &str, history: &[Operation]) {
    let [ok, failed, unknown] = [Outcome::Ok, Outcome::Fail, Outcome::Unknown].map(|outcome| count(history, outcome));
    println!("{name}: {ok} ok, {failed} failed, {unknown} unknown");
    let limits = Limits { time_max: Some(TIMEOUT), ..Limits::default() };
    match check_with_retry(history, Model::Kv, &limits) {
        CheckResult::Linearizable => {}
        other => {
            let file = std::env::temp_dir().join(format!("history-{name}.jsonl"));
            write_history(fs::File::create(&file).unwrap(), history).unwrap();
            panic!("{name}: {other:?}; the history is in {}", file.display());
        }
    }
}

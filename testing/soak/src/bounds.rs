//! Checks once a second that no node exceeds the limits of the [model](crate::live_data), and checks the lower limits of
//! an idle node at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kv_client::HttpClient;
use kv_client::protocol::Consistency;
use parking_lot::Mutex;
use procfs::process::Process;
use tokio::task::JoinSet;

use crate::BoxError;
use crate::cluster::Cluster;
use crate::faults::SERVICE_LIMIT;
use crate::findings::Findings;
use crate::live_data::{Amounts, LiveData};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which one of the nodes takes a backup.
const BACKUP_INTERVAL: Duration = Duration::from_secs(10);
/// The time after the last write within which a node must reach the limits of an idle node.
const IDLE_LIMIT: Duration = Duration::from_secs(60);

pub(crate) struct Bounds {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    data: Arc<Mutex<LiveData>>,
    findings: Arc<Findings>,
    nodes: Mutex<BTreeMap<u64, Node>>,
    /// The highest amounts of any node.
    peak: Mutex<Amounts>,
    /// The node and the amount of each finding, which is reported once.
    reported: Mutex<BTreeSet<(u64, &'static str)>>,
}

#[derive(Clone)]
struct Node {
    pid: Option<u32>,
    directory: PathBuf,
    client: HttpClient,
}

impl Bounds {
    pub(crate) fn start(
        cluster: &Cluster,
        data: Arc<Mutex<LiveData>>,
        findings: Arc<Findings>,
    ) -> Result<Bounds, BoxError> {
        let (nodes, peak, reported) = Default::default();
        let shared = Arc::new(Shared { data, findings, nodes, peak, reported });
        let mut bounds = Bounds { shared: shared.clone(), tasks: JoinSet::new() };
        bounds.follow(cluster)?;
        bounds.tasks.spawn(sample_processes(shared.clone()));
        bounds.tasks.spawn(sample_backups(shared));
        Ok(bounds)
    }

    /// Learns the current processes. The peak memory of a process includes the time before this call.
    pub(crate) fn follow(&self, cluster: &Cluster) -> Result<(), BoxError> {
        for id in cluster.members() {
            let (pid, directory) = (cluster.processes.pid(id), cluster.processes.data_dir(id));
            self.shared.nodes.lock().insert(id, Node { pid, directory, client: cluster.client(&[id])? });
        }
        Ok(())
    }

    /// Waits until the idle nodes have freed their garbage. Returns the lines of the summary.
    pub(crate) async fn finish(mut self) -> Vec<String> {
        self.tasks.shutdown().await;
        let (since, nodes) = (Instant::now(), self.shared.nodes.lock().clone());
        let (limits, idle_limits) = {
            let data = self.shared.data.lock();
            (data.limits(), data.limits_when_idle())
        };
        let mut idle = Amounts::default();
        for (id, node) in nodes {
            let amounts = loop {
                let backup_bytes = node.backup_bytes().await.unwrap_or(u64::MAX);
                let amounts = Amounts { backup_bytes, ..node.measure() };
                if exceeded(amounts, idle_limits).next().is_none() || since.elapsed() > IDLE_LIMIT {
                    break amounts;
                }
                tokio::time::sleep(5 * SAMPLE_INTERVAL).await;
            };
            for (_, problem) in exceeded(amounts, idle_limits) {
                self.shared.findings.add(format!("node {id} has {problem} {IDLE_LIMIT:?} after the last write"));
            }
            idle = idle.max(amounts);
        }
        let peak = *self.shared.peak.lock();
        vec![format!("at most {}", describe(peak, limits)), format!("when idle {}", describe(idle, idle_limits))]
    }
}

impl Shared {
    fn check(&self, id: u64, amounts: Amounts) {
        let mut peak = self.peak.lock();
        *peak = peak.max(amounts);
        for (name, problem) in exceeded(amounts, self.data.lock().limits()) {
            if self.reported.lock().insert((id, name)) {
                self.findings.add(format!("node {id} has {problem}"));
            }
        }
    }
}

impl Node {
    /// Returns all amounts but the size of a backup. A process that has exited uses nothing.
    fn measure(&self) -> Amounts {
        let process = self.pid.and_then(|pid| Process::new(pid.cast_signed()).ok());
        let memory_kb = process.as_ref().and_then(|process| process.status().ok()?.vmhwm).unwrap_or(0);
        let descriptors = process.and_then(|process| process.fd_count().ok()).unwrap_or(0) as u64;
        let mut files = BTreeMap::new();
        list_files(&self.directory, &mut files);
        let (directory_bytes, files) = (files.values().sum(), files.len() as u64);
        Amounts { memory_bytes: memory_kb << 10, directory_bytes, files, descriptors, backup_bytes: 0 }
    }

    async fn backup_bytes(&self) -> Option<u64> {
        Some(self.client.take_snapshot(Consistency::Stale, SERVICE_LIMIT).await.ok()?.bytes)
    }
}

async fn sample_processes(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let nodes = shared.nodes.lock().clone();
        nodes.into_iter().for_each(|(id, node)| shared.check(id, node.measure()));
    }
}

async fn sample_backups(shared: Arc<Shared>) {
    let nodes = shared.nodes.lock().clone();
    for (id, node) in nodes.iter().cycle() {
        tokio::time::sleep(BACKUP_INTERVAL).await;
        // A node with a fault may fail to take it.
        shared.check(*id, Amounts { backup_bytes: node.backup_bytes().await.unwrap_or(0), ..Amounts::default() });
    }
}

/// Adds the length of each file below a directory, by its inode. Files may disappear meanwhile.
fn list_files(directory: &Path, files: &mut BTreeMap<u64, u64>) {
    for item in fs::read_dir(directory).into_iter().flatten().flatten() {
        match item.metadata() {
            Ok(found) if found.is_dir() => list_files(&item.path(), files),
            Ok(found) => drop(files.insert(found.ino(), found.len())),
            Err(_) => {}
        }
    }
}

/// Returns the name and a description of each amount that is over its limit.
fn exceeded(amounts: Amounts, limits: Amounts) -> impl Iterator<Item = (&'static str, String)> {
    let over = amounts.named().into_iter().zip(limits.named()).filter(|((_, amount), (_, limit))| amount > limit);
    over.map(|((name, amount), (_, limit))| (name, format!("{amount} {name}, over the limit of {limit}")))
}

fn describe(amounts: Amounts, limits: Amounts) -> String {
    let pairs = amounts.named().into_iter().zip(limits.named());
    pairs.map(|((name, amount), (_, limit))| format!("{amount} of {limit} {name}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_linked_file_counts_once_and_an_amount_over_its_limit_is_named() {
        let directory = tempfile::TempDir::new().unwrap();
        fs::create_dir(directory.path().join("snapshot")).unwrap();
        fs::write(directory.path().join("table"), vec![0; 3 << 20]).unwrap();
        fs::hard_link(directory.path().join("table"), directory.path().join("snapshot/table")).unwrap();
        let client = HttpClient::new(["127.0.0.1:1"]).unwrap();
        let amounts = Node { pid: Some(std::process::id()), directory: directory.path().to_owned(), client }.measure();
        assert!(amounts.files == 1 && amounts.memory_bytes > 0 && amounts.descriptors >= 3);
        let problems: Vec<_> = exceeded(amounts, Amounts { directory_bytes: 2 << 20, ..amounts }).collect();
        assert_eq!(problems, [("MiB on disk", "3 MiB on disk, over the limit of 2".to_owned())]);
    }
}

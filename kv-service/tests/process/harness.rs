//! A [`LocalCluster`] for one test: it lives in a temporary directory, and every error fails the test.
//!
//! Tests poll the processes with [`wait_for`] and do not sleep for a fixed time. No start waits for an election timeout:
//! once all nodes respond, one of them is told to campaign.

use std::ops::{Deref, DerefMut};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::Method;
use kv_client::protocol::{
    ErrorCode, MemberAddedReply, MemberRequest, MembersReply, RoleReply, StatusReply, TransferReply,
};
use kv_client::{HttpClient, HttpError, ReadOptions, WriteOptions, Written};
use local_cluster::LocalCluster;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tempfile::TempDir;

use crate::cli::PROGRAM;

/// A test fails if it waits longer for anything.
pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const POLL: Duration = Duration::from_millis(5);

/// Flags for tests that wait for elections.
pub const QUICK_ELECTIONS: [&str; 4] = ["--election-timeout-ms", "200", "--heartbeat-interval-ms", "40"];

/// Polls until `probe` returns a value.
pub async fn wait_for<T>(what: &str, probe: impl AsyncFnMut() -> Option<T>) -> T {
    poll_every(POLL, what, probe).await
}

pub async fn poll_every<T>(interval: Duration, what: &str, mut probe: impl AsyncFnMut() -> Option<T>) -> T {
    let since = Instant::now();
    loop {
        if let Some(found) = probe().await {
            return found;
        }
        assert!(since.elapsed() < TIMEOUT, "timed out: {what}");
        tokio::time::sleep(interval).await;
    }
}

/// Returns a port that no other test gets.
pub fn free_port() -> u16 {
    local_cluster::free_port().unwrap()
}

/// A cluster in a temporary directory. If its test fails, it prints the end of each node's log.
pub struct Cluster {
    processes: LocalCluster,
    /// The engine with which the cluster is bootstrapped.
    pub engine: &'static str,
    pub directory: TempDir,
}

impl Deref for Cluster {
    type Target = LocalCluster;

    fn deref(&self) -> &LocalCluster {
        &self.processes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut LocalCluster {
        &mut self.processes
    }
}

impl Cluster {
    /// Starts `count` nodes and waits for a leader.
    pub async fn start(engine: &'static str, count: u64) -> Cluster {
        Cluster::start_with(engine, count, &[]).await
    }

    /// Starts `count` nodes with these additional flags, and waits for a leader.
    pub async fn start_with(engine: &'static str, count: u64, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::new(engine, count, flags);
        cluster.start_all().await;
        cluster
    }

    /// Creates a cluster whose nodes are stopped.
    pub fn new(engine: &'static str, count: u64, flags: &[&str]) -> Cluster {
        let directory = TempDir::new().unwrap();
        let mut processes = LocalCluster::new(PROGRAM.as_ref(), engine, count, directory.path()).unwrap();
        processes.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();

        // The nodes run as an operator would start them.
        processes.exit_with_parent = false;
        Cluster { processes, engine, directory }
    }

    /// Starts every stopped node, and returns the leader.
    pub async fn start_all(&mut self) -> u64 {
        let is_new = self.nodes.keys().all(|id| self.log_of(*id).is_empty());
        self.run_all();
        if is_new && self.engine == "quepaxa" {
            self.transfer_to_first_node().await
        } else {
            self.ensure_leader().await
        }
    }

    /// Makes the first node lead, as a campaign does with the other engines. A new QuePaxa cluster chooses a leader at
    /// once, and a campaign would race with that choice.
    async fn transfer_to_first_node(&self) -> u64 {
        let first = self.running()[0];
        for id in self.running() {
            self.wait_for_status(id, "a node knows the first leader", |status| status.leader_id.is_some()).await;
        }
        wait_for("the first node leads", async || self.http_client(&[first]).transfer(Some(first)).await.ok()).await;
        self.leader().await
    }

    /// Waits until the running nodes respond, makes the first one campaign if there is no leader, and returns the leader.
    pub async fn ensure_leader(&self) -> u64 {
        let mut has_leader = false;
        for id in self.running() {
            has_leader |= self.wait_until_up(id).await.leader_id.is_some();
        }
        if !has_leader {
            let first = self.running()[0];
            self.wait_for_status(first, "a node is connected to enough voters for an election", |status| {
                let connected = status.members.iter().filter(|member| member.voter && member.http.is_some());
                connected.count() >= status.quorums.election.size.max(status.quorums.write.size)
            })
            .await;
            self.http_client(&[first]).call::<Value>(Method::POST, "/v1/leader/campaign").await.unwrap();
        }
        self.leader().await
    }

    /// Makes the node with the longest log campaign, and returns the leader once all these nodes follow one of them. For
    /// tests whose election timeout is too long to wait for.
    pub async fn elect_one_of(&self, ids: &[u64]) -> u64 {
        let mut candidate = None;
        wait_for("the nodes elect one of them", async || {
            let mut all = Vec::new();
            for id in ids {
                all.push(self.status(*id).await?);
            }
            if let Some(leader) = all.iter().find_map(|status| status.leader_id.filter(|id| ids.contains(id))) {
                return all.iter().all(|status| status.leader_id == Some(leader)).then_some(leader);
            }
            // The choice changes if an entry of the old leader was still on its way.
            let best = all.iter().max_by_key(|status| (status.last_index, Some(status.node_id) == candidate))?.node_id;
            let is_same_round = all.iter().all(|status| status.ballot.round == all[0].ballot.round);
            if candidate.is_none_or(|id| id != best && is_same_round) {
                // It is rejected until the node is connected to a quorum.
                self.http_client(&[best]).call::<Value>(Method::POST, "/v1/leader/campaign").await.ok()?;
                candidate = Some(best);
            }
            None
        })
        .await
    }

    /// Adds a node that joins through `contact` once it is started.
    pub fn add_joining_node(&mut self, id: u64, contact: u64, flags: &[&str]) {
        self.processes.add_joining_node(id, contact, flags).unwrap();
    }

    /// Makes every node serve etcd's API from its next start on.
    pub fn enable_etcd(&mut self) {
        self.processes.enable_etcd().unwrap();
    }

    /// Starts a stopped node, and does not wait.
    pub fn run(&mut self, id: u64) {
        self.processes.start(id).unwrap();
    }

    /// Starts a stopped node whose log lines go to `stderr` instead of its log file.
    pub fn run_with_stderr(&mut self, id: u64, stderr: Stdio) {
        self.processes.start_with_stderr(id, stderr).unwrap();
    }

    /// Starts every stopped node, and does not wait.
    pub fn run_all(&mut self) {
        self.processes.start_stopped().unwrap();
    }

    /// Kills a running node, like `kill -9`.
    pub fn kill(&mut self, id: u64) {
        self.processes.kill(id).unwrap().expect("the node runs");
    }

    /// Kills all running nodes at almost the same time.
    pub fn kill_all(&mut self) {
        self.processes.kill_all().unwrap();
    }

    /// Returns whether a started node has exited by itself.
    pub fn has_exited(&self, id: u64) -> bool {
        assert!(self.processes.pid(id).is_some(), "node {id} was not started");
        self.processes.has_exited(id)
    }

    /// Waits until a node exits by itself.
    pub async fn wait_for_exit(&mut self, id: u64) -> ExitStatus {
        wait_for("a node exits", async || self.has_exited(id).then_some(())).await;
        self.processes.kill(id).unwrap().unwrap()
    }

    /// Sends a signal such as `TERM` to a running node.
    pub fn signal(&self, id: u64, name: &str) {
        signal(self.pid(id), name);
    }

    /// Returns the process id of a running node.
    pub fn pid(&self, id: u64) -> u32 {
        self.processes.pid(id).expect("the node runs")
    }

    /// Returns a client that tries these nodes in order.
    pub fn http_client(&self, ids: &[u64]) -> HttpTestClient {
        let http = HttpClient::new(ids.iter().map(|id| self.http(*id))).unwrap();
        HttpTestClient { http, timeout: Duration::from_secs(10) }
    }

    /// Waits until a node reports such members.
    pub async fn wait_for_members(&self, id: u64, what: &str, is_so: impl Fn(&MembersReply) -> bool) -> MembersReply {
        wait_for(what, async || self.try_get(id, "/v1/members").await.filter(|members| is_so(members))).await
    }

    /// Waits until a node reports such a status.
    pub async fn wait_for_status(
        &self,
        id: u64,
        what: &str,
        is_expected: impl Fn(&StatusReply) -> bool,
    ) -> StatusReply {
        wait_for(what, async || self.status(id).await.filter(|status| is_expected(status))).await
    }

    /// Waits until a node is in its cluster and responds.
    pub async fn wait_until_up(&self, id: u64) -> StatusReply {
        self.wait_for_status(id, "a node responds", |_| true).await
    }

    /// Waits until a majority of all nodes follow a running leader, and returns the leader.
    pub async fn leader(&self) -> u64 {
        self.leader_of(&self.nodes.keys().copied().collect::<Vec<_>>()).await
    }

    /// Waits until a majority of these members follow a running leader, and returns the leader.
    pub async fn leader_of(&self, members: &[u64]) -> u64 {
        wait_for("a majority follows a leader", async || {
            let (mut leaders, mut followed) = (Vec::new(), Vec::new());
            for id in self.running().into_iter().filter(|id| members.contains(id)) {
                let Some(status) = self.status(id).await else { continue };
                followed.extend(status.leader_id);
                leaders.extend((status.role == RoleReply::Leader).then_some(id));
            }
            let is_followed = |leader: &u64| 2 * followed.iter().filter(|id| *id == leader).count() > members.len();
            leaders.into_iter().find(is_followed)
        })
        .await
    }

    /// Waits until all running nodes have the same applied index, asserts that their tables are equal, and returns the
    /// digest of the tables.
    pub async fn assert_same_tables(&self) -> String {
        let digests = async || self.digests(&self.running(), Duration::from_secs(1)).await;
        let digests = wait_for("all nodes have the same applied index", digests).await;
        let first = digests.values().next().expect("a node runs");
        assert!(digests.values().all(|digest| digest == first), "tables differ: {digests:?}");
        first.clone()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
    }
}

/// Sends a signal to a process. `name` lacks the prefix `SIG`, as in `TERM`.
pub fn signal(pid: u32, name: &str) {
    let status = Command::new("kill").arg(format!("-{name}")).arg(pid.to_string()).status().unwrap();
    assert!(status.success(), "cannot send SIG{name} to process {pid}");
}

/// The client library with the same timeout for every request.
#[derive(Clone)]
pub struct HttpTestClient {
    http: HttpClient,
    timeout: Duration,
}

impl HttpTestClient {
    pub fn with_timeout(self, timeout: Duration) -> HttpTestClient {
        HttpTestClient { timeout, ..self }
    }

    fn write(&self) -> WriteOptions {
        WriteOptions { timeout: self.timeout, ..WriteOptions::default() }
    }

    async fn call<R: DeserializeOwned>(&self, method: Method, path: &str) -> Result<R, HttpError> {
        self.http.call(method, path, None::<&()>, self.timeout).await
    }

    pub async fn put(&self, key: &str, value: &str) -> Result<Written, HttpError> {
        self.http.put(key.as_bytes(), Bytes::from(value.to_owned()), self.write()).await
    }

    /// Repeats a put until it succeeds, and returns how long that took. The put may be applied more than once.
    pub async fn put_until_ok(&self, key: &str, value: &str) -> Duration {
        let since = Instant::now();
        while let Err(error) = self.put(key, value).await {
            assert!(since.elapsed() < TIMEOUT, "no put succeeds: {error}");
        }
        since.elapsed()
    }

    pub async fn append(&self, key: &str, suffix: String) -> Result<Written, HttpError> {
        self.http.append(key.as_bytes(), Bytes::from(suffix), self.write()).await
    }

    pub async fn get(&self, key: &str) -> Result<Option<String>, HttpError> {
        let options = ReadOptions { timeout: self.timeout, ..ReadOptions::default() };
        let value = self.http.get(key.as_bytes(), options).await?;
        Ok(value.map(|value| String::from_utf8(value.value.to_vec()).unwrap()))
    }

    /// Takes a snapshot, and returns its index.
    pub async fn snapshot(&self) -> Result<u64, HttpError> {
        Ok(self.call::<Value>(Method::POST, "/v1/snapshot").await?["snapshot_index"].as_u64().unwrap())
    }

    pub async fn members(&self) -> Result<MembersReply, HttpError> {
        self.call(Method::GET, "/v1/members").await
    }

    pub async fn add_member(&self, member: &MemberRequest) -> Result<MemberAddedReply, HttpError> {
        self.http.call(Method::POST, "/v1/members", Some(member), self.timeout).await
    }

    pub async fn remove_member(&self, id: u64) -> Result<MembersReply, HttpError> {
        self.call(Method::DELETE, &format!("/v1/members/{id}")).await
    }

    /// Repeats the removal until the node is not a member any more, because leadership may change meanwhile.
    pub async fn remove_member_until_ok(&self, id: u64) {
        use ErrorCode::{BadInput, IdInUse, Internal, NotFound, Other, Unsupported};
        wait_for("a member is removed", async || match self.remove_member(id).await {
            Ok(_) => Some(()),
            Err(error) if error.code() == Some(NotFound) => Some(()),
            Err(error) => {
                let is_final = matches!(error.code(), Some(BadInput | IdInUse | Internal | Other | Unsupported));
                assert!(!is_final, "node {id} is not removed: {error}");
                None
            }
        })
        .await;
    }

    /// Transfers leadership to this node; with `None` to the best successor.
    pub async fn transfer(&self, to: Option<u64>) -> Result<TransferReply, HttpError> {
        let to = to.map_or_else(String::new, |to| format!("?to={to}"));
        self.call(Method::POST, &format!("/v1/leader/transfer{to}")).await
    }
}

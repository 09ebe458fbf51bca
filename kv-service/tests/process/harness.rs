//! A cluster of `kv-service` processes on loopback, each with its own data directory.
//!
//! Tests poll the processes with [`wait_for`] and do not sleep for a fixed time. No start waits for an election timeout:
//! once all nodes answer, one is told to campaign.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::Method;
use kv_client::protocol::{
    DigestReply, ErrorCode, MemberAddedReply, MemberRequest, MembersReply, RoleReply, StatusReply, TransferReply,
};
use kv_client::{HttpClient, HttpError, ReadOptions, WriteOptions, Written};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use udp_fault_proxy::{LinkName, Relay};

use crate::cli::{PROGRAM, program_at};
use crate::ports::free_port;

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

pub struct Node {
    pub program: PathBuf,
    pub listen: u16,
    pub http: u16,
    /// The port for `--etcd`.
    pub etcd: Option<u16>,
    pub data_dir: PathBuf,
    pub environment: Vec<(&'static str, OsString)>,
    /// The flags to join a running cluster; `None` for a founder, which gets the other founders as peers.
    pub joins: Option<Vec<String>>,
    /// Flags in place of `--engine` with the cluster's first engine.
    pub engine_flags: Option<Vec<&'static str>>,
    process: Option<Child>,
}

impl Node {
    fn new(id: u64, directory: &Path) -> Node {
        let data_dir = directory.join(format!("node{id}"));
        Node {
            program: PROGRAM.into(),
            listen: free_port(),
            http: free_port(),
            etcd: None,
            data_dir,
            environment: Vec::new(),
            joins: None,
            engine_flags: None,
            process: None,
        }
    }
}

/// A cluster in a temporary directory. If its test fails, it prints the end of each node's log.
pub struct Cluster {
    pub engine: &'static str,
    pub directory: TempDir,
    pub nodes: BTreeMap<u64, Node>,
    /// The relay between the nodes, if there is one.
    pub relay: Option<Relay>,
    /// The flags of every node.
    pub flags: Vec<String>,
}

impl Cluster {
    /// Starts `count` nodes and waits for a leader.
    pub async fn start(engine: &'static str, count: u64) -> Cluster {
        Cluster::start_with(engine, count, &[]).await
    }

    /// As `start`, with more flags for every node.
    pub async fn start_with(engine: &'static str, count: u64, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::new(engine, count, flags);
        cluster.start_all().await;
        cluster
    }

    /// Starts no node yet.
    pub fn new(engine: &'static str, count: u64, flags: &[&str]) -> Cluster {
        let directory = TempDir::new().unwrap();
        let nodes = (1..=count).map(|id| (id, Node::new(id, directory.path()))).collect();
        Cluster { engine, nodes, directory, relay: None, flags: flags.iter().map(|flag| (*flag).to_owned()).collect() }
    }

    /// Starts every stopped node, and returns the leader.
    pub async fn start_all(&mut self) -> u64 {
        self.run_all();
        self.ensure_leader().await
    }

    /// Waits until the running nodes answer, makes the first one campaign if there is no leader, and returns the leader.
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
        let mut node = Node::new(id, self.directory.path());
        let join = ["--join".to_owned(), self.http(contact)];
        node.joins = Some(join.into_iter().chain(flags.iter().map(|flag| (*flag).to_owned())).collect());
        assert!(self.nodes.insert(id, node).is_none(), "node {id} exists");
    }

    pub fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    pub fn data_dir(&self, id: u64) -> PathBuf {
        self.nodes[&id].data_dir.clone()
    }

    /// The address at which node `id` reaches `peer`.
    fn peer_address(&self, id: u64, peer: u64) -> SocketAddr {
        match &self.relay {
            Some(relay) => relay.port(LinkName::new(id, peer)).unwrap(),
            None => (Ipv4Addr::LOCALHOST, self.nodes[&peer].listen).into(),
        }
    }

    pub fn command(&self, id: u64, data_dir: &Path) -> Command {
        let node = &self.nodes[&id];
        let mut command = program_at(&node.program, self.directory.path());
        command.args(node.engine_flags.as_deref().unwrap_or(&["--engine", self.engine]));
        command.args(["--id", &id.to_string()]).arg("--data-dir").arg(data_dir);
        command.args(["--listen", &format!("127.0.0.1:{}", node.listen), "--http", &self.http(id)]);
        command.args(node.etcd.map(|port| format!("--etcd=127.0.0.1:{port}")));
        let founders = self.nodes.iter().filter(|(peer, other)| **peer != id && other.joins.is_none());
        match &node.joins {
            Some(flags) => command.args(flags),
            None => command.args(founders.map(|(peer, _)| format!("--peer={peer}={}", self.peer_address(id, *peer)))),
        };
        command.args(&self.flags).envs(node.environment.iter().map(|(name, value)| (name, value)));
        command
    }

    fn open_log(&self, id: u64) -> File {
        File::options().create(true).append(true).open(self.log_file(id)).unwrap()
    }

    /// Starts a stopped node, and does not wait.
    pub fn run(&mut self, id: u64) {
        let log = self.open_log(id);
        self.run_with_stderr(id, log.into());
    }

    /// As `run`, with log lines that do not go to the node's log file.
    pub fn run_with_stderr(&mut self, id: u64, stderr: Stdio) {
        let mut command = self.command(id, &self.data_dir(id));
        let child = command.stdin(Stdio::null()).stdout(self.open_log(id)).stderr(stderr).spawn().unwrap();
        assert!(self.node(id).process.replace(child).is_none(), "node {id} runs already");
    }

    /// Starts every stopped node, and does not wait.
    pub fn run_all(&mut self) {
        let stopped: Vec<u64> = self.nodes.keys().copied().filter(|id| self.nodes[id].process.is_none()).collect();
        stopped.into_iter().for_each(|id| self.run(id));
    }

    /// `kill -9`.
    pub fn kill(&mut self, id: u64) {
        let mut child = self.node(id).process.take().expect("the node runs");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// `kill -9` for all running nodes at almost the same time.
    pub fn kill_all(&mut self) {
        for child in self.nodes.values_mut().filter_map(|node| node.process.as_mut()) {
            child.kill().unwrap();
        }
        for mut child in self.nodes.values_mut().filter_map(|node| node.process.take()) {
            child.wait().unwrap();
        }
    }

    /// Whether a started node has exited by itself.
    pub fn has_exited(&mut self, id: u64) -> bool {
        self.node(id).process.as_mut().expect("the node was started").try_wait().unwrap().is_some()
    }

    /// Waits until a node exits by itself.
    pub async fn wait_for_exit(&mut self, id: u64) -> ExitStatus {
        wait_for("a node exits", async || self.has_exited(id).then_some(())).await;
        self.node(id).process.take().unwrap().wait().unwrap()
    }

    pub fn signal(&self, id: u64, name: &str) {
        signal(self.pid(id), name);
    }

    pub fn pid(&self, id: u64) -> u32 {
        self.nodes[&id].process.as_ref().expect("the node runs").id()
    }

    pub fn running(&self) -> Vec<u64> {
        self.nodes.iter().filter(|(_, node)| node.process.is_some()).map(|(id, _)| *id).collect()
    }

    /// The running nodes except one.
    pub fn others(&self, except: u64) -> Vec<u64> {
        self.running().into_iter().filter(|id| *id != except).collect()
    }

    pub fn http(&self, id: u64) -> String {
        format!("127.0.0.1:{}", self.nodes[&id].http)
    }

    /// A client that tries these nodes in order.
    pub fn http_client(&self, ids: &[u64]) -> HttpTestClient {
        let http = HttpClient::new(ids.iter().map(|id| self.http(*id))).unwrap();
        HttpTestClient { http, timeout: Duration::from_secs(10) }
    }

    /// One GET without a retry; `None` if it fails. The client library would retry with growing pauses.
    pub async fn try_get<R: DeserializeOwned>(&self, id: u64, path: &str) -> Option<R> {
        let node = self.http(id);
        let answer = async {
            let mut stream = TcpStream::connect(&node).await.ok()?;
            stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {node}\r\n\r\n").as_bytes()).await.ok()?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.ok()?;
            let (head, body) = answer.split_once("\r\n\r\n")?;
            head.contains(" 200 ").then(|| serde_json::from_str(body).unwrap())
        };
        // A paused node accepts connections and does not answer.
        tokio::time::timeout(Duration::from_secs(1), answer).await.ok()?
    }

    pub async fn status(&self, id: u64) -> Option<StatusReply> {
        self.try_get(id, "/v1/status").await
    }

    pub async fn is_ready(&self, id: u64) -> bool {
        self.try_get::<Value>(id, "/health/ready").await.is_some()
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

    /// Waits until a node is in its cluster and answers.
    pub async fn wait_until_up(&self, id: u64) -> StatusReply {
        self.wait_for_status(id, "a node answers", |_| true).await
    }

    /// Waits until a majority of all nodes follow a running leader, and returns the leader.
    pub async fn leader(&self) -> u64 {
        self.leader_of(&self.nodes.keys().copied().collect::<Vec<_>>()).await
    }

    /// As `leader`, for a cluster of these members.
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
        let digests = wait_for("all nodes have the same applied index", async || {
            let mut found = Vec::new();
            for id in self.running() {
                found.push(self.try_get::<DigestReply>(id, "/v1/digest").await?);
            }
            found.iter().all(|reply| reply.index == found[0].index).then_some(found)
        })
        .await;
        assert!(digests.iter().all(|reply| reply.digest == digests[0].digest), "tables differ: {digests:?}");
        digests[0].digest.clone()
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

/// `name` is a signal without `SIG`, such as `TERM`.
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

    /// Transfers leadership to this node; with `None` to the voter with the longest log.
    pub async fn transfer(&self, to: Option<u64>) -> Result<TransferReply, HttpError> {
        let to = to.map_or_else(String::new, |to| format!("?to={to}"));
        self.call(Method::POST, &format!("/v1/leader/transfer{to}")).await
    }
}

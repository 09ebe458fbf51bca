//! A cluster of `kv-service` processes, each with its own data directory.
//!
//! ```text
//!   clients ── QUIC, HTTP ──▶ kv-service × n ◀── HTTP ── operator: join, promote, remove, transfer
//!                              │  ▲
//!                              ▼  │ directly, or
//!                              relay in this process: delays, losses, cuts
//! ```

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use hyper::Method;
use kv_client::protocol::{
    MemberAddedReply, MemberRequest, MembersReply, RoleReply, SnapshotReply, StatusReply, TransferReply,
};
use kv_client::{Client, ClientBuilder, HttpClient, TlsFiles};
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use serde::de::DeserializeOwned;
use udp_fault_proxy::{LinkName, Links, Relay, RelayConfig, RouteConfig};

use crate::BoxError;

/// The timeout for any change of the cluster. A new node may need to receive gigabytes.
const WAIT_MAX: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of attempts to transfer leadership to a node.
const TRANSFERS_MAX: u32 = 20;

#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The `kv-service` program.
    pub program: PathBuf,
    pub engine: String,
    pub nodes: u64,
    /// Flags of every node.
    pub flags: Vec<String>,
    /// The settings that differ between nodes.
    pub node_settings: BTreeMap<u64, NodeSettings>,
    /// The seed of the relay between the nodes. If it is `None`, the nodes are connected directly.
    pub relay_seed: Option<u64>,
}

/// The settings that apply to only one node.
#[derive(Clone, Debug, Default)]
pub struct NodeSettings {
    /// Flags in addition to the flags of every node.
    pub flags: Vec<String>,
    pub environment: Vec<(OsString, OsString)>,
    /// The node's data directory. By default it is inside the cluster's directory.
    pub data_dir: Option<PathBuf>,
}

/// A cluster of `kv-service` processes. Dropping it kills the processes.
pub struct ProcessCluster {
    config: ClusterConfig,
    directory: PathBuf,
    nodes: BTreeMap<u64, Node>,
    relay: Option<Relay>,
}

struct Node {
    port: u16,
    http_port: u16,
    data_dir: PathBuf,
    environment: Vec<(OsString, OsString)>,
    flags: Vec<String>,
    child: Option<Child>,
}

impl Node {
    /// Creates a node without starting it. `flags` tell the node how to find its cluster.
    fn new(default_data_dir: PathBuf, settings: NodeSettings, flags: Vec<String>) -> Result<Node, BoxError> {
        Ok(Node {
            port: free_port()?,
            http_port: free_port()?,
            data_dir: settings.data_dir.unwrap_or(default_data_dir),
            environment: settings.environment,
            flags: [settings.flags, flags].concat(),
            child: None,
        })
    }
}

/// Returns the `kv-service` next to the running program.
pub fn program() -> Result<PathBuf, BoxError> {
    Ok(std::env::current_exe()?.with_file_name("kv-service"))
}

impl ProcessCluster {
    /// Starts a new cluster, and waits until all nodes follow one leader.
    pub async fn bootstrap(config: ClusterConfig, directory: &Path) -> Result<ProcessCluster, BoxError> {
        let cluster = ProcessCluster::spawn(config, directory).await?;
        cluster.wait_in_sync().await?;
        Ok(cluster)
    }

    /// Starts the processes of a new cluster.
    pub async fn spawn(config: ClusterConfig, directory: &Path) -> Result<ProcessCluster, BoxError> {
        fs::create_dir_all(directory)?;
        let mut nodes = BTreeMap::new();
        for id in 1..=config.nodes {
            let settings = config.node_settings.get(&id).cloned().unwrap_or_default();
            nodes.insert(id, Node::new(directory.join(format!("node{id}")), settings, Vec::new())?);
        }
        let ports: BTreeMap<u64, u16> = nodes.iter().map(|(id, node)| (*id, node.port)).collect();
        let relay = match config.relay_seed {
            Some(seed) => Some(start_relay(&ports, seed).await?),
            None => None,
        };
        for (id, node) in &mut nodes {
            for (peer, port) in ports.iter().filter(|(peer, _)| *peer != id) {
                let relayed = relay.as_ref().and_then(|relay| relay.port(LinkName::new(*id, *peer)));
                node.flags.extend(["--peer".to_owned(), format!("{peer}={}", relayed.unwrap_or(loopback(*port)))]);
            }
        }
        let mut cluster = ProcessCluster { config, directory: directory.to_owned(), nodes, relay };
        ports.into_keys().try_for_each(|id| cluster.start(id))?;
        Ok(cluster)
    }

    /// Starts a stopped node.
    pub fn start(&mut self, id: u64) -> Result<(), BoxError> {
        let log = self.open_log(id)?;
        self.start_with_stderr(id, log.into())
    }

    /// Starts a stopped node, and sends its log lines to `stderr` instead of its log file.
    pub fn start_with_stderr(&mut self, id: u64, stderr: Stdio) -> Result<(), BoxError> {
        let (mut command, log) = (self.command(), self.open_log(id)?);
        let node = self.nodes.get_mut(&id).ok_or_else(|| format!("there is no node {id}"))?;
        command.args(["--exit-with-parent", "--engine", &self.config.engine, "--id", &id.to_string()]);
        command.args(["--listen", &loopback(node.port).to_string(), "--http", &loopback(node.http_port).to_string()]);
        command.arg("--data-dir").arg(&node.data_dir).args(&node.flags).args(&self.config.flags);
        command.envs(node.environment.iter().map(|(name, value)| (name, value)));
        node.child = Some(command.stdin(Stdio::piped()).stdout(log).stderr(stderr).spawn()?);
        Ok(())
    }

    /// Opens a node's log to add lines.
    pub fn open_log(&self, id: u64) -> Result<File, BoxError> {
        Ok(File::options().create(true).append(true).open(self.log(id))?)
    }

    /// Returns a command with this cluster's certificates and without settings from the environment.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.config.program);
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("QUORATE_")) {
            command.env_remove(name);
        }
        command.env("XDG_STATE_HOME", self.state_dir());
        command
    }

    /// Returns the `XDG_STATE_HOME` of the nodes, with their certificates.
    pub fn state_dir(&self) -> PathBuf {
        self.directory.join("state")
    }

    /// Starts an empty node that joins the cluster, optionally as a permanent learner.
    pub async fn join(&mut self, id: u64, learner: bool) -> Result<(), BoxError> {
        let mut flags = vec!["--join".to_owned(), self.http(self.leader().await?)];
        flags.extend(learner.then(|| "--learner".to_owned()));
        let settings = self.config.node_settings.get(&id).cloned().unwrap_or_default();
        self.nodes.insert(id, Node::new(self.directory.join(format!("node{id}")), settings, flags)?);
        self.start(id)
    }

    /// Sets the settings of one node, which must not have joined yet.
    pub fn configure(&mut self, id: u64, settings: NodeSettings) {
        self.config.node_settings.insert(id, settings);
    }

    /// Kills a node, like `kill -9`.
    pub fn kill(&mut self, id: u64) -> Result<(), BoxError> {
        if let Some(mut child) = self.nodes.get_mut(&id).and_then(|node| node.child.take()) {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Sends a signal to a node: `SIGSTOP` pauses it, and `SIGCONT` resumes it.
    pub fn signal(&self, id: u64, signal: Signal) -> Result<(), BoxError> {
        let pid = self.pid(id).and_then(|pid| Pid::from_raw(pid.cast_signed()));
        Ok(kill_process(pid.ok_or_else(|| format!("node {id} does not run"))?, signal)?)
    }

    /// Kills a node and deletes its data.
    pub fn discard(&mut self, id: u64) -> Result<(), BoxError> {
        self.kill(id)?;
        let node = self.nodes.remove(&id).ok_or_else(|| format!("there is no node {id}"))?;
        Ok(fs::remove_dir_all(node.data_dir)?)
    }

    /// Returns the file with a node's log lines.
    pub fn log(&self, id: u64) -> PathBuf {
        self.directory.join(format!("node{id}.log"))
    }

    pub fn pid(&self, id: u64) -> Option<u32> {
        self.nodes.get(&id)?.child.as_ref().map(Child::id)
    }

    /// Returns the links between the nodes, if they go through a relay.
    pub fn links(&self) -> Option<&Links> {
        self.relay.as_ref().map(Relay::links)
    }

    pub fn relay(&self) -> Option<&Relay> {
        self.relay.as_ref()
    }

    pub fn http(&self, id: u64) -> String {
        self.nodes.get(&id).map(|node| loopback(node.http_port).to_string()).unwrap_or_default()
    }

    /// Returns the running nodes, by id.
    pub fn running(&self) -> impl Iterator<Item = u64> + '_ {
        self.nodes.iter().filter(|(_, node)| node.child.is_some()).map(|(id, _)| *id)
    }

    /// Returns a client of all nodes with up to this many requests in flight.
    pub async fn client(&self, window: usize) -> Result<Client, BoxError> {
        Ok(self.client_builder().window(window).request_timeout(REQUEST_TIMEOUT).connect().await?)
    }

    /// Returns the settings of a client of all nodes.
    pub fn client_builder(&self) -> ClientBuilder {
        let endpoints = self.nodes.values().map(|node| loopback(node.port).to_string());
        Client::builder().endpoints(endpoints).tls(TlsFiles::in_dir(self.state_dir().join("quorate")))
    }

    /// Returns a node's status, or `None` if the node does not respond.
    pub async fn status(&self, id: u64) -> Option<StatusReply> {
        let client = HttpClient::new([self.http(id)]).ok()?;
        client.status(Duration::from_secs(1)).await.ok()
    }

    /// Waits until a node leads.
    pub async fn leader(&self) -> Result<u64, BoxError> {
        self.wait("no node leads", async || {
            for id in self.running() {
                if self.status(id).await.is_some_and(|status| status.role == RoleReply::Leader) {
                    return Ok(Some(id));
                }
            }
            Ok(None)
        })
        .await
    }

    /// Waits until all running nodes follow one leader and have applied everything it had committed. Returns the leader.
    pub async fn wait_in_sync(&self) -> Result<u64, BoxError> {
        self.wait("the nodes do not get in sync", async || {
            let leader = self.leader().await?;
            let Some(goal) = self.status(leader).await.map(|status| status.commit_index) else { return Ok(None) };
            for id in self.running() {
                let in_sync = |status: StatusReply| status.leader_id == Some(leader) && status.applied_index >= goal;
                if !self.status(id).await.is_some_and(in_sync) {
                    return Ok(None);
                }
            }
            Ok(Some(leader))
        })
        .await
    }

    /// Tries to transfer leadership to a node, and waits until all nodes follow one leader. Returns the leader.
    pub async fn make_leader(&self, id: u64) -> Result<u64, BoxError> {
        for _ in 0..TRANSFERS_MAX {
            let leader = self.wait_in_sync().await?;
            if leader == id {
                break;
            }
            // The transfer is refused while the node is behind, so try again.
            if self.transfer(leader, id).await.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        self.wait_in_sync().await
    }

    /// Waits until a node has applied everything up to an index.
    pub async fn wait_applied(&self, id: u64, index: u64) -> Result<(), BoxError> {
        self.wait_status(id, |status| status.applied_index >= index).await.map(drop)
    }

    /// Waits until a node's status satisfies `is_reached`, and returns it.
    pub async fn wait_status(
        &self,
        id: u64,
        is_reached: impl Fn(&StatusReply) -> bool,
    ) -> Result<StatusReply, BoxError> {
        self.wait("a node does not catch up", async || Ok(self.status(id).await.filter(&is_reached))).await
    }

    /// Waits until a node's configuration satisfies `is_reached` and no change is in progress.
    pub async fn wait_members(&self, at: u64, is_reached: impl Fn(&MembersReply) -> bool) -> Result<(), BoxError> {
        self.wait("the members do not change", async || {
            let members: MembersReply = self.request(at, Method::GET, "/v1/members", None::<&()>).await?;
            Ok((!members.changing && is_reached(&members)).then_some(()))
        })
        .await
    }

    /// Makes a learner a voter.
    pub async fn promote(&self, id: u64, at: u64) -> Result<MemberAddedReply, BoxError> {
        let request = MemberRequest { id, ..MemberRequest::default() };
        self.request(at, Method::POST, "/v1/members", Some(&request)).await
    }

    pub async fn remove(&self, id: u64, at: u64) -> Result<MembersReply, BoxError> {
        self.request(at, Method::DELETE, &format!("/v1/members/{id}"), None::<&()>).await
    }

    pub async fn transfer(&self, leader: u64, to: u64) -> Result<TransferReply, BoxError> {
        self.request(leader, Method::POST, &format!("/v1/leader/transfer?to={to}"), None::<&()>).await
    }

    /// Makes a node start an election at once.
    pub async fn campaign(&self, id: u64) -> Result<(), BoxError> {
        let _: serde_json::Value = self.request(id, Method::POST, "/v1/leader/campaign", None::<&()>).await?;
        Ok(())
    }

    /// Takes a snapshot on every running node.
    pub async fn snapshot(&self) -> Result<(), BoxError> {
        for id in self.running() {
            let _: SnapshotReply = self.request(id, Method::POST, "/v1/snapshot", None::<&()>).await?;
        }
        Ok(())
    }

    async fn request<B: Serialize, T: DeserializeOwned>(
        &self,
        at: u64,
        method: Method,
        path: &str,
        body: Option<&B>,
    ) -> Result<T, BoxError> {
        Ok(HttpClient::new([self.http(at)])?.call(method, path, body, REQUEST_TIMEOUT).await?)
    }

    /// Repeats a check until it returns a result. Fails if a node has exited.
    async fn wait<T>(
        &self,
        problem: &str,
        check: impl AsyncFn() -> Result<Option<T>, BoxError>,
    ) -> Result<T, BoxError> {
        let since = Instant::now();
        while since.elapsed() < WAIT_MAX {
            if let Some(id) = self.running().find(|id| self.has_ended(*id)) {
                let log = fs::read_to_string(self.log(id)).unwrap_or_default();
                return Err(format!("node {id} has ended: {}", log.lines().next_back().unwrap_or("no message")).into());
            }
            if let Some(found) = check().await? {
                return Ok(found);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(format!("{problem}; read the logs in {}", self.directory.display()).into())
    }

    /// Returns whether a node has exited by itself, which leaves its process a zombie. In `/proc`, the state follows
    /// the name, which can contain any character.
    pub fn has_ended(&self, id: u64) -> bool {
        let stat = self.pid(id).and_then(|pid| fs::read_to_string(format!("/proc/{pid}/stat")).ok());
        stat.is_some_and(|stat| stat.rsplit(") ").next().is_some_and(|state| state.starts_with('Z')))
    }
}

impl Drop for ProcessCluster {
    fn drop(&mut self) {
        for child in self.nodes.values_mut().filter_map(|node| node.child.as_mut()) {
            // This fails if the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Starts a relay with a port for every ordered pair of nodes.
async fn start_relay(ports: &BTreeMap<u64, u16>, seed: u64) -> Result<Relay, BoxError> {
    let ids: Vec<u64> = ports.keys().copied().collect();
    let route =
        |link: LinkName| Some(RouteConfig { link, listen: loopback(0), target: loopback(*ports.get(&link.to)?) });
    let routes = LinkName::among(&ids).into_iter().filter_map(route).collect();
    Ok(Relay::start(RelayConfig { seed, control: loopback(0), routes }).await?)
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Finds a port that is free for both UDP and TCP. It is below the system's ephemeral ports, so that no client takes the port
/// of a node that is down.
pub fn free_port() -> Result<u16, BoxError> {
    const FIRST: u32 = 30_000;
    const COUNT: u32 = 2_700;
    /// The distance between the first ports of consecutive process ids, which keeps concurrent processes apart.
    const PORTS_PER_PROCESS: u32 = 60;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    for _ in 0..COUNT {
        let place = std::process::id() % COUNT * PORTS_PER_PROCESS + u32::from(NEXT.fetch_add(1, Ordering::Relaxed));
        let port = u16::try_from(FIRST + place % COUNT)?;
        if UdpSocket::bind(loopback(port)).is_ok() && TcpListener::bind(loopback(port)).is_ok() {
            return Ok(port);
        }
    }
    Err(format!("no port from {FIRST} to {} is free; stop other clusters", FIRST + COUNT).into())
}

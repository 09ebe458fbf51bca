//! Starts, signals and kills the processes of a cluster. Each node has its own ports, data directory and log file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use kv_client::{Client, ClientBuilder};
use kv_relay::{LinkName, Links, Relay, RelayConfig, RouteConfig};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::error::ClusterError;
use crate::node::LocalNode;
use crate::ports::{free_port, loopback};
use crate::program::{certificates, program_at};

/// A cluster of `kv-service` processes. Dropping it kills the processes, and leaves their files.
///
/// A method that takes the id of a node panics if the cluster has no such node.
#[derive(Debug)]
pub struct LocalCluster {
    /// The nodes by id, whether they run or not.
    pub nodes: BTreeMap<u64, LocalNode>,
    /// The flags of every node.
    pub flags: Vec<String>,
    /// Whether the nodes exit if this process is killed. The default is true.
    pub exit_with_parent: bool,
    pub(crate) program: PathBuf,
    pub(crate) directory: PathBuf,
    engine: String,
    relay: Option<Relay>,
    /// The ports of discarded initial members. The other initial members keep them as peers, as a real configuration
    /// file would.
    former_peers: BTreeMap<u64, u16>,
}

impl LocalCluster {
    /// Creates a cluster with the stopped initial members 1 to `count`. Their files go into `directory`.
    ///
    /// # Errors
    /// Fails if the directory cannot be created, or if no ports are free.
    pub fn new(program: &Path, engine: &str, count: u64, directory: &Path) -> Result<LocalCluster, ClusterError> {
        fs::create_dir_all(directory)?;
        let mut cluster = LocalCluster {
            nodes: BTreeMap::new(),
            flags: Vec::new(),
            exit_with_parent: true,
            program: program.to_owned(),
            directory: directory.to_owned(),
            engine: engine.to_owned(),
            relay: None,
            former_peers: BTreeMap::new(),
        };
        (1..=count).try_for_each(|id| cluster.add_node(id))?;
        Ok(cluster)
    }

    fn add_node(&mut self, id: u64) -> Result<(), ClusterError> {
        let node = LocalNode::new(&self.program, self.directory.join(format!("node{id}")))?;
        assert!(self.nodes.insert(id, node).is_none(), "node {id} exists");
        Ok(())
    }

    /// Adds a stopped node that joins through the node `contact`, with these additional flags, once it is started.
    ///
    /// # Errors
    /// Fails if no ports are free.
    pub fn add_joining_node(&mut self, id: u64, contact: u64, flags: &[&str]) -> Result<(), ClusterError> {
        let join = ["--join".to_owned(), self.http(contact)];
        self.add_node(id)?;
        self.node(id).joins = Some(join.into_iter().chain(flags.iter().map(|flag| (*flag).to_owned())).collect());
        Ok(())
    }

    /// Puts a relay between the nodes, which must not have started yet. Nodes that join later are connected directly.
    ///
    /// # Errors
    /// Fails if the relay cannot open its ports.
    pub async fn add_relay(&mut self, seed: u64) -> Result<(), ClusterError> {
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        let route =
            |link: LinkName| RouteConfig { link, listen: loopback(0), target: loopback(self.nodes[&link.to].listen) };
        let routes = LinkName::among(&ids).into_iter().map(route).collect();
        self.relay = Some(Relay::start(RelayConfig { seed, control: loopback(0), routes }).await?);
        Ok(())
    }

    /// Makes every node serve etcd's API from its next start on.
    ///
    /// # Errors
    /// Fails if no ports are free.
    pub fn enable_etcd(&mut self) -> Result<(), ClusterError> {
        for node in self.nodes.values_mut().filter(|node| node.etcd.is_none()) {
            node.etcd = Some(free_port()?);
        }
        Ok(())
    }

    /// Returns a node, so that the caller can change its settings.
    pub fn node(&mut self, id: u64) -> &mut LocalNode {
        self.nodes.get_mut(&id).unwrap_or_else(|| panic!("there is no node {id}"))
    }

    /// Returns the ids of the nodes that were started and not killed, in order.
    pub fn running(&self) -> Vec<u64> {
        self.pids().map(|(id, _)| id).collect()
    }

    /// Returns the ids of the running nodes other than `except`.
    pub fn others(&self, except: u64) -> Vec<u64> {
        self.running().into_iter().filter(|id| *id != except).collect()
    }

    /// Returns the node id and the process id of each running node.
    pub fn pids(&self) -> impl Iterator<Item = (u64, u32)> + '_ {
        self.nodes.iter().filter_map(|(id, node)| Some((*id, node.process.as_ref()?.id())))
    }

    /// Returns the process id of a node, if it runs.
    pub fn pid(&self, id: u64) -> Option<u32> {
        self.nodes[&id].process.as_ref().map(Child::id)
    }

    /// Returns a node's data directory.
    pub fn data_dir(&self, id: u64) -> PathBuf {
        self.nodes[&id].data_dir.clone()
    }

    /// Returns a node's HTTP address as `host:port`.
    pub fn http(&self, id: u64) -> String {
        loopback(self.nodes[&id].http).to_string()
    }

    /// Returns the address of a node for peers and native clients, as `host:port`.
    pub fn address(&self, id: u64) -> String {
        loopback(self.nodes[&id].listen).to_string()
    }

    /// Returns the address of a node's etcd API, if the node serves it.
    pub fn etcd_address(&self, id: u64) -> Option<SocketAddr> {
        self.nodes[&id].etcd.map(loopback)
    }

    /// Returns the relay between the nodes, if there is one.
    pub fn relay(&self) -> Option<&Relay> {
        self.relay.as_ref()
    }

    /// Returns the links between the nodes, if they go through a relay.
    pub fn links(&self) -> Option<&Links> {
        self.relay.as_ref().map(Relay::links)
    }

    /// Returns the settings of a native client of these nodes, with the cluster's development certificates.
    pub fn client_builder(&self, ids: &[u64]) -> ClientBuilder {
        Client::builder().endpoints(ids.iter().map(|id| self.address(*id))).tls(certificates(&self.directory))
    }

    /// Returns the cluster's program as a command without arguments, with the cluster's development certificates.
    pub fn program_command(&self) -> Command {
        program_at(&self.program, &self.directory)
    }

    /// Returns the command that runs a node on this data directory.
    pub fn command(&self, id: u64, data_dir: &Path) -> Command {
        let node = &self.nodes[&id];
        let mut command = program_at(&node.program, &self.directory);
        match &node.engine_flags {
            Some(flags) => command.args(flags),
            None => command.args(["--engine", &self.engine]),
        };
        command.args(["--id", &id.to_string()]).arg("--data-dir").arg(data_dir);
        command.args(["--listen", &self.address(id), "--http", &self.http(id)]);
        command.args(self.etcd_address(id).map(|address| format!("--etcd={address}")));
        command.args(node.joins.clone().unwrap_or_else(|| self.peer_flags(id)));
        command.args(&node.flags).args(&self.flags).envs(node.environment.iter().map(|(name, value)| (name, value)));
        command
    }

    fn peer_flags(&self, id: u64) -> Vec<String> {
        let mut peers = self.former_peers.clone();
        peers.extend(self.nodes.iter().filter(|(_, node)| node.joins.is_none()).map(|(id, node)| (*id, node.listen)));
        peers.remove(&id);
        let flag = |(peer, port): (u64, u16)| {
            let relayed = self.relay().and_then(|relay| relay.port(LinkName::new(id, peer)));
            format!("--peer={peer}={}", relayed.unwrap_or(loopback(port)))
        };
        peers.into_iter().map(flag).collect()
    }

    /// Returns the file that receives a node's output, across its restarts.
    pub fn log_file(&self, id: u64) -> PathBuf {
        self.directory.join(format!("node{id}.log"))
    }

    /// Returns a node's log, which is empty before its first start.
    pub fn log_of(&self, id: u64) -> String {
        fs::read_to_string(self.log_file(id)).unwrap_or_default()
    }

    /// Opens a node's log to append lines.
    ///
    /// # Errors
    /// Fails if the file cannot be opened.
    pub fn open_log(&self, id: u64) -> io::Result<File> {
        File::options().create(true).append(true).open(self.log_file(id))
    }

    /// Starts a stopped node, and does not wait for it.
    ///
    /// # Errors
    /// Fails if the log cannot be opened or the program cannot be run.
    pub fn start(&mut self, id: u64) -> Result<(), ClusterError> {
        let log = self.open_log(id)?;
        self.start_with_stderr(id, log.into())
    }

    /// Starts a stopped node, and sends its log lines to `stderr` instead of its log file.
    ///
    /// # Errors
    /// Fails like [`LocalCluster::start`].
    pub fn start_with_stderr(&mut self, id: u64, stderr: Stdio) -> Result<(), ClusterError> {
        assert!(self.pid(id).is_none(), "node {id} runs already");
        let mut command = self.command(id, &self.data_dir(id));
        match self.exit_with_parent {
            true => command.arg("--exit-with-parent").stdin(Stdio::piped()),
            false => command.stdin(Stdio::null()),
        };
        let child = command.stdout(self.open_log(id)?).stderr(stderr).spawn()?;
        self.node(id).process = Some(child);
        Ok(())
    }

    /// Starts every stopped node, and does not wait for them.
    ///
    /// # Errors
    /// Fails like [`LocalCluster::start`].
    pub fn start_stopped(&mut self) -> Result<(), ClusterError> {
        let stopped: Vec<u64> = self.nodes.keys().copied().filter(|id| self.pid(*id).is_none()).collect();
        stopped.into_iter().try_for_each(|id| self.start(id))
    }

    /// Sends a signal to a node. For example, `SIGSTOP` pauses the node and `SIGCONT` resumes it.
    ///
    /// # Errors
    /// [`ClusterError::NotRunning`] if the node is stopped.
    pub fn signal(&self, id: u64, signal: Signal) -> Result<(), ClusterError> {
        let child = self.nodes[&id].process.as_ref().ok_or(ClusterError::NotRunning(id))?;
        Ok(kill_process(Pid::from_child(child), signal).map_err(io::Error::from)?)
    }

    /// Returns whether a started node has exited by itself. It counts as running until [`LocalCluster::kill`] is called.
    pub fn has_exited(&self, id: u64) -> bool {
        // NOWAIT leaves the process a zombie, so that no other process gets its id.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let has_exited = |child| matches!(waitid(WaitId::Pid(Pid::from_child(child)), options), Ok(Some(_)));
        self.nodes[&id].process.as_ref().is_some_and(has_exited)
    }

    /// Kills a node like `kill -9`, and waits until its process is gone. Returns the exit status, which is the node's own
    /// if it had already exited, or `None` if the node was stopped.
    ///
    /// # Errors
    /// Fails if the system refuses the signal or the wait.
    pub fn kill(&mut self, id: u64) -> Result<Option<ExitStatus>, ClusterError> {
        let Some(mut child) = self.node(id).process.take() else { return Ok(None) };
        child.kill()?;
        Ok(Some(child.wait()?))
    }

    /// Kills all running nodes at almost the same time.
    ///
    /// # Errors
    /// Fails like [`LocalCluster::kill`].
    pub fn kill_all(&mut self) -> Result<(), ClusterError> {
        self.nodes.values_mut().filter_map(|node| node.process.as_mut()).try_for_each(Child::kill)?;
        self.running().into_iter().try_for_each(|id| self.kill(id).map(drop))
    }

    /// Kills a node, deletes its data and forgets it. Its log stays.
    ///
    /// # Errors
    /// Fails if the node cannot be killed or its data cannot be deleted.
    pub fn discard(&mut self, id: u64) -> Result<(), ClusterError> {
        self.kill(id)?;
        let data_dir = self.data_dir(id);
        let initial_member = self.nodes.remove(&id).filter(|node| node.joins.is_none());
        self.former_peers.extend(initial_member.map(|node| (id, node.listen)));
        Ok(fs::remove_dir_all(data_dir)?)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        // Nothing more can be done about a process that cannot be killed.
        let _ = self.kill_all();
    }
}

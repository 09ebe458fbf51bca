//! The processes and the links of one point. [`operator`](super::operator) has the requests to its nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use compare::BoxError;
use futures_util::future::try_join_all;
use kv_relay::{Change, Faults, LinkName, Relay, RelayConfig, RouteConfig};
use local_cluster::loopback;
use scenario::Link;

use super::faulty_disk::FaultyDisk;
use crate::hosts::{Host, Hosts, Request, Signal};
use crate::plan::{Case, Subject};
use crate::programs::Programs;

/// What a point is measured with.
#[derive(Clone, Copy)]
pub(super) struct Setup<'a> {
    pub hosts: &'a Hosts,
    pub programs: &'a Programs,
    pub subject: &'a Subject,
    pub case: &'a Case,
    pub seed: u64,
    /// The directory of the results, on whose disk the nodes of a local run are.
    pub out: &'a Path,
}

pub(super) struct Cluster<'a> {
    pub setup: Setup<'a>,
    /// The name under which the supervisors know the cluster.
    pub name: String,
    /// The nodes by id.
    pub nodes: BTreeMap<u64, NodeProcess<'a>>,
    pub relay: Option<Relay>,
    /// The disks that are to slow down or to hang, by the id of their node.
    pub disks: BTreeMap<u64, FaultyDisk>,
    /// The id of the leader when the case began.
    pub leader: u64,
    /// Whether the store has received the case's `aged_puts`.
    pub is_aged: bool,
    /// The ids of the nodes that the case calls 1, 2, …
    ids: Vec<u64>,
}

pub(super) struct NodeProcess<'a> {
    pub host: &'a Host,
    /// The addresses for peers, for HTTP and for etcd's API. etcd itself serves its clients at `http`. So does
    /// ZooKeeper, which holds its elections at `etcd`.
    pub peer: SocketAddr,
    pub http: SocketAddr,
    pub etcd: SocketAddr,
    pub is_running: bool,
    pub is_paused: bool,
    /// Whether the node was killed since the load began, and so has lost its counters.
    pub was_killed: bool,
}

impl<'a> Cluster<'a> {
    /// Creates a cluster without nodes. Once it has been started, it must be [removed](Cluster::remove).
    pub(super) fn new(setup: Setup<'a>) -> Cluster<'a> {
        let name = format!("{:08x}", rand::random::<u32>());
        Cluster {
            setup,
            name,
            nodes: BTreeMap::new(),
            relay: None,
            disks: BTreeMap::new(),
            leader: 0,
            is_aged: false,
            ids: Vec::new(),
        }
    }

    /// Starts a new cluster, or resumes an aged cluster that was paused after an earlier round.
    pub(super) async fn start_or_resume(&mut self) -> Result<(), BoxError> {
        if !self.is_aged {
            return self.start().await;
        }
        self.signal_all(Signal::Resume).await?;
        self.find_leader().await
    }

    /// Starts the nodes, waits until they are in sync with the right leader, and sets the links.
    async fn start(&mut self) -> Result<(), BoxError> {
        let case = self.setup.case;
        self.ids = (1..=case.nodes).collect();
        for id in 1..=case.nodes {
            self.add_node(id).await?;
        }
        if case.needs_relay() {
            self.add_relay().await?;
        }
        // Unless the case sets its leader, any id may get the number of the node with the faulty disk.
        let is_faulty = |id: &u64| case.needs_disks() && (case.leader.is_none() || case.has_faulty_disk(*id));
        for id in (1..=case.nodes).filter(is_faulty) {
            self.disks.insert(id, FaultyDisk::new_in(self.setup.out)?);
        }
        try_join_all((1..=case.nodes).map(|id| self.initialize(id))).await?;
        for id in 1..=case.nodes {
            self.start_node(id).await?;
        }
        self.find_leader().await?;
        for id in case.nodes + 1..=case.nodes + case.learners() {
            self.add_node(id).await?;
            self.start_node(id).await?;
            self.wait_in_sync().await?;
        }
        if let Some((relay, rate)) = self.relay.as_ref().zip(case.node_rate_bytes_per_s) {
            relay.links().limit_senders(rate)?;
        }
        self.set_links(&case.initial_links()?)
    }

    /// Waits until the nodes are in sync with the right leader, and numbers them as the case does.
    pub(super) async fn find_leader(&mut self) -> Result<(), BoxError> {
        self.leader = self.elect().await?;
        if self.setup.case.leader.is_none() {
            self.ids.sort_unstable();
            self.ids.rotate_left(self.leader as usize - 1);
        }
        Ok(())
    }

    async fn add_node(&mut self, id: u64) -> Result<(), BoxError> {
        let host = self.setup.hosts.of_node(id);
        let address = async || Ok::<_, BoxError>(SocketAddr::new(host.address, host.request(Request::Port).await?));
        let (peer, http) = (address().await?, address().await?);
        let etcd = if self.setup.subject.is_etcd() { http } else { address().await? };
        self.nodes
            .insert(id, NodeProcess { host, peer, http, etcd, is_running: false, is_paused: false, was_killed: false });
        Ok(())
    }

    async fn add_relay(&mut self) -> Result<(), BoxError> {
        let route = |link: LinkName| RouteConfig { link, listen: loopback(0), target: self.nodes[&link.to].peer };
        let routes = LinkName::among(&self.ids).into_iter().map(route).collect();
        self.relay = Some(Relay::start(RelayConfig { seed: self.setup.seed, control: loopback(0), routes }).await?);
        Ok(())
    }

    /// Creates the data directory of a founder, which only a node on loopback without certificates does by itself.
    async fn initialize(&self, id: u64) -> Result<(), BoxError> {
        let host = self.nodes[&id].host;
        if (!host.has_tls && self.nodes[&id].peer.ip().is_loopback()) || !self.setup.subject.is_engine() {
            return Ok(());
        }
        let mut command = self.command_of(id)?;
        command.arguments.push("--init".to_owned());
        host.execute(Request::Run(command)).await
    }

    /// Starts a node unless it is running, and does not wait for it.
    pub(super) async fn start_node(&mut self, id: u64) -> Result<(), BoxError> {
        if self.nodes[&id].is_running {
            return Ok(());
        }
        self.nodes[&id].host.execute(Request::Start(self.command_of(id)?)).await?;
        self.nodes.entry(id).and_modify(|node| node.is_running = true);
        Ok(())
    }

    /// Sends a signal to a node, if it is running.
    pub(super) async fn signal(&mut self, id: u64, signal: Signal) -> Result<(), BoxError> {
        let process = self.process_of(id);
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.is_running) else { return Ok(()) };
        node.host.execute(Request::Signal { process, signal }).await?;
        (node.is_running, node.is_paused) = (signal != Signal::Kill, signal == Signal::Pause);
        node.was_killed |= signal == Signal::Kill;
        Ok(())
    }

    pub(super) async fn signal_all(&mut self, signal: Signal) -> Result<(), BoxError> {
        for id in self.running() {
            self.signal(id, signal).await?;
        }
        Ok(())
    }

    pub(super) fn process_of(&self, id: u64) -> String {
        format!("{}/node{id}", self.name)
    }

    pub(super) fn running(&self) -> Vec<u64> {
        self.nodes.iter().filter(|(_, node)| node.is_running).map(|(id, _)| *id).collect()
    }

    /// Returns the id of a node that the case names. A learner's number is its id.
    pub(super) fn id(&self, node: u64) -> u64 {
        self.ids.get(node as usize - 1).copied().unwrap_or(node)
    }

    /// Returns the id of the node that gets the load.
    pub(super) fn client(&self) -> u64 {
        self.setup.case.client.map_or(self.leader, |node| self.id(node))
    }

    /// Returns the id of the node at which changes are requested and observed: the node that gets the load, or another
    /// node while that is stopped.
    pub(super) fn observer(&self) -> u64 {
        let responds = |id: &u64| self.nodes[id].is_running && !self.nodes[id].is_paused;
        [self.client()].into_iter().chain(self.nodes.keys().copied()).find(responds).unwrap_or(self.client())
    }

    /// Sets links, whose nodes are numbered as in the case.
    pub(super) fn set_links(&self, links: &[Link]) -> Result<(), BoxError> {
        for Link { from, to, faults } in links {
            let link = LinkName::new(self.id(*from), self.id(*to)).into();
            self.relay.as_ref().ok_or("there is no relay")?.links().change(&[link], &change_to(faults))?;
        }
        Ok(())
    }

    /// Delays each sync of a node. With `None` they hang.
    pub(super) fn delay_disk(&self, id: u64, delay_ms: Option<u64>) -> Result<(), BoxError> {
        self.disks.get(&id).ok_or("the node has an ordinary disk")?.delay(delay_ms)
    }

    /// Ends the faults of links and disks, so that the load generator can read its keys a last time.
    pub(super) fn heal(&self) -> Result<(), BoxError> {
        self.set_links(&self.setup.case.initial_links()?)?;
        self.disks.keys().try_for_each(|id| self.delay_disk(*id, Some(0)))
    }

    /// Fails if a node has exited by itself.
    pub(super) async fn check_running(&self) -> Result<(), BoxError> {
        self.on_every_host::<()>(|cluster| Request::CheckRunning { cluster }).await.map(drop)
    }

    /// Returns the logs and the histories, by name.
    pub(super) async fn collect(&self) -> Result<Vec<(String, String)>, BoxError> {
        let files = self.on_every_host::<BTreeMap<String, String>>(|cluster| Request::Collect { cluster }).await?;
        Ok(files.into_iter().flatten().collect())
    }

    /// Kills the nodes and the load generators, and deletes their files.
    pub(super) async fn remove(&self) -> Result<(), BoxError> {
        self.on_every_host::<()>(|cluster| Request::Remove { cluster }).await.map(drop)
    }

    async fn on_every_host<R: serde::de::DeserializeOwned>(
        &self,
        request: fn(String) -> Request,
    ) -> Result<Vec<R>, BoxError> {
        try_join_all(self.setup.hosts.all.iter().map(|host| host.request(request(self.name.clone())))).await
    }
}

/// Returns the change that gives a link exactly these faults.
fn change_to(faults: &Faults) -> Change {
    Change {
        delay_us: Some(faults.delay_us),
        jitter_us: Some(faults.jitter_us),
        uniform_jitter_us: Some(faults.uniform_jitter_us),
        loss: Some(faults.loss),
        duplicate: Some(faults.duplicate),
        reorder: Some(faults.reorder),
        rate_bytes_per_s: Some(faults.rate_bytes_per_s),
        queue_bytes: Some(faults.queue_bytes),
        cut: Some(faults.cut),
    }
}

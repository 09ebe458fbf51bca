//! The processes and the links of one point. [`operator`](super::operator) has the requests to its nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use compare::BoxError;
use futures_util::future::try_join_all;
use kv_relay::{Change, LinkName, Relay, RelayConfig, RouteConfig};
use local_cluster::loopback;
use power_loss::Disk;
use tempfile::TempDir;

use crate::hosts::{Host, Hosts, Request, Signal};
use crate::plan::{Case, Event, Subject};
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
    /// The disk of node 1, if it is to hang.
    pub disk: Option<(Disk, TempDir)>,
    /// The id of the leader when the case began.
    pub leader: u64,
    /// Whether the store has received the case's `aged_puts`.
    pub is_aged: bool,
    /// The ids of the nodes that the case calls 1, 2, …
    ids: Vec<u64>,
}

pub(super) struct NodeProcess<'a> {
    pub host: &'a Host,
    /// The addresses for peers, for HTTP and for etcd's API. etcd itself serves its clients at `http`.
    pub peer: SocketAddr,
    pub http: SocketAddr,
    pub etcd: SocketAddr,
    pub is_running: bool,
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
            disk: None,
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
        if !case.links.is_empty() {
            self.add_relay().await?;
        }
        if case.event == Some(Event::HangDisk) {
            let directory = TempDir::with_prefix_in("disk-", self.setup.out)?;
            self.disk = Some((Disk::new(directory.path())?, directory));
        }
        for id in 1..=case.nodes {
            self.start_node(id).await?;
        }
        self.find_leader().await?;
        if case.event == Some(Event::Promote) {
            self.add_node(case.nodes + 1).await?;
            self.start_node(case.nodes + 1).await?;
            self.wait_in_sync().await?;
        }
        for link in &case.links {
            self.change_directions(&link.faults, |from, to| link.selects(from, to))?;
        }
        Ok(())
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
        self.nodes.insert(id, NodeProcess { host, peer, http, etcd, is_running: false });
        Ok(())
    }

    async fn add_relay(&mut self) -> Result<(), BoxError> {
        let route = |link: LinkName| RouteConfig { link, listen: loopback(0), target: self.nodes[&link.to].peer };
        let routes = LinkName::among(&self.ids).into_iter().map(route).collect();
        self.relay = Some(Relay::start(RelayConfig { seed: self.setup.seed, control: loopback(0), routes }).await?);
        Ok(())
    }

    /// Starts a node that is not running, and does not wait for it.
    pub(super) async fn start_node(&mut self, id: u64) -> Result<(), BoxError> {
        self.nodes[&id].host.execute(Request::Start(self.command_of(id)?)).await?;
        self.nodes.entry(id).and_modify(|node| node.is_running = true);
        Ok(())
    }

    pub(super) async fn signal(&mut self, id: u64, signal: Signal) -> Result<(), BoxError> {
        self.nodes[&id].host.execute(Request::Signal { process: self.process_of(id), signal }).await?;
        if signal == Signal::Kill {
            self.nodes.entry(id).and_modify(|node| node.is_running = false);
        }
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

    /// Returns the id of a node that the case names. The plan's check has made sure that the node exists.
    pub(super) fn id(&self, node: u64) -> u64 {
        self.ids[node as usize - 1]
    }

    /// Returns the id of the node that gets the load.
    pub(super) fn client(&self) -> u64 {
        self.setup.case.client.map_or(self.leader, |node| self.id(node))
    }

    /// Changes both directions between the selected pairs of nodes, as the case names them.
    pub(super) fn change_links(&self, change: &Change, select: impl Fn(u64, u64) -> bool) -> Result<(), BoxError> {
        self.change_directions(change, |from, to| select(from, to) || select(to, from))
    }

    /// Sets the delay of all links of these nodes, as the case names them. All other links get the case's delay.
    pub(super) fn delay_only(&self, nodes: &[u64], delay_us: u64) -> Result<(), BoxError> {
        for link in LinkName::among(&self.ids) {
            let is_slow = nodes.contains(&link.from) || nodes.contains(&link.to);
            let delay_us = if is_slow { delay_us } else { self.setup.case.delay_us(link.from, link.to) };
            let change = Change { delay_us: Some(delay_us), ..Change::default() };
            self.change_directions(&change, |from, to| (from, to) == (link.from, link.to))?;
        }
        Ok(())
    }

    fn change_directions(&self, change: &Change, select: impl Fn(u64, u64) -> bool) -> Result<(), BoxError> {
        let links = LinkName::among(&self.ids).into_iter().filter(|link| select(link.from, link.to));
        let patterns: Vec<_> = links.map(|link| LinkName::new(self.id(link.from), self.id(link.to)).into()).collect();
        self.relay.as_ref().ok_or("there is no relay")?.links().change(&patterns, change)?;
        Ok(())
    }

    /// Ends partitions, an event's delays and the hanging of the disk, so that the load generator can read its keys a
    /// last time.
    pub(super) fn heal(&self) -> Result<(), BoxError> {
        if self.relay.is_some() {
            self.change_links(&Change::cut(false), |_, _| true)?;
            self.delay_only(&[], 0)?;
        }
        Ok(self.disk.as_ref().map_or(Ok(()), |(disk, _)| disk.end_sync_delay())?)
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

//! The processes, leader and links that a case asks for.

use std::path::PathBuf;
use std::time::Duration;

use benches::BoxError;
use local_cluster::LocalCluster;
use power_loss::{Disk, library_beside};
use tempfile::TempDir;
use udp_fault_proxy::{Change, LinkName, LinkPattern};

use crate::event::Event;
use crate::options;
use crate::plan::{Case, LinkFaults};
use crate::round::Round;

/// The interval between campaigns. The first campaign fails if the connections are not ready.
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Cluster {
    pub processes: LocalCluster,
    /// The disk of node 1, if it is to hang.
    pub disk: Option<Disk>,
    /// The id of the leader when the case began.
    pub leader: u64,
    /// The ids of the nodes that the case calls 1, 2, …
    ids: Vec<u64>,
    directory: TempDir,
}

impl Cluster {
    pub(crate) async fn spawn(round: &Round<'_>, engine: &str, case: &Case) -> Result<Cluster, BoxError> {
        let directory = TempDir::with_prefix_in("cluster-", round.out)?;
        let mut processes = LocalCluster::new(round.program, engine, case.nodes, directory.path())?;
        processes.flags = options::flags(round.program, engine, case)?;
        processes.flags.extend(case.flags.iter().chain(case.engine_flags.get(engine).into_iter().flatten()).cloned());
        set_node_flags(&mut processes, case)?;
        let disk = (case.event == Some(Event::HangDisk)).then(|| Disk::new(directory.path())).transpose()?;
        if let Some(disk) = &disk {
            let library = library_beside(&std::env::current_exe()?)?;
            processes.node(1).place_on_disk(disk.root(), disk.environment(&library));
        }
        if !case.links.is_empty() {
            processes.add_relay(round.number as u64).await?;
        }
        processes.start_stopped()?;
        Ok(Cluster { processes, disk, leader: 0, ids: Vec::new(), directory })
    }

    /// Waits until all nodes are in sync with the right leader, and sets the links.
    pub(crate) async fn prepare(&mut self, case: &Case) -> Result<(), BoxError> {
        if let Some(links) = self.processes.links() {
            links.clear(&[LinkPattern::ALL])?;
        }
        self.ids = (1..=case.nodes).collect();
        if let Some(leader) = case.leader {
            self.elect(leader).await?;
            self.leader = leader;
        } else {
            self.leader = self.processes.wait_in_sync().await?;
            self.ids.rotate_left(self.leader as usize - 1);
        }
        if case.event == Some(Event::Promote) {
            let (learner, contact) = (case.nodes + 1, self.processes.wait_for_leader().await?);
            self.processes.add_joining_node(learner, contact, &["--learner"])?;
            set_node_flags(&mut self.processes, case)?;
            self.processes.start(learner)?;
            self.processes.wait_in_sync().await?;
        }
        for LinkFaults { between, into, faults } in &case.links {
            let joins =
                |one, other| between.as_ref().is_none_or(|[here, there]| here.contains(&one) && there.contains(&other));
            self.change_directions(faults, |from, to| {
                (joins(from, to) || joins(to, from)) && into.is_none_or(|node| node == to)
            })?;
        }
        Ok(())
    }

    /// Makes `leader` campaign, which avoids waiting for the first election timeout.
    async fn elect(&self, leader: u64) -> Result<(), BoxError> {
        for id in self.processes.running() {
            self.processes.wait_status(id, |_| true).await?;
        }
        while self.processes.wait_status(leader, |_| true).await?.leader_id.is_none() {
            // Both can fail at first. The loop sees the outcome.
            let _ = self.processes.campaign(leader).await;
            let _ = tokio::time::timeout(CAMPAIGN_INTERVAL, self.processes.wait_for_leader()).await;
        }
        self.processes.make_leader(leader).await?;
        Ok(())
    }

    /// Returns the id of a node that the case names.
    pub(crate) fn id(&self, node: u64) -> Result<u64, BoxError> {
        Ok(*self
            .ids
            .get((node as usize).wrapping_sub(1))
            .ok_or(format!("there is no node {node}; correct the plan"))?)
    }

    /// Changes both directions between the selected pairs of nodes, as the case names them.
    pub(crate) fn change_links(&self, change: &Change, select: impl Fn(u64, u64) -> bool) -> Result<(), BoxError> {
        self.change_directions(change, |from, to| select(from, to) || select(to, from))
    }

    fn change_directions(&self, change: &Change, select: impl Fn(u64, u64) -> bool) -> Result<(), BoxError> {
        let mut patterns = Vec::new();
        for LinkName { from, to } in LinkName::among(&self.ids) {
            if select(from, to) {
                patterns.push(LinkName::new(self.id(from)?, self.id(to)?).into());
            }
        }
        self.processes.links().ok_or("there is no relay")?.change(&patterns, change)?;
        Ok(())
    }

    /// Stops the processes, and returns the directory with their logs and data.
    pub(crate) fn keep_files(self) -> PathBuf {
        self.directory.keep()
    }
}

/// Gives the nodes that exist so far the flags that the case has for them.
fn set_node_flags(processes: &mut LocalCluster, case: &Case) -> Result<(), BoxError> {
    for (id, flags) in &case.node_flags {
        if let Some(node) = processes.nodes.get_mut(&id.parse::<u64>()?) {
            node.flags.clone_from(flags);
        }
    }
    Ok(())
}

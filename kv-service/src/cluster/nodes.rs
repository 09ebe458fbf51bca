//! Decides which nodes a local cluster starts: the nodes of a new cluster, or the current members of the cluster whose
//! data is in the directory.
//!
//! ```text
//!   DIR/node-1 … node-5 ─ read ─▶ the newest members: 1 2 4 5 7 ─┬▶ 1 2 4 5 have a data directory: they are started
//!                                                                └▶ 7 has none here: it is reported as missing
//! ```

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use consensus_api::{EngineName, Era};

use super::{ClusterArgs, HTTP_OFFSET};

/// The default port of etcd's clients. Only the node whose peer port is [`FIRST_DEFAULT_PORT`] uses it.
const ETCD_DEFAULT_PORT: u16 = 2379;
const FIRST_DEFAULT_PORT: u16 = 7001;
/// The distance from a node's peer port to its etcd port, unless the node uses [`ETCD_DEFAULT_PORT`]. With this
/// distance, clusters whose base ports are 100 apart share no port.
const ETCD_OFFSET: u16 = HTTP_OFFSET + 60;

/// The settings with which one node is started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodePlan {
    pub(super) id: u16,
    /// The peer port, for peers and the Rust client.
    pub(super) port: u16,
    etcd_port: Option<u16>,
    /// The data directory, or `None` if the data is in memory.
    pub(super) data_dir: Option<PathBuf>,
    /// The other founders; empty if this node joined a running cluster.
    pub(super) peers: Vec<(u16, String)>,
}

/// The nodes to start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Nodes {
    pub(super) nodes: Vec<NodePlan>,
    /// Whether the directory has the data of a cluster.
    pub(super) has_data: bool,
    /// The era and the engine of that cluster, if it has ever switched.
    pub(super) switched: Option<(Era, EngineName)>,
    /// Members that cannot be started, each with the reason.
    pub(super) missing: Vec<String>,
    /// The highest id that any node of the cluster has had. An id is never reused.
    pub(super) last_id: u16,
}

impl NodePlan {
    pub(super) fn new(
        cluster: &ClusterArgs,
        id: u16,
        port: u16,
        data_dir: Option<PathBuf>,
        peers: Vec<(u16, String)>,
    ) -> NodePlan {
        let etcd_port = etcd_port(cluster, port, |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok());
        NodePlan { id, port, etcd_port, data_dir, peers }
    }

    pub(super) fn etcd(&self) -> Option<String> {
        self.etcd_port.map(|port| format!("127.0.0.1:{port}"))
    }

    pub(super) fn listen(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub(super) fn http(&self) -> String {
        format!("127.0.0.1:{}", self.port.saturating_add(HTTP_OFFSET))
    }

    /// Returns the command line that starts this node by itself.
    pub(super) fn arguments(&self, cluster: &ClusterArgs) -> Vec<String> {
        let mut arguments = vec![
            format!("--engine={}", cluster.engine()),
            format!("--id={}", self.id),
            format!("--listen={}", self.listen()),
            format!("--http={}", self.http()),
            match &self.data_dir {
                None => "--store=memory".to_owned(),
                Some(directory) => format!("--data-dir={}", directory.display()),
            },
        ];
        arguments.extend(self.etcd().map(|address| format!("--etcd={address}")));
        arguments.extend(self.peers.iter().map(|(peer, address)| format!("--peer={peer}={address}")));
        arguments.extend(cluster.node_flags.of_node(self.id));
        arguments
    }
}

impl Nodes {
    /// Returns the base port of the nodes. A cluster with data keeps its ports, whatever `--base-port` says.
    pub(super) fn base_port(&self, arguments: &ClusterArgs) -> u16 {
        self.nodes.first().map_or(arguments.base_port, |node| node.port.saturating_sub(node.id))
    }

    pub(super) fn find(arguments: &ClusterArgs) -> Nodes {
        match arguments.directory() {
            Some(directory) => existing(arguments, &directory).unwrap_or_else(|| new(arguments, Some(&directory))),
            None => new(arguments, None),
        }
    }
}

/// Returns the etcd port for the node with this peer port. Returns `None` with `--no-etcd`, or if no candidate port is
/// free; the node then runs without etcd's API.
pub(super) fn etcd_port(cluster: &ClusterArgs, port: u16, is_free: impl Fn(u16) -> bool) -> Option<u16> {
    let candidates = [(port == FIRST_DEFAULT_PORT).then_some(ETCD_DEFAULT_PORT), port.checked_add(ETCD_OFFSET)];
    candidates.into_iter().flatten().find(|port| !cluster.no_etcd && is_free(*port))
}

/// Returns the data directory of a node.
pub(super) fn data_dir(directory: &Path, id: u16) -> PathBuf {
    directory.join(format!("node-{id}"))
}

fn new(arguments: &ClusterArgs, directory: Option<&Path>) -> Nodes {
    let founders: Vec<(u16, u16)> = (1..=arguments.nodes).map(|id| (id, arguments.base_port + id)).collect();
    let nodes = founders.iter().map(|&(id, port)| {
        let data_dir = directory.map(|directory| data_dir(directory, id));
        NodePlan::new(arguments, id, port, data_dir, peers(arguments, id, &founders))
    });
    Nodes { nodes: nodes.collect(), last_id: arguments.nodes, ..Nodes::default() }
}

/// Returns the other founders, at the address where this node reaches them.
fn peers(arguments: &ClusterArgs, id: u16, founders: &[(u16, u16)]) -> Vec<(u16, String)> {
    let others = founders.iter().filter(|(peer, _)| *peer != id);
    let address = |(peer, port): &(u16, u16)| match arguments.relay {
        true => relay_port(arguments, id, *peer).to_string(),
        false => format!("127.0.0.1:{port}"),
    };
    others.map(|founder| (founder.0, address(founder))).collect()
}

#[cfg(not(feature = "rocksdb"))]
fn existing(_: &ClusterArgs, _: &Path) -> Option<Nodes> {
    None
}

/// Returns the members of the cluster whose data is in `directory`, or `None` if the directory holds no cluster.
#[cfg(feature = "rocksdb")]
fn existing(arguments: &ClusterArgs, directory: &Path) -> Option<Nodes> {
    use std::collections::BTreeMap;

    use consensus_api::{Member, Membership, NodeId, StoreIdent};
    use kv_machine::{read_applied, schema};

    use crate::store::disk::inspect_members;

    let mut stores: BTreeMap<NodeId, (PathBuf, StoreIdent)> = BTreeMap::new();
    let mut memberships: Vec<Membership> = Vec::new();
    let mut era = Era::FIRST;
    for entry in std::fs::read_dir(directory).ok()?.flatten() {
        let Ok(found) = inspect_members(&entry.path(), &schema::TABLES, read_applied) else { continue };
        era = era.max(found.era());
        memberships.extend(found.members.map(|members| Membership::clone(&members.latest)));
        // Include the changes in the log, because they may be committed without this node knowing it.
        memberships.extend(found.membership_entries.iter().map(|(_, members)| Membership::clone(members)));
        if let Some(ident) = found.ident {
            stores.insert(ident.owner.node, (entry.path(), ident));
        }
    }
    let has_cluster = |ident: &&StoreIdent| ident.cluster.is_some();
    let any = stores.values().map(|(_, ident)| ident).find(has_cluster)?;
    let founders = any.initial.founders.clone();
    let switched = (era > Era::FIRST).then(|| (era, crate::engines::catalog().in_era(any.owner.engine, era)));
    let is_founder = |id: NodeId| founders.iter().any(|(founder, _)| *founder == id);
    memberships.push(Membership::of_voters(founders.clone()));
    let ids = memberships.iter().flat_map(|members| members.members.keys()).chain(stores.keys());
    let last_id = ids.filter_map(|id| u16::try_from(id.0).ok()).max().unwrap_or_default();
    let current = memberships.into_iter().max_by_key(|members| members.version)?;

    let place = |id: NodeId, member: &Member| {
        Some((u16::try_from(id.0).ok()?, member.address.strip_prefix("127.0.0.1:")?.parse::<u16>().ok()?))
    };
    let founders_left = current.members.iter().filter(|(id, _)| is_founder(**id));
    let founders_left: Vec<(u16, u16)> = founders_left.filter_map(|(id, member)| place(*id, member)).collect();
    let mut nodes = Nodes { has_data: true, switched, last_id, ..Nodes::default() };
    for (id, member) in &current.members {
        let reason = match (place(*id, member), stores.get(id)) {
            (None, _) => "it does not run on 127.0.0.1".to_owned(),
            (_, None) => format!("its data directory is not in {}", directory.display()),
            (_, Some((path, ident))) if ident.store != member.store => {
                format!("{} belongs to another member", path.display())
            }
            (_, Some((_, ident))) if ident.cluster.is_none() && !is_founder(*id) => {
                "it has not joined yet; start it with --join".to_owned()
            }
            (Some((small_id, port)), Some((path, _))) => {
                let peers = if is_founder(*id) { peers(arguments, small_id, &founders_left) } else { Vec::new() };
                nodes.nodes.push(NodePlan::new(arguments, small_id, port, Some(path.clone()), peers));
                continue;
            }
        };
        nodes.missing.push(format!("node {id} ({}): {reason}", member.address));
    }
    Some(nodes)
}

/// The distance from the base port to the relay's ports, which are below the HTTP ports.
const RELAY_OFFSET: u16 = 100;

/// Returns the control port of the relay.
pub(super) fn relay_control(arguments: &ClusterArgs) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, arguments.base_port + RELAY_OFFSET).into()
}

/// Returns the relay's port for a pair of nodes. Node ids have one digit, so no two pairs share a port.
pub(super) fn relay_port(arguments: &ClusterArgs, from: u16, to: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, arguments.base_port + RELAY_OFFSET + 10 * from + to).into()
}

//! The nodes of a simulation, each in a process on its own host. A node that stops by itself ends the run with a panic,
//! unless it runs on an old copy of its store.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use consensus_api::{
    LogCounts, LogIndex, NodeId, ReplicaStatus, ReplicatedLog, Role, StateMachine, Store, StoreId, StoreOwner,
    Transport,
};
use kv_client::{Client, ClientBuilder, TlsFiles};
use kv_core::Peers;
use kv_machine::{KvMachine, KvReader};
use kv_service::{Host, HostedNode};
use memory::MemoryStore;
use parking_lot::Mutex;
use quorate::Node;
use quorate::store::SupervisedStore;
use runtime::simulation::Process;
use runtime::task::Handle;
use runtime::time::{sleep, timeout};

use crate::certificates::Authority;
use crate::checked_log::CheckedLog;
use crate::disk::Disk;
use crate::machine::{Hashes, TimedMachine};
use crate::peers::{Path, PeerNetwork, Traffic};
use crate::tcp::TcpNetwork;
use crate::{BoxError, Costs};

/// The delay of every link, unless it is changed.
const LAN_DELAY_US: u64 = 200;

/// The ports of every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Native = 7001,
    Http = 8001,
    Etcd = 2379,
}

impl Port {
    pub fn at(self, host: impl std::fmt::Display) -> String {
        format!("{host}:{}", self as u16)
    }
}

/// What a node has done. The leaderships and the busy time count from its last start.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeCounts {
    pub traffic: Traffic,
    pub log: LogCounts,
    pub leaderships: u64,
    pub snapshot_index: LogIndex,
    /// The time for which the engine's thread was busy.
    pub busy: Duration,
}

/// The nodes, which have the ids from 1, and their networks.
pub struct Cluster {
    pub tcp: TcpNetwork,
    pub peers: PeerNetwork,
    /// The directory with the certificate of the built-in admin.
    pub admin_tls: PathBuf,
    members: BTreeMap<NodeId, Rc<Member>>,
    founders: u64,
    authority: Authority,
    hashes: Hashes,
    observed: Arc<AtomicU64>,
}

#[derive(Default)]
struct Member {
    flags: Vec<String>,
    costs: Arc<Mutex<Costs>>,
    store: RefCell<Option<Arc<MemoryStore>>>,
    is_rolled_back: Cell<bool>,
    stop_reason: RefCell<Option<String>>,
    /// How often the node has moved to a new host.
    moves: Cell<u32>,
    is_synced: Cell<bool>,
    process: RefCell<Option<Process>>,
    node: RefCell<Option<Node>>,
    kv: RefCell<Option<KvReader>>,
}

impl Cluster {
    /// Creates a node for each list of flags, and starts the first `founders` nodes. The other nodes join when they are
    /// [started](Cluster::start). The calling process becomes a host of the network.
    pub fn new(flags: Vec<Vec<String>>, founders: u64, costs: &Costs) -> Result<Cluster, BoxError> {
        let member = |flags| Rc::new(Member { flags, costs: Arc::new(costs.clone().into()), ..Member::default() });
        let authority = Authority::generate()?;
        let cluster = Cluster {
            tcp: TcpNetwork::default(),
            peers: PeerNetwork::new(),
            admin_tls: authority.directory_of("client", kv_core::auth::ADMIN)?,
            members: (1..).map(NodeId).zip(flags.into_iter().map(member)).collect(),
            founders,
            authority,
            hashes: Hashes::default(),
            observed: Arc::default(),
        };
        Process::current().set_machine(Rc::new(cluster.tcp.host("operator")), 1);
        cluster.tcp.set_delay(Duration::from_micros(LAN_DELAY_US));
        cluster.set_paths(|_, _, lan| lan);
        (1..=founders).try_for_each(|id| cluster.start(NodeId(id))).map(|()| cluster)
    }

    /// Starts voters with default settings, and waits until all of them follow a leader.
    pub async fn of(engine: &str, nodes: u64) -> Result<Cluster, BoxError> {
        let cluster = Cluster::new(vec![vec![format!("--engine={engine}")]; nodes as usize], nodes, &Costs::typical())?;
        cluster.wait_for_leader().await.map(|_| cluster)
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.members.keys().copied().collect()
    }

    pub fn host_name(&self, id: NodeId) -> String {
        format!("node{id}-{}", self.members[&id].moves.get())
    }

    pub fn address(&self, id: NodeId, port: Port) -> String {
        port.at(self.host_name(id))
    }

    /// Returns the addresses of the founders.
    pub fn addresses(&self, port: Port) -> Vec<String> {
        (1..=self.founders).map(|id| self.address(NodeId(id), port)).collect()
    }

    /// Returns the default client of the built-in admin.
    pub fn client(&self) -> ClientBuilder {
        Client::builder().endpoints(self.addresses(Port::Native)).tls(TlsFiles::in_dir(&self.admin_tls))
    }

    /// Sets every link between two nodes. `path` also gets the path of a healthy link.
    pub fn set_paths(&self, path: impl Fn(NodeId, NodeId, Path) -> Path) {
        for &from in self.members.keys() {
            for &to in self.members.keys().filter(|to| **to != from) {
                self.peers.set_path(from, to, path(from, to, Path { delay_us: LAN_DELAY_US, ..Path::default() }));
            }
        }
    }

    /// Cuts the links of these nodes to all other nodes, and heals all other links.
    pub fn isolate(&self, nodes: &[NodeId]) {
        self.set_paths(|from, to, lan| Path { is_cut: nodes.contains(&from) || nodes.contains(&to), ..lan });
    }

    pub fn change_costs(&self, id: NodeId, change: impl FnOnce(&mut Costs)) {
        change(&mut self.members[&id].costs.lock());
    }

    fn flags(&self, id: NodeId) -> Result<Vec<String>, BoxError> {
        let (ip, tls) = (self.tcp.host(&self.host_name(id)).ip, self.authority.directory_of("node", &id.to_string())?);
        let mut flags = vec![format!("--id={id}"), format!("--tls-dir={}", tls.display()), "--insecure".to_owned()];
        for (listen, advertise, port) in [
            ("listen", "advertise", Port::Native),
            ("http", "advertise-http", Port::Http),
            ("etcd", "advertise-etcd", Port::Etcd),
        ] {
            flags.extend([format!("--{listen}={}", port.at(ip)), format!("--{advertise}={}", self.address(id, port))]);
        }
        for founder in (1..=self.founders).map(NodeId).filter(|founder| *founder != id) {
            flags.push(match id.0 > self.founders {
                true => format!("--join={}", self.address(founder, Port::Http)),
                false => format!("--peer={founder}={}", self.address(founder, Port::Native)),
            });
        }
        Ok([flags, self.members[&id].flags.clone()].concat())
    }

    /// Starts a node, unless it runs.
    pub fn start(&self, id: NodeId) -> Result<(), BoxError> {
        let member = self.members[&id].clone();
        if member.process.borrow().is_some() {
            return Ok(());
        }
        let (node, costs) = (HostedNode::parse(&self.flags(id)?)?, member.costs.lock().clone());
        let process = self.tcp.host(&self.host_name(id)).start_process(2 * costs.client_threads);
        process.set_duration("password-hash", costs.password_hash);
        member.process.replace(Some(process.clone()));
        member.is_synced.set(node.is_synced);
        let http = self.address(id, Port::Http);
        let run = NodeRun {
            transport: Arc::new(self.peers.connect(id, http, member.costs.clone(), node.replication_streams)),
            log_delay: node.log_delay,
            hashes: self.hashes.clone(),
            observed: self.observed.clone(),
            member: member.clone(),
        };
        member.stop_reason.take();
        process.spawn(async move {
            match node.run(run).await {
                Err(error) if member.is_rolled_back.get() => member.stop_reason.replace(Some(error.to_string())),
                outcome => panic!("node {id} has stopped: {outcome:?}"),
            }
        });
        Ok(())
    }

    /// Ends a node's process. Its host keeps what the process has written, and closes its connections.
    pub fn kill(&self, id: NodeId) {
        let member = &self.members[&id];
        member.process.take().inspect(Process::kill);
        drop((member.node.take(), member.kv.take()));
        self.peers.disconnect(id);
    }

    /// Cuts the power of a node's host. Its clients hear nothing, and its tables lose what was not flushed.
    pub fn power_off(&self, id: NodeId) {
        self.tcp.vanish(&self.host_name(id));
        self.kill(id);
        self.peers.mark_host_dead(id);
        self.members[&id].store.borrow().iter().for_each(|store| store.tables().crash(0));
    }

    /// Copies a node's store, as a snapshot of its volume would. Its log must not have been trimmed.
    pub fn copy_store(&self, id: NodeId) -> Result<Arc<MemoryStore>, BoxError> {
        let store = self.members[&id].store.borrow().clone().ok_or("the node has never run")?;
        crate::disk::copy(&store).map(Arc::new)
    }

    /// Kills a node, and puts a copy in the place of its store.
    pub fn roll_back(&self, id: NodeId, copy: Arc<MemoryStore>) {
        self.kill(id);
        self.members[&id].store.replace(Some(copy));
        self.members[&id].is_rolled_back.set(true);
    }

    /// Returns why a node that was [rolled back](Cluster::roll_back) has stopped since its last start, if it has.
    pub fn stop_reason(&self, id: NodeId) -> Option<String> {
        self.members[&id].stop_reason.borrow().clone()
    }

    /// Restarts a node on a new host. The membership keeps its old address.
    pub fn relocate(&self, id: NodeId) -> Result<(), BoxError> {
        self.kill(id);
        self.members[&id].moves.update(|moves| moves + 1);
        self.start(id)
    }

    /// Multiplies the time that remains of the syncs and changes in progress.
    pub fn scale_remaining_work(&self, factor: f64) {
        self.members
            .values()
            .filter_map(|it| it.process.borrow().clone())
            .for_each(|it| it.scale_remaining_work(factor));
    }

    pub fn set_paused(&self, id: NodeId, is_paused: bool) {
        self.members[&id].process.borrow().iter().for_each(|process| process.set_paused(is_paused));
    }

    pub fn set_disk_hung(&self, id: NodeId, is_hung: bool) {
        self.members[&id].process.borrow().iter().for_each(|it| it.set_hung_worker(is_hung.then_some("writer")));
    }

    /// Returns a node whose replica has started.
    pub fn node(&self, id: NodeId) -> Option<Node> {
        self.members[&id].node.borrow().clone()
    }

    pub fn kv(&self, id: NodeId) -> Option<KvReader> {
        self.members[&id].kv.borrow().clone()
    }

    pub fn status(&self, id: NodeId) -> Option<ReplicaStatus> {
        self.node(id).map(|node| node.status())
    }

    /// Returns the node that leads in the highest ballot.
    pub fn leader(&self) -> Option<NodeId> {
        let leaders = self.members.keys().filter_map(|id| self.status(*id)).filter(|it| it.engine.role == Role::Leader);
        leaders.max_by_key(|status| status.engine.ballot).map(|status| status.node)
    }

    /// Waits up to ten seconds until all running nodes follow one leader.
    pub async fn wait_for_leader(&self) -> Result<NodeId, BoxError> {
        let running = || self.members.iter().filter(|(_, member)| member.process.borrow().is_some());
        let is_followed = |leader: &NodeId| {
            running().all(|(id, _)| self.status(*id).is_some_and(|it| it.engine.leader == Some(*leader)))
        };
        let agreed = async {
            loop {
                sleep(Duration::from_millis(10)).await;
                if let Some(leader) = self.leader().filter(is_followed) {
                    return leader;
                }
            }
        };
        Ok(timeout(Duration::from_secs(10), agreed).await.map_err(|_| "availability: the nodes agree on no leader")?)
    }

    pub fn counts(&self, id: NodeId) -> NodeCounts {
        let (member, replica) =
            (&self.members[&id], self.node(id).map(|node| node.replica().counts()).unwrap_or_default());
        let log = member.store.borrow().as_ref().map(|store| store.counts().log).unwrap_or_default();
        NodeCounts {
            traffic: self.peers.traffic(id),
            log: LogCounts { syncs: if member.is_synced.get() { log.writes } else { 0 }, ..log },
            leaderships: replica.leaderships,
            snapshot_index: self.status(id).map(|status| status.snapshot_index).unwrap_or_default(),
            busy: member.process.borrow().as_ref().map(Process::busy_time).unwrap_or_default(),
        }
    }
}

/// The parts of one run of a node.
struct NodeRun {
    member: Rc<Member>,
    transport: Arc<crate::peers::PeerTransport>,
    log_delay: Duration,
    hashes: Hashes,
    observed: Arc<AtomicU64>,
}

impl Host for NodeRun {
    fn store(&self, owner: StoreOwner) -> Arc<impl SupervisedStore + use<>> {
        let blank = || Arc::new(MemoryStore::new(StoreId(owner.node.0.into()), owner, kv_machine::read_applied));
        let (store, costs) =
            (self.member.store.borrow_mut().get_or_insert_with(blank).clone(), self.member.costs.clone());
        store.reopen();
        Arc::new(Disk {
            store,
            costs,
            is_synced: self.member.is_synced.get(),
            log_delay: self.log_delay,
            engine_thread: Handle::current(),
        })
    }

    fn transport(&self) -> Arc<impl Transport + Peers + use<>> {
        self.transport.clone()
    }

    fn machine(&self, machine: KvMachine) -> impl StateMachine + use<> {
        self.member.kv.replace(Some(machine.reader()));
        TimedMachine { machine, costs: self.member.costs.clone(), hashes: self.hashes.clone() }
    }

    fn log(&self, node: &Node) -> Arc<dyn ReplicatedLog> {
        self.member.node.replace(Some(node.clone()));
        Arc::new(CheckedLog { replica: node.replica().clone(), observed: self.observed.clone() })
    }
}

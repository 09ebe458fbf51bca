//! Runs a program's state machine on three real nodes in virtual time, through faults that a seed chooses.
//!
//! ```text
//!   20 s of commands, crashes, partitions, snapshots and engine switches ──▶ all nodes run ──▶ every command has a reply
//! ```
//!
//! A client repeats each command under an idempotency key, at any node. After each entry and each restore, the node's state
//! and reply must equal what the first node had at that index.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use consensus_api::{
    Incoming, Lane, Membership, NodeId, ReplicatedLog, RequestError, SeededRandom, Store, StoreId, StoreOwner, Tables,
    Transport,
};
use futures_util::FutureExt;
use memory::{MemoryNetwork, MemoryStore, MemoryTransport};
use parking_lot::Mutex;
use replica::{SnapshotSettings, catch_panic};
use runtime::simulation::{self, Process};
use runtime::task::JoinHandle;
use runtime::time::{Instant, sleep};

use super::observer::{Observations, Observed};
use crate::engine::{EngineFactory, MULTI_PAXOS, QUEPAXA, RAFT};
use crate::machine::{Adapter, Reader, encoding, fingerprint, read_applied};
use crate::node::{DatabaseFolder, EncodedCommand};
use crate::{BoxError, Builder, Machine, Node};

const NODES: u64 = 3;
/// A message takes one step.
const STEP: Duration = Duration::from_millis(10);
const FAULTY_STEPS: u64 = 2_000;
/// How long the cluster may take to finish after the last fault.
const HEALTHY_STEPS_MAX: u64 = 6_000;
/// The mean numbers of steps between two commands, two faults, and two attempts with one command.
const COMMAND_STEPS: u64 = 10;
const FAULT_STEPS: u64 = 50;
const RETRY_STEPS: u64 = 50;

/// What a simulation has exercised, summed over its seeds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Coverage {
    /// The number of commands, each of which was executed exactly once.
    pub commands: u64,
    /// The number of repeated commands that got a stored reply.
    pub repeats: u64,
    /// The number of crashes.
    pub crashes: u64,
    /// The number of partitions.
    pub partitions: u64,
    /// The number of snapshots that a node has received and installed.
    pub installed_snapshots: u64,
    /// The number of engine switches.
    pub switches: u64,
}

/// The first failure of a simulation.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("seed {seed} fails: {reason}; to repeat it, simulate the seeds {seed}..{}", .seed + 1)]
#[non_exhaustive]
pub struct Failure {
    /// The seed that fails.
    pub seed: u64,
    /// What has happened.
    pub reason: String,
}

/// A test prints its error in this format.
impl std::fmt::Debug for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

/// Runs `machine` through about 200 commands and 40 faults for each seed. `command` turns a random number into a command.
/// The seeds take turns in starting with Raft, Multi-Paxos and QuePaxa.
///
/// The simulation checks that all nodes give the same replies and reach the same states, also after a restart and from a
/// snapshot. To check your own invariants too, assert them in `apply`.
///
/// # Errors
/// Returns the first seed with which nodes differ, or with which the state machine panics or fails.
pub fn simulate<M: Machine>(
    machine: M,
    seeds: Range<u64>,
    command: impl Fn(u64) -> M::Input,
) -> Result<Coverage, Failure> {
    let program = Program {
        open: &|tables, folder, founders| {
            Adapter::open(Reader::new(machine.clone()), tables, &folder.create(M::KIND, None)?)?.begin(None, founders)
        },
        command: &|random| EncodedCommand::new::<M>(command(random)),
        hash_reply: |reply| fingerprint(&encoding::decode::<M::Output>(reply)?),
    };
    program.simulate(seeds)
}

type OpenAdapter<'a> =
    dyn Fn(Arc<dyn Tables>, &DatabaseFolder, &Membership) -> Result<Adapter, crate::MachineError> + 'a;

/// The program's code, without its types.
struct Program<'a> {
    /// Opens the state machine on these tables.
    open: &'a OpenAdapter<'a>,
    /// Returns the command for a random number.
    command: &'a dyn Fn(u64) -> Result<EncodedCommand, BoxError>,
    hash_reply: fn(&[u8]) -> Result<u64, BoxError>,
}

impl Program<'_> {
    fn simulate(&self, seeds: Range<u64>) -> Result<Coverage, Failure> {
        let mut coverage = Coverage::default();
        for seed in seeds {
            let world = World::new(self, seed, &mut coverage);
            let outcome = catch_panic(|| simulation::run(seed, world.run()).map_err(|error| error.to_string()));
            outcome.and_then(|outcome| outcome).map_err(|reason| Failure { seed, reason })?;
        }
        Ok(coverage)
    }
}

/// A transport whose messages take one step.
struct Delayed(Arc<MemoryTransport>);

#[async_trait]
impl Transport for Delayed {
    fn send(&self, to: NodeId, lane: Lane, payload: Bytes) {
        let transport = self.0.clone();
        simulation::schedule(Instant::now() + STEP, move || transport.send(to, lane, payload));
    }

    async fn receive(&self, batch: &mut Vec<Incoming>) -> bool {
        self.0.receive(batch).await
    }

    fn set_membership(&self, membership: &Membership) {
        self.0.set_membership(membership);
    }

    async fn close(&self) {
        self.0.close().await;
    }
}

struct World<'a> {
    program: &'a Program<'a>,
    coverage: &'a mut Coverage,
    random: SeededRandom,
    engine: EngineFactory,
    network: MemoryNetwork,
    stores: BTreeMap<NodeId, Arc<MemoryStore>>,
    folders: BTreeMap<NodeId, DatabaseFolder>,
    /// The running nodes.
    nodes: BTreeMap<NodeId, (Process, Node)>,
    /// The commands whose client has no reply, by their number.
    waiting: BTreeMap<u64, EncodedCommand>,
    /// The calls in progress, each with the number of its command.
    attempts: Vec<(u64, JoinHandle<Result<Bytes, RequestError>>)>,
    observations: Arc<Mutex<Observations>>,
}

impl<'a> World<'a> {
    fn new(program: &'a Program<'a>, seed: u64, coverage: &'a mut Coverage) -> World<'a> {
        let engine = [RAFT, MULTI_PAXOS, QUEPAXA][(seed % 3) as usize];
        let store =
            |id: u64| MemoryStore::new(StoreId(id.into()), StoreOwner::new(NodeId(id), engine.name()), read_applied);
        World {
            program,
            coverage,
            engine,
            random: SeededRandom::new(seed),
            network: MemoryNetwork::default(),
            stores: (1..=NODES).map(|id| (NodeId(id), Arc::new(store(id)))).collect(),
            folders: (1..=NODES).map(|id| (NodeId(id), DatabaseFolder::default())).collect(),
            nodes: BTreeMap::new(),
            waiting: BTreeMap::new(),
            attempts: Vec::new(),
            observations: Arc::default(),
        }
    }

    async fn run(mut self) -> Result<(), BoxError> {
        self.heal().await?;
        for step in 0..FAULTY_STEPS {
            if self.random.below(COMMAND_STEPS) == 0 {
                self.waiting.insert(step, (self.program.command)(self.random.next_u64())?);
                self.propose(step);
            }
            if self.random.below(FAULT_STEPS) == 0 {
                self.inject_fault().await?;
            }
            self.step().await?;
        }
        self.heal().await?;
        for _ in 0..HEALTHY_STEPS_MAX {
            self.step().await?;
            let (seen, statuses) = (self.observations.lock(), self.nodes.values().map(|(_, node)| node.status()));
            let last = seen.states.keys().last().copied().unwrap_or_default();
            if self.waiting.is_empty() && statuses.clone().all(|status| status.applied_index == last) {
                self.coverage.commands += seen.executed.len() as u64;
                self.coverage.repeats += seen.repeats;
                self.coverage.installed_snapshots += seen.installed_snapshots;
                self.coverage.switches +=
                    statuses.map(|it| u64::from(it.engine.ballot.era().number)).max().unwrap_or(0);
                return Ok(());
            }
        }
        Err("the cluster does not finish within a minute after the last fault, which is a bug of the library".into())
    }

    fn any_node(&mut self) -> NodeId {
        NodeId(1 + self.random.below(NODES))
    }

    /// Ends the partition, and starts the nodes that are down.
    async fn heal(&mut self) -> Result<(), BoxError> {
        self.network.heal();
        let down = self.stores.keys().filter(|id| !self.nodes.contains_key(id));
        let started = futures_util::future::try_join_all(down.map(|id| self.start(*id))).await?;
        self.nodes.extend(started);
        Ok(())
    }

    async fn start(&self, id: NodeId) -> Result<(NodeId, (Process, Node)), BoxError> {
        let (process, store) = (Process::start(), self.stores[&id].clone());
        store.reopen();
        // Without a tail, a node that lags behind a snapshot must install it.
        let builder = Builder::new(id, self.engine, Arc::new(Delayed(Arc::new(self.network.connect(id)))))
            .peers(self.stores.keys().map(|peer| (*peer, format!("node-{peer}:1"))))
            .snapshots(
                SnapshotSettings::on_demand()
                    .with(|it| (it.tail_entries, it.transfer.keep_log_for) = (0, Duration::ZERO)),
            );
        let ready = builder.bind(store.clone()).await?.bootstrap().await?;
        let adapter = (self.program.open)(store.tables(), &self.folders[&id], ready.founders())?;
        let (progress, observations) = (adapter.progress().clone(), self.observations.clone());
        let mut machine =
            Observed { node: id, adapter, tables: store.tables(), hash_reply: self.program.hash_reply, observations };
        machine.observe(|_| Ok(()))?;
        let node = process.spawn(async { ready.start_replica(machine, Reader::new(()), progress) }).await??;
        Ok((id, (process, node)))
    }

    async fn inject_fault(&mut self) -> Result<(), BoxError> {
        let (id, fault, choice) = (self.any_node(), self.random.below(10), self.random.next_u64() as usize);
        let Some((process, node)) = self.nodes.get(&id).cloned() else { return self.heal().await };
        match fault {
            0 | 1 => {
                process.kill();
                self.nodes.remove(&id);
                let tables = self.stores[&id].tables();
                tables.crash(choice % (tables.unflushed() + 1));
                self.coverage.crashes += 1;
            }
            2 => {
                self.network.heal();
                self.network.isolate(id);
                self.coverage.partitions += 1;
            }
            3 => {
                let names = self.engine.engines().names();
                let to = names[choice % names.len()];
                process.spawn(async move { node.replica().switch_engine(to, STEP * FAULT_STEPS as u32).await });
            }
            4..=7 => drop(process.spawn(async move { node.replica().snapshot().await })),
            _ => self.heal().await?,
        }
        Ok(())
    }

    /// Sends a waiting command to any node.
    fn propose(&mut self, command: u64) {
        let (id, encoded) = (self.any_node(), self.waiting[&command].clone());
        let Some((process, node)) = self.nodes.get(&id).cloned() else { return };
        let call = async move { node.propose_encoded(Some(&command.to_string()), encoded).await };
        self.attempts.push((command, process.spawn(call)));
    }

    async fn step(&mut self) -> Result<(), BoxError> {
        sleep(STEP).await;
        if let Some(failure) = self.observations.lock().failure.take() {
            return Err(failure.into());
        }
        self.nodes.values().filter_map(|(_, node)| node.stopped().now_or_never()).collect::<Result<(), _>>()?;
        self.attempts.retain_mut(|(command, call)| {
            let outcome = call.now_or_never();
            if matches!(outcome, Some(Ok(Ok(_) | Err(RequestError::ReplyLost { .. })))) {
                self.waiting.remove(command);
            }
            outcome.is_none()
        });
        for command in Vec::from_iter(self.waiting.keys().copied()) {
            if self.random.below(RETRY_STEPS) == 0 {
                self.propose(command);
            }
        }
        Ok(())
    }
}

//! Runs a program's state machine on three nodes in virtual time, through faults that a seed chooses.
//!
//! ```text
//!   20 s of commands, crashes, partitions, snapshots and engine switches ──▶ all nodes run ──▶ every command has a reply
//! ```
//!
//! A client repeats each command under an idempotency key, at any node. After each entry and each restore, the node's state
//! and reply must equal what the first node had at that index.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{
    Data, Engine, Input, LogIndex, Member, Membership, MonoTime, NodeId, RequestId, SeededRandom, Store, StoreId,
    StoreOwner, codec,
};
use memory::MemoryStore;
use replica::catch_panic;

use super::simulated_node::{Nodes, Observation, OpenAdapter, SimulatedNode};
use crate::engine::{EngineFactory, MULTI_PAXOS, QUEPAXA, RAFT};
use crate::machine::{Adapter, Envelope, Outcome, Reader, SessionId, encoding, fingerprint, read_applied};
use crate::{BoxError, Machine};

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
        open: &|tables, founders| Adapter::open(Reader::new(machine.clone()), tables, founders),
        command: &|random| {
            let command = command(random);
            Ok((M::version_for(&command), encoding::encode_command(&command)?.into()))
        },
        hash_reply: |reply| fingerprint(&encoding::decode::<M::Output>(reply)?),
    };
    program.simulate(seeds)
}

/// The program's code, without its types.
struct Program<'a> {
    open: OpenAdapter<'a>,
    /// Returns the required version and the encoding of a command.
    command: &'a dyn Fn(u64) -> Result<(u32, Data), BoxError>,
    hash_reply: fn(&[u8]) -> Result<u64, BoxError>,
}

impl Program<'_> {
    fn simulate(&self, seeds: Range<u64>) -> Result<Coverage, Failure> {
        let mut coverage = Coverage::default();
        for seed in seeds {
            let outcome =
                catch_panic(|| World::new(self, seed, &mut coverage).run().map_err(|error| error.to_string()));
            outcome.and_then(|outcome| outcome).map_err(|reason| Failure { seed, reason })?;
        }
        Ok(coverage)
    }
}

struct World<'a> {
    program: &'a Program<'a>,
    coverage: &'a mut Coverage,
    random: SeededRandom,
    now: MonoTime,
    engine: EngineFactory,
    founders: Membership,
    stores: BTreeMap<NodeId, Arc<MemoryStore>>,
    nodes: Nodes,
    isolated: Option<NodeId>,
    in_flight: Vec<(NodeId, NodeId, Data)>,
    /// The commands whose client has no reply, by their number.
    waiting: BTreeMap<u64, (u32, Data)>,
    /// The command of each attempt.
    attempts: HashMap<RequestId, u64>,
    /// The index at which each command was executed.
    executed: BTreeMap<u64, LogIndex>,
    /// The first hashes of the state and of the reply at each index.
    states: BTreeMap<LogIndex, u64>,
    replies: BTreeMap<LogIndex, u64>,
}

impl<'a> World<'a> {
    fn new(program: &'a Program<'a>, seed: u64, coverage: &'a mut Coverage) -> World<'a> {
        let engine = [RAFT, MULTI_PAXOS, QUEPAXA][(seed % 3) as usize];
        let ids = || (1..=NODES).map(|id| (NodeId(id), StoreId(id.into())));
        let member = |(node, store)| (node, Member { address: format!("node-{node}:1"), store, priority: 0 });
        let store = |node, store| Arc::new(MemoryStore::new(store, StoreOwner::new(node, engine.name()), read_applied));
        World {
            program,
            coverage,
            engine,
            random: SeededRandom::new(seed),
            now: MonoTime::from_micros(1),
            founders: Membership::of_voters(ids().map(member)),
            stores: ids().map(|(node, id)| (node, store(node, id))).collect(),
            nodes: Nodes::new(),
            isolated: None,
            in_flight: Vec::new(),
            waiting: BTreeMap::new(),
            attempts: HashMap::new(),
            executed: BTreeMap::new(),
            states: BTreeMap::new(),
            replies: BTreeMap::new(),
        }
    }

    fn run(mut self) -> Result<(), BoxError> {
        self.heal()?;
        for step in 0..FAULTY_STEPS {
            if self.random.below(COMMAND_STEPS) == 0 {
                self.waiting.insert(step, (self.program.command)(self.random.next_u64())?);
                self.propose(step)?;
            }
            if self.random.below(FAULT_STEPS) == 0 {
                self.inject_fault()?;
            }
            self.step()?;
        }
        self.heal()?;
        for _ in 0..HEALTHY_STEPS_MAX {
            self.step()?;
            let last = self.states.keys().last().copied().unwrap_or_default();
            if self.waiting.is_empty() && self.nodes.values().all(|node| node.core.applied() == last) {
                self.coverage.commands += self.executed.len() as u64;
                self.coverage.switches += self.eras().max().unwrap_or(0);
                return Ok(());
            }
        }
        Err("the cluster does not finish within a minute after the last fault, which is a bug of the library".into())
    }

    fn eras(&self) -> impl Iterator<Item = u64> {
        self.nodes.values().map(|node| node.core.engine().status().ballot.era().number.into())
    }

    fn any_node(&mut self) -> NodeId {
        NodeId(1 + self.random.below(NODES))
    }

    /// Ends the partition, and starts the nodes that are down.
    fn heal(&mut self) -> Result<(), BoxError> {
        self.isolated = None;
        for (id, store) in &self.stores {
            if !self.nodes.contains_key(id) {
                let (cluster, start) = ((self.engine, &self.founders), (self.random.next_u64(), self.now));
                self.nodes.insert(*id, SimulatedNode::start(cluster, store.clone(), self.program.open, start)?);
            }
        }
        Ok(())
    }

    fn inject_fault(&mut self) -> Result<(), BoxError> {
        let (id, fault, choice) = (self.any_node(), self.random.below(10), self.random.next_u64() as usize);
        self.collect_outputs()?;
        let Some(node) = self.nodes.get_mut(&id) else { return self.heal() };
        match fault {
            0 | 1 => {
                self.nodes.remove(&id);
                let tables = self.stores[&id].tables();
                tables.crash(choice % (tables.unflushed() + 1));
                self.coverage.crashes += 1;
            }
            2 => {
                self.isolated = Some(id);
                self.coverage.partitions += 1;
            }
            3 => {
                let (id, names) = (node.new_request(), self.engine.engines().names());
                node.step(self.now, Input::SwitchEngine { id, to: names[choice % names.len()] })?;
            }
            4..=7 => _ = node.take_snapshot(self.now)?,
            _ => self.heal()?,
        }
        Ok(())
    }

    /// Sends a waiting command to any node.
    fn propose(&mut self, command: u64) -> Result<(), BoxError> {
        let id = self.any_node();
        let (Some(node), Some((version, data))) = (self.nodes.get_mut(&id), self.waiting.get(&command)) else {
            return Ok(());
        };
        let envelope = Envelope {
            version: *version,
            session: SessionId::Key(command.to_string().into()),
            number: 1,
            acked_below: 1,
            ttl_ms: u64::MAX,
            created: node.adapter.progress().log_time(),
            command: data.clone(),
        };
        let id = node.new_request();
        self.attempts.insert(id, command);
        node.step(self.now, Input::Propose { id, data: Data(codec::encode(&envelope)?) })
    }

    fn step(&mut self) -> Result<(), BoxError> {
        self.now = self.now + STEP;
        for (from, to, message) in std::mem::take(&mut self.in_flight) {
            if let Some(node) = self.nodes.get_mut(&to) {
                node.step(self.now, Input::Message { from, message })?;
            }
        }
        for node in self.nodes.values_mut().filter(|node| node.core.engine().deadline() <= self.now) {
            node.step(self.now, Input::Tick)?;
        }
        for command in Vec::from_iter(self.waiting.keys().copied()) {
            if self.random.below(RETRY_STEPS) == 0 {
                self.propose(command)?;
            }
        }
        self.collect_outputs()
    }

    fn collect_outputs(&mut self) -> Result<(), BoxError> {
        for from in (1..=NODES).map(NodeId) {
            let Some(output) = self.nodes.get_mut(&from).map(|node| std::mem::take(&mut node.output)) else { continue };
            output.observations.into_iter().try_for_each(|observation| self.check(from, observation))?;
            let isolated = self.isolated;
            let arrives = |to: NodeId| isolated != Some(from) && isolated != Some(to);
            self.in_flight
                .extend(output.messages.into_iter().filter(|it| arrives(it.to)).map(|it| (from, it.to, it.message)));
            for request in output.snapshots.into_iter().filter(|request| arrives(request.to)) {
                self.transfer_snapshot(from, request.to)?;
            }
        }
        Ok(())
    }

    fn transfer_snapshot(&mut self, from: NodeId, to: NodeId) -> Result<(), BoxError> {
        let Some(sender) = self.nodes.get_mut(&from) else { return Ok(()) };
        let (manifest, bytes) = sender.take_snapshot(self.now)?;
        let Some(receiver) = self.nodes.get_mut(&to) else { return Ok(()) };
        self.coverage.installed_snapshots += u64::from(receiver.install(self.now, &manifest, &bytes)?);
        Ok(())
    }

    fn check(&mut self, node: NodeId, Observation { index, fingerprint, reply }: Observation) -> Result<(), BoxError> {
        const REMEDY: &str = "`apply` must use no clock, random numbers, global state or order of a HashMap, and a \
                              snapshot must hold every field";
        if *self.states.entry(index).or_insert(fingerprint) != fingerprint {
            return Err(format!("node {node} has another state at entry {index} than was seen before; {REMEDY}").into());
        }
        let Some((request, reply)) = reply else { return Ok(()) };
        let Some(&command) = self.attempts.get(&request) else { return Ok(()) };
        let reply = match codec::decode(&reply)? {
            Outcome::Executed(reply) => {
                let first = *self.executed.entry(command).or_insert(index);
                assert_eq!(first, index, "a command was executed twice, which is a bug of the library");
                Some(reply.ok_or_else(|| format!("the reply to entry {index} cannot be encoded"))?)
            }
            Outcome::Repeated(reply) => {
                self.coverage.repeats += u64::from(request.origin == node);
                reply
            }
            Outcome::Expired | Outcome::Full | Outcome::Invalid => return Ok(()),
        };
        if let Some((reply, first)) = reply.zip(self.executed.get(&command)) {
            let hash = (self.program.hash_reply)(&reply.0)?;
            if *self.replies.entry(*first).or_insert(hash) != hash {
                return Err(
                    format!("node {node} has another reply to entry {first} than was seen before; {REMEDY}").into()
                );
            }
        }
        if request.origin == node {
            self.waiting.remove(&command);
        }
        Ok(())
    }
}

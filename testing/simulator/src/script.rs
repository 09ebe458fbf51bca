//! Golden scripts: text files with commands, which both engines run, and the resulting transcripts.
//!
//! ```text
//!   # The claim of this script.
//!   campaign 1
//!   stabilize
//!   ---
//!   both:
//!     1 receives a request to campaign
//!   raft:
//!     1 writes w1: ballot 1.1
//!     …
//!   paxos:
//!     …
//! ```
//!
//! Time passes, messages arrive and disks write only when a command says so. Output that is the same for both engines
//! is shown once. All invariants are checked: a violation fails the script.

mod command;
mod summary;

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::codec::CodecError;
use consensus_api::{Data, LogIndex, LogStore, NodeId};
use engine_multipaxos::MultiPaxos;
use engine_raft::Raft;
use goldenscript::{Context, Runner};
use kv_machine::{Command as KvCommand, Expect};

use crate::checks::Violation;
use crate::protocol::Protocol;
use crate::transcript;
use crate::world::{Survivors, World, WorldConfig};

pub use command::Command;

#[derive(Debug, thiserror::Error)]
pub enum ScriptError {
    #[error(transparent)]
    Violation(#[from] Violation),
    #[error("there is no node {0}; use a node of the cluster")]
    NoSuchNode(u64),
    #[error("there is no leader; choose a node with node=1")]
    NoLeader,
    #[error("no such message is in flight")]
    NoSuchMessage,
    #[error("unknown read mode \"{0}\"; use index, lease, log or quorum")]
    NoSuchMode(String),
    #[error(transparent)]
    Encoding(#[from] CodecError),
}

pub struct Script {
    raft: World<Raft>,
    paxos: World<MultiPaxos>,
}

impl Script {
    pub fn new() -> Result<Script, Violation> {
        Script::with(&WorldConfig::default())
    }

    fn with(config: &WorldConfig) -> Result<Script, Violation> {
        Ok(Script { raft: World::new(config.clone())?, paxos: World::new(config.clone())? })
    }
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        if let Some(config) = command.new_cluster() {
            *self = Script::with(&config)?;
            return Ok(String::new());
        }
        let raft = perform(&mut self.raft, command)?;
        let paxos = perform(&mut self.paxos, command)?;
        if command.needs_messages() && raft.is_empty() && paxos.is_empty() {
            return Err(ScriptError::NoSuchMessage.into());
        }
        Ok(if command.is_table() { combine_tables(&raft, &paxos) } else { combine_transcripts(&raft, &paxos) })
    }
}

/// Runs a command in one world, and returns its transcript.
fn perform<P: Protocol>(world: &mut World<P>, command: &Command) -> Result<Vec<String>, ScriptError> {
    for node in command.nodes() {
        if world.disk(NodeId(node)).is_none() {
            return Err(ScriptError::NoSuchNode(node));
        }
    }
    match command {
        Command::Status => return Ok(statuses(world)),
        Command::Log => return Ok(logs(world)),
        _ => act(world, command)?,
    }
    world.run_internal_events()?;
    let events = world.trace().take();
    Ok(if command.is_brief() { summary::lines::<P>(&events) } else { transcript::lines::<P>(&events) })
}

fn act<P: Protocol>(world: &mut World<P>, command: &Command) -> Result<(), ScriptError> {
    match command {
        Command::Tick(nodes) => nodes.iter().try_for_each(|node| world.tick(NodeId(*node)))?,
        Command::Elapse(ms) => world.elapse(Duration::from_millis(*ms))?,
        Command::Run { ms, .. } => world.run_until(world.now() + Duration::from_millis(*ms))?,
        Command::Campaign(nodes) => nodes.iter().try_for_each(|node| world.campaign(NodeId(*node)))?,
        Command::Propose { node, keys, count } => {
            let many = (1..=count.unwrap_or(0)).map(|number| format!("k{number}"));
            let batch: Result<Vec<Bytes>, CodecError> = keys.iter().cloned().chain(many).map(put).collect();
            world.propose_together(NodeId(*node), batch?)?;
        }
        Command::Read { node, .. } => {
            world.read(NodeId(*node), command.read_mode()?)?;
        }
        Command::Members { voters, learner, node, version } => {
            let node = target_node(world, *node)?;
            let current = world.status(node).map_or(0, |status| status.membership.version);
            let ids = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect::<Vec<_>>();
            let learners = learner.map(NodeId);
            let target = world.members(version.unwrap_or(current), ids(voters), learners);
            world.change_membership(node, target)?;
        }
        Command::Transfer { to, node } => {
            let node = target_node(world, *node)?;
            world.transfer_leadership(node, to.map(NodeId))?;
        }
        Command::Deliver { .. } => {
            world.deliver_matching(&command.packet_filter())?;
        }
        Command::Drop { .. } => {
            world.drop_matching(&command.packet_filter());
        }
        Command::Duplicate { .. } => {
            world.duplicate_matching(&command.packet_filter());
        }
        Command::Stabilize { .. } => world.stabilize()?,
        Command::Persist { node, count } => world.persist(NodeId(*node), count.unwrap_or(usize::MAX))?,
        Command::Crash { node, keep } => {
            let batches = world.unsynced_data(NodeId(*node)).batches;
            world.crash(NodeId(*node), Survivors { writes: keep.unwrap_or(0), batches, incoming: true })?;
        }
        Command::Restart(nodes) => nodes.iter().try_for_each(|node| world.restart(NodeId(*node)))?,
        Command::Pause(node) => world.pause(NodeId(*node)),
        Command::Resume(node) => world.resume(NodeId(*node)),
        Command::Cut { .. } | Command::Isolate(_) => {
            for (from, to) in command.cuts(&world.ids()) {
                world.cut(from, to);
            }
        }
        Command::Heal => world.restore_links(),
        Command::Cluster { .. } | Command::Status | Command::Log => {}
    }
    Ok(())
}

fn target_node<P: Protocol>(world: &World<P>, named: Option<u64>) -> Result<NodeId, ScriptError> {
    named.map(NodeId).or(world.leader()).ok_or(ScriptError::NoLeader)
}

fn put(key: String) -> Result<Bytes, CodecError> {
    let key = Data::from(key.into_bytes());
    KvCommand::Put { value: key.clone(), key, expect: Expect::Any }.encode()
}

fn statuses<P: Protocol>(world: &World<P>) -> Vec<String> {
    let line = |node: NodeId| {
        let Some(status) = world.status(node) else { return format!("{node} is down") };
        let role_text = transcript::role_text(status.role, status.leader);
        let applied = world.applied(node).unwrap_or_default();
        let (ballot, commit, last) = (status.ballot, status.commit_index, status.last_index);
        format!("{node} {role_text}, at {ballot}; last {last}, commit {commit}, applied {applied}")
    };
    world.ids().into_iter().map(line).collect()
}

fn logs<P: Protocol>(world: &World<P>) -> Vec<String> {
    let line = |node: NodeId| {
        let Some(disk) = world.disk(node) else { return String::new() };
        let entries = disk.durable_entries();
        if entries.len() > 12 {
            return format!("{node}: {}", transcript::entries(&entries));
        }
        let mut words = Vec::new();
        let mut expected = disk.base().index.next();
        for entry in entries {
            words.extend((expected.0..entry.index.0).map(|hole| format!("{hole} (hole)")));
            expected = LogIndex(entry.index.0 + 1);
            words.push(transcript::entries(&[entry]));
        }
        if words.is_empty() { format!("{node}: empty") } else { format!("{node}: {}", words.join(", ")) }
    };
    world.ids().into_iter().map(line).collect()
}

fn section(heading: &str, lines: &[String]) -> String {
    if lines.is_empty() {
        return format!("{heading}:\n  (nothing)\n");
    }
    lines.iter().fold(format!("{heading}:\n"), |text, line| text + "  " + line + "\n")
}

/// Combines two transcripts. Equal transcripts are shown once, and different transcripts one after the other.
fn combine_transcripts(raft: &[String], paxos: &[String]) -> String {
    match (raft == paxos, raft.is_empty()) {
        (true, true) => String::new(),
        (true, false) => section("both", raft),
        (false, _) => section("raft", raft) + &section("paxos", paxos),
    }
}

/// Merges two tables with a line for each node. Equal lines are shown once.
fn combine_tables(raft: &[String], paxos: &[String]) -> String {
    let pairs = raft.iter().zip(paxos).map(|(raft, paxos)| match raft == paxos {
        true => format!("both:  {raft}\n"),
        false => format!("raft:  {raft}\npaxos: {paxos}\n"),
    });
    pairs.collect()
}

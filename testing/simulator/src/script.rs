//! Scripts: text files with commands, which every engine runs, and the resulting transcripts.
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
//! Time passes, messages arrive and disks write only when a command says so. Output that is the same for all engines
//! is shown once. All invariants are checked: a violation fails the script. `docs/scripts.md` describes the language.

mod command;
mod file;
mod summary;
mod words;

use std::error::Error;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use bytes::Bytes;
use consensus_api::codec::CodecError;
use consensus_api::{Data, EngineName, LogIndex, LogStore, NodeId};
use engine_multipaxos::MultiPaxos;
use engine_raft::Raft;
use goldenscript::{Context, Runner};
use kv_machine::{Command as KvCommand, Expect};

use crate::checks::{Violation, panic_text};
use crate::protocol::EngineKind;
use crate::transcript;
use crate::world::{Survivors, World, WorldConfig};

pub use command::{Command, Target, Until};
pub use file::ScriptFileError;
pub(crate) use file::{ScriptFile, Step};

#[derive(Debug, thiserror::Error)]
pub enum ScriptError {
    #[error(transparent)]
    Violation(#[from] Violation),
    #[error("there is no node {0}; use a node of the cluster")]
    NoSuchNode(u64),
    #[error("there is no leader; wait for an election, or name a node by its number")]
    NoLeader,
    #[error("no member is running; restart a node first")]
    NoRunningMember,
    #[error("no such message is in flight; `simulator script` without --page prints the messages that were sent")]
    NoSuchMessage,
    #[error("unknown read mode \"{0}\"; use index, lease, log, quorum or local")]
    NoSuchMode(String),
    #[error("{name} is {value}; use a value from {min} to {max}")]
    OutOfRange { name: &'static str, value: u64, min: u64, max: u64 },
    #[error("the cluster cannot switch to \"{name}\"; it has {available}")]
    NoSuchEngine { name: String, available: String },
    /// The engine has failed an assertion.
    #[error("{0}")]
    Panic(String),
    #[error("{engine}: {error}")]
    OfEngine { engine: EngineName, error: Box<ScriptError> },
    #[error(transparent)]
    Encoding(#[from] CodecError),
}

impl ScriptError {
    /// Returns whether the engine is at fault, and not the script.
    pub(crate) fn is_failure(&self) -> bool {
        match self {
            ScriptError::Violation(_) | ScriptError::Panic(_) => true,
            ScriptError::OfEngine { error, .. } => error.is_failure(),
            _ => false,
        }
    }
}

/// Starts the world of a script.
pub(crate) fn start(engine: EngineKind, mut config: WorldConfig) -> Result<World, Violation> {
    config.commits_alone = config.commits_alone.filter(|_| engine.engines.iter().all(|it| it.has_flexible_quorums));
    let mut world = World::of(engine, config)?;
    world.checks.skip(engine.skipped_checks);
    if let Some(node) = world.config.commits_alone {
        // The checks would reject the first commit without a majority. They let it pass here, and fail once it is lost.
        world.checks.set_write_quorum(world.config.write_quorum_of(node));
        world.checks.skip(&["chosen"]);
    }
    Ok(world)
}

impl World {
    /// Runs a command, and returns its transcript.
    pub(crate) fn run_command(&mut self, command: &Command) -> Result<Vec<String>, ScriptError> {
        command.check_ranges()?;
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            if let Some(config) = command.new_cluster() {
                *self = start(self.engine, config)?;
                return Ok(Vec::new());
            }
            let outcome = perform(self, command);
            // A check may fail before the event that it rejects is recorded.
            self.record_states();
            outcome
        }));
        if let Some(recorder) = &mut self.recorder {
            recorder.end_step(self.now);
        }
        outcome.unwrap_or_else(|panic| Err(ScriptError::Panic(panic_text(&*panic))))
    }
}

/// Runs each command with several engines, and combines their transcripts.
pub struct Script {
    worlds: Vec<World>,
}

impl Script {
    /// Creates the runner of the golden scripts, with Raft and Multi-Paxos.
    pub fn new() -> Result<Script, Violation> {
        Script::of(&[EngineKind::of::<Raft>(), EngineKind::of::<MultiPaxos>()])
    }

    pub(crate) fn of(engines: &[EngineKind]) -> Result<Script, Violation> {
        let worlds = engines.iter().map(|engine| start(*engine, WorldConfig::default()));
        Ok(Script { worlds: worlds.collect::<Result<_, _>>()? })
    }

    pub(crate) fn perform(&mut self, command: &Command) -> Result<String, ScriptError> {
        let mut outputs = Vec::new();
        for world in &mut self.worlds {
            let engine = world.engine.label;
            let lines =
                world.run_command(command).map_err(|error| ScriptError::OfEngine { engine, error: error.into() })?;
            outputs.push((engine, lines));
        }
        if command.needs_messages() && outputs.iter().all(|(_, lines)| lines.is_empty()) {
            return Err(ScriptError::NoSuchMessage);
        }
        Ok(if command.is_table() { combine_tables(&outputs) } else { combine_transcripts(&outputs) })
    }

    /// Runs a script, and prints its comments, its commands and their transcripts.
    ///
    /// # Errors
    /// The line number and the error of the first command that fails.
    pub(crate) fn print(&mut self, file: &ScriptFile, print: &mut dyn FnMut(&str)) -> Result<(), (usize, ScriptError)> {
        let comment = |lines: &[String]| lines.iter().map(|line| format!("# {line}\n")).collect::<Vec<_>>().concat();
        print(&comment(&file.heading));
        for step in &file.steps {
            print(&comment(&step.comment));
            print(&if step.is_silent { format!("> ({})\n", step.text) } else { format!("> {}\n", step.text) });
            let transcript = self.perform(&step.command).map_err(|error| (step.line, error))?;
            if !transcript.is_empty() && !step.is_silent {
                print(&format!("{transcript}\n"));
            }
        }
        Ok(())
    }
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        Ok(self.perform(command)?)
    }
}

/// Runs a command in one world, and returns its transcript.
fn perform(world: &mut World, command: &Command) -> Result<Vec<String>, ScriptError> {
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
    Ok(if command.is_brief() { summary::lines(&events) } else { transcript::lines(&events) })
}

fn act(world: &mut World, command: &Command) -> Result<(), ScriptError> {
    match command {
        Command::Tick(nodes) => nodes.iter().try_for_each(|node| world.tick(NodeId(*node)))?,
        Command::Elapse(ms) => world.elapse(Duration::from_millis(*ms))?,
        Command::Run { ms, until, .. } => run(world, Duration::from_millis(*ms), *until)?,
        Command::Campaign(nodes) => nodes.iter().try_for_each(|node| world.campaign(NodeId(*node)))?,
        Command::Propose { node, keys, count, bytes } => {
            let many = (1..=count.unwrap_or(0)).map(|number| format!("k{number}"));
            let keys = keys.iter().cloned().chain(many);
            let batch: Result<Vec<Bytes>, CodecError> = keys.map(|key| put(key, *bytes)).collect();
            world.propose_together(resolve(world, *node)?, batch?)?;
        }
        Command::Read { node, .. } => {
            world.read(resolve(world, *node)?, command.read_mode()?)?;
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
        Command::Switch { to, node } => {
            let node = target_node(world, *node)?;
            world.switch_engine(node, find_engine(to, &world.engine.engines.names())?)?;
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
        Command::Kill(node) => world.kill(resolve(world, *node)?)?,
        Command::Crash { node, keep } => {
            let node = resolve(world, *node)?;
            let batches = world.unsynced_data(node).batches;
            world.crash(node, Survivors { writes: keep.unwrap_or(0), batches, incoming: true })?;
        }
        Command::Restart(nodes) => nodes.iter().try_for_each(|node| world.restart(NodeId(*node)))?,
        Command::Pause(node) => world.pause(NodeId(*node)),
        Command::Resume(node) => world.resume(NodeId(*node)),
        Command::Cut { .. } | Command::Isolate(_) | Command::Delay { .. } | Command::Heal => {
            change_links(world, command)
        }
        Command::Cluster { .. } | Command::Status | Command::Log => {}
    }
    Ok(())
}

fn change_links(world: &mut World, command: &Command) {
    for (from, to) in command.links(&world.ids()) {
        match command {
            Command::Delay { ms, .. } => world.delay_link(from, to, *ms),
            Command::Heal => world.delay_link(from, to, 0),
            _ => world.cut(from, to),
        }
    }
    if matches!(command, Command::Heal) {
        world.restore_links();
    }
}

fn target_node(world: &World, named: Option<u64>) -> Result<NodeId, ScriptError> {
    resolve(world, named.map_or(Target::Leader, Target::Node))
}

fn resolve(world: &World, target: Target) -> Result<NodeId, ScriptError> {
    match target {
        Target::Node(node) => Ok(NodeId(node)),
        Target::Leader => world.leader().ok_or(ScriptError::NoLeader),
        Target::Follower => {
            let (members, leader) = (world.chosen_membership(), world.leader());
            let running = world.ids().into_iter().filter(|node| members.contains(*node) && world.is_up(*node));
            running.max_by_key(|node| (Some(*node) != leader, *node)).ok_or(ScriptError::NoRunningMember)
        }
    }
}

fn run(world: &mut World, span: Duration, until: Option<Until>) -> Result<(), Violation> {
    let before = world.counts();
    let last_committed = world.last_committed();
    world.run_until_done(world.now() + span, &|world| match until {
        None => false,
        Some(Until::Leader) => world.trace.counts().elections > before.elections,
        Some(Until::Commit) => world.last_committed() > last_committed,
        Some(Until::Ok) => world.trace.counts().acknowledged > before.acknowledged,
        Some(Until::Idle) => world.is_idle(),
    })
}

fn find_engine(name: &str, engines: &[EngineName]) -> Result<EngineName, ScriptError> {
    engines.iter().copied().find(|engine| engine.as_str() == name).ok_or_else(|| {
        let names: Vec<&str> = engines.iter().map(|engine| engine.as_str()).collect();
        let available = match &names[..] {
            [others @ .., last] if !others.is_empty() => format!("{} and {last}", others.join(", ")),
            _ => format!("only {}", names.concat()),
        };
        ScriptError::NoSuchEngine { name: name.to_owned(), available }
    })
}

/// Encodes a put whose value has this size, or else equals the key.
fn put(key: String, value_bytes: Option<usize>) -> Result<Bytes, CodecError> {
    let key = Data::from(key.into_bytes());
    let value = value_bytes.map_or_else(|| key.clone(), |bytes| Data::from(vec![b'.'; bytes]));
    KvCommand::Put { value, key, expect: Expect::Any }.encode()
}

fn statuses(world: &World) -> Vec<String> {
    let line = |node: NodeId| {
        let Some(status) = world.status(node) else { return format!("{node} is down") };
        let role_text = transcript::role_text(status.role, status.leader);
        let applied = world.applied(node).unwrap_or_default();
        let (ballot, commit, last) = (status.ballot, status.commit_index, status.last_index);
        format!("{node} {role_text}, at {ballot}; last {last}, commit {commit}, applied {applied}")
    };
    world.ids().into_iter().map(line).collect()
}

fn logs(world: &World) -> Vec<String> {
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

/// Returns the heading of output that all engines share.
fn common_heading(outputs: &[(EngineName, Vec<String>)]) -> &str {
    match outputs {
        [(engine, _)] => engine.as_str(),
        [_, _] => "both",
        _ => "all",
    }
}

/// Combines the engines' transcripts. Equal transcripts are shown once, and different transcripts one after the other.
fn combine_transcripts(outputs: &[(EngineName, Vec<String>)]) -> String {
    let Some((_, first)) = outputs.first() else { return String::new() };
    match (outputs.iter().all(|(_, lines)| lines == first), first.is_empty()) {
        (true, true) => String::new(),
        (true, false) => section(common_heading(outputs), first),
        (false, _) => outputs.iter().map(|(engine, lines)| section(engine.as_str(), lines)).collect(),
    }
}

/// Merges the engines' tables, which have a line for each node. Equal lines are shown once.
fn combine_tables(outputs: &[(EngineName, Vec<String>)]) -> String {
    let Some((_, first)) = outputs.first() else { return String::new() };
    let row = |heading: &str, line: &str| format!("{:6} {line}\n", format!("{heading}:"));
    let rows = |(node, line): (usize, &String)| match outputs.iter().all(|(_, lines)| lines[node] == *line) {
        true => row(common_heading(outputs), line),
        false => outputs.iter().map(|(engine, lines)| row(engine.as_str(), &lines[node])).collect(),
    };
    first.iter().enumerate().map(rows).collect()
}

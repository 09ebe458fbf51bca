//! The commands of a script.

use std::str::FromStr;
use std::time::Duration;

use consensus_api::{LeaseTiming, NodeId, ReadMode};

use super::ScriptError;
use crate::world::{PacketFilter, SpanUs, WorldConfig};

/// The maximum of every duration in a script: one hour.
const DURATION_MS_MAX: u64 = 3_600_000;

/// The event that ends a `run` early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// A node wins an election.
    Leader,
    /// An entry is committed that no node had committed.
    Commit,
    /// A request is acknowledged.
    Ok,
    /// No message is in flight, and no node has work left.
    Idle,
}

impl FromStr for Until {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Until, &'static str> {
        match text {
            "leader" => Ok(Until::Leader),
            "commit" => Ok(Until::Commit),
            "ok" => Ok(Until::Ok),
            "idle" => Ok(Until::Idle),
            _ => Err("use leader, commit, ok or idle"),
        }
    }
}

/// The node of a command. After an election, only a role names the same kind of node in every engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Node(u64),
    Leader,
    /// The running member with the highest id that is not the leader, or else the leader.
    Follower,
}

impl FromStr for Target {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Target, &'static str> {
        match text {
            "leader" => Ok(Target::Leader),
            "follower" => Ok(Target::Follower),
            _ => text.parse().map(Target::Node).map_err(|_| "use a node's number, leader or follower"),
        }
    }
}

/// The maximum of the engine option.
const HOLD_MS_MAX: u64 = 1000;

#[derive(Clone, Debug, goldenscript::Command)]
#[allow(clippy::large_enum_variant, reason = "a script has few commands")]
pub enum Command {
    /// Starts a new cluster: `cluster nodes=5 pre_vote=false`.
    Cluster {
        /// Default: 3.
        #[arg(key)]
        nodes: Option<u64>,
        /// Additional nodes that are not members.
        #[arg(key)]
        spare_nodes: Option<u64>,
        /// Multi-Paxos: the number of slots after which a membership change takes effect.
        #[arg(key)]
        window: Option<u64>,
        /// Raft: whether followers keep appends that arrive after a gap. Default: true.
        #[arg(key)]
        early_appends: Option<bool>,
        /// QuePaxa: how long a node waits for the leader before it proposes a command itself. Default: adaptive.
        #[arg(key)]
        hedging_us: Option<u64>,
        /// Whether the nodes measure their round trips, and replace a slow leader. Default: false.
        #[arg(key)]
        replace_slow_leader: Option<bool>,
        /// Whether voters acknowledge entries to all members. Default: false.
        #[arg(key)]
        direct_acks: Option<bool>,
        /// The hold of local reads, which switches them on. The clocks are exact, and their bound is 1 ms.
        #[arg(key)]
        hold_ms: Option<u64>,
        /// Whether candidates send pre-votes. Default: true.
        #[arg(key)]
        pre_vote: Option<bool>,
        /// Whether leaders step down without a quorum. Default: true.
        #[arg(key)]
        check_quorum: Option<bool>,
        /// Enables leases with this bound on clock drift.
        #[arg(key)]
        lease_ppm: Option<u32>,
        #[arg(key)]
        window_bytes: Option<usize>,
        #[arg(key)]
        message_bytes: Option<usize>,
        /// The time that a message takes. Default: 0.
        #[arg(key)]
        link_ms: Option<u64>,
        /// The rate of each link. Default: unlimited.
        #[arg(key)]
        link_bytes_per_ms: Option<u64>,
        /// The time that a sync takes. Default: 0.
        #[arg(key)]
        sync_ms: Option<u64>,
        /// The CPU time for each entry that a node writes. Default: 0.
        #[arg(key)]
        entry_cpu_us: Option<u64>,
        /// The seed of the election timeouts. Default: 1.
        #[arg(key)]
        seed: Option<u64>,
        /// A node that commits without waiting for a majority, which is unsafe.
        #[arg(key)]
        commits_alone: Option<u64>,
    },
    /// Ticks these nodes: `tick 1 2`.
    Tick(Vec<u64>),
    /// Lets milliseconds pass for timers alone: `elapse 600`.
    Elapse(u64),
    /// Lets milliseconds pass, with all events: `run 600`.
    Run {
        ms: u64,
        /// Shows the full transcript instead of a summary.
        #[arg(key)]
        full: Option<bool>,
        /// Stops earlier, at this event.
        #[arg(key)]
        until: Option<Until>,
    },
    /// Starts elections at these nodes: `campaign 1`.
    Campaign(Vec<u64>),
    /// Proposes writes to keys at a node, in one batch: `propose 1 a b` or `propose 1 count=1000`.
    Propose {
        node: Target,
        #[arg(pos, many, optional)]
        keys: Vec<String>,
        #[arg(key)]
        count: Option<u64>,
        /// The size of each value. Default: the value equals the key.
        #[arg(key)]
        bytes: Option<usize>,
    },
    /// Requests a read at a node: `read 2` or `read 2 mode=lease`.
    Read {
        node: Target,
        /// `index`, `lease`, `log` or `quorum`. Default: `index`.
        #[arg(key)]
        mode: Option<String>,
    },
    /// Requests a configuration with these voters: `members 1 2 3`, `members 1 2 3 learner=4`.
    Members {
        voters: Vec<u64>,
        #[arg(key)]
        learner: Option<u64>,
        /// The node that receives the request. Default: the leader.
        #[arg(key)]
        node: Option<u64>,
        /// The configuration version to change. Default: the node's current one.
        #[arg(key)]
        version: Option<u64>,
    },
    /// Requests a leader transfer: `transfer 2`.
    Transfer {
        /// Default: the most advanced voter.
        to: Option<u64>,
        /// The node that receives the request. Default: the leader.
        #[arg(key)]
        node: Option<u64>,
    },
    /// Requests an engine switch: `switch raft`.
    Switch {
        to: String,
        /// The node that receives the request. Default: the leader.
        #[arg(key)]
        node: Option<u64>,
    },
    /// Delivers packets in flight, but not the replies to them: `deliver to=2 kind=Accept nth=2`.
    Deliver {
        #[arg(key)]
        from: Option<u64>,
        #[arg(key)]
        to: Option<u64>,
        /// The name of the message.
        #[arg(key)]
        kind: Option<String>,
        /// Only the nth match, from 1.
        #[arg(key)]
        nth: Option<usize>,
    },
    /// Drops packets in flight: `drop from=1`.
    Drop {
        #[arg(key)]
        from: Option<u64>,
        #[arg(key)]
        to: Option<u64>,
        #[arg(key)]
        kind: Option<String>,
        #[arg(key)]
        nth: Option<usize>,
    },
    /// Duplicates packets in flight: `duplicate kind=Propose`.
    Duplicate {
        #[arg(key)]
        from: Option<u64>,
        #[arg(key)]
        to: Option<u64>,
        #[arg(key)]
        kind: Option<String>,
        #[arg(key)]
        nth: Option<usize>,
    },
    /// Delivers and writes everything until nothing is pending, without time passing.
    Stabilize {
        /// Shows a summary instead of the full transcript.
        #[arg(key)]
        brief: Option<bool>,
    },
    /// Completes the oldest writes, or all: `persist 1 count=1`.
    Persist {
        node: u64,
        #[arg(key)]
        count: Option<usize>,
    },
    /// Kills the process of a node, so its host gives the peers a crash hint: `kill 1`.
    Kill(Target),
    /// Crashes the host of a node; the oldest `keep` pending writes survive, by default none: `crash 1 keep=1`.
    Crash {
        node: Target,
        #[arg(key)]
        keep: Option<usize>,
    },
    /// Restarts stopped nodes: `restart 1`.
    Restart(Vec<u64>),
    /// Suspends a node: `pause 1`.
    Pause(u64),
    /// Resumes a node: `resume 1`.
    Resume(u64),
    /// Cuts the links between two nodes, or one direction: `cut 1 2`, `cut from=1 to=2`.
    Cut {
        /// Cuts both directions.
        #[arg(pos, many, optional)]
        between: Vec<u64>,
        #[arg(key)]
        from: Option<u64>,
        #[arg(key)]
        to: Option<u64>,
    },
    /// Cuts all links of a node: `isolate 1`.
    Isolate(u64),
    /// Delays the messages among these nodes by further milliseconds: `delay 1 2 ms=40`.
    Delay {
        between: Vec<u64>,
        #[arg(key)]
        ms: u64,
    },
    /// Restores all links.
    Heal,
    Status,
    Log,
}

impl Command {
    pub(super) fn new_cluster(&self) -> Option<WorldConfig> {
        let Command::Cluster {
            nodes,
            spare_nodes,
            window,
            early_appends,
            hedging_us,
            pre_vote,
            replace_slow_leader,
            direct_acks,
            hold_ms,
            check_quorum,
            lease_ppm,
            window_bytes,
            message_bytes,
            link_ms,
            link_bytes_per_ms,
            sync_ms,
            entry_cpu_us,
            seed,
            commits_alone,
        } = self
        else {
            return None;
        };
        let (nodes, spare_nodes) = (nodes.unwrap_or(3), spare_nodes.unwrap_or(0));
        let mut config = WorldConfig { nodes, spare_nodes, ..WorldConfig::default() };
        config.timing = config.timing.with(|timing| {
            timing.pre_vote = pre_vote.unwrap_or(true);
            timing.check_quorum = check_quorum.unwrap_or(true);
            timing.lease = lease_ppm
                .map(|clock_drift_ppm| LeaseTiming::default().with(|lease| lease.clock_drift_ppm = clock_drift_ppm));
        });
        if let Some(slots) = window {
            config = config.with_window(*slots);
        }
        if let Some(is_on) = early_appends {
            config.options.set(&engine_raft::options::EARLY_APPENDS, consensus_api::OptionValue::Bool(*is_on));
        }
        if let Some(delay) = hedging_us {
            config.options.set(&engine_quepaxa::options::HEDGING_DELAY_US, consensus_api::OptionValue::Number(*delay));
        }
        let exactly = |ms: &Option<u64>| SpanUs::new(ms.unwrap_or(0) * 1000, ms.unwrap_or(0) * 1000);
        (config.links.delay, config.sync) = (exactly(link_ms), exactly(sync_ms));
        config.links.bytes_per_second = link_bytes_per_ms.map(|bytes| bytes * 1000);
        config.cpu.per_record = Duration::from_micros(entry_cpu_us.unwrap_or(0));
        config.delivers_monitoring = *replace_slow_leader == Some(true);
        if *direct_acks == Some(true) {
            config = config.with_direct_acks();
        }
        if let Some(hold_ms) = hold_ms {
            config = config.with_local_reads(HOLD_MS_MAX.min(*hold_ms), 1);
        }
        config.seed = seed.unwrap_or(config.seed);
        config.commits_alone = commits_alone.map(NodeId);
        let limits = &mut config.limits;
        limits.cache_bytes_max = window_bytes.unwrap_or(limits.cache_bytes_max);
        limits.message_bytes_max = message_bytes.unwrap_or(limits.message_bytes_max);
        Some(config)
    }

    /// Checks the numbers that decide how much time and memory the command takes.
    pub(super) fn check_ranges(&self) -> Result<(), ScriptError> {
        let check = |name, value: Option<u64>, min, max| match value {
            Some(value) if !(min..=max).contains(&value) => Err(ScriptError::OutOfRange { name, value, min, max }),
            _ => Ok(()),
        };
        match self {
            Command::Cluster {
                nodes,
                spare_nodes,
                window,
                hedging_us,
                link_ms,
                link_bytes_per_ms,
                sync_ms,
                entry_cpu_us,
                commits_alone,
                hold_ms,
                ..
            } => {
                check("nodes", *nodes, 1, 9)?;
                check("spare_nodes", *spare_nodes, 0, 9)?;
                check("commits_alone", *commits_alone, 1, nodes.unwrap_or(3))?;
                check("window", *window, 1, 1 << 20)?;
                check("hedging_us", *hedging_us, 0, 60_000_000)?;
                check("hold_ms", *hold_ms, 1, HOLD_MS_MAX)?;
                check("link_ms", *link_ms, 0, 1000)?;
                check("link_bytes_per_ms", *link_bytes_per_ms, 1, 1 << 30)?;
                check("entry_cpu_us", *entry_cpu_us, 0, 1_000_000)?;
                check("sync_ms", *sync_ms, 0, DURATION_MS_MAX)
            }
            Command::Elapse(ms) | Command::Run { ms, .. } => check("the time in ms", Some(*ms), 0, DURATION_MS_MAX),
            Command::Delay { ms, .. } => check("ms", Some(*ms), 0, 1000),
            Command::Propose { count, bytes, .. } => {
                check("count", *count, 0, 100_000)?;
                // One command proposes at most 256 MiB.
                let bytes_max = ((256 << 20) / count.unwrap_or(1).max(1)).min(1 << 20);
                check("bytes", bytes.map(|bytes| bytes as u64), 0, bytes_max)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn read_mode(&self) -> Result<ReadMode, ScriptError> {
        let Command::Read { mode: Some(mode), .. } = self else { return Ok(ReadMode::Index) };
        match mode.as_str() {
            "index" => Ok(ReadMode::Index),
            "lease" => Ok(ReadMode::Lease),
            "log" => Ok(ReadMode::Log),
            "quorum" => Ok(ReadMode::Quorum),
            "local" => Ok(ReadMode::Local),
            other => Err(ScriptError::NoSuchMode(other.to_owned())),
        }
    }

    /// Whether the output is a table with a line for each node.
    pub(super) fn is_table(&self) -> bool {
        matches!(self, Command::Status | Command::Log)
    }

    pub(super) fn is_brief(&self) -> bool {
        match self {
            Command::Run { full, .. } => !full.unwrap_or(false),
            Command::Stabilize { brief } => brief.unwrap_or(false),
            Command::Propose { count, .. } => count.is_some(),
            _ => false,
        }
    }

    pub(super) fn nodes(&self) -> Vec<u64> {
        match self {
            Command::Tick(nodes) | Command::Campaign(nodes) | Command::Restart(nodes) => nodes.clone(),
            Command::Delay { between, .. } => between.clone(),
            Command::Propose { node: Target::Node(node), .. }
            | Command::Persist { node, .. }
            | Command::Crash { node: Target::Node(node), .. }
            | Command::Read { node: Target::Node(node), .. }
            | Command::Kill(Target::Node(node))
            | Command::Pause(node)
            | Command::Resume(node)
            | Command::Isolate(node) => vec![*node],
            Command::Members { voters, learner, node, .. } => {
                voters.iter().chain(learner).chain(node).copied().collect()
            }
            Command::Transfer { node, .. } | Command::Switch { node, .. } => node.iter().copied().collect(),
            Command::Cut { between, from, to } => between.iter().chain(from).chain(to).copied().collect(),
            Command::Deliver { from, to, .. }
            | Command::Drop { from, to, .. }
            | Command::Duplicate { from, to, .. } => from.iter().chain(to).copied().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns whether the command fails if neither engine has a matching packet in flight.
    pub(crate) fn needs_messages(&self) -> bool {
        matches!(self, Command::Deliver { .. } | Command::Duplicate { .. })
    }

    pub(super) fn packet_filter(&self) -> PacketFilter {
        match self {
            Command::Deliver { from, to, kind, nth }
            | Command::Drop { from, to, kind, nth }
            | Command::Duplicate { from, to, kind, nth } => {
                PacketFilter { from: from.map(NodeId), to: to.map(NodeId), kind: kind.clone(), nth: *nth }
            }
            _ => PacketFilter::default(),
        }
    }

    /// Returns the directed links that the command changes.
    pub(super) fn links(&self, all: &[NodeId]) -> Vec<(NodeId, NodeId)> {
        let mut links = Vec::new();
        for from in all {
            for to in all.iter().filter(|to| *to != from) {
                let is_selected = match self {
                    Command::Isolate(node) => from.0 == *node || to.0 == *node,
                    Command::Cut { from: Some(one), to: Some(other), .. } => (from.0, to.0) == (*one, *other),
                    Command::Heal => true,
                    Command::Cut { between, .. } | Command::Delay { between, .. } => {
                        between.contains(&from.0) && between.contains(&to.0)
                    }
                    _ => false,
                };
                if is_selected {
                    links.push((*from, *to));
                }
            }
        }
        links
    }
}

//! One point of a plan, with everything written out. `compare` passes a [`Scenario`] as JSON to the command `simulate`
//! of a subject's program, which prints an [`Outcome`] or a [`Failure`]. Real clusters perform the same [`Step`]s.
//!
//! Nodes have the numbers of the plan, from 1.

#![warn(missing_docs)]

mod model;
mod step;

use serde::{Deserialize, Serialize};

pub use self::model::{ClientCosts, CostModel, ProtocolCosts};
pub use self::step::{Action, Change, Link, SlowMinority, Step};

/// A cluster, its load and its faults.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Decides every random choice of the nodes, the links and the disks.
    pub seed: u64,
    /// What each step costs.
    pub model: CostModel,
    /// The flags of each node. The first `voters` nodes found the cluster, and the others join as learners.
    pub nodes: Vec<Vec<String>>,
    /// The number of founders.
    pub voters: u64,
    /// The node that leads when the load begins. Without it the nodes elect a leader, and the scenario numbers the voters
    /// from that leader, which is 1.
    pub leader: Option<u64>,
    /// The links between the founders once the leader is elected. It is empty if a real run would need no relay.
    pub links: Vec<Link>,
    /// The bytes per second that each node can send to all its peers together.
    pub node_rate_bytes_per_s: Option<u64>,
    /// The client protocol of all loads.
    pub protocol: ClientApi,
    /// One load for each group of clients.
    pub loads: Vec<Load>,
    /// The time without a load, once the links are set.
    pub idle_ms: u64,
    /// The time under load before the window.
    pub warmup_ms: u64,
    /// The measured time.
    pub window_ms: u64,
    /// The steps, in the order of their times.
    pub steps: Vec<Step>,
    /// The time after the start of the warm-up up to which leadership must not move, if any.
    pub leader_stays_ms: Option<u64>,
    /// Puts before the warm-up.
    pub backlog: Option<Backlog>,
    /// Replaces the loads with an election.
    pub open_tail: Option<OpenTail>,
}

/// A protocol of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum ClientApi {
    /// The protocol of the Rust client.
    Native,
    /// The HTTP API.
    Http,
    /// etcd's API, over gRPC.
    Etcd,
}

impl ClientApi {
    /// Returns the name that plans and flags use.
    pub fn name(self) -> &'static str {
        match self {
            ClientApi::Native => "native",
            ClientApi::Http => "http",
            ClientApi::Etcd => "etcd",
        }
    }
}

/// A group of clients.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Load {
    /// The flags of `kv-service bench`, without those that name nodes.
    pub flags: Vec<String>,
    /// The nodes that get its requests.
    pub route: Route,
}

/// The nodes that get the requests of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Route {
    /// The leader, and another node if that fails.
    Leader,
    /// Only this node.
    Node(u64),
    /// All founders in turn.
    Spread,
}

/// Puts that the leader receives just before the load, so that followers lag when the event happens. The case needs an
/// event, and should set `warmup_ms = 0`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Backlog {
    /// The number of puts that are acknowledged before the load begins, from 1 to 100,000. Each put is one entry.
    pub puts: usize,
    /// The size of each value, at most 1 MiB.
    pub value_bytes: usize,
    /// A follower that is down during the puts. The load begins as soon as this follower hears the leader again.
    pub absent: Option<u64>,
    /// A follower that is partitioned from all other nodes until the event.
    pub partitioned: Option<u64>,
}

impl Backlog {
    /// With two puts in flight, the leader is still sending a value when the event happens.
    pub const IN_FLIGHT: usize = 2;
}

/// Entries that the leader has sent, and that no node knows to be committed. Once the nodes have them, node 1 is
/// killed, and node 2 campaigns. The case needs at least 3 nodes and `leader = 1`, and has no events and no backlog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct OpenTail {
    /// The number of entries, at most 16,384.
    pub entries: u64,
    /// The number of puts in the transaction of each entry, from 1 to 16.
    pub puts_per_entry: u64,
    /// The followers that receive none of the entries. Node 2 cannot be among them.
    #[serde(default)]
    pub missed_by: Vec<u64>,
}

impl OpenTail {
    /// The size of each value.
    pub const VALUE_BYTES: usize = 256;
}

/// What a simulation has measured.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// For each load, the report of `kv-service bench --json`.
    pub reports: Vec<serde_json::Value>,
    /// What the nodes that were never killed have done in the window.
    pub counts: Counts,
    /// Whether a node was killed in the window.
    pub has_killed: bool,
    /// How the changes of the cluster have ended.
    pub changes: Changes,
    /// With an open tail, the time from the campaign to the first acknowledged put.
    pub first_put_us: Option<u64>,
}

/// Sums over nodes.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Counts {
    /// The messages that were sent to peers.
    pub messages: u64,
    /// The size of those messages. With an open tail, the size of the messages that have arrived.
    pub bytes: u64,
    /// The syncs of the logs.
    pub syncs: u64,
    /// The records that were written to the logs.
    pub written_entries: u64,
    /// Those of them that replaced another.
    pub rewritten_entries: u64,
    /// How often a node has become the leader.
    pub leaderships: u64,
    /// The nodes that took a snapshot.
    pub nodes_with_snapshot: u64,
    /// The time for which the engine's thread of the first leader was busy.
    pub leader_busy_us: u64,
}

/// How the [changes](Change) of a point have ended.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Changes {
    /// The duration of the longest change other than an election, if there was any.
    pub longest_us: Option<u64>,
    /// The duration of the longest [election](Change::Election), if there was any.
    pub election_us: Option<u64>,
    /// Whether a change was not complete at the end of the window.
    pub is_incomplete: bool,
}

impl Changes {
    /// Adds an action that has completed after this time, or that was given up.
    pub fn add(&mut self, action: &Action, took: std::time::Duration, is_complete: bool) {
        let is_election = *action == Action::Change(Change::Election);
        let longest_us = if is_election { &mut self.election_us } else { &mut self.longest_us };
        *longest_us = u64::try_from(took.as_micros()).ok().max(*longest_us);
        self.is_incomplete |= !is_complete;
    }
}

/// Why a simulation has no outcome. Each text names the remedy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Failure {
    /// The scenario is invalid with every seed.
    Invalid(String),
    /// The cluster has not done what the scenario needs.
    Unfit(String),
    /// Leadership has moved although it had to stay.
    LeaderMoved,
    /// The engine has broken an invariant.
    Violation(String),
}

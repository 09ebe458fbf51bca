//! A case: a cluster, its load, and its faults.

use std::collections::BTreeMap;
use std::fmt;

use kv_client::protocol::OptionValueReply;
use kv_relay::Change;
use serde::{Deserialize, Serialize};

use super::{Kubernetes, Ranges, Subject};
use crate::figure::Figure;

const TIME_MS_MAX: u64 = 3_600_000;
const AGED_PUTS_MAX: u64 = 1_000_000_000;
/// The smallest MTU of IPv6, which also fits QUIC's smallest datagram.
const MTU_BYTES_MIN: u16 = 1280;
/// The maximum length of an open tail.
const TAIL_ENTRIES_MAX: u64 = 16_384;

/// Unless `leader` is set, the fields that name nodes number them from the elected leader, which is 1.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Case {
    pub name: String,
    pub swept: Option<Swept>,
    /// The names of the subjects that are not measured in this case.
    pub without: Vec<String>,

    pub nodes: u64,
    /// The node that must lead.
    pub leader: Option<u64>,
    /// Whether leadership may move without an event. Otherwise such a move fails the point.
    pub leader_may_move: bool,
    /// Engine options of all nodes. Each engine gets the options that it accepts, and runs without the others.
    pub options: BTreeMap<String, OptionValueReply>,
    /// The flags of all nodes except etcd's. Further flags can be set by engine and by node id.
    pub flags: Vec<String>,
    pub engine_flags: BTreeMap<String, Vec<String>>,
    pub node_flags: BTreeMap<String, Vec<String>>,
    /// The link faults, applied in order. If there are none, no relay is used.
    pub links: Vec<LinkFaults>,
    /// The MTU of the network of the nodes and the clients. If unset, they use the machine's network.
    pub mtu_bytes: Option<u16>,
    /// The number of puts to random keys that the store receives before the load.
    pub aged_puts: u64,

    pub protocol: Protocol,
    /// The node that receives the load. If unset, the load goes to the leader, and moves on if that node fails.
    pub client: Option<u64>,
    /// Whether the load goes to all nodes.
    pub spread: bool,
    /// The clients of a closed loop, or with `rate_per_s` of an open loop. Watchers replace both fields.
    pub clients: Option<u64>,
    pub rate_per_s: Option<u64>,
    pub watchers: Option<u64>,
    /// The number of connections that the clients or the watchers share. If unset, each has its own.
    pub connections: Option<u64>,
    /// The next six fields are values of the flags of `kv-service bench`, which checks them.
    pub arrivals: Option<String>,
    pub workload: Option<String>,
    pub reads_percent: Option<u64>,
    pub distribution: Option<String>,
    pub consistency: Option<String>,
    pub value_bytes: Option<Scalar>,
    pub keys: u64,
    /// The number of keys whose operations are checked for linearizability.
    pub history_keys: u64,
    /// The time after which an operation fails.
    pub timeout_ms: u64,
    /// Further flags of `kv-service bench`.
    pub load_flags: Vec<String>,
    pub warmup_ms: u64,
    pub window_ms: u64,
    /// The loads that replace `kv-service bench`. At most one of them is set.
    pub ranges: Option<Ranges>,
    pub kubernetes: Option<Kubernetes>,

    pub backlog: Option<Backlog>,
    pub event: Option<Event>,
    /// The time of the event, counted from the start of the window.
    pub event_at_ms: u64,
    /// Measures an election instead of a load.
    pub open_tail: Option<OpenTail>,
}

impl Default for Case {
    fn default() -> Case {
        Case {
            name: "default".to_owned(),
            swept: None,
            without: Vec::new(),
            nodes: 3,
            leader: None,
            leader_may_move: false,
            options: BTreeMap::new(),
            flags: Vec::new(),
            engine_flags: BTreeMap::new(),
            node_flags: BTreeMap::new(),
            links: Vec::new(),
            mtu_bytes: None,
            aged_puts: 0,
            protocol: Protocol::Native,
            client: None,
            spread: false,
            clients: None,
            rate_per_s: None,
            watchers: None,
            connections: None,
            arrivals: None,
            workload: None,
            reads_percent: None,
            distribution: None,
            consistency: None,
            value_bytes: None,
            keys: 10_000,
            history_keys: 16,
            timeout_ms: 10_000,
            load_flags: Vec::new(),
            warmup_ms: 1000,
            window_ms: 5000,
            ranges: None,
            kubernetes: None,
            backlog: None,
            event: None,
            event_at_ms: 0,
            open_tail: None,
        }
    }
}

/// The place of a case in a sweep.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Swept {
    /// The name of the case that was swept, which may be empty.
    pub series: String,
    pub parameter: String,
    /// The parameter's value, if it is a number.
    pub value: Option<f64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Scalar {
    Number(u64),
    Text(String),
}

impl fmt::Display for Scalar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Scalar::Number(number) => number.fmt(f),
            Scalar::Text(text) => text.fmt(f),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Protocol {
    Native,
    Http,
    Etcd,
}

impl Protocol {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Protocol::Native => "native",
            Protocol::Http => "http",
            Protocol::Etcd => "etcd",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LinkFaults {
    /// Selects both directions between two groups of nodes. By default all links are selected.
    pub between: Option<[Vec<u64>; 2]>,
    /// Selects only the direction towards this node.
    pub into: Option<u64>,
    pub faults: Change,
}

impl LinkFaults {
    /// Returns whether the faults apply to the direction from one node to another.
    pub(crate) fn selects(&self, from: u64, to: u64) -> bool {
        let joins = |one, other| {
            self.between.as_ref().is_none_or(|[here, there]| here.contains(&one) && there.contains(&other))
        };
        (joins(from, to) || joins(to, from)) && self.into.is_none_or(|node| node == to)
    }
}

/// Puts that the leader receives just before the load, so that followers lag when the event happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Backlog {
    /// The number of puts that are acknowledged before the load begins. Each put is one entry.
    pub puts: usize,
    pub value_bytes: usize,
    /// A follower that is down during the puts. The load begins as soon as this follower hears the leader again.
    pub absent: Option<u64>,
    /// A follower that is partitioned from all other nodes until the event.
    pub partitioned: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Event {
    /// Kills a node with `kill -9`.
    Kill(u64),
    /// Kills a node, and starts it again.
    Restart {
        node: u64,
        after_ms: u64,
    },
    /// Pauses a node with `SIGSTOP`.
    Pause {
        node: u64,
        for_ms: u64,
    },
    /// Cuts all links except those between these pairs of nodes. Before that, `outdated` misses a put.
    Partition {
        keep: Vec<[u64; 2]>,
        outdated: Option<u64>,
    },
    /// Sets the delay of all links of these nodes, in each direction, until the end of the window.
    Delay {
        nodes: Vec<u64>,
        delay_us: u64,
        ramp: Option<Ramp>,
    },
    /// Delays the links of a minority that includes the current leader, and chooses a new minority every `every_ms`.
    SlowMinority {
        delay_us: u64,
        every_ms: u64,
    },
    /// The leader's syncs hang. Lasts until another node leads.
    HangDisk,
    /// The leader transfers its leadership by itself. Lasts until another node leads.
    Handover,
    /// A learner that has caught up becomes a voter.
    Promote,
    Remove(u64),
    /// Switches from Raft to Multi-Paxos, and from any other engine to Raft.
    Switch,
}

/// The growth of a delay. It takes place at the end of the warm-up, so the window measures only the final delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Ramp {
    pub from_us: u64,
    /// The time after which the delay doubles.
    pub doubling_ms: u64,
}

impl Ramp {
    /// Returns the delays that precede `to_us`, each of which lasts `doubling_ms`.
    pub(crate) fn delays_us(self, to_us: u64) -> impl Iterator<Item = u64> {
        std::iter::successors(Some(self.from_us.max(1)), |us| us.checked_mul(2)).take_while(move |us| *us < to_us)
    }

    pub(crate) fn duration_ms(self, to_us: u64) -> u64 {
        self.doubling_ms.saturating_mul(self.delays_us(to_us).count() as u64)
    }
}

impl Event {
    /// Returns whether the event delays links until the end of the window. The figures then describe the service during
    /// the fault, so no recovery is expected.
    pub(crate) fn delays_links(&self) -> bool {
        matches!(self, Event::Delay { .. } | Event::SlowMinority { .. })
    }
}

/// Entries that the leader has sent, and that no node knows to be committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct OpenTail {
    pub entries: u64,
    pub puts_per_entry: u64,
    /// The followers that receive none of the entries.
    #[serde(default)]
    pub missed_by: Vec<u64>,
}

impl Case {
    /// Returns whether the subject with this name is measured in this case.
    pub(crate) fn measures(&self, subject: &str) -> bool {
        !self.without.iter().any(|name| name == subject)
    }

    /// Returns the delay that `links` gives to the direction from one node to another.
    pub(crate) fn delay_us(&self, from: u64, to: u64) -> u64 {
        self.links.iter().rev().filter(|link| link.selects(from, to)).find_map(|link| link.faults.delay_us).unwrap_or(0)
    }

    /// Returns whether the case needs the relay, the simulated disk, a network namespace or a load that runs on this
    /// process's machine.
    pub(crate) fn needs_one_machine(&self) -> bool {
        !self.links.is_empty() || self.event == Some(Event::HangDisk) || self.mtu_bytes.is_some() || self.has_own_load()
    }

    /// Returns whether a cluster of this case serves all rounds, so that it is aged only once. An event may leave the
    /// cluster unfit for another load.
    pub(crate) fn keeps_cluster(&self) -> bool {
        self.aged_puts > 0 && self.event.is_none()
    }

    /// Returns whether the next case runs on the same cluster: both need the same nodes and the same preparation, which
    /// takes longer than their windows.
    pub(crate) fn shares_cluster_with(&self, next: &Case) -> bool {
        let preparation = |case: &Case| Case {
            name: String::new(),
            swept: None,
            clients: None,
            connections: None,
            reads_percent: None,
            warmup_ms: 0,
            window_ms: 0,
            ranges: case.ranges.and(Some(Ranges::All)),
            kubernetes: case.kubernetes.and(Some(Kubernetes::List)),
            ..case.clone()
        };
        (self.has_own_load() || self.keeps_cluster()) && preparation(self) == preparation(next)
    }

    /// Returns whether the case is part of a sweep over the load, which gives a curve of latency against throughput.
    pub(crate) fn is_on_curve(&self) -> bool {
        self.swept.as_ref().is_some_and(|swept| matches!(swept.parameter.as_str(), "clients" | "rate_per_s"))
    }

    pub(super) fn default_figures(&self) -> Vec<Figure> {
        match self {
            Case { open_tail: Some(_), .. } => vec![Figure::FirstPutUs, Figure::MovedBytes, Figure::RewrittenEntries],
            Case { event: Some(_), .. } => vec![Figure::PauseUs, Figure::P99Us],
            // Below saturation, an open loop has the same throughput with every subject.
            Case { rate_per_s: Some(_), .. } => vec![Figure::P50Us, Figure::P99Us, Figure::ThroughputPerS],
            _ => vec![Figure::ThroughputPerS, Figure::P50Us, Figure::P99Us],
        }
    }

    /// Fails with the remedy if this subject cannot be measured in this case.
    pub(super) fn check(&self, subject: &Subject) -> Result<(), &'static str> {
        let rules = self.cluster_rules().into_iter().chain(self.load_rules(subject)).chain(self.fault_rules(subject));
        let mut rules = rules.chain(self.own_load_rules(subject));
        rules.try_for_each(|(holds, remedy)| if holds { Ok(()) } else { Err(remedy) })
    }

    fn cluster_rules(&self) -> [(bool, &'static str); 8] {
        let is_node = |id: &u64| (1..=self.nodes).contains(id);
        let is_id = |id: &String| id.parse().is_ok_and(|id: u64| (1..=self.nodes + 1).contains(&id));
        let has_bench_load = !self.has_own_load() && self.open_tail.is_none();
        [
            ((1..=9).contains(&self.nodes), "set nodes to 1 to 9"),
            (self.named_nodes().iter().all(is_node), "name only nodes from 1 to the number of nodes"),
            (self.node_flags.keys().all(is_id), "give node_flags the ids of nodes"),
            (self.mtu_bytes.is_none_or(|bytes| bytes >= MTU_BYTES_MIN), "set mtu_bytes to at least 1280"),
            // The relay and the other loads run in this process, which is outside the nodes' network namespace.
            (
                self.mtu_bytes.is_none() || (has_bench_load && self.links.is_empty()),
                "leave out links, open_tail, ranges and kubernetes beside mtu_bytes",
            ),
            (self.aged_puts <= AGED_PUTS_MAX, "set aged_puts to at most 1000000000"),
            (self.aged_puts == 0 || has_bench_load, "leave out open_tail, ranges and kubernetes beside aged_puts"),
            // The links are set once, by the numbers of the nodes, and those numbers follow an elected leader.
            (
                self.aged_puts == 0 || self.links.is_empty() || self.leader.is_some(),
                "set leader beside aged_puts and links",
            ),
        ]
    }

    fn load_rules(&self, subject: &Subject) -> [(bool, &'static str); 8] {
        let protocol = subject.protocol_in(self);
        [
            (
                self.watchers.and(self.clients.or(self.rate_per_s)).is_none(),
                "leave out clients and rate_per_s beside watchers",
            ),
            (self.connections != Some(0), "set connections to at least 1"),
            (self.workload.is_none() || self.reads_percent.is_none(), "choose one of workload and reads_percent"),
            (self.arrivals.is_none() || self.rate_per_s.is_some(), "set rate_per_s, or leave out arrivals"),
            (!self.spread || self.client.is_none(), "choose one of client and spread"),
            (!self.spread || protocol != Protocol::Native, "set protocol to \"http\" or \"etcd\" to spread the load"),
            (self.watchers.is_none() || protocol == Protocol::Etcd, "set protocol to \"etcd\" to measure watchers"),
            (self.window_ms > 0 && self.window_ms.max(self.warmup_ms) <= TIME_MS_MAX, "use times of 1 ms to an hour"),
        ]
    }

    fn fault_rules(&self, subject: &Subject) -> [(bool, &'static str); 11] {
        let (event, tail, backlog) = (self.event.as_ref(), self.open_tail.as_ref(), self.backlog.as_ref());
        let (stopped, lasts_ms) = match event {
            Some(Event::Restart { node, after_ms: ms } | Event::Pause { node, for_ms: ms }) => (Some(*node), *ms),
            Some(Event::Kill(node)) => (Some(*node), 0),
            _ => (None, 0),
        };
        let changes_links = event.is_some_and(|it| it.delays_links() || matches!(it, Event::Partition { .. }));
        let needs_relay = tail.is_some() || changes_links || backlog.is_some_and(|it| it.partitioned.is_some());
        let needs_leader = tail.is_some() || event == Some(&Event::HangDisk);
        let is_tail = |it: &OpenTail| it.entries <= TAIL_ENTRIES_MAX && (1..=16).contains(&it.puts_per_entry);
        let is_backlog = |it: &Backlog| (1..=100_000).contains(&it.puts) && it.value_bytes <= 1 << 20;
        let suits_etcd = self.leader.is_none() && self.links.is_empty() && backlog.is_none();
        [
            (tail.is_none_or(is_tail), "open at most 16384 entries, of 1 to 16 puts"),
            (
                tail.is_none_or(|it| self.nodes >= 3 && it.missed_by.iter().all(|id| *id > 2)),
                "let nodes 1 and 2 of at least 3 hold the tail",
            ),
            (tail.is_none() || (event.is_none() && backlog.is_none()), "leave out event and backlog beside open_tail"),
            (
                backlog.is_none_or(|it| is_backlog(it) && event.is_some()),
                "give a backlog an event, and 1 to 100000 puts of at most 1 MiB",
            ),
            (self.event_at_ms.saturating_add(lasts_ms) < self.window_ms, "raise window_ms beyond the end of the event"),
            (stopped.is_none() || stopped != self.client, "set client to a node that keeps running"),
            (
                !matches!(event, Some(Event::SlowMinority { every_ms, .. }) if *every_ms == 0 || self.nodes < 3),
                "give a slow minority at least 3 nodes, and an every_ms above 0",
            ),
            (
                !matches!(event, Some(Event::Delay { ramp: Some(ramp), delay_us, .. })
                    if ramp.duration_ms(*delay_us) > self.warmup_ms || self.event_at_ms > 0),
                "raise warmup_ms to the duration of the ramp, and leave out event_at_ms",
            ),
            (!needs_relay || !self.links.is_empty(), "set links, so that there is a relay"),
            (!needs_leader || self.leader == Some(1), "set leader to 1"),
            (
                !subject.is_etcd() || (suits_etcd && event.is_some() == stopped.is_some()),
                "etcd has only the events kill, restart and pause; leave out other events, leader, links and backlog",
            ),
        ]
    }

    /// Returns every node that a field names.
    fn named_nodes(&self) -> Vec<u64> {
        let mut nodes: Vec<u64> = self.client.into_iter().chain(self.leader).collect();
        for LinkFaults { between, into, .. } in &self.links {
            nodes.extend(between.iter().flatten().flatten().chain(into));
        }
        nodes.extend(self.backlog.iter().flat_map(|backlog| [backlog.absent, backlog.partitioned]).flatten());
        nodes.extend(self.open_tail.iter().flat_map(|tail| &tail.missed_by));
        match &self.event {
            Some(Event::Kill(node) | Event::Remove(node) | Event::Restart { node, .. } | Event::Pause { node, .. }) => {
                nodes.push(*node)
            }
            Some(Event::Partition { keep, outdated }) => nodes.extend(keep.iter().flatten().chain(outdated)),
            Some(Event::Delay { nodes: delayed, .. }) => nodes.extend(delayed),
            _ => {}
        }
        nodes
    }
}

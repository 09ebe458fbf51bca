//! A case: a cluster, its load, and its faults.

use std::collections::BTreeMap;
use std::fmt;

use consensus_api::MEMBERS_MAX;
use kv_client::protocol::OptionValueReply;
use scenario::{Backlog, ClientApi, OpenTail};
use serde::{Deserialize, Serialize};

use super::event::{Event, LinkFaults, RandomFault, RandomFaults, TimedEvent};
use super::regions::{Derived, Region};
use super::{Feature, Input, Kubernetes, Ranges, Storage, Subject};
use crate::figure::Figure;

pub(super) const NAME_DEFAULT: &str = "default";
const TIME_MS_MAX: u64 = 3_600_000;
const SIMULATED_WINDOW_MS_MAX: u64 = 24 * TIME_MS_MAX;
/// The longest window whose course is recorded.
const TIMELINE_MS_MAX: u64 = 120_000;
const REAL_NODES_MAX: u64 = 9;
/// The maximum expected number of random faults of one kind, and of the turns of a slow minority.
const REPEATS_MAX: u64 = 100_000;
const AGED_PUTS_MAX: u64 = 1_000_000_000;
/// Java compiles ZooKeeper's code while it runs, so a new cluster is several times slower than it will be.
const ZOOKEEPER_AGED_PUTS_MIN: u64 = 500_000;
/// The smallest MTU of IPv6, which also fits QUIC's smallest datagram.
const MTU_BYTES_MIN: u16 = 1280;
/// The maximum length of an open tail.
const TAIL_ENTRIES_MAX: u64 = 16_384;

/// A case is a cluster with its load and its faults. The nodes elect a leader, and the case numbers the nodes from that
/// leader, which is 1. If the case sets `leader`, the numbers are the ids of the nodes.
///
/// A point fails if a check of the responses fails, if its clients or its rate differ from the plan's, if a node exits,
/// or if leadership moves without an event or `leader_may_move`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Case {
    /// The name in the report. Each case needs its own name.
    pub name: String,
    /// The position of the case on the x axis of a plot. `sweep` sets it; set it yourself if several settings must
    /// change together.
    pub swept: Option<Swept>,
    /// Set if the case only reports the clients of one region of another case.
    #[cfg_attr(test, schemars(skip))]
    pub derived: Option<Derived>,
    /// The names of the subjects that are not measured in this case, for example because an engine refuses the case's
    /// flags. The baseline cannot be left out.
    pub without: Vec<String>,

    /// The number of nodes: 1 to 9, and in a simulation up to 32. With `regions`, the default is the number of their
    /// nodes.
    pub nodes: u64,
    /// The node that must lead. By default the elected node leads.
    pub leader: Option<u64>,
    /// Whether leadership may move without an event. The engines replace a slow leader by themselves; to keep the
    /// leader, switch the option `replace-slow-leader` off.
    pub leader_may_move: bool,
    /// Engine options of all nodes. Each engine gets the options that it has, and a subject's options override them.
    pub options: BTreeMap<String, OptionValueReply>,
    /// Flags of all nodes except etcd's, such as `["--reads=lease"]`.
    pub flags: Vec<String>,
    /// Further flags by engine, such as `{ etcd = ["--election-timeout=500"] }`.
    pub engine_flags: BTreeMap<String, Vec<String>>,
    /// Further flags by node id, such as `{ 3 = ["--log-delay-ms=20"] }`.
    pub node_flags: BTreeMap<String, Vec<String>>,
    /// The regions of the nodes. A list of names, such as `["us-east-1", "eu-west-1", "ap-northeast-1"]`, gives each of
    /// these regions of AWS one node, with measured round trips.
    pub regions: Vec<Region>,
    /// Emulated links. The items apply in order, after the delays of the regions. By default the nodes use the real
    /// network.
    pub links: Vec<LinkFaults>,
    /// What each node can send to all its peers together, as through one network card; at least 1,000. Incoming traffic
    /// and clients are not limited. The case cannot have the event `promote`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_rate_bytes_per_s: Option<u64>,
    /// The MTU of the network of nodes and clients, at least 1,280. By default it is the machine's, which is 65,536 on
    /// loopback. The nodes then run in a network namespace, which needs `unshare`, `ip` and user namespaces, but no
    /// root; otherwise the case is left out. The case cannot have emulated links, `open_tail`, `ranges`, `kubernetes`
    /// or `storage`. A simulation refuses it.
    pub mtu_bytes: Option<u16>,
    /// The number of puts that age the store before the load, at most 1,000,000,000. They go to the case's `keys` in
    /// random order, with its `value_bytes`. etcd is not asked to compact. Unless the case has faults, a cluster is
    /// aged once, serves all rounds, and is paused between them. Consecutive cases share that cluster if they differ
    /// only in `name`, `clients`, `connections`, `reads_percent`, `warmup_ms` and `window_ms`. With emulated links, set
    /// `leader`. A simulation refuses it.
    pub aged_puts: u64,

    /// The client protocol of the load.
    pub protocol: ClientApi,
    /// The node that gets the load. The clients stay at this node. By default the load goes to the leader, and to
    /// another node if the leader fails.
    pub client: Option<u64>,
    /// Whether all nodes get the load. The clients then do not follow the leader. It excludes `client`.
    pub spread: bool,
    /// The number of clients: by default 64, or 1 with `ranges`, `kubernetes` or `storage`. In a closed loop, each
    /// client has one operation in flight.
    pub clients: Option<u64>,
    /// The operations per second of an open loop, in place of the closed loop. Latency counts from when an operation
    /// was due. The `clients` take the operations in turn, and do not wait for their earlier operations. An HTTP client
    /// opens a further connection while its others are busy.
    pub rate_per_s: Option<u64>,
    /// The number of watchers of one key with one writer, in place of `clients` and `rate_per_s`. An operation is an
    /// event that reaches a watcher. It needs `protocol = "etcd"`. A simulation refuses it.
    pub watchers: Option<u64>,
    /// The number of connections that the clients or the watchers share. By default each has its own.
    pub connections: Option<u64>,
    /// The arrivals of an open loop: `even`, which is the default, or `poisson`.
    pub arrivals: Option<String>,
    /// A YCSB workload, `a` to `f`. By default the load has only puts.
    pub workload: Option<String>,
    /// The share of gets in percent, in place of a workload. By default it is 0.
    pub reads_percent: Option<u64>,
    /// The distribution of the keys: `uniform`, `zipfian`, `zipfian:0.5`, `sequential`, `hot:20:80` or `latest`. By
    /// default it is the workload's, or else `uniform`.
    pub distribution: Option<String>,
    /// The consistency of reads: `linearizable`, which is the default, `lease` or `stale`. Stale reads switch the
    /// checks off.
    pub consistency: Option<String>,
    /// The size of the values: a number, a range such as `"64..1024"`, or `"zipfian:64..4096"`. By default it is 256.
    /// With `ranges`, `kubernetes` or `storage` it is a number from 16 to 8,192.
    pub value_bytes: Option<Scalar>,
    /// The number of keys. A load with reads writes them first; a load with only puts does not.
    pub keys: u64,
    /// The number of keys whose history is checked for linearizability, at most 1,000.
    pub history_keys: u64,
    /// The time after which an operation fails.
    pub timeout_ms: u64,
    /// The latency above which an operation counts for the figure `slow_share`.
    pub latency_bound_ms: Option<u64>,
    /// Further flags of `kv-service bench`, such as `["--window=4"]`.
    pub load_flags: Vec<String>,
    /// The time for which the nodes run without a load once their links are set, for example to measure their round
    /// trips and to move the leadership; at most an hour. It costs a simulation much less than a longer warm-up.
    pub idle_ms: u64,
    /// The time under load before the measurement, at most an hour.
    pub warmup_ms: u64,
    /// The measured time: at most an hour, and in a simulation a day.
    pub window_ms: u64,
    /// A load of ranges, in place of `kv-service bench`.
    pub ranges: Option<Ranges>,
    /// A load of requests to a kube-apiserver, in place of `kv-service bench`.
    pub kubernetes: Option<Kubernetes>,
    /// One piece of work for the storage, in place of `kv-service bench`.
    pub storage: Option<Storage>,
    /// One feature to time, in place of `kv-service bench`. Either every case of a plan has a feature, or none has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub feature: Option<Feature>,
    /// Whether the `feature` is used through the command line, and not through `protocol`. For etcd, `etcdctl` must be in
    /// the same folder as its program.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub command_line: bool,
    /// The input of the `feature`, before it is multiplied by `scale`. By default both are 1.
    #[serde(skip_serializing_if = "is_one")]
    pub size: u64,
    /// The factor for `size`. With `sweep = { scale = [1, 10] }`, the report shows how the time grows with the input.
    #[serde(skip_serializing_if = "is_one")]
    pub scale: u64,
    /// Whether the keys of `ranges` or `storage` are written in random order instead of key order.
    pub random_order: bool,
    /// The length to which the keys of `ranges` or `storage` are padded, at most 2,048.
    pub key_bytes: usize,

    /// Puts that make followers lag before the event.
    pub backlog: Option<Backlog>,
    /// A fault or a change during the window. Use at least 50 writes per second, so that the load has no pauses of its
    /// own, and let the window last well beyond the recovery.
    pub event: Option<Event>,
    /// The time of the event, counted from the start of the window.
    pub event_at_ms: u64,
    /// Several events, each with its time. Faults overlap, and last until a `heal`.
    pub timeline: Vec<TimedEvent>,
    /// Faults that hit random nodes at random times, of at most 64 kinds.
    pub random_faults: Vec<RandomFaults>,
    /// An election with open entries, in place of a load.
    pub open_tail: Option<OpenTail>,
}

fn is_one(number: &u64) -> bool {
    *number == 1
}

impl Default for Case {
    fn default() -> Case {
        Case {
            name: NAME_DEFAULT.to_owned(),
            swept: None,
            derived: None,
            regions: Vec::new(),
            latency_bound_ms: None,
            timeline: Vec::new(),
            random_faults: Vec::new(),
            without: Vec::new(),
            nodes: 3,
            leader: None,
            leader_may_move: false,
            options: BTreeMap::new(),
            flags: Vec::new(),
            engine_flags: BTreeMap::new(),
            node_flags: BTreeMap::new(),
            links: Vec::new(),
            node_rate_bytes_per_s: None,
            mtu_bytes: None,
            aged_puts: 0,
            protocol: ClientApi::Native,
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
            idle_ms: 0,
            warmup_ms: 1000,
            window_ms: 5000,
            ranges: None,
            kubernetes: None,
            storage: None,
            feature: None,
            command_line: false,
            size: 1,
            scale: 1,
            random_order: false,
            key_bytes: 0,
            backlog: None,
            event: None,
            event_at_ms: 0,
            open_tail: None,
        }
    }
}

/// The position of a case in a sweep.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Swept {
    /// The name of the case that was swept, which may be empty. Consecutive cases with the same series share a plot.
    pub series: String,
    /// The label of the x axis.
    pub parameter: String,
    /// The parameter's value, if it is a number.
    pub value: Option<f64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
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

impl Case {
    /// Returns whether the subject with this name is measured in this case.
    pub(crate) fn measures(&self, subject: &str) -> bool {
        !self.without.iter().any(|name| name == subject)
    }

    /// Returns the events with their times since the start of the window, in order.
    pub(crate) fn events(&self) -> Vec<(u64, &Event)> {
        let timeline = self.timeline.iter().map(|item| (item.at_ms, &item.event));
        let mut events: Vec<_> = self.event.iter().map(|event| (self.event_at_ms, event)).chain(timeline).collect();
        events.sort_by_key(|(at_ms, _)| *at_ms);
        events
    }

    fn has_event(&self, is_wanted: impl Fn(&Event) -> bool) -> bool {
        self.events().into_iter().any(|(_, event)| is_wanted(event))
    }

    /// Returns whether the case has events or random faults.
    pub(crate) fn has_faults(&self) -> bool {
        self.has_event(|_| true) || !self.random_faults.is_empty()
    }

    /// Returns whether the cluster should serve steadily at the end of the window, although it has had events. A
    /// random fault may stop it at any time.
    pub(crate) fn expects_recovery(&self) -> bool {
        self.random_faults.is_empty() && self.events().last().is_some_and(|(_, event)| !event.is_lasting())
    }

    /// Returns whether the report shows the course of the window.
    pub(crate) fn has_timeline(&self) -> bool {
        self.has_faults() && self.window_ms <= TIMELINE_MS_MAX
    }

    /// Returns the time since the start of the warm-up at which the first leader must still lead, if any.
    pub(crate) fn leader_stays_ms(&self) -> Option<u64> {
        let until_ms = self.events().first().map_or(self.window_ms, |(at_ms, _)| *at_ms);
        (!self.leader_may_move && self.random_faults.is_empty()).then_some(self.warmup_ms + until_ms)
    }

    /// Returns the number of learners, whose ids follow those of the founders.
    pub(crate) fn learners(&self) -> u64 {
        self.events().into_iter().filter(|(_, event)| **event == Event::Promote).count() as u64
    }

    /// Returns whether the links have faults at any time.
    pub(crate) fn needs_relay(&self) -> bool {
        !(self.links.is_empty() && self.regions.is_empty() && self.open_tail.is_none())
            || self.node_rate_bytes_per_s.is_some()
            || self.has_event(Event::changes_links)
            || self.random_faults.iter().any(|it| matches!(it.fault, RandomFault::Links(_)))
            || self.backlog.is_some_and(|backlog| backlog.partitioned.is_some())
    }

    /// Returns whether the disk of this node may slow down or hang.
    pub(crate) fn has_faulty_disk(&self, node: u64) -> bool {
        self.has_event(|event| matches!(event, Event::SlowDisk { node: slow, .. } if *slow == node))
            || (node == 1 && self.has_event(|event| *event == Event::HangDisk))
            || self.random_faults.iter().any(|it| matches!(it.fault, RandomFault::SlowDisk { .. }))
    }

    pub(crate) fn needs_disks(&self) -> bool {
        (1..=self.nodes).any(|node| self.has_faulty_disk(node))
    }

    /// Returns whether the case needs the relay, the simulated disk, a network namespace or a load that runs on this
    /// process's machine.
    pub(crate) fn needs_one_machine(&self) -> bool {
        self.needs_relay() || self.needs_disks() || self.mtu_bytes.is_some() || self.has_own_load()
    }

    /// Returns whether the case is too large or too long for real processes.
    pub(crate) fn needs_simulation(&self) -> bool {
        self.nodes > REAL_NODES_MAX || self.window_ms > TIME_MS_MAX
    }

    /// Returns whether a cluster of this case serves all rounds, so that it is aged only once. An event may leave the
    /// cluster unfit for another load.
    pub(crate) fn keeps_cluster(&self) -> bool {
        self.aged_puts > 0 && !self.has_faults()
    }

    /// Returns whether the next case runs on the same cluster: both need the same nodes and the same preparation, which
    /// takes longer than their windows.
    pub(crate) fn shares_cluster_with(&self, next: &Case) -> bool {
        let input = |case: &Case| case.feature.map(Feature::input);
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
            feature: None,
            command_line: false,
            size: 1,
            scale: 1,
            protocol: if case.feature.is_some() { ClientApi::Etcd } else { case.protocol },
            client: case.client.filter(|_| case.feature.is_none()),
            ..case.clone()
        };
        // The work of `storage` changes the keys.
        (self.has_own_load() || self.keeps_cluster())
            && input(self) == input(next)
            && input(self) != Some(Input::AllKeys)
            && self.storage.is_none()
            && preparation(self) == preparation(next)
    }

    /// Returns whether the case is part of a sweep over the load, which gives a curve of latency against throughput.
    pub(crate) fn is_on_curve(&self) -> bool {
        self.swept.as_ref().is_some_and(|swept| matches!(swept.parameter.as_str(), "clients" | "rate_per_s"))
    }

    pub(super) fn default_figures(&self) -> Vec<Figure> {
        match self {
            Case { open_tail: Some(_), .. } => vec![Figure::FirstPutUs, Figure::MovedBytes, Figure::RewrittenEntries],
            Case { storage: Some(storage), .. } => vec![storage.figure()],
            Case { feature: Some(_), .. } => vec![Figure::MeanUs, Figure::CpuPerOperationUs],
            Case { latency_bound_ms: Some(_), .. } => vec![Figure::SlowShare, Figure::P99Us],
            _ if self.has_faults() => vec![Figure::PauseUs, Figure::P99Us],
            // Below saturation, an open loop has the same throughput with every subject.
            Case { rate_per_s: Some(_), .. } => vec![Figure::P50Us, Figure::P99Us, Figure::ThroughputPerS],
            _ => vec![Figure::ThroughputPerS, Figure::P50Us, Figure::P99Us],
        }
    }

    /// Fails with the remedy if this subject cannot be measured in this case.
    pub(super) fn check(&self, subject: &Subject) -> Result<(), &'static str> {
        let check = |(holds, remedy)| if holds { Ok(()) } else { Err(remedy) };
        // The other rules calculate with the numbers that these rules bound.
        self.cluster_rules().into_iter().chain(self.load_rules(subject)).try_for_each(check)?;
        self.zookeeper_rules().into_iter().filter(|_| subject.is_zookeeper()).try_for_each(check)?;
        let rules = self.fault_rules(subject).into_iter().chain(self.region_rules());
        rules.chain(self.feature_rules(subject)).chain(self.own_load_rules(subject)).try_for_each(check)
    }

    fn cluster_rules(&self) -> [(bool, &'static str); 10] {
        let is_node = |id: &u64| (1..=self.nodes).contains(id);
        let is_id = |id: &String| {
            id.parse().is_ok_and(|id: u64| (1..=self.nodes.saturating_add(self.learners().max(1))).contains(&id))
        };
        let has_bench_load = !self.has_own_load() && self.open_tail.is_none();
        [
            ((1..=MEMBERS_MAX as u64).contains(&self.nodes), "set nodes to 1 to 32"),
            (self.named_nodes().iter().all(is_node), "name only nodes from 1 to the number of nodes"),
            (self.node_flags.keys().all(is_id), "give node_flags the ids of nodes"),
            (self.node_rate_bytes_per_s.is_none_or(|rate| rate >= 1000), "set node_rate_bytes_per_s to at least 1000"),
            // A node that joins does not use the relay.
            (
                self.node_rate_bytes_per_s.is_none() || self.learners() == 0,
                "leave out promote beside node_rate_bytes_per_s",
            ),
            (self.mtu_bytes.is_none_or(|bytes| bytes >= MTU_BYTES_MIN), "set mtu_bytes to at least 1280"),
            // The relay and the other loads run in this process, which is outside the nodes' network namespace.
            (
                self.mtu_bytes.is_none() || (has_bench_load && !self.needs_relay()),
                "leave out links, node_rate_bytes_per_s, regions, open_tail, ranges, kubernetes, storage and feature beside mtu_bytes",
            ),
            (self.aged_puts <= AGED_PUTS_MAX, "set aged_puts to at most 1000000000"),
            (
                self.aged_puts == 0 || has_bench_load,
                "leave out open_tail, ranges, kubernetes, storage and feature beside aged_puts",
            ),
            // The links are set once, by the numbers of the nodes, and those numbers follow an elected leader.
            (
                self.aged_puts == 0 || !self.needs_relay() || self.leader.is_some(),
                "set leader beside aged_puts and links",
            ),
        ]
    }

    fn load_rules(&self, subject: &Subject) -> [(bool, &'static str); 7] {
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
            (self.watchers.is_none() || protocol == ClientApi::Etcd, "set protocol to \"etcd\" to measure watchers"),
            (
                (1..=SIMULATED_WINDOW_MS_MAX).contains(&self.window_ms)
                    && self.warmup_ms.max(self.idle_ms) <= TIME_MS_MAX,
                "use a window of 1 ms to a day, and a warm-up and an idle time of at most an hour",
            ),
        ]
    }

    fn zookeeper_rules(&self) -> [(bool, &'static str); 4] {
        let has_plain_load = self.watchers.is_none() && self.load_flags.is_empty() && self.backlog.is_none();
        [
            (self.feature.is_none(), "ZooKeeper cannot be measured with a feature; remove that subject"),
            (
                self.aged_puts >= ZOOKEEPER_AGED_PUTS_MIN,
                "set aged_puts to at least 500000, so that ZooKeeper's JVM is warm",
            ),
            (
                !self.has_faults() && !self.needs_relay() && self.leader.is_none(),
                "ZooKeeper is measured without faults; leave out events, leader, links, rates and regions",
            ),
            (has_plain_load, "ZooKeeper gets only puts and gets; leave out watchers, backlog and load_flags"),
        ]
    }

    fn fault_rules(&self, subject: &Subject) -> [(bool, &'static str); 12] {
        let (events, tail, backlog) = (self.events(), self.open_tail.as_ref(), self.backlog.as_ref());
        let all = |holds: &dyn Fn(u64, &Event) -> bool| events.iter().all(|(at_ms, event)| holds(*at_ms, event));
        let is_tail = |it: &OpenTail| it.entries <= TAIL_ENTRIES_MAX && (1..=16).contains(&it.puts_per_entry);
        let is_backlog = |it: &Backlog| (1..=100_000).contains(&it.puts) && it.value_bytes <= 1 << 20;
        let is_random = |RandomFaults { every_ms, for_ms: [shortest_ms, longest_ms], .. }: &RandomFaults| {
            (1..=*longest_ms).contains(shortest_ms)
                && *longest_ms <= TIME_MS_MAX
                && (self.warmup_ms + self.window_ms).checked_div(*every_ms).is_some_and(|count| count <= REPEATS_MAX)
        };
        let suits_etcd = self.leader.is_none() && !self.needs_relay() && !self.needs_disks() && backlog.is_none();
        [
            (tail.is_none_or(is_tail), "open at most 16384 entries, of 1 to 16 puts"),
            (
                tail.is_none_or(|it| self.nodes >= 3 && it.missed_by.iter().all(|id| *id > 2)),
                "let nodes 1 and 2 of at least 3 hold the tail",
            ),
            (
                tail.is_none() || (!self.has_faults() && backlog.is_none()),
                "leave out events and backlog beside open_tail",
            ),
            (
                backlog.is_none_or(|it| is_backlog(it) && !events.is_empty()),
                "give a backlog an event, and 1 to 100000 puts of at most 1 MiB",
            ),
            (
                all(&|at_ms, event| at_ms.saturating_add(event.stops().map_or(0, |it| it.1)) < self.window_ms),
                "raise window_ms beyond the end of the last event",
            ),
            (
                all(&|_, event| event.stops().is_none_or(|it| Some(it.0) != self.client)),
                "set client to a node that keeps running",
            ),
            (
                all(&|_, event| {
                    let turns = event.turn_ms().map(|ms| self.window_ms.checked_div(ms).unwrap_or(u64::MAX));
                    turns.is_none_or(|turns| self.nodes >= 3 && turns <= REPEATS_MAX)
                }),
                "give a slow minority at least 3 nodes, an every_ms above 0, and at most 100000 turns",
            ),
            (
                all(&|at_ms, event| event.ramp_ms() <= self.warmup_ms.saturating_add(at_ms)),
                "a ramp ends at the time of its event; raise warmup_ms or that time to the duration of the ramp",
            ),
            (
                self.random_faults.len() <= 64 && self.random_faults.iter().all(is_random),
                "give random faults an every_ms for at most 100000 faults, and a for_ms of [shortest, longest] from 1 ms to an hour",
            ),
            (self.nodes + self.learners() <= MEMBERS_MAX as u64, "promote no more nodes than make 32 members"),
            (
                (tail.is_none() && !self.has_event(|it| *it == Event::HangDisk)) || self.leader == Some(1),
                "set leader to 1",
            ),
            (
                !subject.is_etcd() || (suits_etcd && all(&|_, event| event.is_signal())),
                "etcd can only be killed, restarted and paused; leave out other faults, leader, links, rates, regions and backlog",
            ),
        ]
    }

    /// Returns every founder that a field names.
    fn named_nodes(&self) -> Vec<u64> {
        let mut nodes: Vec<u64> = self.client.into_iter().chain(self.leader).collect();
        nodes.extend(self.links.iter().flat_map(LinkFaults::named_nodes));
        nodes.extend(self.backlog.iter().flat_map(|backlog| [backlog.absent, backlog.partitioned]).flatten());
        nodes.extend(self.open_tail.iter().flat_map(|tail| &tail.missed_by));
        nodes.extend(self.events().into_iter().flat_map(|(_, event)| event.named_nodes()));
        nodes
    }
}

//! A plan: a TOML file that describes a comparison. Its first line is the question.
//!
//! ```toml
//! # Do the two tie in steady state?
//! rounds = 5
//!
//! [[curve]]
//! name = "puts"
//! networks = ["loopback", "lan"]
//! rates_per_s = [1000, 4000]
//! ```
//!
//! Each experiment is the product of its lists. Optional fields have defaults; [`Plan::check`] reports missing ones.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Plan {
    /// The first line of the file, without its `#`.
    pub question: String,
    /// The program with the subjects' engines, next to `compare` [default: `kv-service`].
    pub program: Option<String>,
    /// The number of measurements of each subject in each setting.
    pub rounds: u32,
    /// The seed for keys and packet faults.
    pub seed: u64,
    /// The number of keys whose operations are recorded and checked.
    pub watched_keys: u64,
    #[serde(rename = "subject")]
    pub subjects: Vec<Subject>,
    /// Networks besides the built-in ones.
    #[serde(rename = "network")]
    pub networks: Vec<Network>,
    #[serde(rename = "curve")]
    pub curves: Vec<Curve>,
    /// The leader fails.
    #[serde(rename = "failover")]
    pub failovers: Vec<Failover>,
    /// Links fail.
    #[serde(rename = "partition")]
    pub partitions: Vec<Failover>,
    /// Members or leadership change.
    #[serde(rename = "change")]
    pub changes: Vec<ClusterChange>,
}

/// An engine and the flags of its nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Subject {
    /// Its name in the report.
    pub name: String,
    /// As for `--engine`.
    pub engine: String,
    /// More flags of its nodes.
    pub flags: Vec<String>,
    /// The subject that this one repeats under another name (A/A control). Differences between the two are noise.
    pub same_as: Option<String>,
    /// What a reader must know about its figures. The report repeats it in each section that has some.
    pub note: Option<String>,
}

/// The links between the nodes, and their disks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Network {
    pub name: String,
    /// Whether packets go through the relay. The links cannot be changed without it.
    pub relay: bool,
    /// The round-trip time.
    pub round_trip_ms: f64,
    /// The mean of a random delay in each direction.
    pub jitter_ms: f64,
    /// The share of packets that is lost, as `1%`.
    pub loss: Option<String>,
    /// The affected links, in the relay's notation [default: all]. Node 1 leads.
    pub links: Vec<String>,
    /// Places nodes 1, 2, … on a line: the distance of two is their round-trip time. Node 1 leads.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub positions_ms: Vec<f64>,
    /// The extra time of each log write.
    pub log_delay_ms: u64,
    /// The node with the slow disk [default: all].
    pub log_delay_at: Option<u64>,
}

/// Latency by throughput in an open loop: one point for each rate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Curve {
    pub name: String,
    pub networks: Vec<String>,
    pub nodes: Vec<u64>,
    /// Whether writes wait for the disk.
    pub sync: Vec<bool>,
    /// `puts`, `reads`, `mixed`, or a workload of YCSB from `a` to `f`.
    pub mixes: Vec<String>,
    pub value_bytes: Vec<u64>,
    pub rates_per_s: Vec<u64>,
    /// The measured time of each rate, and the time before it.
    pub seconds: u32,
    pub warmup_seconds: u32,
    /// More flags of each node.
    pub flags: Vec<String>,
}

/// Repeated failures of the leader or of links under load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Failover {
    pub name: String,
    /// Of the leader: `kill`, `pause`, `cut`; `transfer` and `nothing` to compare with. Of links: `chain`, `bridge`,
    /// `quorumless-leader`.
    pub what: Vec<String>,
    /// The number of events for each subject, over all rounds.
    pub times: u32,
    pub networks: Vec<String>,
    pub nodes: Vec<u64>,
    /// The number of puts that the followers have accepted without the leader's knowledge, so that they are not committed.
    pub open_tails: Vec<u64>,
    /// Puts offered per second.
    pub rate_per_s: u64,
    pub value_bytes: Vec<u64>,
    pub flags: Vec<String>,
}

/// A change of the cluster under load, compared with the load before.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterChange {
    pub name: String,
    /// `transfer`, `membership`, `snapshot` (an empty node receives one), `catch-up` (a node returns).
    pub what: Vec<String>,
    pub networks: Vec<String>,
    pub nodes: Vec<u64>,
    /// Puts offered per second.
    pub rate_per_s: u64,
    pub value_bytes: Vec<u64>,
    /// The number of keys written before, in thousands.
    pub preload_thousands: u64,
    /// The measured time before and during the change.
    pub seconds: u32,
}

impl Default for Plan {
    fn default() -> Plan {
        Plan {
            question: String::new(),
            rounds: 5,
            seed: 1,
            watched_keys: 16,
            program: None,
            subjects: ["raft", "paxos"].map(Subject::of).into(),
            networks: Vec::new(),
            curves: Vec::new(),
            failovers: Vec::new(),
            partitions: Vec::new(),
            changes: Vec::new(),
        }
    }
}

impl Default for Network {
    fn default() -> Network {
        Network {
            name: String::new(),
            relay: true,
            round_trip_ms: 0.0,
            jitter_ms: 0.0,
            loss: None,
            links: Vec::new(),
            positions_ms: Vec::new(),
            log_delay_ms: 0,
            log_delay_at: None,
        }
    }
}

impl Default for Curve {
    fn default() -> Curve {
        Curve {
            name: String::new(),
            networks: vec!["loopback".to_owned()],
            nodes: vec![3],
            sync: vec![true],
            mixes: vec!["puts".to_owned()],
            value_bytes: vec![256],
            rates_per_s: Vec::new(),
            seconds: 5,
            warmup_seconds: 1,
            flags: Vec::new(),
        }
    }
}

impl Default for Failover {
    fn default() -> Failover {
        Failover {
            name: String::new(),
            what: Vec::new(),
            times: 0,
            // Without a relay nothing can be cut.
            networks: vec!["relay".to_owned()],
            nodes: vec![3],
            open_tails: vec![0],
            rate_per_s: 200,
            value_bytes: vec![256],
            flags: Vec::new(),
        }
    }
}

impl Default for ClusterChange {
    fn default() -> ClusterChange {
        ClusterChange {
            name: String::new(),
            what: Vec::new(),
            networks: vec!["loopback".to_owned()],
            nodes: vec![3],
            rate_per_s: 0,
            value_bytes: vec![256],
            preload_thousands: 100,
            seconds: 5,
        }
    }
}

impl Plan {
    /// Adds each name that is not a subject of the plan, as an engine with default flags.
    pub fn add_subjects(&mut self, names: &[String]) {
        for name in names {
            if !self.subjects.iter().any(|subject| subject.name == *name) {
                self.subjects.push(Subject::of(name));
            }
        }
    }
}

impl Subject {
    /// An engine with default flags.
    pub fn of(engine: &str) -> Subject {
        Subject { name: engine.to_owned(), engine: engine.to_owned(), ..Subject::default() }
    }
}

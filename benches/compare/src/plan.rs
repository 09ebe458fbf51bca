//! A plan: one question, the cases that answer it, and what is expected. `benches/experiments` has examples.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use benches::BoxError;
use kv_client::protocol::OptionValueReply;
use serde::{Deserialize, Serialize};
use udp_fault_proxy::Change;

use crate::estimate;
use crate::event::Event;
use crate::failover::Failover;
use crate::figure::Figure;
use crate::open_tail::OpenTail;

pub(crate) const RAFT: &str = "raft";
pub(crate) const PAXOS: &str = "paxos";
/// The name of the A/A control, which is a second run of Raft.
pub(crate) const CONTROL: &str = "raft-again";
/// The size of every value, except the large ones of a [`Failover`].
pub(crate) const VALUE_BYTES: usize = 256;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Plan {
    pub question: String,
    pub method: String,
    /// A remark that is shown in the table of answers.
    #[serde(default)]
    pub remark: String,
    /// The engines to measure in addition to Raft, Multi-Paxos and the control.
    #[serde(default)]
    pub engines: Vec<String>,
    /// Whether all subjects run at the same time. Use this only for light loads, whose times come from timers and
    /// links.
    #[serde(default)]
    pub concurrent: bool,
    /// The figures to report. Each figure gets a plot and a table.
    pub figures: Vec<Figure>,
    pub primary: Primary,
    /// In a file, a case takes missing fields from the table `defaults`.
    pub cases: Vec<Case>,
    #[serde(default)]
    pub predictions: Vec<Claim>,
    #[serde(default)]
    pub guesses: Vec<Claim>,
}

/// The comparison of Multi-Paxos with Raft that the table of answers shows, and that sets the number of rounds.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Primary {
    pub figure: Figure,
    pub case: String,
    /// The ratio that must be detected; above 1.
    pub effect: f64,
    /// The assumed standard deviation of the logarithm of one round's ratio.
    pub deviation: f64,
}

/// One measurement: an open loop, unless `batch`, `open_tail` or `failover` is set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Case {
    pub name: String,
    pub nodes: u64,
    /// Engine options of all nodes. Each engine gets the options that it accepts, and runs without the others.
    pub options: BTreeMap<String, OptionValueReply>,
    /// The flags of all nodes. Further flags can be set by engine and by node id.
    pub flags: Vec<String>,
    pub engine_flags: BTreeMap<String, Vec<String>>,
    pub node_flags: BTreeMap<String, Vec<String>>,
    /// The link faults, applied in order. If there are none, no relay is used.
    pub links: Vec<LinkFaults>,
    /// The node that must lead. If unset, the nodes elect a leader, and `client`, `links` and `event` number the nodes
    /// from that leader, which is 1.
    pub leader: Option<u64>,
    /// The node that receives the open loop.
    pub client: u64,
    pub rate_per_s: u32,
    /// One in `get_every` operations is a linearizable get; the others are puts.
    pub get_every: u32,
    pub warmup_ms: u64,
    pub window_ms: u64,
    /// The event that happens when the window begins.
    pub event: Option<Event>,
    /// Runs a closed loop with this many puts at once.
    pub batch: Option<usize>,
    pub open_tail: Option<OpenTail>,
    pub failover: Option<Failover>,
}

const CASE_DEFAULTS: &str = "nodes = 3\nclient = 1\nrate_per_s = 100\nget_every = 10\nwindow_ms = 1000";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LinkFaults {
    /// Selects both directions between two groups of nodes. By default all links are selected.
    pub between: Option<[Vec<u64>; 2]>,
    /// Selects only the direction towards this node.
    pub into: Option<u64>,
    pub faults: Change,
}

/// A claim, which holds if all its checks hold.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Claim {
    pub text: String,
    /// The source of a prediction, or the reason for a guess.
    pub basis: String,
    pub url: Option<String>,
    pub checks: Vec<Check>,
}

/// Inclusive bounds for a figure, or with `over` for a ratio.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Check {
    pub figure: Figure,
    /// Subject and case.
    pub of: (String, String),
    pub over: Option<(String, String)>,
    pub min: Option<f64>,
    pub max: Option<f64>,
}

impl Plan {
    /// Reads a plan, or all plans in a directory. A plan has the name of its file.
    pub(crate) fn read_all(path: &Path) -> Result<BTreeMap<String, Plan>, BoxError> {
        let mut files = vec![path.to_owned()];
        if path.is_dir() {
            files = fs::read_dir(path)?.map(|entry| entry.map(|entry| entry.path())).collect::<Result<_, _>>()?;
            files.retain(|file| file.extension().is_some_and(|extension| extension == "toml"));
        }
        let mut plans = BTreeMap::new();
        for file in files {
            let plan = fs::read_to_string(&file).map_err(BoxError::from).and_then(|text| Plan::parse(&text));
            let name = file.file_stem().unwrap_or_default().display().to_string();
            plans.insert(name, plan.map_err(|error| format!("{}: {error}", file.display()))?);
        }
        Ok(plans)
    }

    /// Keeps only the cases with these names, and the plans that have such a case. Without names, keeps everything.
    pub(crate) fn select_cases(
        mut plans: BTreeMap<String, Plan>,
        names: &[String],
    ) -> Result<BTreeMap<String, Plan>, BoxError> {
        let known: Vec<&String> = plans.values().flat_map(|plan| &plan.cases).map(|case| &case.name).collect();
        if let Some(name) = names.iter().find(|name| !known.contains(name)) {
            return Err(format!("no case is named \"{name}\"; choose from {known:?}").into());
        }
        for plan in plans.values_mut() {
            plan.cases.retain(|case| names.is_empty() || names.contains(&case.name));
        }
        plans.retain(|_, plan| !plan.cases.is_empty());
        Ok(plans)
    }

    pub(crate) fn parse(text: &str) -> Result<Plan, BoxError> {
        let (mut table, mut defaults): (toml::Table, toml::Table) = (text.parse()?, CASE_DEFAULTS.parse()?);
        if let Some(more) = table.remove("defaults") {
            defaults.extend(more.try_into::<toml::Table>()?);
        }
        let cases = table.get_mut("cases").and_then(toml::Value::as_array_mut).into_iter().flatten();
        for case in cases.filter_map(toml::Value::as_table_mut) {
            *case = defaults.clone().into_iter().chain(case.clone()).collect();
        }
        let plan: Plan = table.try_into()?;
        plan.check()?;
        Ok(plan)
    }

    fn check(&self) -> Result<(), String> {
        let mut names = BTreeSet::new();
        for case in &self.cases {
            case.check().map_err(|remedy| format!("case \"{}\": {remedy}", case.name))?;
            if !names.insert(&case.name) {
                return Err(format!("two cases are named \"{}\"; rename one", case.name));
            }
        }
        let Primary { case, effect, deviation, .. } = &self.primary;
        if !(names.contains(case) && *effect > 1.0 && *deviation > 0.0) {
            return Err("give primary one of the cases, an effect above 1, and a deviation above 0".to_owned());
        }
        for Claim { text, checks, .. } in self.predictions.iter().chain(&self.guesses) {
            if checks.is_empty() || checks.iter().any(|check| check.min.or(check.max).is_none()) {
                return Err(format!("\"{text}\" cannot be refuted; give it checks with min or max"));
            }
            for (subject, case) in checks.iter().flat_map(|check| check.over.iter().chain([&check.of])) {
                if !self.subjects().contains(&subject.as_str()) || !names.contains(case) {
                    return Err(format!("the plan does not measure {subject} in \"{case}\"; correct the check"));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn subjects(&self) -> Vec<&str> {
        [RAFT, PAXOS, CONTROL].into_iter().chain(self.engines.iter().map(String::as_str)).collect()
    }

    pub(crate) fn rounds(&self) -> usize {
        estimate::rounds_needed(self.primary.effect, self.primary.deviation)
    }

    /// Returns whether the figures of both plans are comparable. Texts and claims may differ.
    pub(crate) fn has_same_cases(&self, other: &Plan) -> bool {
        (&self.cases, self.concurrent) == (&other.cases, other.concurrent)
    }
}

impl Case {
    fn check(&self) -> Result<(), &'static str> {
        let is_node = |id: u64| (1..=self.nodes).contains(&id);
        let kinds = [self.event.is_some(), self.batch.is_some(), self.open_tail.is_some(), self.failover.is_some()];
        let needs_relay = self.open_tail.is_some() || matches!(self.event, Some(Event::Partition { .. }));
        let needs_leader = self.open_tail.is_some() || self.event == Some(Event::HangDisk);
        let rules = [
            ((3..=9).contains(&self.nodes), "set nodes to 3 to 9"),
            (is_node(self.client) && self.leader.is_none_or(is_node), "set client and leader to one of the nodes"),
            ((1..=5_000).contains(&self.rate_per_s), "set rate_per_s to 1 to 5000"),
            (self.get_every > 1, "set get_every to 2 or more"),
            (self.window_ms > 0 && self.window_ms.max(self.warmup_ms) <= 600_000, "use times from 1 to 600000 ms"),
            (self.batch.is_none_or(|batch| (1..=4096).contains(&batch)), "set batch to 1 to 4096"),
            (self.open_tail.is_none_or(|tail| tail.is_possible()), "open at most 16384 entries, of 1 to 16 puts"),
            (kinds.iter().filter(|is_set| **is_set).count() <= 1, "choose one of event, batch, open_tail and failover"),
            (
                self.failover.is_none_or(|failover| failover.is_possible(self)),
                "fail over after 1 to 10000 puts of at most 1 MiB, with a pause shorter than window_ms",
            ),
            (self.failover.is_none() || self.client != self.leader.unwrap_or(1), "set client to a follower"),
            (!needs_relay || !self.links.is_empty(), "set links, so that there is a relay"),
            (!needs_leader || self.leader == Some(1), "set leader to 1"),
        ];
        rules.into_iter().try_for_each(|(holds, remedy)| if holds { Ok(()) } else { Err(remedy) })
    }

    /// Returns whether this case leaves a cluster unchanged, and the next case would start the same processes.
    pub(crate) fn shares_cluster(&self, next: &Case) -> bool {
        self.event.is_none()
            && self.open_tail.is_none()
            && self.failover.is_none()
            && self.options == next.options
            && next.event != Some(Event::HangDisk)
            && (self.nodes, self.links.is_empty()) == (next.nodes, next.links.is_empty())
            && (&self.flags, &self.engine_flags, &self.node_flags)
                == (&next.flags, &next.engine_flags, &next.node_flags)
    }
}

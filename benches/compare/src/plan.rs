//! A plan: the subjects to compare, the cases to measure them in, and what is expected. `make reference` writes the doc comments of
//! these types to `docs/reference/plans.md`, so they are written for the author of a plan.
//!
//! A file may abbreviate: [`expand`] writes out defaults, sweeps and short subjects. So the types here, which the
//! results store too, describe exactly what is measured.

mod case;
mod cloud_regions;
mod event;
mod expand;
mod feature;
mod own_load;
mod paper;
mod regions;
mod simulated;
#[cfg(test)]
mod tests;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use compare::BoxError;
use kv_client::protocol::OptionValueReply;
pub(crate) use scenario::{ClientApi, OpenTail};
use serde::{Deserialize, Serialize};

pub(crate) use self::case::Case;
pub(crate) use self::cloud_regions::SOURCE as CLOUD_REGIONS_SOURCE;
pub(crate) use self::feature::{Feature, Input};
pub(crate) use self::own_load::{Kubernetes, Ranges, Storage};
pub(crate) use self::paper::{Paper, Published, PublishedFigure, Verified};
#[cfg(test)]
pub(crate) use self::{cloud_regions::names as cloud_region_names, expand::PlanFile};
use crate::estimate;
use crate::figure::Figure;

const ROUNDS_DEFAULT: usize = 5;
const ROUNDS_MAX: usize = 1000;
/// The options that [`Plan::protocol_only`] sets. `docs/engines.md` has the same table.
pub(crate) const PROTOCOL_ONLY: [(&str, OptionValueReply); 7] = [
    ("admission", OptionValueReply::Bool(false)),
    ("shared-entries", OptionValueReply::Bool(false)),
    ("message-bytes-max", OptionValueReply::Number(1)),
    ("replace-slow-leader", OptionValueReply::Bool(false)),
    ("slow-disk-handover", OptionValueReply::Bool(false)),
    ("crash-hints", OptionValueReply::Bool(false)),
    ("coordinator-fallback", OptionValueReply::Bool(false)),
];

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Plan {
    /// The file that the plan was read from.
    #[cfg_attr(test, schemars(skip))]
    pub path: PathBuf,
    /// The heading of the report. By default it is the name of the file.
    pub question: String,
    /// The description below the heading.
    pub method: String,
    /// A note below the plots.
    pub remark: String,
    /// The systems to compare. A plan needs at least one subject. A subject that is only a string is an engine.
    pub subjects: Vec<Subject>,
    /// The name of the subject that the others are compared with. By default it is the first subject. The baseline also
    /// runs a second time, as "NAME again", and this A/A comparison shows the noise.
    pub baseline: String,
    /// Whether the second run of the baseline is left out. This saves time, but the verdicts then rest on the intervals
    /// alone. A simulation always leaves it out.
    pub baseline_once: bool,
    /// Engines that share everything but their protocols, as those of the engine kit do. The report may then name the
    /// protocol as the cause of a difference, as it does among the built-in engines.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub same_but_protocol: Vec<String>,
    /// Whether the engines run without the shared mechanisms that are not part of a protocol: admission, shared entries,
    /// batches, leader placement, crash hints and the kit's fallback. The options of a case or a subject override this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub protocol_only: bool,
    /// The number of rounds, from 1 to 1,000. By default it is 5, or the number that `primary` needs. An interval needs
    /// three rounds.
    pub rounds: Option<usize>,
    /// Whether all subjects run at the same time. Use this only for light loads, whose times come from timers and
    /// links.
    pub concurrent: bool,
    /// The figures that get a plot and a table. By default they suit the primary case: the throughput, p50 and p99, or
    /// with faults the pause and p99.
    pub figures: Vec<Figure>,
    /// The figure and the case with which the report opens.
    pub primary: Primary,
    /// A plot of one figure against another, along a sweep.
    pub tradeoff: Option<Tradeoff>,
    /// The clusters and loads in which the subjects are measured. Without cases, `defaults` is the only case.
    pub cases: Vec<Case>,
    /// Claims that the report confirms or refutes.
    pub predictions: Vec<Claim>,
    /// Published figures, which the report shows beside the measured figures.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paper: Option<Paper>,
}

/// A subject is an engine with its settings, another program, etcd or ZooKeeper.
///
/// etcd always gets its load over gRPC. It cannot be measured in cases with `leader`, `links`, `regions` or `backlog`,
/// and has only the events `kill`, `kill-leader`, `power-off-leader`, `restart`, `pause` and `heal`. The gRPC client
/// does not repeat a write that it has sent, and the native client does. So to compare latencies with etcd's during an
/// event, set `protocol = "etcd"`.
///
/// ZooKeeper gets only puts and gets, and runs only on the machine of `compare`. To warm its JVM, a case needs at least
/// 500,000 `aged_puts`, and a new cluster gets the loads of its cases for 60 s. The case can have no events, links,
/// `leader`, `watchers` or `load_flags`. A point fails unless ZooKeeper's own counters show that a majority has synced
/// the puts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Subject {
    /// The name in the report. By default it is the engine.
    pub name: String,
    /// The engine, which every subject needs: `raft`, `paxos`, `quepaxa`, another engine of the program such as
    /// `raft-rs`, `omni` or `fixed`, or `etcd` or `zookeeper`.
    pub engine: String,
    /// The path of the nodes' program, which takes the flags of `kv-service`, or the path of etcd. By default it is
    /// `kv-engines`, or for etcd `target/etcd/etcd`, which `scripts/get-etcd` fetches.
    pub program: Option<PathBuf>,
    /// The path of the program whose `bench` generates the load, by default `kv-engines`. Set it for a build whose
    /// native protocol differs from the current one. A simulation refuses it.
    pub generator: Option<PathBuf>,
    /// Engine options, such as `{ inflight-messages-max = 1 }`. An option that the engine does not use is an error.
    pub options: BTreeMap<String, OptionValueReply>,
    /// Flags of every node, such as `["--store=memory"]`. For ZooKeeper they are lines of `zoo.cfg`.
    pub flags: Vec<String>,
    /// The client protocol, in place of the case's protocol.
    pub protocol: Option<ClientApi>,
}

/// The figure and the case that the summary shows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Primary {
    /// The figure of the opening table. By default it is the plan's first figure.
    figure: Option<Figure>,
    /// The case of the sentences below the opening table. By default it is the last case.
    case: Option<String>,
    /// The ratio that must be detected, above 1. With `effect` and `deviation`, the plan gets enough rounds to detect
    /// that ratio with a power of 80 %.
    effect: Option<f64>,
    /// The assumed standard deviation of the logarithm of one round's ratio, above 0.
    deviation: Option<f64>,
}

/// A plot of one figure against another. Each point of a subject comes from two cases with the same swept value.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Tradeoff {
    /// The figure on the x axis.
    pub x: SweptFigure,
    /// The figure on the y axis.
    pub y: SweptFigure,
}

/// A figure in the cases of one series of a sweep.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct SweptFigure {
    /// The figure to plot.
    pub figure: Figure,
    /// The name of the case that was swept, if it has a name.
    #[serde(default)]
    pub series: String,
}

/// A prediction is confirmed if the intervals of all its checks are within their bounds, and refuted if one interval is
/// wholly outside.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Prediction"))]
pub(crate) struct Claim {
    /// The claim, as the report prints it.
    pub text: String,
    /// The source of the prediction, or the reason for it.
    #[serde(default)]
    pub basis: String,
    /// A link to the source.
    pub url: Option<String>,
    /// The checks. A prediction needs at least one.
    pub checks: Vec<Check>,
}

/// A check has inclusive bounds for a figure, or with `over` for a ratio. It needs `min` or `max`. The bounds of a
/// maximum, such as `pause_us`, hold for every round.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Check {
    /// The figure to check.
    pub figure: Figure,
    /// The names of a subject and a case.
    pub of: (String, String),
    /// A second subject and case, whose figure is the divisor of the ratio.
    pub over: Option<(String, String)>,
    /// The lower bound, in the unit of the figure.
    pub min: Option<f64>,
    /// The upper bound, in the unit of the figure.
    pub max: Option<f64>,
}

impl Plan {
    /// Reads a plan, or all plans in a directory, and adds these engines as subjects. A plan has the name of its file.
    pub(crate) fn read_all(path: &Path, engines: &[String]) -> Result<BTreeMap<String, Plan>, BoxError> {
        let mut files = vec![path.to_owned()];
        if path.is_dir() {
            files = fs::read_dir(path)?.map(|entry| entry.map(|entry| entry.path())).collect::<Result<_, _>>()?;
            files.retain(|file| file.extension().is_some_and(|extension| extension == "toml"));
        }
        let mut plans = BTreeMap::new();
        for path in files {
            let plan =
                input::text::read_file(&path).map_err(BoxError::from).and_then(|text| Plan::parse(&text, engines));
            let plan = plan.map_err(|error| format!("{}: {}", path.display(), error.to_string().trim_end()))?;
            plans.insert(path.file_stem().unwrap_or_default().display().to_string(), Plan { path, ..plan });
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
            let measured = |case: &Case| case.derived.as_ref().map_or(&case.name, |derived| &derived.case).clone();
            let chosen = plan.cases.iter().filter(|case| names.is_empty() || names.contains(&case.name));
            let chosen: Vec<String> = chosen.map(measured).collect();
            plan.cases.retain(|case| chosen.contains(&measured(case)));
        }
        plans.retain(|_, plan| !plan.cases.is_empty());
        Ok(plans)
    }

    pub(crate) fn parse(text: &str, engines: &[String]) -> Result<Plan, BoxError> {
        let mut plan: Plan = expand::expand(text.parse()?)?.try_into()?;
        if plan.cases.iter().any(|case| case.derived.is_some()) {
            return Err("a case has no field derived; remove it".into());
        }
        for case in plan.cases.iter_mut().filter(|_| plan.protocol_only) {
            PROTOCOL_ONLY.into_iter().for_each(|(name, off)| _ = case.options.entry(name.to_owned()).or_insert(off));
        }
        plan.cases = regions::with_derived(&plan.cases);
        for path in plan.subjects.iter_mut().flat_map(|it| [&mut it.program, &mut it.generator]).flatten() {
            *path = input::path::expand(path.clone())?;
        }
        for engine in engines {
            if !plan.subjects.iter().any(|subject| subject.name == *engine) {
                plan.subjects.push(Subject { name: engine.clone(), engine: engine.clone(), ..Subject::default() });
            }
        }
        let first = plan.subjects.first().ok_or("there is no subject; add subjects = [\"raft\", \"paxos\"]")?;
        if plan.baseline.is_empty() {
            plan.baseline = first.name.clone();
        }
        if plan.figures.is_empty() {
            plan.figures = plan.primary_case().default_figures();
        }
        if !plan.figures.contains(&plan.primary_figure()) {
            plan.figures.insert(0, plan.primary_figure());
        }
        plan.check_subjects()?;
        plan.check_cases()?;
        plan.check_expectations()?;
        Ok(plan)
    }

    fn check_subjects(&self) -> Result<(), String> {
        if self.subject(&self.baseline).is_none() {
            return Err(format!("the baseline \"{}\" is not a subject; correct its name", self.baseline));
        }
        let mut names = BTreeSet::new();
        for subject in self.subjects_and_control() {
            let Subject { name, engine, options, protocol, .. } = &subject;
            if engine.is_empty() {
                return Err(format!("the subject \"{name}\" has no engine; add one"));
            }
            if subject.is_etcd() && (!options.is_empty() || protocol.is_some_and(|it| it != ClientApi::Etcd)) {
                return Err(format!("\"{name}\" is etcd, which has only flags; leave out options and protocol"));
            }
            if subject.is_zookeeper() && (!options.is_empty() || protocol.is_some()) {
                return Err(format!("\"{name}\" is ZooKeeper, which has only flags; leave out options and protocol"));
            }
            if !names.insert(name.clone()) {
                return Err(format!("two subjects are named \"{name}\"; give each its own name"));
            }
        }
        Ok(())
    }

    fn check_cases(&self) -> Result<(), String> {
        let mut names = BTreeSet::new();
        if self.times_features() && self.cases.iter().any(|case| case.feature.is_none()) {
            return Err("give every case a feature, or move the other cases to a plan of their own".to_owned());
        }
        for case in &self.cases {
            if let Some(name) = case.without.iter().find(|it| **it == self.baseline || self.subject(it).is_none()) {
                let case = &case.name;
                return Err(format!(
                    "case \"{case}\" cannot run without \"{name}\"; name a subject other than the baseline"
                ));
            }
            let mut measured = self.subjects.iter().filter(|subject| case.measures(&subject.name));
            let problem = measured.find_map(|subject| case.check(subject).err());
            problem.map_or(Ok(()), |remedy| Err(format!("case \"{}\": {remedy}", case.name)))?;
            case.steps("", 1).map_err(|error| format!("case \"{}\": {error}", case.name))?;
            if !names.insert(&case.name) {
                return Err(format!("two cases are named \"{}\"; rename one", case.name));
            }
        }
        Ok(())
    }

    fn check_expectations(&self) -> Result<(), String> {
        let is_case = |name: &String| self.cases.iter().any(|case| case.name == *name);
        let Primary { case, effect, deviation, .. } = &self.primary;
        if !case.as_ref().is_none_or(is_case) {
            let names: Vec<&String> = self.cases.iter().map(|case| &case.name).collect();
            return Err(format!("the primary case does not exist; choose from {names:?}"));
        }
        if effect.or(*deviation).is_some() && !(*effect > Some(1.0) && *deviation > Some(0.0)) {
            return Err("give primary an effect above 1 and a deviation above 0, or neither".to_owned());
        }
        for SweptFigure { series, .. } in self.tradeoff.iter().flat_map(|it| [&it.x, &it.y]) {
            if !self.cases.iter().any(|case| case.swept.as_ref().is_some_and(|swept| swept.series == *series)) {
                return Err(format!("no sweep has the series \"{series}\"; correct the tradeoff"));
            }
        }
        if !(1..=ROUNDS_MAX).contains(&self.rounds()) {
            return Err(format!("set rounds to 1 to {ROUNDS_MAX}"));
        }
        for Claim { text, checks, .. } in &self.predictions {
            if checks.is_empty() || checks.iter().any(|check| check.min.or(check.max).is_none()) {
                return Err(format!("\"{text}\" cannot be refuted; give it checks with min or max"));
            }
            let mut series = checks.iter().flat_map(|check| check.over.iter().chain([&check.of]));
            series.try_for_each(|series| self.check_measured(series))?;
        }
        self.paper.as_ref().map_or(Ok(()), |paper| paper.check(self))
    }

    fn check_measured(&self, (subject, case): &(String, String)) -> Result<(), String> {
        if self.subject(subject).is_none() || !self.case(case).is_some_and(|case| case.measures(subject)) {
            return Err(format!("the plan does not measure {subject} in \"{case}\"; correct these names"));
        }
        Ok(())
    }

    pub(crate) fn subject(&self, name: &str) -> Option<&Subject> {
        self.subjects.iter().find(|subject| subject.name == name)
    }

    pub(crate) fn case(&self, name: &str) -> Option<&Case> {
        self.cases.iter().find(|case| case.name == name)
    }

    /// Returns the cases that are not derived from another.
    pub(crate) fn measured_cases(&self) -> impl DoubleEndedIterator<Item = &Case> {
        self.cases.iter().filter(|case| case.derived.is_none())
    }

    /// Returns the case of each region with clients in a measured case.
    pub(crate) fn derived_cases<'a>(&'a self, of: &'a Case) -> impl Iterator<Item = &'a Case> {
        self.cases.iter().filter(|case| case.derived.as_ref().is_some_and(|derived| derived.case == of.name))
    }

    pub(crate) fn times_features(&self) -> bool {
        self.cases.iter().any(|case| case.feature.is_some())
    }

    pub(crate) fn needs_apiserver(&self) -> bool {
        self.cases.iter().any(|case| case.kubernetes.is_some())
    }

    /// Returns the name of the A/A control, which is a second run of the baseline.
    pub(crate) fn control(&self) -> String {
        format!("{} again", self.baseline)
    }

    pub(crate) fn subjects_and_control(&self) -> Vec<Subject> {
        let control = self.subject(&self.baseline).map(|baseline| Subject { name: self.control(), ..baseline.clone() });
        self.subjects.iter().cloned().chain(control.filter(|_| !self.baseline_once)).collect()
    }

    pub(crate) fn primary_figure(&self) -> Figure {
        self.primary.figure.or(self.figures.first().copied()).unwrap_or(Figure::ThroughputPerS)
    }

    /// Returns the primary case, which is the last measured case unless the plan names another. Every plan has a case.
    pub(crate) fn primary_case(&self) -> &Case {
        let named = self.cases.iter().find(|case| self.primary.case.as_ref() == Some(&case.name));
        named.or(self.measured_cases().next_back()).unwrap_or(&self.cases[0])
    }

    /// Returns the effect to detect and the assumed deviation, if the plan has a power analysis.
    pub(crate) fn power_analysis(&self) -> Option<(f64, f64)> {
        self.primary.effect.zip(self.primary.deviation)
    }

    pub(crate) fn rounds(&self) -> usize {
        let needed = || self.power_analysis().map(|(effect, deviation)| estimate::rounds_needed(effect, deviation));
        self.rounds.or_else(needed).unwrap_or(ROUNDS_DEFAULT)
    }

    /// Returns whether the figures of both plans are comparable. Texts and predictions may differ.
    pub(crate) fn measures_the_same(&self, other: &Plan) -> bool {
        self.has_the_same_points(other) && self.baseline_once == other.baseline_once
    }

    /// Works like [`Plan::measures_the_same`], but ignores the A/A control.
    pub(crate) fn has_the_same_points(&self, other: &Plan) -> bool {
        (&self.subjects, &self.baseline, &self.cases, self.concurrent)
            == (&other.subjects, &other.baseline, &other.cases, other.concurrent)
    }
}

impl Subject {
    pub(crate) fn is_etcd(&self) -> bool {
        self.engine == "etcd"
    }

    pub(crate) fn is_zookeeper(&self) -> bool {
        self.engine == "zookeeper"
    }

    /// Returns whether the nodes are a program with the flags and the APIs of `kv-service`.
    pub(crate) fn is_engine(&self) -> bool {
        !self.is_etcd() && !self.is_zookeeper()
    }

    /// Returns the protocol with which this subject gets the load of a case. ZooKeeper's generator ignores it.
    pub(crate) fn protocol_in(&self, case: &Case) -> ClientApi {
        if self.is_etcd() { ClientApi::Etcd } else { self.protocol.unwrap_or(case.protocol) }
    }
}

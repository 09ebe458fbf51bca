//! A plan: the subjects to compare, the cases to measure them in, and what is expected. `docs/plans.md` explains every
//! field.
//!
//! A file may abbreviate: [`expand`] writes out defaults, sweeps and short subjects. So the types here, which the
//! results store too, describe exactly what is measured.

mod case;
mod cloud_regions;
mod event;
mod expand;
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
pub(crate) use self::own_load::{Kubernetes, Ranges, Storage};
pub(crate) use self::paper::{Paper, Published, PublishedFigure, Verified};
use crate::estimate;
use crate::figure::Figure;

const ROUNDS_DEFAULT: usize = 5;
const ROUNDS_MAX: usize = 1000;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Plan {
    /// The file that the plan was read from.
    pub path: PathBuf,
    pub question: String,
    pub method: String,
    /// A remark that is shown with the results.
    pub remark: String,
    /// The subjects, without the control.
    pub subjects: Vec<Subject>,
    /// The name of the subject that the others are compared with.
    pub baseline: String,
    /// Whether the A/A control, which is the second run of the baseline, is left out.
    pub baseline_once: bool,
    /// Engines that share everything but their protocols, as the built-in engines do.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub same_but_protocol: Vec<String>,
    pub rounds: Option<usize>,
    /// Whether all subjects run at the same time. Use this only for light loads, whose times come from timers and
    /// links.
    pub concurrent: bool,
    /// The figures to report. Each figure gets a plot and a table.
    pub figures: Vec<Figure>,
    pub primary: Primary,
    pub tradeoff: Option<Tradeoff>,
    /// The cases, with those that are [derived](regions) from them.
    pub cases: Vec<Case>,
    pub predictions: Vec<Claim>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paper: Option<Paper>,
}

/// A system with its settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Subject {
    pub name: String,
    /// An engine of the program, `etcd` or `zookeeper`.
    pub engine: String,
    pub program: Option<PathBuf>,
    /// The program of the load generator, if the default program cannot talk to this subject.
    pub generator: Option<PathBuf>,
    pub options: BTreeMap<String, OptionValueReply>,
    pub flags: Vec<String>,
    /// The protocol of the load, in place of the case's protocol.
    pub protocol: Option<ClientApi>,
}

/// The figure and the case that the summary shows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Primary {
    figure: Option<Figure>,
    case: Option<String>,
    /// The ratio that must be detected; above 1.
    effect: Option<f64>,
    /// The assumed standard deviation of the logarithm of one round's ratio.
    deviation: Option<f64>,
}

/// A plot of one figure against another. Each point of a subject comes from two cases with the same swept value.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Tradeoff {
    pub x: SweptFigure,
    pub y: SweptFigure,
}

/// A figure in the cases of one series of a sweep.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SweptFigure {
    pub figure: Figure,
    #[serde(default)]
    pub series: String,
}

/// A prediction, which holds if all its checks hold.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Claim {
    pub text: String,
    /// The source of the prediction, or the reason for it.
    #[serde(default)]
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
    /// Reads a plan, or all plans in a directory, and adds these engines as subjects. A plan has the name of its file.
    pub(crate) fn read_all(path: &Path, engines: &[String]) -> Result<BTreeMap<String, Plan>, BoxError> {
        let mut files = vec![path.to_owned()];
        if path.is_dir() {
            files = fs::read_dir(path)?.map(|entry| entry.map(|entry| entry.path())).collect::<Result<_, _>>()?;
            files.retain(|file| file.extension().is_some_and(|extension| extension == "toml"));
        }
        let mut plans = BTreeMap::new();
        for path in files {
            let plan = fs::read_to_string(&path).map_err(BoxError::from).and_then(|text| Plan::parse(&text, engines));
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
        plan.cases = regions::with_derived(&plan.cases);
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

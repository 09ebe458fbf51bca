//! Validates a plan before the first measurement.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::Serialize;
use serde_json::Value;

use super::during_change::ChangeKind;
use super::faults::Fault;
use super::plan::{Network, Plan};
use super::results::Setting;
use super::run_order::Experiment;

/// The limits of all numbers in a plan, by field.
const BOUNDS: [(&str, u64, u64); 11] = [
    ("rounds", 1, 1_000),
    ("watched_keys", 1, 1_000),
    ("nodes", 1, 9),
    ("value_bytes", 0, 1 << 20),
    ("rates_per_s", 1, 1_000_000),
    ("rate_per_s", 1, 1_000_000),
    ("seconds", 1, 3_600),
    ("warmup_seconds", 0, 3_600),
    ("times", 1, 10_000),
    ("open_tails", 0, 4_096),
    ("preload_thousands", 0, 10_000),
];
/// The mixes of operations that a curve can have.
const MIXES: [&str; 9] = ["puts", "reads", "mixed", "a", "b", "c", "d", "e", "f"];

#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    #[error("{path}: {source}; give a plan, as one of benches/experiments/*.toml")]
    Read { path: String, source: std::io::Error },
    #[error("{path}: {reason}; see benches/experiments/quick.toml, and benches/src/comparison/plan.rs for all fields")]
    Parse { path: String, reason: String },
    #[error("{place}: {problem}; {remedy}")]
    Invalid {
        place: String,
        problem: String,
        /// What to write instead.
        remedy: String,
    },
}

fn invalid<T>(place: &str, problem: impl Into<String>, remedy: impl Into<String>) -> Result<T, PlanError> {
    Err(PlanError::Invalid { place: place.to_owned(), problem: problem.into(), remedy: remedy.into() })
}

impl Plan {
    /// Reads a plan from its file. [`Plan::check`] validates it.
    pub fn read(path: &Path) -> Result<Plan, PlanError> {
        let name = path.display().to_string();
        let text = std::fs::read_to_string(path).map_err(|source| PlanError::Read { path: name.clone(), source })?;
        let mut plan: Plan = toml::from_str(&text)
            .map_err(|error| PlanError::Parse { path: name, reason: error.to_string().trim().replace('\n', " ") })?;
        if plan.question.is_empty() {
            let first = text.lines().next().unwrap_or_default();
            plan.question = first.strip_prefix('#').unwrap_or_default().trim().to_owned();
        }
        Ok(plan)
    }

    /// Checks the plan for a program with these engines; `None` if they are unknown.
    pub fn check(&self, engines: Option<&[&str]>) -> Result<(), PlanError> {
        check_fields(
            "the plan",
            &BTreeMap::from([("rounds", u64::from(self.rounds)), ("watched_keys", self.watched_keys)]),
        )?;
        self.check_subjects(engines)?;
        self.networks.iter().try_for_each(check_network)?;
        let mut names = BTreeSet::new();
        for experiment in self.experiments() {
            let place = format!("experiment \"{}\"", experiment.name());
            if experiment.name().is_empty() || !names.insert(experiment.name()) {
                return invalid(&place, "its name is missing or not its own", "give each experiment a name of its own");
            }
            self.check_experiment(&place, experiment)?;
        }
        if names.is_empty() {
            let remedy = "add a [[curve]], [[failover]], [[partition]] or [[change]]";
            return invalid("the plan", "there is nothing to measure", remedy);
        }
        Ok(())
    }

    fn check_subjects(&self, engines: Option<&[&str]>) -> Result<(), PlanError> {
        if self.subjects.is_empty() {
            return invalid("subject", "there are none", "leave them out to compare raft and paxos");
        }
        let mut names = BTreeSet::new();
        for subject in &self.subjects {
            let place = format!("subject \"{}\"", subject.name);
            if let Some(known) = engines.filter(|known| !known.contains(&subject.engine.as_str())) {
                let remedy = format!("write {}, or name the program that has it with --program", known.join(" or "));
                return invalid(&place, format!("there is no engine \"{}\"", subject.engine), remedy);
            }
            if subject.name.is_empty() || !names.insert(&subject.name) {
                return invalid(&place, "its name is missing or not its own", "give each subject a name of its own");
            }
            let Some(name) = &subject.same_as else { continue };
            let is_original = |other: &&super::plan::Subject| other.name == *name && other.same_as.is_none();
            let Some(original) = self.subjects.iter().find(is_original) else {
                let remedy = "name a subject of the plan that has no same_as";
                return invalid(&place, format!("same_as names \"{name}\", which is no original"), remedy);
            };
            if (&original.engine, &original.flags) != (&subject.engine, &subject.flags) {
                let problem = format!("same_as names \"{name}\", which has another engine or other flags");
                return invalid(&place, problem, "give both the same engine and flags, or leave same_as out");
            }
        }
        Ok(())
    }

    fn check_experiment(&self, place: &str, experiment: Experiment<'_>) -> Result<(), PlanError> {
        // Before the product of the lists is made.
        match experiment {
            Experiment::Curve(curve) => check_fields(place, curve)?,
            Experiment::Failover(failover) => check_fields(place, failover)?,
            Experiment::Change(change) => check_fields(place, change)?,
        }
        for setting in &experiment.settings() {
            let Some(network) = self.network(&setting.network) else {
                let known: Vec<String> = super::networks::built_in().into_iter().map(|network| network.name).collect();
                let remedy = format!("use {}, or describe it in a [[network]]", known.join(", "));
                return invalid(place, format!("there is no network \"{}\"", setting.network), remedy);
            };
            check_nodes(place, &network, setting.nodes)?;
            match experiment {
                Experiment::Curve(_) if MIXES.contains(&setting.what.as_str()) => {}
                Experiment::Curve(_) => {
                    let remedy = format!("write one of {}", MIXES.join(", "));
                    return invalid(place, format!("there is no mix \"{}\"", setting.what), remedy);
                }
                Experiment::Failover(failover) => {
                    let is_partition = self.partitions.iter().any(|other| std::ptr::eq(other, failover));
                    check_failover(place, setting, &network, is_partition)?;
                    if failover.times < self.rounds {
                        let problem = format!("times is {}, and there are {} rounds", failover.times, self.rounds);
                        return invalid(place, problem, "give each round at least one event");
                    }
                }
                Experiment::Change(_) => check_change(place, setting, &network)?,
            }
        }
        Ok(())
    }
}

/// Checks every number against [`BOUNDS`], and every list: an empty one leaves nothing to measure, and duplicate values give
/// points with the same key.
fn check_fields(place: &str, part: &impl Serialize) -> Result<(), PlanError> {
    let Ok(Value::Object(fields)) = serde_json::to_value(part) else { return Ok(()) };
    for (name, value) in fields.iter().filter(|(name, _)| *name != "flags") {
        let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        if value.is_array() {
            if values.is_empty() {
                return invalid(
                    place,
                    format!("{name} is empty"),
                    "name a value, or leave the list out for its default",
                );
            }
            if let Some(twice) = (1..values.len()).find(|index| values[..*index].contains(&values[*index])) {
                let value = values[twice].as_str().map_or_else(|| values[twice].to_string(), str::to_owned);
                return invalid(place, format!("{name} has {value} twice"), "write each value once");
            }
        }
        let Some((_, min, max)) = BOUNDS.iter().find(|(bounded, ..)| bounded == name) else { continue };
        if let Some(value) =
            values.iter().find(|value| !value.as_u64().is_some_and(|value| (*min..=*max).contains(&value)))
        {
            return invalid(place, format!("{name} is {value}"), format!("give {name} from {min} to {max}"));
        }
    }
    Ok(())
}

fn check_network(network: &Network) -> Result<(), PlanError> {
    let place = format!("network \"{}\"", network.name);
    let times = [network.round_trip_ms, network.jitter_ms, network.log_delay_ms as f64];
    if times.iter().chain(&network.positions_ms).any(|ms| !(0.0..=60_000.0).contains(ms)) {
        return invalid(&place, "a time is out of bounds", "give milliseconds from 0 to 60000");
    }
    let is_faulty = times[..2].iter().any(|ms| *ms > 0.0) || network.loss.is_some() || !network.links.is_empty();
    if (is_faulty || !network.positions_ms.is_empty()) && !network.relay {
        return invalid(&place, "links are slow or lossy without a relay", "write relay = true");
    }
    match network.patterns().and_then(|_| network.change()) {
        Ok(_) => Ok(()),
        Err(error) => invalid(&place, error.to_string(), "write links as \"1:2\" or \"3:all\", and losses as \"1%\""),
    }
}

/// Checks that the network's nodes exist.
fn check_nodes(place: &str, network: &Network, nodes: u64) -> Result<(), PlanError> {
    let patterns = network.patterns().unwrap_or_default();
    let named = patterns.iter().flat_map(|pattern| [pattern.from, pattern.to]).flatten().chain(network.log_delay_at);
    if let Some(id) = named.chain([network.positions_ms.len() as u64]).max().filter(|id| *id > nodes) {
        let problem = format!("network \"{}\" names node {id}, and there are {nodes}", network.name);
        return invalid(place, problem, "give it more nodes, or another network");
    }
    if network.relay && nodes == 1 {
        let problem = format!("network \"{}\" has a relay, and a single node has no links", network.name);
        return invalid(place, problem, "measure one node on loopback");
    }
    Ok(())
}

fn check_failover(place: &str, setting: &Setting, network: &Network, is_partition: bool) -> Result<(), PlanError> {
    let (known, kind) = if is_partition { (Fault::PARTITIONS, "partition") } else { (Fault::OF_LEADER, "failover") };
    let Some(fault) = Fault::parse(&setting.what).filter(|fault| known.contains(fault)) else {
        let names: Vec<&str> = known.iter().map(|fault| fault.name()).collect();
        let remedy = format!("write one of {}", names.join(", "));
        return invalid(place, format!("there is no {kind} \"{}\"", setting.what), remedy);
    };
    let nodes = fault.nodes();
    if !nodes.contains(&setting.nodes) {
        let problem = format!("\"{}\" with {} nodes", setting.what, setting.nodes);
        return invalid(place, problem, format!("give it nodes from {} to {}", nodes.start(), nodes.end()));
    }
    if (fault.cuts_links() || setting.open_tail > 0) && !network.relay {
        let problem = format!("\"{}\" cuts links, and network \"{}\" has no relay", setting.what, network.name);
        return invalid(place, problem, "name a network with a relay, for example \"relay\"");
    }
    if setting.open_tail > 0 && fault != Fault::Kill && fault != Fault::Pause && fault != Fault::Cut {
        return invalid(place, "an open tail without the loss of the leader", "leave open_tails out here");
    }
    if setting.rate_per_s > 1_000 {
        let remedy = "give from 1 to 1000: these puts only show when there is service";
        return invalid(place, format!("rate_per_s is {}", setting.rate_per_s), remedy);
    }
    Ok(())
}

fn check_change(place: &str, setting: &Setting, network: &Network) -> Result<(), PlanError> {
    let Some(change) = ChangeKind::parse(&setting.what) else {
        let known: Vec<&str> = ChangeKind::ALL.iter().map(|change| change.name()).collect();
        let remedy = format!("write one of {}", known.join(", "));
        return invalid(place, format!("there is no change \"{}\"", setting.what), remedy);
    };
    if change.adds_nodes() && network.relay {
        let problem = format!("in \"{}\" a node joins, which does not go through the relay", setting.what);
        return invalid(place, problem, "measure it on loopback");
    }
    if setting.nodes < 2 && !change.adds_nodes() {
        return invalid(place, format!("\"{}\" with one node", setting.what), "give it at least 2, better 3");
    }
    Ok(())
}

#[cfg(test)]
mod tests;

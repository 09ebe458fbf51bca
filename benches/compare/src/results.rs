//! The raw data, `results.json`: for each plan the machine, and the points of each complete round.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use benches::BoxError;
use benches::comparison::results::Conditions;
use serde::{Deserialize, Serialize};

use crate::figure::Figures;
use crate::plan::Plan;

const FORMAT: u32 = 3;
const FILE: &str = "results.json";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Results {
    format: u32,
    /// The experiments, by the name of their plan.
    #[serde(default)]
    pub experiments: BTreeMap<String, Experiment>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Experiment {
    pub plan: Plan,
    /// The conditions at the time of the first round.
    pub conditions: Conditions,
    pub rounds: Vec<Vec<Point>>,
}

/// One subject in one case. A point with an error has no figures.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Point {
    pub subject: String,
    pub case: String,
    pub figures: Figures,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether the error is a [`Violation`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_violation: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("the history is not linearizable: {0}")]
pub(crate) struct Violation(pub String);

impl Results {
    /// Opens the results in a directory, which is created if it is missing.
    pub(crate) fn open(directory: &Path) -> Result<Results, BoxError> {
        fs::create_dir_all(directory)?;
        let file = directory.join(FILE);
        if file.exists() {
            return Results::fetch(&file.to_string_lossy());
        }
        Ok(Results { format: FORMAT, experiments: BTreeMap::new() })
    }

    /// Reads a file or a URL.
    pub(crate) fn fetch(source: &str) -> Result<Results, BoxError> {
        let read = || -> Result<Results, BoxError> {
            let bytes = if source.contains("://") { download(source)? } else { fs::read(source)? };
            Ok(serde_json::from_slice(&bytes)?)
        };
        let results = read().map_err(|error| format!("cannot read {source} as a {FILE}: {error}"))?;
        if results.format != FORMAT {
            return Err(format!(
                "{source} has format {}, not {FORMAT}; measure again, with another --out",
                results.format
            )
            .into());
        }
        Ok(results)
    }

    /// Replaces the file atomically.
    pub(crate) fn save(&self, directory: &Path) -> Result<(), BoxError> {
        let partial = directory.join("results.partial");
        fs::write(&partial, serde_json::to_vec(self)?)?;
        Ok(fs::rename(partial, directory.join(FILE))?)
    }

    /// Adds a plan, or updates its texts and claims. Fails if its rounds were measured differently.
    pub(crate) fn set_plan(&mut self, name: &str, plan: Plan, fresh: bool) -> Result<(), BoxError> {
        match self.experiments.get_mut(name).filter(|earlier| !fresh && !earlier.rounds.is_empty()) {
            Some(earlier) if earlier.plan.has_same_cases(&plan) && earlier.plan.engines == plan.engines => {
                earlier.plan = plan
            }
            Some(_) => {
                return Err(
                    format!("{name} was measured with other cases or engines; use --fresh or another --out").into()
                );
            }
            None => {
                self.experiments.insert(
                    name.to_owned(),
                    Experiment { plan, conditions: Conditions::default(), rounds: Vec::new() },
                );
            }
        }
        Ok(())
    }
}

impl Experiment {
    pub(crate) fn points(&self) -> impl Iterator<Item = &Point> {
        self.rounds.iter().flatten()
    }

    /// Fails if earlier rounds are from another program or machine.
    pub(crate) fn set_conditions(&mut self, now: &Conditions) -> Result<(), BoxError> {
        if self.rounds.is_empty() {
            self.conditions = now.clone();
        }
        let Conditions { program_digest, processor, cores, commit, .. } = &self.conditions;
        if (program_digest, processor, cores) != (&now.program_digest, &now.processor, &now.cores) {
            return Err(format!(
                "earlier rounds are from another build ({commit}) or machine; use --fresh or another --out"
            )
            .into());
        }
        Ok(())
    }
}

fn download(url: &str) -> Result<Vec<u8>, BoxError> {
    let output =
        Command::new("curl").args(["-fsSL", "--max-time", "60", "--max-filesize", "64M", "--url", url]).output();
    let output = output.map_err(|error| format!("curl: {error}; install it, or download the file"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().into());
    }
    Ok(output.stdout)
}

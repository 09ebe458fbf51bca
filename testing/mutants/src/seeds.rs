//! `seeds.toml`: the seed that has found each mutant. A stored seed is only tried first, so a stale seed costs time
//! and never hides a mutant that survives.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::Result;
use crate::catalogue::Mutant;
use crate::runner::{self, By, Found, Outcome, Search};

const HEADING: &str = "# The seed that finds each mutant. `make mutants FLAGS=--update-seeds` writes this file.\n";

/// The stored seeds, by the name of their search.
#[derive(Debug, Default)]
pub(crate) struct Seeds(BTreeMap<String, u64>);

impl Seeds {
    pub(crate) fn read(path: &Path) -> Result<Seeds> {
        let parse = || -> Result<Seeds> { Ok(Seeds(toml::from_str(&fs::read_to_string(path)?)?)) };
        parse().map_err(|error| format!("cannot read {}: {error}; restore it from git", path.display()).into())
    }

    pub(crate) fn write(&self, path: &Path) -> Result<()> {
        Ok(fs::write(path, HEADING.to_owned() + &toml::to_string(&self.0)?)?)
    }

    pub(crate) fn of(&self, search: &Search<'_>) -> Option<u64> {
        self.0.get(&search.to_string()).copied()
    }

    /// Takes the seeds from these outcomes, and forgets the searches that the catalogue no longer has. Returns the
    /// number of seeds that are new.
    pub(crate) fn update(&mut self, catalogue: &[Mutant], outcomes: &[Outcome<'_>]) -> usize {
        let random = catalogue.iter().flat_map(runner::searches).filter(|search| !matches!(search.by, By::Scenario(_)));
        self.0 = random.filter_map(|search| Some((search.to_string(), self.of(&search)?))).collect();
        let mut new = 0;
        for (search, outcome) in outcomes {
            if let Ok(Some(Found::Seed { seed, .. })) = outcome {
                new += usize::from(self.0.insert(search.to_string(), *seed) != Some(*seed));
            }
        }
        new
    }
}

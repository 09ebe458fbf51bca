//! The catalogue: `catalogue/*.toml`, one table for each mutant.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::Path;

use serde::Deserialize;

use crate::Result;

/// A known bug, as edits of the source.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Mutant {
    pub(crate) name: String,
    pub(crate) bug: String,
    /// The test that finds it, for each engine that can have it.
    pub(crate) found_by: BTreeMap<Engine, FoundBy>,
    /// The engines whose client history is not linearizable within the seeds of a search.
    #[serde(default)]
    pub(crate) seen_by_clients: Vec<Engine>,
    /// The profile of that search, for the engines in which the other profiles hardly ever show the bug to clients.
    #[serde(default)]
    pub(crate) clients_profile: BTreeMap<Engine, String>,
    pub(crate) edits: Vec<Edit>,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Engine {
    Raft,
    Paxos,
    Quepaxa,
    /// QuePaxa on nodes that are stepped by hand: the tests of `engine-quepaxa` must find the bug.
    #[serde(rename = "quepaxa-rules")]
    QuepaxaRules,
    /// The engines in turn.
    Switch,
    /// No engine: the bug is in `kv-core`, whose own tests must find it.
    Core,
    /// Whole nodes and their clients: a test of `service-simulator` must find the bug.
    Nodes,
    /// The protocols of the engine kit, which `kit-simulator` runs.
    Plain,
    Mencius,
    Fast,
    Pigpaxos,
}

impl Engine {
    pub(crate) fn is_of_kit(self) -> bool {
        matches!(self, Engine::Plain | Engine::Mencius | Engine::Fast | Engine::Pigpaxos)
    }
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Engine::Raft => "Raft",
            Engine::Paxos => "Multi-Paxos",
            Engine::Quepaxa => "QuePaxa",
            Engine::QuepaxaRules => "QuePaxa, stepped by hand",
            Engine::Switch => "the engines in turn",
            Engine::Core => "the service core",
            Engine::Nodes => "whole nodes",
            Engine::Plain => "plain Multi-Paxos",
            Engine::Mencius => "Mencius",
            Engine::Fast => "Fast Paxos",
            Engine::Pigpaxos => "PigPaxos",
        })
    }
}

#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(from = "String")]
pub(crate) enum FoundBy {
    /// Random schedules, from seed 1 on.
    Seeds,
    /// Random schedules of the profile `service`, which a bare seed never selects.
    ServiceSeeds,
    /// Random schedules of the service simulator, with the shipped node and clients.
    NodeSeeds,
    /// A test of `testing/simulator/tests/scenarios`, for bugs that random schedules rarely trigger, or of `kv-core`,
    /// `engine-quepaxa` or `service-simulator`.
    Scenario(String),
}

impl From<String> for FoundBy {
    fn from(text: String) -> FoundBy {
        match text.as_str() {
            "seeds" => FoundBy::Seeds,
            "service-seeds" => FoundBy::ServiceSeeds,
            "node-seeds" => FoundBy::NodeSeeds,
            _ => FoundBy::Scenario(text),
        }
    }
}

/// A replacement in the source.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Edit {
    /// The file's path, relative to the workspace.
    pub(crate) file: String,
    /// The expression or whole statements to replace. The text must occur once in the file.
    pub(crate) from: String,
    /// A longer text that contains `from` and occurs once in the file, if `from` alone occurs more often.
    pub(crate) within: Option<String>,
    /// The replacement while the mutant is active.
    pub(crate) to: String,
    /// Replaces `from` unconditionally. For declarations that other edits need; must not change behaviour by itself.
    #[serde(default)]
    pub(crate) always: bool,
}

/// Reads all mutants, sorted by file name.
pub(crate) fn read(folder: &Path) -> Result<Vec<Mutant>> {
    #[derive(Deserialize)]
    struct File {
        mutant: Vec<Mutant>,
    }
    let mut paths = fs::read_dir(folder)?.map(|item| Ok(item?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    let mut mutants = Vec::new();
    for path in paths {
        let file: File =
            toml::from_str(&fs::read_to_string(&path)?).map_err(|error| format!("{}: {error}", path.display()))?;
        mutants.extend(file.mutant);
    }
    Ok(mutants)
}

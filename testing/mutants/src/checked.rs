//! `checked.toml`: a digest of each mutant's inputs when it was last found. CI runs the mutants whose inputs differ.
//!
//! The inputs are the mutant's entry in the catalogue, the files that it edits, the tests that search for it, and this program.
//! A change of other code can hide a mutant too, so the scheduled checks run the whole catalogue.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use twox_hash::XxHash3_64;

use crate::Result;
use crate::catalogue::{Engine, Mutant};
use crate::runner::{self, By, Search};
use crate::source::files_below;

const HEADING: &str =
    "# The inputs with which each mutant was found. `make mutants FLAGS=--update-seeds` writes this file.\n";

/// The digests, by the name of their mutant.
#[derive(Debug, Default)]
pub(crate) struct Digests(BTreeMap<String, String>);

impl Digests {
    /// Computes the digests of the source below `root`.
    pub(crate) fn of_source(root: &Path, mutants: &[Mutant]) -> Result<Digests> {
        let (mut digests, mut of_paths) = (BTreeMap::new(), BTreeMap::new());
        for mutant in mutants {
            let mut inputs = format!("{mutant:?}");
            let tests = runner::searches(mutant).flat_map(|search| test_folders(&search)).copied();
            for path in mutant.edits.iter().map(|edit| edit.file.as_str()).chain(tests).chain(["testing/mutants/src"]) {
                if !of_paths.contains_key(path) {
                    of_paths.insert(
                        path,
                        digest_of_path(root, path).map_err(|error| {
                            format!("mutant {}: {error}; correct the path in testing/mutants", mutant.name)
                        })?,
                    );
                }
                inputs += &of_paths[path];
            }
            digests.insert(mutant.name.clone(), digest(inputs.as_bytes()));
        }
        Ok(Digests(digests))
    }

    /// A file that is missing or damaged has no digests, so all mutants run.
    pub(crate) fn read(path: &Path) -> Digests {
        Digests(fs::read_to_string(path).ok().and_then(|text| toml::from_str(&text).ok()).unwrap_or_default())
    }

    /// Writes the digests of these mutants.
    pub(crate) fn write<'a>(&self, mutants: impl Iterator<Item = &'a Mutant>, path: &Path) -> Result<()> {
        let digests: BTreeMap<_, _> = mutants.filter_map(|mutant| self.0.get_key_value(&mutant.name)).collect();
        Ok(fs::write(path, HEADING.to_owned() + &toml::to_string(&digests)?)?)
    }

    pub(crate) fn differ(&self, other: &Digests, mutant: &Mutant) -> bool {
        self.0.get(&mutant.name) != other.0.get(&mutant.name)
    }
}

/// Returns the folders with the schedules and the checks of a search.
fn test_folders<'a>(search: &Search<'a>) -> &'a [&'a str] {
    match (search.engine, search.by) {
        (Engine::Core, _) => &["kv/core/src"],
        (Engine::QuepaxaRules, _) => &["engine-quepaxa/tests"],
        (Engine::Nodes, _) => &["testing/service-simulator/src", "testing/service-simulator/tests"],
        (_, By::NodeSeeds) => &["testing/service-simulator/src", "testing/linearizability/src"],
        (_, By::Scenario(_)) => &["testing/simulator/src", "testing/simulator/tests"],
        (_, By::Seeds | By::ServiceSeeds | By::Clients) => &["testing/simulator/src", "testing/linearizability/src"],
    }
}

/// Returns the digest of a file, or of all files in a folder.
fn digest_of_path(root: &Path, path: &str) -> Result<String> {
    let mut contents = Vec::new();
    for file in files_below(&root.join(path), root)? {
        contents.extend(fs::read(root.join(file))?);
    }
    Ok(digest(&contents))
}

fn digest(bytes: &[u8]) -> String {
    format!("{:016x}", XxHash3_64::oneshot(bytes))
}

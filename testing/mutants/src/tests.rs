#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use walkdir::WalkDir;

use crate::catalogue::{self, FoundBy};
use crate::checked::Digests;
use crate::runner::{self, By};
use crate::seeds::Seeds;
use crate::source;

fn here() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn every_mutant_applies_to_the_current_source() {
    let mutants = catalogue::read(&here().join("catalogue")).unwrap();
    source::mutated_files(&here().join("../.."), &mutants).unwrap_or_else(|error| panic!("{error}"));
    let names: BTreeSet<_> = mutants.iter().map(|mutant| &mutant.name).collect();
    assert_eq!(names.len(), mutants.len(), "two mutants have one name");
}

#[test]
fn every_search_of_random_schedules_has_a_stored_seed() {
    let mutants = catalogue::read(&here().join("catalogue")).unwrap();
    let seeds = Seeds::read(&here().join("seeds.toml")).unwrap();
    for search in mutants.iter().flat_map(runner::searches).filter(|search| !matches!(search.by, By::Scenario(_))) {
        assert!(seeds.of(&search).is_some(), "{search} has no seed; run: make mutants FLAGS=--update-seeds");
    }
}

/// This test finds a renamed test without the build of the mutants.
#[test]
fn every_test_that_a_mutant_names_exists() {
    let folders =
        ["testing/simulator/tests/scenarios", "testing/service-simulator/tests", "engine-quepaxa/tests", "kv/core/src"];
    let files = folders.iter().flat_map(|folder| WalkDir::new(here().join("../..").join(folder)));
    let paths = files.map(|file| file.unwrap().into_path()).filter(|path| path.extension() == Some("rs".as_ref()));
    let source: String = paths.map(|path| fs::read_to_string(path).unwrap()).collect();
    for mutant in catalogue::read(&here().join("catalogue")).unwrap() {
        for found_by in mutant.found_by.values() {
            let FoundBy::Scenario(path) = found_by else { continue };
            // A test of whole nodes is a function, followed by its engine.
            let name = path.rsplit("::").find(|part| !["raft", "paxos", "quepaxa"].contains(part)).unwrap();
            let exists = ['(', '<'].iter().any(|next| source.contains(&format!("fn {name}{next}")));
            assert!(exists, "mutant {}: no test is named {name}; correct `found_by`", mutant.name);
        }
    }
}

#[test]
fn a_mutant_runs_again_after_a_change_of_its_file_its_tests_or_its_entry() {
    let runs_after = |changed: &str, replacement: &str| {
        let folder = tempfile::tempdir().unwrap();
        let (root, file) = (folder.path(), folder.path().join("checked.toml"));
        let entry = "name = 'a'\nbug = ''\nfound_by.core = 'test'\nedits = [{ file = 'a.rs', from = '1', to = '2' }]";
        let mut mutants: [catalogue::Mutant; 1] = [toml::from_str(entry).unwrap()];
        fs::create_dir_all(root.join("kv/core/src")).unwrap();
        fs::create_dir_all(root.join("testing/mutants/src")).unwrap();
        fs::write(root.join("a.rs"), "1").unwrap();
        Digests::of_source(root, &mutants).unwrap().write(mutants.iter(), &file).unwrap();
        fs::write(root.join(changed), "changed").unwrap();
        mutants[0].edits[0].to = replacement.to_owned();
        Digests::of_source(root, &mutants).unwrap().differ(&Digests::read(&file), &mutants[0])
    };
    assert!(!runs_after("b.rs", "2"));
    assert!(runs_after("b.rs", "3"));
    for changed in ["a.rs", "kv/core/src/tests.rs", "testing/mutants/src/main.rs", "checked.toml"] {
        assert!(runs_after(changed, "2"), "{changed}");
    }
}

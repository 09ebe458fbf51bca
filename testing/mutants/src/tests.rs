#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::path::Path;

use crate::{catalogue, runner, source, table};

fn here() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn every_mutant_applies_to_the_current_source() {
    let mutants = catalogue::read(&here().join("catalogue")).unwrap();
    source::mutated_files(&here().join("../.."), &mutants).unwrap_or_else(|error| panic!("{error}"));
    let names: BTreeSet<_> = mutants.iter().map(|mutant| &mutant.name).collect();
    assert_eq!(names.len(), mutants.len(), "two mutants have one name");
    assert!(mutants.iter().any(|mutant| mutant.sample), "the sample of `make test-long` is empty");
}

#[test]
fn the_readme_has_a_row_for_every_mutant() {
    let readme = std::fs::read_to_string(here().join("README.md")).unwrap();
    for mutant in &catalogue::read(&here().join("catalogue")).unwrap() {
        for search in runner::searches(mutant) {
            let row = table::row_start(&search);
            assert!(readme.contains(&row), "no row begins with {row}; run the mutants with --write-readme");
        }
    }
}

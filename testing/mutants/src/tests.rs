#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::path::Path;

use crate::{catalogue, source};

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

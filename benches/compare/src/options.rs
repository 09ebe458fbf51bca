//! Gives each engine the options of a case that it accepts.
//!
//! So one case can set α for Multi-Paxos and still measure raft-rs. An option that no engine of the plan accepts is an
//! error, since a misspelt name would otherwise compare an engine with itself. The nodes' program knows the options.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use benches::BoxError;
use serde::Deserialize;

use crate::plan::{CONTROL, Case, Plan};

/// The output of `engine options --json`.
#[derive(Deserialize)]
struct Listing {
    options: Vec<Declared>,
}

#[derive(Deserialize)]
struct Declared {
    name: String,
}

/// Returns the flags that set the case's options at a node with this engine.
pub(crate) fn flags(program: &Path, engine: &str, case: &Case) -> Result<Vec<String>, BoxError> {
    if case.options.is_empty() {
        return Ok(Vec::new());
    }
    let accepted = accepted_by(program, engine)?;
    let options = case.options.iter().filter(|(name, _)| accepted.contains(*name));
    Ok(options.map(|(name, value)| format!("--engine-option={name}={value}")).collect())
}

/// Fails if a case sets an option that no engine of the plan accepts.
pub(crate) fn check(program: &Path, plan: &Plan) -> Result<(), BoxError> {
    let mut unknown: BTreeSet<&String> = plan.cases.iter().flat_map(|case| case.options.keys()).collect();
    for engine in plan.subjects().into_iter().filter(|subject| *subject != CONTROL) {
        if !unknown.is_empty() {
            let accepted = accepted_by(program, engine)?;
            unknown.retain(|name| !accepted.contains(*name));
        }
    }
    unknown.first().map_or(Ok(()), |name| {
        Err(format!("no engine of the plan has the option {name}; see '{} engine options'", program.display()).into())
    })
}

fn accepted_by(program: &Path, engine: &str) -> Result<BTreeSet<String>, BoxError> {
    let output = Command::new(program).args(["engine", "options", engine, "--json"]).output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().into());
    }
    let listing: Listing = serde_json::from_slice(&output.stdout)?;
    Ok(listing.options.into_iter().map(|option| option.name).collect())
}

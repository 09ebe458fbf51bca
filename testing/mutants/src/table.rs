//! Formats the results as a table of each mutant and the test that found it.

use std::fmt::Write;

use crate::Result;
use crate::runner::{By, Found, Search};

const HEAD: &str = "| bug | engine | what breaks | seeds | clients alone |\n| --- | --- | --- | --- | --- |\n";

/// Returns a Markdown table with a row for each mutant and engine.
pub(crate) fn table(outcomes: &[(Search<'_>, Result<Option<Found>>)]) -> String {
    let mut table = HEAD.to_owned();
    for (search, outcome) in outcomes.iter().filter(|(search, _)| search.by != By::Clients) {
        let seen = outcomes.iter().find_map(|(other, outcome)| match outcome {
            Ok(Some(Found::Seed { seed, .. })) if other.by == By::Clients && is_same(search, other) => Some(seed),
            _ => None,
        });
        let (broken, seeds) = match outcome {
            Ok(Some(Found::Seed { seed, broken })) => (property(broken), seed.to_string()),
            Ok(Some(Found::Scenario(name))) => (format!("`{name}`"), String::new()),
            _ => ("**nothing**".to_owned(), String::new()),
        };
        let seen = seen.map(u64::to_string).unwrap_or_default();
        // Writing to a string does not fail.
        let _ = writeln!(table, "{} {broken} | {seeds} | {seen} |", row_start(search));
    }
    table
}

fn is_same(one: &Search<'_>, other: &Search<'_>) -> bool {
    (&one.mutant.name, one.engine) == (&other.mutant.name, other.engine)
}

fn row_start(search: &Search<'_>) -> String {
    format!("| {} | {} |", search.mutant.bug.trim_end_matches('.'), search.engine)
}

/// Returns the violated property, which the message begins with.
fn property(broken: &str) -> String {
    let property = match broken.split(':').next().unwrap_or(broken) {
        "assertion" => "an assertion in the code",
        node if node.starts_with("engine of node") && broken.contains(": liveness:") => "liveness",
        node if node.starts_with("engine of node") && broken.contains("does not start") => "recovery refuses the disk",
        node if node.starts_with("engine of node") => "the engine stops",
        property => property,
    };
    property.to_owned()
}

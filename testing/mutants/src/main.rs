//! Checks that the simulator finds known bugs. Each bug in `catalogue/` is applied to a copy of the workspace, where a test
//! must then fail.
//!
//! ```text
//!   catalogue/*.toml ──▶ target/mutants/source ──▶ one build ──▶ MUTANT=name simulator, the stored seed ──▶ what broke
//!                        (all mutants, inactive)                 MUTANT=name scenarios a_late_vote_…
//! ```

mod catalogue;
mod checked;
mod runner;
mod seeds;
mod source;
mod table;

use std::path::Path;
use std::process::ExitCode;

use cargo_metadata::MetadataCommand;
use clap::Parser;

use catalogue::Mutant;
use checked::Digests;
use runner::{Outcome, Programs, Search};
use seeds::Seeds;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Applies known bugs to a copy of the workspace, and checks that each is found
#[derive(Parser)]
struct Arguments {
    /// Names of mutants [default: all]
    names: Vec<String>,
    /// Run only the mutants whose edited files, tests or entries in the catalogue differ from checked.toml
    #[arg(long)]
    changed: bool,
    /// Store the seeds that have found the mutants in seeds.toml, and their inputs in checked.toml
    #[arg(long)]
    update_seeds: bool,
    /// Also print the results as a Markdown table
    #[arg(long)]
    table: bool,
    /// Only build the program `traces` with all mutants, and print its path
    #[arg(long, exclusive = true)]
    traces: bool,
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("mutants: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> Result<ExitCode> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let metadata = MetadataCommand::new().manifest_path(here.join("Cargo.toml")).no_deps().exec()?;
    let mutants = catalogue::read(&here.join("catalogue"))?;
    let mut selected = select(arguments, &mutants)?;
    let seeds_file = here.join("seeds.toml");
    let mut seeds = Seeds::read(&seeds_file)?;
    let checked_file = here.join("checked.toml");
    let checked = Digests::read(&checked_file);
    let current = Digests::of_source(metadata.workspace_root.as_ref(), &mutants)?;

    let target = metadata.target_directory.as_std_path();
    let copy = target.join("mutants/source");
    source::copy_with_mutants(&metadata, &mutants, &copy)?;
    if arguments.traces {
        println!("{}", runner::build_traces(&copy, target)?.display());
        return Ok(ExitCode::SUCCESS);
    }

    selected.retain(|mutant| !arguments.changed || current.differ(&checked, mutant));
    if selected.is_empty() {
        println!("no mutant was run, because none has changed since it was found; `make mutants` runs all");
        return Ok(ExitCode::SUCCESS);
    }
    let searches: Vec<Search<'_>> = selected.into_iter().flat_map(runner::searches).collect();
    let programs = Programs::build(&copy, target, &searches)?;
    let outcomes = runner::run_all(&programs, &searches, &seeds);
    assert_eq!(outcomes.len(), searches.len(), "a search has panicked");

    let new_seeds = seeds.update(&mutants, &outcomes);
    if arguments.update_seeds {
        seeds.write(&seeds_file)?;
        let is_checked = |mutant: &&Mutant| is_found(mutant, &outcomes).unwrap_or(!current.differ(&checked, mutant));
        current.write(mutants.iter().filter(is_checked), &checked_file)?;
    } else if new_seeds > 0 {
        println!(
            "{new_seeds} of the stored seeds missed; to save these searches, run: make mutants FLAGS=--update-seeds"
        );
    }
    if arguments.table {
        println!("\n{}", table::table(&outcomes));
    }
    Ok(report(&outcomes))
}

/// Returns whether every search has found the mutant, or `None` if it has not run.
fn is_found(mutant: &Mutant, outcomes: &[Outcome<'_>]) -> Option<bool> {
    let own = outcomes.iter().filter(|(search, _)| search.mutant.name == mutant.name);
    own.map(|(_, outcome)| matches!(outcome, Ok(Some(_)))).min()
}

fn report(outcomes: &[Outcome<'_>]) -> ExitCode {
    let missed: Vec<String> = outcomes
        .iter()
        .filter(|(_, outcome)| !matches!(outcome, Ok(Some(_))))
        .map(|(search, _)| search.to_string())
        .collect();
    if missed.is_empty() {
        println!("all {} found", outcomes.len());
        return ExitCode::SUCCESS;
    }
    eprintln!(
        "\n{} of {} not found: {}.\nEither a check has gone blind to the bug: restore it. Or the bug can no longer do harm \
         where the mutant applies it: move the edit, or name a scenario that shows it in `found_by`.",
        missed.len(),
        outcomes.len(),
        missed.join("; ")
    );
    ExitCode::FAILURE
}

fn select<'a>(arguments: &Arguments, mutants: &'a [Mutant]) -> Result<Vec<&'a Mutant>> {
    if let Some(unknown) = arguments.names.iter().find(|name| mutants.iter().all(|mutant| mutant.name != **name)) {
        return Err(format!("no mutant is named {unknown}; testing/mutants/catalogue lists them").into());
    }
    let is_selected = |mutant: &&Mutant| arguments.names.is_empty() || arguments.names.contains(&mutant.name);
    Ok(mutants.iter().filter(is_selected).collect())
}

#[cfg(test)]
mod tests;

//! The subcommands of `simulator`.

mod added;
pub mod check;
pub mod first_failure;
pub mod model;
pub mod script;
pub mod seeds;
mod totals;

use std::path::Path;
use std::process::ExitCode;

use clap::{Subcommand, ValueEnum};

pub use self::added::AddedEngines;

#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Run a script with every engine, and print its transcript or draw its message diagrams
    Script(script::Args),
    /// Check whether a recorded history is linearizable
    Check(check::Args),
    /// Explore every order of events of a small cluster
    Model(model::Args),
    /// Run seeds in order until one fails, and print its failure
    FirstFailure(first_failure::Args),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Engine {
    Raft,
    Paxos,
    Quepaxa,
    /// Raft and Multi-Paxos, in separate searches
    Both,
}

pub fn run(command: Command) -> ExitCode {
    match command {
        Command::Script(args) => script::run(args),
        Command::Check(args) => check::run(args),
        Command::Model(args) => model::run(args),
        Command::FirstFailure(args) => first_failure::run(args),
    }
}

/// Refuses a `--page` that names the command's input file.
fn check_page(page: Option<&Path>, input: &Path) -> Result<(), String> {
    let page = page.and_then(|page| page.canonicalize().ok());
    if page.is_some() && page == input.canonicalize().ok() {
        return Err(format!("the page would replace {}; give --page another name", input.display()));
    }
    Ok(())
}

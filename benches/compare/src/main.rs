//! Compares engines, builds, etcd and ZooKeeper as clusters of processes. `docs/plans.md` explains how to use it.
//!
//! ```text
//!   plan (TOML) ──▶ run ──▶ measure: round, cluster, load ──▶ results ──▶ analysis ──▶ report
//!                              │
//!                            hosts: a supervisor on each machine starts the nodes and `kv-service bench`
//! ```
//!
//! With `--simulated`, the subject's program runs each point in virtual time instead, with a cost model that [`fit`]
//! measures.
//!
//! A *subject* is a system with its settings, and a *case* is a cluster with its load and its faults. A *point* is one
//! subject in one case, usually on a new cluster. A *round* measures every point of a plan once.

mod analysis;
mod estimate;
mod figure;
mod fit;
mod hosts;
mod measure;
mod plan;
mod pods;
mod programs;
#[cfg(test)]
mod reference_pages;
mod report;
mod results;
mod run;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use compare::BoxError;
use tokio::runtime::Builder;

use crate::run::Arguments;

/// Measures the rounds of a plan that are missing, and writes a report. Repeat the command to resume. See docs/plans.md.
#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    arguments: Arguments,
    /// Serve another `compare` on standard input and output, with the files of its processes in this directory
    #[arg(long, hide = true, value_name = "DIR")]
    supervise: Option<PathBuf>,
}

fn main() -> ExitCode {
    if let Err(error) = execute(input::path::parse_arguments()) {
        eprintln!("compare: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn execute(CommandLine { arguments, supervise }: CommandLine) -> Result<(), BoxError> {
    // The relay between the nodes needs several threads. A supervisor must take little from the nodes beside it.
    let mut builder = if supervise.is_some() { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    let runtime = builder.enable_all().build()?;
    let outcome = match supervise {
        Some(directory) => runtime.block_on(hosts::supervise(&directory)),
        None => runtime.block_on(run::run(&arguments)),
    };
    // Do not wait for the check of a history whose result is no longer needed.
    runtime.shutdown_background();
    outcome
}

//! The command line: runs seeds, or one of the subcommands.

use std::process::ExitCode;

use clap::Parser;
use simulator::commands::{self, Command, seeds};

/// Run the consensus engines against random faults, or one of the commands
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    seeds: seeds::Args,
}

fn main() -> ExitCode {
    let arguments: Arguments = input::path::parse_arguments();
    match arguments.command {
        Some(command) => commands::run(command),
        None => seeds::run(arguments.seeds),
    }
}

//! The program's own help: a short usage, and an overview of the commands that fits on a screen.
//!
//! The help of each command, the manual pages and the completions come from the parser instead.

use std::convert::Infallible;

use clap::{Arg, Command};
use kv_cli::commands::flags::engine_name;

use crate::engines;

/// Commands, separated by commas, and what they do.
type Row = (&'static str, &'static str);

/// The groups of the overview, each with its title.
const GROUPS: &[(&str, &[Row])] = &[
    (
        "Run nodes",
        &[
            ("cluster", "Run a local cluster in the foreground"),
            ("node", "Run one node; the word 'node' is optional before its flags"),
        ],
    ),
    (
        "Use keys",
        &[
            ("put, get, append, del", "Set, print, extend or remove a value"),
            ("cas, txn", "Write on a condition"),
            ("scan, kv, watch", "List values, list sizes and versions, or print changes"),
            ("lock, session", "Run a command under a lock, or keep ephemeral keys"),
            ("repl", "Read commands from a prompt or a pipe"),
        ],
    ),
    (
        "Operate a cluster",
        &[
            ("status, log, ping", "Show each node's role, log or round trip"),
            ("members", "List, add, promote, replace or remove members"),
            ("engine", "Show or switch the consensus engine, or list its options"),
            ("transfer, prepare", "Transfer leadership, or start an election"),
            ("user, auth, cert", "Manage users, authentication and certificates"),
        ],
    ),
    (
        "Manage data",
        &[
            ("snapshot", "Save, check or restore a backup"),
            ("import, export", "Copy all keys from etcd, or to etcd"),
            ("compact, defragment", "Give up old revisions, or free their disk space"),
            ("verify, inspect", "Check the data of a running node, or of a stopped node"),
            ("recover", "Make a stopped node a cluster of its own after the majority is lost"),
            ("salvage", "Make a backup of what is readable in damaged data directories"),
        ],
    ),
    (
        "Tools",
        &[
            ("bench, relay", "Measure throughput and latency, or inject network faults"),
            ("completions, man", "Print a completion script for a shell, or a manual page"),
        ],
    ),
];

/// Returns the text for a call without arguments.
pub(super) fn short_usage() -> String {
    format!(
        "Usage: kv-service COMMAND [FLAGS]

  kv-service cluster --engine ENGINE   Run a local cluster
  kv-service --engine ENGINE           Run one node
  kv-service put KEY VALUE             Set a value
  kv-service get KEY                   Print a value
  kv-service status                    Show the nodes

Engines: {}. 'kv-service --help' lists all commands.
",
        engines::known()
    )
}

/// Returns the text of `--help`.
pub(super) fn overview() -> String {
    let mut text = format!(
        "A replicated key-value store with interchangeable consensus engines: {}

Usage: kv-service COMMAND [FLAGS]
",
        engines::known()
    );
    for (title, rows) in GROUPS {
        text += &format!("\n{title}:\n");
        for (names, summary) in *rows {
            text += &format!("  {names:<23}{summary}\n");
        }
    }
    text += "
Flags such as --endpoints HOST:PORT and --json may come before or after the command.
Durations take a unit: 500ms, 5s, 2m. 'kv-service version' prints the version.
'kv-service COMMAND --help' lists a command's flags, and 'kv-service node --help' those of a node.
";
    text
}

/// Makes every argument that names an engine list the engines of this process, and ignore case.
pub(super) fn list_engines(command: Command) -> Command {
    command.mut_args(with_engines).mut_subcommands(list_engines)
}

fn with_engines(argument: Arg) -> Arg {
    if argument.get_id().as_str() != "engine" {
        return argument;
    }
    let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
    argument.help(format!("{help} [possible values: {}]", engines::known())).value_parser(parse_engine)
}

/// Corrects the case of an engine's name. The command that uses the name reports an unknown engine.
fn parse_engine(text: &str) -> Result<String, Infallible> {
    Ok(engine_name(text, &engines::catalog()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::cli::parser;

    fn help_of(line: &str) -> String {
        parser().try_get_matches_from(line.split(' ')).unwrap_err().render().to_string()
    }

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let rows = GROUPS.iter().flat_map(|(_, rows)| rows.iter());
        let mut listed: Vec<&str> = rows.flat_map(|(names, _)| names.split(", ")).collect();
        let parser = parser();
        let mut commands: Vec<&str> = parser.get_subcommands().map(Command::get_name).collect();
        listed.sort_unstable();
        commands.sort_unstable();
        assert_eq!(listed, commands);
    }

    #[test]
    fn the_help_fits_on_a_screen() {
        for text in [help_of("kv-service --help"), help_of("kv-service -h"), short_usage()] {
            assert!(text.contains("Usage: kv-service COMMAND") && text.lines().count() <= 40, "{text}");
            assert!(text.lines().all(|line| line.len() <= 100), "{text}");
        }
    }

    #[test]
    fn the_flags_of_a_node_have_their_own_page() {
        assert!(help_of("kv-service node --help").contains("--election-timeout-ms"));
        assert!(!help_of("kv-service --help").contains("--election-timeout-ms"));
    }

    #[test]
    fn the_flags_for_experiments_come_last_under_their_own_heading() {
        for line in ["kv-service node --help", "kv-service cluster --help"] {
            let help = help_of(line);
            let (others, experiments) = help.split_once("\nExperiments:\n").unwrap();
            assert!(others.contains("\nTimeouts:\n") && others.contains("--log-format"), "{help}");
            assert!(experiments.contains("--no-sync") && experiments.contains("--log-delay-ms"), "{help}");
        }
    }

    #[test]
    fn the_help_lists_the_engines_of_this_process() {
        for line in ["kv-service --help", "kv-service node --help", "kv-service engine switch --help"] {
            assert!(help_of(line).contains(&engines::known()), "{line}");
        }
    }

    #[test]
    fn the_name_of_an_engine_ignores_case() {
        let matches = parser().try_get_matches_from(["kv-service", "--engine", "Raft"]).unwrap();
        assert_eq!(matches.get_one::<String>("engine").unwrap(), "raft");
    }
}

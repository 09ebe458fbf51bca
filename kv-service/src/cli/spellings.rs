//! Rewrites the alternative spellings of a command line into the form that the parser accepts.
//!
//! ```text
//!   --endpoints h:1 session list    session list --endpoints h:1    flags may precede their command
//!   --engine raft                   node --engine raft              flags alone run a node
//!   help put                        put --help
//!   version                         --version
//!   get k --timeout 5s              get k --timeout-ms 5s           with a unit, a flag needs no -ms
//! ```
//!
//! The parser reports all mistakes, so words that this module does not understand are passed on unchanged.

use std::ffi::OsString;

use clap::{Arg, Command};

/// The command that runs a node.
pub(super) const NODE: &str = "node";

/// Rewrites `arguments`, of which the first is the program's name, for the parser `program`.
pub(super) fn normalize(program: &Command, arguments: &[OsString]) -> Vec<OsString> {
    let Some((name, words)) = arguments.split_first() else { return Vec::new() };
    let words = expand(program, words);
    let mut rest = words.as_slice();
    let mut path: Vec<&Command> = Vec::new();
    let mut flags: Vec<OsString> = Vec::new();
    loop {
        let command = path.last().copied().unwrap_or(program);
        // If a command has arguments of its own, the flags that follow it are already in the right place, unless
        // the command rejects them before a subcommand, as the program and `cluster` do.
        let keeps_flags = command.get_arguments().next().is_some() && !command.is_args_conflicts_with_subcommands_set();
        let count = if keeps_flags { 0 } else { leading_flags(program, rest) };
        let Some(next) = rest.get(count).and_then(|word| command.find_subcommand(word)) else { break };
        flags.extend_from_slice(&rest[..count]);
        rest = &rest[count + 1..];
        path.push(next);
    }
    flags.extend_from_slice(rest);
    add_ms_suffixes(&path, &mut flags);
    let mut line = vec![name.clone()];
    line.extend(path.iter().map(|command| OsString::from(command.get_name())));
    line.extend(flags);
    line
}

/// Replaces the words `help` and `version` with flags, and puts [`NODE`] before a node's flags if no command follows.
fn expand(program: &Command, words: &[OsString]) -> Vec<OsString> {
    let one = |word: &str| vec![OsString::from(word)];
    let (flags, rest) = words.split_at(leading_flags(program, words));
    match rest.first().map(|word| word.to_str()) {
        Some(Some("help")) => [rest[1..].to_vec(), one("--help")].concat(),
        Some(Some("version")) => one("--version"),
        None if is_for_node(program, flags) => [one(NODE), flags.to_vec()].concat(),
        // Put a misspelt command first, so that the parser reports the command and not the flags before it.
        Some(Some(word)) if program.find_subcommand(word).is_none() && is_for_command(program, flags) => {
            [rest, flags].concat()
        }
        _ => words.to_vec(),
    }
}

/// Returns whether the first flag belongs to a command, and no flag belongs to a node.
fn is_for_command(program: &Command, flags: &[OsString]) -> bool {
    let first = flags.first().and_then(|word| word.to_str()).and_then(long_flag);
    first.is_some_and(|(name, _)| takes_value(program, name).is_some()) && !is_for_node(program, flags)
}

fn is_for_node(program: &Command, flags: &[OsString]) -> bool {
    let words = || flags.iter().filter_map(|word| word.to_str());
    !words().any(|word| word == "--version" || word == "-V")
        && words().filter_map(long_flag).any(|(name, _)| find_flag(program, name).is_some())
}

/// Returns the number of words at the start of `words` that are flags or their values.
fn leading_flags(program: &Command, words: &[OsString]) -> usize {
    let mut count = 0;
    while let Some(word) = words.get(count).map(|word| word.to_string_lossy()) {
        if !word.starts_with('-') || word == "-" || word == "--" {
            break;
        }
        let has_value = matches!(long_flag(&word), Some((name, None)) if takes_value(program, name) == Some(true));
        count += if has_value { 2 } else { 1 };
    }
    count.min(words.len())
}

/// Returns whether the next word is the flag's value, or `None` if neither `command` nor a subcommand has the flag.
fn takes_value(command: &Command, name: &str) -> Option<bool> {
    match find_flag(command, name) {
        Some(flag) => Some(flag.get_action().takes_values() && !flag.is_require_equals_set()),
        None => command.get_subcommands().find_map(|inner| takes_value(inner, name)),
    }
}

/// Finds a flag by its name, which may lack the suffix `-ms`.
fn find_flag<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    let is_named = |long: &str| long == name || long.strip_suffix("-ms") == Some(name);
    command.get_arguments().find(|flag| flag.get_long().is_some_and(is_named))
}

/// Splits `--name=value` or `--name`.
fn long_flag(word: &str) -> Option<(&str, Option<&str>)> {
    let flag = word.strip_prefix("--")?;
    Some(flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value))))
}

/// Adds `-ms` to each flag that needs the suffix and whose value has a unit. `--timeout 5` stays an error, because the
/// user may mean seconds.
fn add_ms_suffixes(path: &[&Command], words: &mut [OsString]) {
    let exists = |name: &str| path.iter().any(|on| on.get_arguments().any(|flag| flag.get_long() == Some(name)));
    let end = words.iter().position(|word| word.to_str() == Some("--")).unwrap_or(words.len());
    for at in 0..end {
        let Some((name, attached)) = words[at].to_str().and_then(long_flag) else { continue };
        let value = attached.or(words.get(at + 1).and_then(|word| word.to_str())).unwrap_or_default();
        if value.ends_with(char::is_alphabetic) && !exists(name) && exists(&format!("{name}-ms")) {
            let attached = attached.map(|value| format!("={value}")).unwrap_or_default();
            let word = format!("--{name}-ms{attached}");
            words[at] = word.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::parser;

    /// Asserts that each line becomes the expected line.
    fn assert_rewrites(cases: &[(&str, &str)]) {
        let words = |line: &str| -> Vec<OsString> {
            ["kv-service"].into_iter().chain(line.split_whitespace()).map(OsString::from).collect()
        };
        let parser = parser();
        for (line, expected) in cases {
            assert_eq!(normalize(&parser, &words(line)), words(expected));
        }
    }

    #[test]
    fn flags_may_precede_their_command() {
        assert_rewrites(&[
            ("--endpoints h:1 get k", "get --endpoints h:1 k"),
            ("--json --user status members remove 4", "members remove --json --user status 4"),
            ("--endpoints h:1 stauts", "stauts --endpoints h:1"),
            ("--endpoints=h:1 status", "status --endpoints=h:1"),
            ("--tls-dir d session --json list", "session list --tls-dir d --json"),
            ("--token t lock l -- get --timeout 5s", "lock --token t l -- get --timeout 5s"),
            ("--no-sync --engine raft cluster", "cluster --no-sync --engine raft"),
            ("cluster --base-port 9000 kill 1", "cluster kill --base-port 9000 1"),
            ("cluster --relay --dir kill", "cluster --relay --dir kill"),
        ]);
    }

    #[test]
    fn flags_without_a_command_run_a_node_even_if_a_value_is_the_name_of_a_command() {
        assert_rewrites(&[
            ("--engine raft --data-dir log --learner", "node --engine raft --data-dir log --learner"),
            ("--config help", "node --config help"),
            ("--engine raft --help", "node --engine raft --help"),
            ("--engine", "node --engine"),
        ]);
    }

    #[test]
    fn help_and_version_are_also_commands() {
        assert_rewrites(&[("help", "--help"), ("help members add", "members add --help"), ("version", "--version")]);
    }

    #[test]
    fn a_flag_needs_no_ms_suffix_if_its_value_has_a_unit() {
        assert_rewrites(&[
            ("--timeout 5s get k", "get --timeout-ms 5s k"),
            ("--election-timeout=2s", "node --election-timeout-ms=2s"),
            ("relay set --delay 20ms", "relay set --delay-ms 20ms"),
        ]);
    }

    #[test]
    fn other_lines_are_unchanged() {
        let lines = ["", "--help", "stauts", "put help version", "get k --timeout 5", "members remove 4 --timeout 5s"];
        assert_rewrites(&lines.map(|line| (line, line)));
    }
}
